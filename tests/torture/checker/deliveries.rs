//! Checks that `once` repeats no recorded success, and skips nothing that has not succeeded.

use std::collections::BTreeSet;

use super::{Kind, Violation};
use crate::history::{Delivery, Entry, Event};

/// Returns the number of skipped duplicates, and the violations. A store that loses locks loses records as well.
pub(super) fn check(history: &[Entry], loses_locks: bool) -> (usize, Vec<Violation>) {
    let (mut seen, mut skipped, mut violations) = (BTreeSet::new(), 0, Vec::new());
    for &Entry { at, ref event } in history {
        let Event::Delivered { message, step } = *event else { continue };
        seen.insert((message, step));
        skipped += usize::from(step == Delivery::Skipped);
        let text = match step {
            Delivery::Began if !loses_locks && seen.contains(&(message, Delivery::Recorded)) => {
                format!("message {message} was handled again after a success")
            }
            Delivery::Skipped if !seen.contains(&(message, Delivery::Succeeded)) => {
                format!("message {message} was skipped without a success")
            }
            _ => continue,
        };
        violations.push(Violation { at, kind: Kind::Once, text });
    }
    (skipped, violations)
}

#[cfg(test)]
mod tests {
    use super::Delivery::{Began, Recorded, Skipped, Succeeded};
    use super::*;
    use crate::millis;

    fn violations(steps: &[Delivery], loses_locks: bool) -> usize {
        let entry = |&step| Entry { at: millis(0), event: Event::Delivered { message: 7, step } };
        check(&steps.iter().map(entry).collect::<Vec<_>>(), loses_locks).1.len()
    }

    #[test]
    fn reports_a_repetition_only_after_a_lasting_record() {
        assert_eq!(violations(&[Began, Succeeded, Recorded, Began], false), 1);
        assert_eq!(violations(&[Began, Succeeded, Recorded, Began], true), 0);
        assert_eq!(violations(&[Began, Began, Succeeded, Began], false), 0);
    }

    #[test]
    fn reports_a_skip_only_without_a_success() {
        assert_eq!(violations(&[Began, Skipped], true), 1);
        assert_eq!(violations(&[Began, Succeeded, Skipped], false), 0);
    }
}
