//! Finds the calls of a drill that have hung. No pause and no slow server excuses those.

use super::{Kind, Violation};
use crate::history::{Entry, Event};

pub(super) fn check(history: &[Entry]) -> impl Iterator<Item = Violation> {
    history.iter().filter_map(|&Entry { at, ref event }| {
        let Event::Hung { call } = event else { return None };
        Some(Violation {
            at,
            kind: Kind::Failed,
            text: format!("a call of the kind {call:?} hangs"),
        })
    })
}
