//! Checks that a burst fails no call and loses no lease, unless a fault explains it.

use std::time::Duration;

use super::{Kind, Violation};
use crate::history::{Entry, Event};

/// Returns the number of bursts without a fault, and those among them that failed.
pub(super) fn check(history: &[Entry]) -> (usize, Vec<Violation>) {
    let (mut faults, mut healed) = (0, Duration::ZERO);
    let (mut bursts, mut violations) = (0, Vec::new());
    for &Entry { at, ref event } in history {
        match event {
            Event::Faulty { .. } => faults += 1,
            Event::Healed { .. } => (faults, healed) = (faults - 1, at),
            Event::Burst { began, failure } if faults == 0 && *began > healed => {
                bursts += 1;
                violations.extend(failure.clone().map(|text| Violation {
                    at,
                    kind: Kind::Burst,
                    text,
                }));
            }
            _ => {}
        }
    }
    (bursts, violations)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::millis;

    #[test]
    fn reports_a_failed_burst_only_without_a_fault() {
        let failed =
            |began| Event::Burst { began: millis(began), failure: Some("lost".to_owned()) };
        let history = [
            (10, Event::Faulty { fault: 0, what: String::new(), of_server: false }),
            (20, failed(5)),
            (30, Event::Healed { fault: 0 }),
            (40, failed(25)),
            (50, failed(45)),
            (60, Event::Burst { began: millis(55), failure: None }),
        ];
        let expected = Violation { at: millis(50), kind: Kind::Burst, text: "lost".to_owned() };
        let history = history.map(|(at, event)| Entry { at: millis(at), event });
        assert_eq!(check(&history), (2, vec![expected]));
    }
}
