//! [`Unanswered`]: the acquires without a reply, which the server may still execute.
//!
//! The release of such an acquire follows it on the same connection. If that is gone, its backend or a pooler may go
//! on all the same, and a release on another connection may come too early. So it is repeated, ever more rarely.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::connection::Connection;
use super::connector::Connector;
use super::release::release_on;
use crate::backend::remote::pool::Pool;
use crate::store::{Claim, Owned, Release};
use crate::sync::lock;
use crate::token::Token;

/// The delay before the first repetition; it doubles with each.
const FIRST_DELAY: Duration = Duration::from_millis(250);
/// The last one comes after 128 s, when PgBouncer has by default given up a statement that waits for a server.
const REPETITIONS: u32 = 9;

#[derive(Debug, Default)]
pub(super) struct Unanswered {
    /// The connection that carries the acquires of a token, until its release; `None` if there may be several.
    carriers: Mutex<BTreeMap<Token, Option<Connection>>>,
    to_repeat: Mutex<Vec<Release>>,
    /// Notified when there is a release to repeat.
    wake: Notify,
}

/// An acquire on its way. Dropped before the reply, it is recorded.
pub(super) struct InFlight<'a> {
    unanswered: &'a Unanswered,
    claim: &'a Claim,
    connection: Option<&'a Connection>,
}

impl InFlight<'_> {
    pub(super) fn replied(mut self) {
        self.connection = None;
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        if self.connection.is_some() && !self.claim.send_count.is_empty() {
            let mut carriers = lock(&self.unanswered.carriers);
            carriers.entry(self.claim.token).or_insert(self.connection.cloned());
        }
    }
}

impl Unanswered {
    pub(super) fn track<'a>(
        &'a self,
        claim: &'a Claim,
        connection: &'a Connection,
    ) -> InFlight<'a> {
        InFlight { unanswered: self, claim, connection: Some(connection) }
    }

    /// Records that a failed request is repeated, perhaps on another connection.
    pub(super) fn note_repetition(&self, token: Token) {
        lock(&self.carriers).entry(token).and_modify(|carrier| *carrier = None);
    }

    /// Cleans up after a claim that ends as busy, whose token the manager does not release.
    pub(super) fn end_without_release(&self, claim: &Claim, is_still_queued: bool) {
        if lock(&self.carriers).remove(&claim.token).is_some() || is_still_queued {
            self.repeat(claim.abandon());
        }
    }

    /// Releases a token behind its unanswered acquire. `None`: the caller has to release it.
    pub(super) async fn release(&self, release: &Release) -> Option<Owned> {
        let carrier = lock(&self.carriers).remove(&release.token)?;
        if let Some(carrier) = carrier.filter(Connection::is_healthy)
            && let Ok(owned) = release_on(&carrier, release).await
        {
            return Some(owned);
        }
        self.repeat(release.clone());
        None
    }

    fn repeat(&self, release: Release) {
        lock(&self.to_repeat).push(release);
        self.wake.notify_one();
    }

    /// Repeats releases. Runs on the manager's own thread, until it ends.
    pub(super) async fn run(&self, pool: &Pool<Connector>) {
        let mut running = FuturesUnordered::new();
        loop {
            tokio::select! {
                () = self.wake.notified() => {
                    let releases = mem::take(&mut *lock(&self.to_repeat));
                    running.extend(releases.into_iter().map(|release| release_repeatedly(pool, release)));
                }
                Some(()) = running.next() => {}
            }
        }
    }
}

async fn release_repeatedly(pool: &Pool<Connector>, release: Release) {
    for repetition in 0..REPETITIONS {
        sleep(FIRST_DELAY * (1 << repetition)).await;
        if let Ok(connection) = pool.connection().await {
            let _ = release_on(&connection, &release).await;
        }
    }
}
