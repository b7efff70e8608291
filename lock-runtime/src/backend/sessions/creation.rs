//! [`Creation`]: the outcome of the request that creates an entry.
//!
//! The connection records it, also if the caller has gone. The clean-up then knows what to delete, and does not
//! overtake the request.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use crate::store::StoreError;

/// The progress of one request, shared between its entry and its connection.
#[derive(Debug, Clone, Default)]
pub(in crate::backend) struct Creation(watch::Sender<Stage>);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Stage {
    #[default]
    Unsent,
    InFlight,
    /// The entry was created with this number.
    Created(i64),
    /// The entry was not created, and will not be.
    Absent,
    Unknown,
}

/// A request that is sent. Its outcome is unknown if this is dropped before it is settled.
#[derive(Debug)]
pub(in crate::backend) struct InFlight(Creation);

impl Creation {
    /// Called before the request is sent; `None` if it was withdrawn, and must not be.
    pub(in crate::backend) fn begin(&self) -> Option<InFlight> {
        self.advance(Stage::Unsent, Stage::InFlight).then(|| InFlight(self.clone()))
    }

    pub(in crate::backend) fn number(&self) -> Option<i64> {
        self.0.borrow().number()
    }

    /// Withdraws the request unless it was sent.
    pub(super) fn withdraw(&self) -> Stage {
        self.advance(Stage::Unsent, Stage::Absent);
        *self.0.borrow()
    }

    /// Withdraws the request, or waits for its outcome, but no longer than `limit`.
    pub(super) async fn settled(&self, limit: Duration) -> Stage {
        if self.withdraw() == Stage::InFlight {
            let mut stages = self.0.subscribe();
            let _ = timeout(limit, stages.wait_for(|stage| *stage != Stage::InFlight)).await;
        }
        *self.0.borrow()
    }

    fn advance(&self, from: Stage, to: Stage) -> bool {
        self.0.send_if_modified(|stage| {
            let applies = *stage == from;
            if applies {
                *stage = to;
            }
            applies
        })
    }
}

impl Stage {
    pub(super) fn number(self) -> Option<i64> {
        if let Self::Created(number) = self { Some(number) } else { None }
    }
}

impl InFlight {
    /// Records the reply: the number of the entry, if one was created.
    pub(in crate::backend) fn settle(self, reply: Result<Option<i64>, &StoreError>) {
        let stage = match reply {
            Ok(Some(number)) => Stage::Created(number),
            Err(error) if error.may_have_run() => Stage::Unknown,
            Ok(None) | Err(_) => Stage::Absent,
        };
        self.0.advance(Stage::InFlight, stage);
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.advance(Stage::InFlight, Stage::Unknown);
    }
}
