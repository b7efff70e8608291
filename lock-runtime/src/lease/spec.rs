//! [`Spec`]: what a request asks of each of its leases.

use std::time::Duration;

use contract::{Limit, Store};

use super::terms::Terms;
use crate::error::LossCause;

pub(crate) const DEFAULT_TTL: Duration = Duration::from_secs(30);
/// The longest time for which `once` keeps a record: enough for a yearly job, with some margin.
pub(crate) const MAX_ONCE: Duration = Duration::from_secs(400 * 24 * 60 * 60);

/// The options of a request, apart from its keys and its wait.
#[derive(Debug, Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "each is an option of its own")]
pub(crate) struct Spec {
    /// The template of the key, such as `order:<id>`.
    pub(crate) template: Option<&'static str>,
    pub(crate) terms: Terms,
    pub(crate) limit: Limit,
    pub(crate) fenced: bool,
    /// For how long a success is recorded.
    pub(crate) once: Option<Duration>,
    /// Whether the record has the result of the work as its value.
    pub(crate) replays: bool,
    /// Whether a store that loses its records in a crash will do. A job needs a record only around the time of its run.
    pub(crate) tolerates_lost_records: bool,
    /// Whether the lock is passed on to other calls of the manager; see `manager/hot.rs`.
    pub(crate) is_hot: bool,
    pub(crate) on_loss: OnLoss,
    /// Whether the body runs in a task of its own, for `on_cancel = "finish"`.
    pub(crate) has_own_task: bool,
    /// Whether the hold has the span `lock.hold`.
    pub(crate) has_span: bool,
}

/// What becomes of a running body when its lock expires or is taken; see `guard/work.rs`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnLoss {
    Stop,
    Finish,
}

impl OnLoss {
    pub(crate) fn stops_at(self, cause: LossCause) -> bool {
        self == Self::Stop || !matches!(cause, LossCause::Expired | LossCause::Taken)
    }
}

impl Default for Spec {
    fn default() -> Self {
        let terms =
            Terms { ttl: DEFAULT_TTL, renew: true, max_hold: None, min_hold: Duration::ZERO };
        Self {
            template: None,
            terms,
            limit: Limit::ONE,
            fenced: false,
            once: None,
            replays: false,
            tolerates_lost_records: false,
            is_hot: false,
            on_loss: OnLoss::Stop,
            has_own_task: false,
            has_span: true,
        }
    }
}

impl Spec {
    /// The first option that is out of range, contradicts another one, or is beyond the store, if any.
    pub(crate) fn error(&self, store: &dyn Store) -> Option<String> {
        let unsupported =
            |option| Some(format!("the store {} does not support `{option}`", store.name()));
        if self.limit != Limit::ONE {
            let option = if self.limit == Limit::SHARED { "shared" } else { "permits" };
            // Each of these assumes that no other holder works at the same time: a fence orders writers, and `min_hold`
            // and `once` keep a second run out.
            let exclusive = [
                ("fenced", self.fenced),
                ("min_hold", !self.terms.min_hold.is_zero()),
                ("once", self.once.is_some()),
            ];
            if let Some((other, _)) = exclusive.iter().find(|(_, is_set)| *is_set) {
                return Some(format!(
                    "`{other}` needs a single holder, and `{option}` allows several"
                ));
            }
            if !store.has_groups() {
                return unsupported(option);
            }
        }
        match self.once {
            Some(Duration::ZERO) => Some("a `once` of zero records nothing".into()),
            Some(keep) if keep > MAX_ONCE => Some("`once` is longer than 400 days".into()),
            Some(_) if !store.has_records() => unsupported("once"),
            Some(_) if self.replays && !store.has_values() => unsupported("replay"),
            None if self.replays => Some("`replay` requires `once`".into()),
            _ => self.terms.error(),
        }
    }
}
