//! [`Pause`]: holds requests back while an operator has the sentinels replace a healthy master.
//!
//! `SENTINEL FAILOVER` does not tell the master. It goes on accepting writes after its replica was promoted, and the
//! sentinels name the new master only a second later. Every grant, release and record of that second would be lost. But
//! the promotion comes at least 100 ms after the announcement, so a client that stops writing at once loses nothing.
//!
//! The sentinels begin and end a pause (see `topology/sentinel/follow.rs`). It has three effects:
//!
//! - A request gets no connection until the pause is over, and then gets one to whichever server is the master.
//! - A request that already had its connection is sent, but a [late](GRACE) reply is held back. If the master has been
//!   replaced by the end of the pause, the connection is stale, and the request fails as after a disconnect.
//! - A push message proves no hand-over, because a client that does not pause may have caused it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::timeout_at;

/// The longest pause. A failover that is stuck is aborted only after three minutes by default, and a sentinel that has
/// died reports no end at all. The old master is still the master in both cases.
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// For how long after the beginning of a pause a reply still counts at once. A sentinel needs two turns of its timer,
/// of at least 50 ms each, before it promotes a replica, so these writes reach the replica in time. Holding them back
/// too would turn every release that is in flight into an unknown outcome.
const GRACE: Duration = Duration::from_millis(50);

/// The planned failovers in progress: the index of the sentinel that leads each, and when we learned of it.
#[derive(Debug, Default)]
pub(crate) struct Pause(watch::Sender<BTreeMap<usize, Instant>>);

impl Pause {
    /// Records that a sentinel leads a failover. A repeated report does not extend the pause.
    pub(crate) fn begin(&self, sentinel: usize) {
        self.0.send_modify(|all| _ = all.entry(sentinel).or_insert_with(Instant::now));
    }

    /// Records that a sentinel has begun a new failover, whatever became of its last one.
    pub(crate) fn restart(&self, sentinel: usize) {
        self.0.send_modify(|all| _ = all.insert(sentinel, Instant::now()));
    }

    /// Records that a sentinel leads no failover.
    pub(crate) fn end(&self, sentinel: usize) {
        self.0.send_if_modified(|all| all.remove(&sentinel).is_some());
    }

    /// Ends the pause, whichever sentinel has begun it.
    pub(crate) fn end_all(&self) {
        self.0.send_modify(BTreeMap::clear);
    }

    pub(crate) fn is_on(&self) -> bool {
        self.since().is_some()
    }

    /// Whether a write whose reply arrives now may have missed the replica that is being promoted.
    pub(super) fn holds_replies(&self) -> bool {
        self.since().is_some_and(|since| since.elapsed() > GRACE)
    }

    /// Waits until the pause is over, but no longer than [`MAX_PAUSE`], even if one failover follows another.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub(crate) async fn over(&self) {
        let mut changes = self.0.subscribe();
        let limit = Instant::now() + MAX_PAUSE;
        while let Some(since) = self.since()
            && Instant::now() < limit
        {
            let _ = timeout_at(limit.min(since + MAX_PAUSE).into(), changes.changed()).await;
        }
    }

    /// Returns when the current pause began.
    fn since(&self) -> Option<Instant> {
        self.0.borrow().values().copied().filter(|since| since.elapsed() < MAX_PAUSE).min()
    }
}
