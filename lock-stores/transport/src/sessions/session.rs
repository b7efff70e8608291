//! [`Session`]: a session of ZooKeeper or a lease of etcd, and how long it is certain to last.
//!
//! The client cannot see the server's timer. It only knows that a session lasts for its `lifetime` after the server has
//! received a refresh, and that the refresh cannot have arrived before it was sent. So everything here counts from the
//! instant at which the last confirmed refresh was *sent*.
//!
//! A session ends when the server reports that it is gone, or when it has had no entries for [`IDLE_TIMEOUT`]. It never
//! comes back: the next claim gets a new one.

use std::collections::HashSet;
use std::fmt::Debug;
use std::future::pending;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use contract::internal::{Clock, StoreErrorExt as _, lock, now};
use contract::{StoreError, Token};
use tokio_util::sync::CancellationToken;

use crate::latency::Latency;

/// How long a session without entries is kept for the next lock. Beginning one takes several round trips, but keeping
/// it costs refreshes, and in ZooKeeper a connection.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The requests with which a server keeps sessions and their entries.
///
/// The client chooses the *name* of an entry before it is created. The server gives it a *number*, which is its order
/// in the queue: the revision of a key in etcd, and the sequence number of a node in ZooKeeper.
pub trait SessionBackend: Debug + Send + Sync + 'static {
    /// What the backend needs to make requests in a session.
    type Handle: Debug + Send + Sync;
    /// The name of an entry.
    type Name: AsRef<str> + Debug + Send + Sync;

    /// Returns the reply times of the servers.
    fn latency(&self) -> &Latency;

    /// Begins a session that is certain to last for `ttl` or longer after each refresh.
    fn begin(
        &self,
        ttl: Duration,
    ) -> impl Future<Output = Result<Session<Self::Handle>, StoreError>> + Send;

    /// Prolongs a session, and returns the names of its entries; `None` if it has ended.
    ///
    /// The reply has to be backed by a majority of the servers. A server that is cut off may go on replying, while the
    /// others end the session and give its locks away.
    fn refresh(
        &self,
        session: &Session<Self::Handle>,
    ) -> impl Future<Output = Result<Option<HashSet<String>>, StoreError>> + Send;

    /// Waits for an election, and then moves a session out of the reach of the former leader. It is called again
    /// whenever it returns. ZooKeeper does not need this, because its servers ignore a former leader.
    fn follow_election(
        &self,
        _session: &Session<Self::Handle>,
    ) -> impl Future<Output = Result<(), StoreError>> + Send {
        pending()
    }

    /// Waits until the server has ended a session.
    fn ended(&self, session: &Session<Self::Handle>) -> impl Future<Output = ()> + Send;

    /// Looks up the token and the number of an entry.
    fn find(
        &self,
        session: &Session<Self::Handle>,
        name: &str,
    ) -> impl Future<Output = Result<Option<(Token, i64)>, StoreError>> + Send;

    /// Deletes an entry, and returns whether it existed. The number is `None` if the creation has had no reply.
    fn delete(
        &self,
        session: &Session<Self::Handle>,
        name: &str,
        token: Token,
        number: Option<i64>,
    ) -> impl Future<Output = Result<bool, StoreError>> + Send;
}

/// A session of ZooKeeper, or a lease of etcd.
#[derive(Debug)]
pub struct Session<H> {
    pub handle: H,
    /// How long the session is certain to last after a refresh.
    pub lifetime: Duration,
    state: Mutex<SessionState>,
    end: CancellationToken,
}

#[derive(Debug)]
struct SessionState {
    /// When the last confirmed refresh was sent. This is on the clock of leases, which goes on while the machine is
    /// suspended, as the server's does.
    confirmed: Instant,
    /// How many reservations the session has. Each entry has one.
    users: usize,
    /// When a reservation was last dropped.
    last_used: Instant,
}

impl<H> Session<H> {
    pub fn new(handle: H, lifetime: Duration, confirmed: Instant) -> Self {
        let state = Mutex::new(SessionState { confirmed, users: 0, last_used: now() });
        Self { handle, lifetime, state, end: CancellationToken::new() }
    }

    /// Awaits a [refresh](SessionBackend::refresh), records its outcome, and returns the names of the entries. A
    /// session that has ended has no entries.
    pub(super) async fn refresh(
        &self,
        request: impl Future<Output = Result<Option<HashSet<String>>, StoreError>>,
    ) -> Result<HashSet<String>, StoreError> {
        let sent = Clock::Machine.now();
        let names = self.until_end(request).await.transpose()?.flatten();
        match names {
            Some(_) => self.confirm(sent),
            None => self.end(),
        }
        Ok(names.unwrap_or_default())
    }

    /// Records that a request has prolonged the session. `sent` is on the clock of leases.
    pub fn confirm(&self, sent: Instant) {
        let mut state = lock(&self.state);
        // Replies may be processed out of order.
        state.confirmed = state.confirmed.max(sent);
    }

    /// Returns how long a refresh may go without a reply before the next one tries another connection. That is a little
    /// less than the time after which the manager repeats a renewal.
    pub fn retry_after(&self) -> Duration {
        self.lifetime / 20
    }

    /// Returns by how much a lease of this ttl that began now could outlast the session; zero if it cannot.
    pub fn shortfall(&self, ttl: Duration) -> Duration {
        let age = Clock::Machine.now() - lock(&self.state).confirmed;
        (age + ttl).saturating_sub(self.lifetime)
    }

    /// Whether the session is fit for new locks: a third of its lifetime is left. Less is left only after several
    /// refreshes have failed, and a lock that joined then would be due for renewal as soon as it was granted.
    pub(super) fn is_fresh(&self) -> bool {
        !self.has_ended() && self.shortfall(self.lifetime / 3).is_zero()
    }

    pub(super) fn add_user(&self) {
        lock(&self.state).users += 1;
    }

    pub(super) fn remove_user(&self) {
        let mut state = lock(&self.state);
        state.users -= 1;
        state.last_used = now();
    }

    pub(super) fn has_users(&self) -> bool {
        lock(&self.state).users > 0
    }

    /// Ends the session if it has had no users for [`IDLE_TIMEOUT`].
    pub(super) fn end_if_idle(&self) {
        let state = lock(&self.state);
        if state.users == 0 && now() - state.last_used >= IDLE_TIMEOUT {
            self.end();
        }
    }

    /// Gives up the session and all its locks. This sends nothing: the refreshes stop, and renewals report a loss.
    pub fn end(&self) {
        self.end.cancel();
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.end.is_cancelled()
    }

    /// Runs `work`, unless the session ends first.
    pub(super) async fn until_end<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.end.cancelled() => None,
            output = work => Some(output),
        }
    }
}

/// Returns the error of a request whose session has ended. It counts as a disconnect, so that the manager repeats even
/// a call without `wait` once. That attempt gets a new session.
pub fn session_ended() -> StoreError {
    StoreError::disconnected("the session has ended")
}
