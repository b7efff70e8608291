//! [`MissedReleases`]: the releases that one server has not confirmed, which are repeated when it is back.
//!
//! A release counts as soon as a majority has confirmed it, so the manager does not repeat it for a server that is
//! restarting. That server then loads the vote from its disk, and refuses the key for a ttl. In a rolling restart, the
//! next server can do the same to the same key, and no client gets a majority until one of the votes expires.

use std::mem;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use contract::internal::{StoreErrorExt as _, lock};
use contract::{Owned, StoreError};
use futures_util::future::join_all;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::pending::ReleaseOrder;

/// How many releases are kept for one server. While the server is down, it misses every release, so the list can fill
/// up. Further releases are then dropped, and the oldest are kept: the server holds only the votes from before it
/// stopped, and most of those locks are among the first to be released.
const MAX_MISSED: usize = 10_000;
/// How many of them are in flight at a time, so that they do not hold up the other releases on the connection.
const AT_ONCE: usize = 256;
/// The delay between two tries. It does not grow, because the next server of a rolling restart may follow at once.
const DELAY: Duration = Duration::from_millis(100);
/// After how long the releases are given up. The server is then not merely restarting, and most votes have expired.
const MAX_TIME: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct MissedReleases {
    orders: Mutex<Vec<Arc<ReleaseOrder>>>,
    added: Notify,
}

impl MissedReleases {
    pub(super) fn add(&self, order: Arc<ReleaseOrder>) {
        let mut orders = lock(&self.orders);
        if orders.len() < MAX_MISSED {
            orders.push(order);
            self.added.notify_one();
        }
    }

    /// Repeats the releases with `release`. Runs on the manager's own thread, until it ends.
    pub(super) async fn repeat<F: Future<Output = Result<Owned, StoreError>>>(
        &self,
        release: impl Fn(Arc<ReleaseOrder>) -> F,
    ) {
        loop {
            self.added.notified().await;
            let mut last_reply = Instant::now();
            // One at first, because the server is probably still down.
            let mut count = 1;
            while let next @ [_, ..] = &self.oldest(count)[..] {
                let results = join_all(next.iter().cloned().map(&release)).await;
                // Repeating a release that the server refuses would not help.
                if results.iter().all(|it| it.as_ref().err().is_none_or(StoreError::is_refused)) {
                    lock(&self.orders).drain(..next.len());
                    last_reply = Instant::now();
                    count = AT_ONCE;
                } else if last_reply.elapsed() < MAX_TIME {
                    count = 1;
                    sleep(DELAY).await;
                } else {
                    drop(mem::take(&mut *lock(&self.orders)));
                }
            }
        }
    }

    fn oldest(&self, count: usize) -> Vec<Arc<ReleaseOrder>> {
        lock(&self.orders).iter().take(count).cloned().collect()
    }
}
