//! [`Creation`]: whether the request that creates an entry has reached the server.
//!
//! A caller may be dropped at any moment, while its request waits in the connection's queue or is on its way. The
//! clean-up then has to know whether there is anything to delete, and must not overtake the request. So the entry and
//! the connection share a `Creation`, and the connection records the outcome even if the caller has gone.
//!
//! ```text
//! Unsent --> InFlight --> Created, Absent or Unknown
//!    `-----> Absent       (withdrawn before it was sent)
//! ```

use std::time::Duration;

use contract::StoreError;
use tokio::sync::watch;
use tokio::time::timeout;

/// The progress of one request, shared between its entry and its connection.
#[derive(Debug, Clone, Default)]
pub struct Creation(watch::Sender<CreationStage>);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum CreationStage {
    #[default]
    Unsent,
    InFlight,
    /// The entry was created with this number.
    Created(i64),
    /// The entry was not created, and will not be.
    Absent,
    /// The reply was lost. The entry may exist, or may still appear.
    Unknown,
}

/// A request that has been sent. If this is dropped before it is settled, the outcome is recorded as unknown, so that
/// the clean-up does not wait for a reply that never comes.
#[derive(Debug)]
pub struct SentCreation(Creation);

impl Creation {
    /// Marks the request as sent. Returns `None` if it was withdrawn, and the connection must then drop it.
    pub fn begin(&self) -> Option<SentCreation> {
        self.advance(CreationStage::Unsent, CreationStage::InFlight)
            .then(|| SentCreation(self.clone()))
    }

    pub fn number(&self) -> Option<i64> {
        self.0.borrow().number()
    }

    /// Withdraws the request unless it was sent.
    pub(super) fn withdraw(&self) -> CreationStage {
        self.advance(CreationStage::Unsent, CreationStage::Absent);
        *self.0.borrow()
    }

    /// Withdraws the request, or waits for its outcome, but no longer than `limit`.
    pub(super) async fn withdraw_or_wait(&self, limit: Duration) -> CreationStage {
        if self.withdraw() == CreationStage::InFlight {
            let mut stages = self.0.subscribe();
            let _ =
                timeout(limit, stages.wait_for(|stage| *stage != CreationStage::InFlight)).await;
        }
        *self.0.borrow()
    }

    /// Changes the stage only if it is still `from`. The check and the change are one step, so a request is either sent
    /// or withdrawn, never both.
    fn advance(&self, from: CreationStage, to: CreationStage) -> bool {
        self.0.send_if_modified(|stage| {
            let applies = *stage == from;
            if applies {
                *stage = to;
            }
            applies
        })
    }
}

impl CreationStage {
    pub(super) fn number(self) -> Option<i64> {
        if let Self::Created(number) = self { Some(number) } else { None }
    }
}

impl SentCreation {
    /// Records the reply: the number of the entry, if one was created.
    pub fn settle(self, reply: Result<Option<i64>, &StoreError>) {
        let stage = match reply {
            Ok(Some(number)) => CreationStage::Created(number),
            Err(error) if error.may_have_run() => CreationStage::Unknown,
            Ok(None) | Err(_) => CreationStage::Absent,
        };
        self.0.advance(CreationStage::InFlight, stage);
    }
}

impl Drop for SentCreation {
    fn drop(&mut self) {
        self.0.advance(CreationStage::InFlight, CreationStage::Unknown);
    }
}
