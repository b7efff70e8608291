//! [`Refill`]: gives a held lock the votes that it lacks, so that it survives the failure of another server.
//!
//! A contended lock is often won by the smallest majority, and a server that restarts may forget its vote. Such a lease
//! would end with the next server that fails. So after the grant and after each renewal, the holder takes the key on
//! the servers where it is free. Three rules keep that safe:
//!
//! - **A majority has to confirm the lease first.** A holder that has lost the lock must not take it back, because
//!   another client may have held it in between.
//! - **A new vote extends no lease.** It counts only when its server confirms the next renewal.
//! - **A released token gets no vote.** [`Releases`] stops the refills of this manager, and undoes those that were on
//!   their way. A forced release comes from another process, so it leaves a mark that `lua/refill.lua` respects.
//!
//! The registry in [`pending`](super::pending) cannot replace [`Releases`]: it forgets a round as soon as all its
//! replies have arrived, but any later renewal may begin further refills.

use std::collections::BTreeMap;
use std::mem;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use contract::internal::{Backoff, lock};
use contract::{Key, Owned, Token};
use tokio::time::sleep;
use transport::Need;

use super::node::{self, Nodes};
use super::pending::ReleaseOrder;

/// The delays before the tries on one server. The first delay gives the clients that lost the round time to release
/// their votes. Many locks are also released within it, and then need no refill at all. Further tries are needed
/// because waiters keep taking the free vote for a moment.
const BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(20), Duration::from_millis(320));
/// How often one server is tried. After that, the next renewal begins again.
const TRIES: u32 = 10;

/// The missing votes of one lease, as one grant or one renewal finds them.
#[derive(Debug)]
pub(super) struct Refill {
    nodes: Nodes,
    releases: Arc<Releases>,
    key: Key,
    token: Token,
    /// About when the other votes expire. A new one should not outlast them if the holder dies.
    expires_at: Instant,
    state: Mutex<RefillState>,
}

#[derive(Debug, Default)]
struct RefillState {
    /// Whether a majority has confirmed the lease.
    is_held: bool,
    /// The servers without a vote that have not been tried yet.
    missing: Vec<usize>,
}

/// The releases of the tokens that have a [`Refill`].
///
/// [`PendingAttempts`](super::pending::PendingAttempts) cannot serve for this. It forgets a token as soon as its round
/// has all replies, but a refill goes on after that, and each renewal may begin another.
#[derive(Debug, Default)]
pub(super) struct Releases(Mutex<BTreeMap<Token, Watched>>);

#[derive(Debug, Default)]
struct Watched {
    /// A renewal may begin before the refill of the grant, or of the last renewal, has ended.
    refills: usize,
    release: Option<Arc<ReleaseOrder>>,
}

impl Refill {
    /// Begins to watch for the release of a lease. Call it before the request whose replies it will get, or a release
    /// during that request would be missed.
    pub(super) fn new(
        nodes: &Nodes,
        releases: &Arc<Releases>,
        key: &Key,
        token: Token,
        ttl: Duration,
    ) -> Arc<Self> {
        lock(&releases.0).entry(token).or_default().refills += 1;
        Arc::new(Self {
            nodes: nodes.clone(),
            releases: Arc::clone(releases),
            key: key.clone(),
            token,
            expires_at: Instant::now() + ttl,
            state: Mutex::default(),
        })
    }

    /// Records that a server lacks the vote. Its reply may come before or after those of the majority.
    pub(super) fn record_missing(self: &Arc<Self>, node: usize) {
        lock(&self.state).missing.push(node);
        self.start();
    }

    /// Records that a majority has confirmed the lease.
    pub(super) fn record_held(self: &Arc<Self>) {
        lock(&self.state).is_held = true;
        self.start();
    }

    fn start(self: &Arc<Self>) {
        let mut state = lock(&self.state);
        if state.is_held {
            for node in mem::take(&mut state.missing) {
                tokio::spawn(Arc::clone(self).fill(node));
            }
        }
    }

    /// Takes the vote of one server. An error ends the tries, because the server is probably down.
    async fn fill(self: Arc<Self>, node: usize) {
        let node = self.nodes.get(node);
        for tries in 0..TRIES {
            sleep(BACKOFF.delay(tries)).await;
            if self.release().is_some() {
                return;
            }
            let connection = node.pool.connection_for(Need::Upkeep).await;
            let Ok(connection) = connection.inspect_err(|error| node.warn(error)) else { return };
            let left = self.expires_at.saturating_duration_since(Instant::now());
            if left.is_zero() || self.release().is_some() {
                return;
            }
            match node::refill(&connection, &self.key, self.token, left).await {
                Ok(Owned::No) => continue,
                Ok(_) => {}
                Err(error) => node.warn(&error),
            }
            // The release may have reached the server first, on another connection. The vote would then stay for a ttl.
            if let Some(order) = self.release() {
                let _ = Arc::clone(node).release(order, Some(connection)).await;
            }
            return;
        }
    }

    fn release(&self) -> Option<Arc<ReleaseOrder>> {
        lock(&self.releases.0).get(&self.token)?.release.clone()
    }
}

impl Drop for Refill {
    fn drop(&mut self) {
        let mut all = lock(&self.releases.0);
        if let Some(Watched { refills, .. }) = all.get_mut(&self.token) {
            *refills -= 1;
            if *refills == 0 {
                all.remove(&self.token);
            }
        }
    }
}

impl Releases {
    /// Records a release for the refills of its token, if there are any.
    pub(super) fn note_release(&self, order: &Arc<ReleaseOrder>) {
        if let Some(Watched { release, .. }) = lock(&self.0).get_mut(&order.release.token) {
            *release = Some(Arc::clone(order));
        }
    }
}
