//! [`Renewer`]: renews leases in batches, so that a locked row costs no other lease.
//!
//! The first statement skips locked rows, so that one of them cannot delay the rest. A second statement waits briefly
//! for the skipped ones. If that fails too, the manager retries them.
//!
//! Behind a pooler in transaction mode, renewals have a connection to themselves. Each batch there waits for a free
//! backend, which can take seconds in a busy pool. If it were queued after a probe or a release, a renewal would sit
//! out that request's wait too.
//!
//! In session mode, no request waits for a backend, and a further connection would take one away from the application.
//! The handshake cannot tell the modes apart. So the connection is opened only once the store's probe has seen that
//! connections share backends, which never happens in session mode.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::Duration;

use contract::{Owned, Renewal, Report, StoreError};
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use tokio::sync::Mutex;
use tokio::time::timeout;
use transport::{Need, Pool, Purpose};

use super::batch::{MAX_MEMBERS, Reply, distribute};
use super::call::is_member;
use super::connection::Connection;
use super::connector::Connector;
use super::error::StatementError;
use super::statement::{only_row, read, unexpected};

/// The longest wait for locked rows. All other renewals on the connection wait behind it.
const MAX_WAIT: Duration = Duration::from_millis(200);

/// The most probes that also ask a caller's connection for its backend. One is not enough: while a renewal occupies the
/// shared backend, the caller gets its first one again. Without a limit, session mode would pay a request each second.
const CALLER_PROBES: u8 = 5;

/// Leases that share a statement, each with its index for the report.
type Leases<'a> = [(usize, &'a Renewal)];

#[derive(Debug)]
pub(super) struct Renewer {
    /// Lets one statement at a time wait for locked rows, because it delays all behind it.
    waiting: Mutex<()>,
    /// Has the connection that only renewals use.
    own_pool: Pool<Connector>,
    /// Whether to use `own_pool`. It is never cleared, because a pooler in transaction mode may well give us the same
    /// backend many times in a row.
    needs_own: AtomicBool,
    /// Counts up to [`CALLER_PROBES`].
    caller_probes: AtomicU8,
}

impl Renewer {
    pub(super) fn new(own: Connector) -> Self {
        Self {
            waiting: Mutex::default(),
            own_pool: Pool::new(own.into_spare()),
            needs_own: AtomicBool::new(false),
            caller_probes: AtomicU8::new(0),
        }
    }

    /// Returns the connection for renewals, if they need one and it is healthy. It never waits: if the connection has
    /// to be opened, that goes on in the background, and renewals use the store's meanwhile.
    fn own_connection(&self, need: Need) -> Option<Connection> {
        if !self.needs_own.load(Ordering::Relaxed) {
            return None;
        }
        // The error is dropped: the renewal falls back to the store's connection, which reports an outage itself.
        self.own_pool.connection_for(need).now_or_never()?.ok()
    }

    /// Records that `backend` has served a probe on `probed`. Once that shows a pooler in transaction mode, this opens
    /// the connection for renewals in the background, so that the next renewal can use it.
    pub(super) async fn note_probe(
        &self,
        pool: &Pool<Connector>,
        probed: &Connection,
        backend: i32,
    ) {
        // Only behind a pooler. Pgpool-II also changes the backend, for reads on a standby, but no request waits there.
        if probed.is_pooled()
            && !self.needs_own.load(Ordering::Relaxed)
            && self.shares_backends(pool, probed, backend).await
        {
            self.needs_own.store(true, Ordering::Relaxed);
        }
        self.own_connection(Need::Ordinary); // starts connecting
    }

    /// Returns whether connections share backends. In a busy pool, our backend changes. A quiet pool hands out the same one
    /// every time, so there, either a caller's first backend is ours now, or the caller's has changed.
    async fn shares_backends(
        &self,
        pool: &Pool<Connector>,
        probed: &Connection,
        backend: i32,
    ) -> bool {
        if backend != probed.first_backend {
            return true;
        }
        let Some(caller) = pool.find(|other| !other.is_same(probed)) else { return false };
        if caller.first_backend == backend {
            return true;
        }
        if self.caller_probes.load(Ordering::Relaxed) >= CALLER_PROBES {
            return false;
        }
        // Overlapping handshakes get different backends, so ask for the caller's current one.
        // The wait is limited, because a blocked runtime never sends the request, and would hold up all later probes.
        let limit = pool.latency().limit(Purpose::Optional);
        let Ok(Ok(of_caller)) = timeout(limit, caller.backend()).await else { return false };
        self.caller_probes.fetch_add(1, Ordering::Relaxed);
        of_caller != caller.first_backend
    }

    /// Stops using the connection for renewals. They use the store's until a new one is open.
    pub(super) fn abandon_connection(&self) {
        self.own_pool.abandon();
    }

    pub(super) fn close(&self) {
        self.own_pool.close();
    }

    pub(super) async fn renew(
        &self,
        pool: &Pool<Connector>,
        leases: &[Renewal],
        report: &Report<'_>,
    ) {
        let (plain, members): (Vec<_>, Vec<_>) =
            leases.iter().enumerate().partition(|(_, lease)| !is_member(lease));
        // All plain leases form one part. Unlike a slice, `chunks` yields nothing if there are none.
        let parts = plain.chunks(usize::MAX).chain(members.chunks(MAX_MEMBERS));
        join_all(parts.map(|part| self.renew_part(pool, part, report))).await;
    }

    /// Renews the leases whose rows are not locked, and then waits a moment for the others.
    async fn renew_part(&self, pool: &Pool<Connector>, leases: &Leases<'_>, report: &Report<'_>) {
        let report = |index, owned: Result<Owned, StatementError>| {
            report(index, owned.map_err(StoreError::from));
        };
        let retry_after = leases.iter().map(|(_, lease)| lease.patience).min().unwrap_or_default();
        let need = Need::Renewal { retry_after };
        let connection = || async move {
            match self.own_connection(need) {
                Some(own) => Ok(own),
                None => pool.connection_for(need).await,
            }
        };
        let reply = async { send(&connection().await?, leases, false).await }.await;
        let mut locked = Vec::new();
        for (&(index, lease), owned) in leases.iter().zip(outcomes(reply, leases)) {
            if matches!(owned, Err(StatementError::Conflict)) {
                locked.push((index, lease));
            } else {
                report(index, owned);
            }
        }
        if !locked.is_empty() {
            let permit = self.waiting.try_lock();
            let reply = async { send(&connection().await?, &locked, permit.is_ok()).await }.await;
            for (&(index, _), owned) in locked.iter().zip(outcomes(reply, &locked)) {
                report(index, owned);
            }
        }
    }
}

async fn send(connection: &Connection, leases: &Leases<'_>, may_wait: bool) -> Reply {
    // The wait stays well below both limits after which a connection without a reply is suspect.
    let waits = leases.iter().map(|(_, lease)| lease.patience / 2);
    let wait = waits
        .fold(MAX_WAIT.min(connection.progress().latency.limit(Purpose::Optional)), Duration::min);
    let leases: Vec<_> = leases.iter().map(|(_, lease)| *lease).collect();
    connection.renew(&leases, may_wait.then_some(wait)).await
}

/// Returns the result for each lease, in order. A locked row becomes [`StatementError::Conflict`].
fn outcomes(reply: Reply, leases: &Leases<'_>) -> Vec<Result<Owned, StatementError>> {
    let outcome = |reply: Reply| match read(only_row(&reply?)?, "outcome")? {
        "held" => Ok(Owned::Yes),
        "lost" => Ok(Owned::No),
        "locked" => Err(StatementError::Conflict),
        outcome => Err(unexpected(outcome).into()),
    };
    let tokens = leases.iter().map(|(_, lease)| lease.token.as_bytes());
    distribute(reply, tokens).into_iter().map(outcome).collect()
}
