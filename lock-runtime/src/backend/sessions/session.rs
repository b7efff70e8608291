//! [`Session`]: how long a session is certain to last, and whether it is still needed.

use std::collections::HashSet;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use tokio_util::sync::CancellationToken;

use crate::clock::lease::Clock;
use crate::clock::now;
use crate::store::StoreError;
use crate::sync::lock;

/// How long a session is kept without users.
pub(super) const MAX_IDLE: Duration = Duration::from_secs(60);

/// A session of ZooKeeper, or a lease of etcd.
#[derive(Debug)]
pub(in crate::backend) struct Session<H> {
    pub(in crate::backend) handle: H,
    /// How long it lasts after a refresh.
    pub(in crate::backend) lifetime: Duration,
    state: Mutex<State>,
    end: CancellationToken,
}

#[derive(Debug)]
struct State {
    /// When the last confirmed refresh was sent, on the clock of leases.
    confirmed: Instant,
    users: usize,
    /// When a user last left.
    used: Instant,
}

impl<H> Session<H> {
    pub(in crate::backend) fn new(handle: H, lifetime: Duration, confirmed: Instant) -> Self {
        let state = Mutex::new(State { confirmed, users: 0, used: now() });
        Self { handle, lifetime, state, end: CancellationToken::new() }
    }

    /// Awaits a refresh, and returns the names of the entries. A session that has ended has none.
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
    pub(in crate::backend) fn confirm(&self, sent: Instant) {
        let mut state = lock(&self.state);
        state.confirmed = state.confirmed.max(sent);
    }

    /// By how much a lease that began now could outlive the session.
    pub(in crate::backend) fn shortfall(&self, ttl: Duration) -> Duration {
        let age = Clock::Machine.now() - lock(&self.state).confirmed;
        (age + ttl).saturating_sub(self.lifetime)
    }

    /// Whether enough of the session is left for new locks.
    pub(super) fn is_fresh(&self) -> bool {
        !self.has_ended() && self.shortfall(self.lifetime / 3).is_zero()
    }

    pub(super) fn add_user(&self) {
        lock(&self.state).users += 1;
    }

    pub(super) fn remove_user(&self) {
        let mut state = lock(&self.state);
        state.users -= 1;
        state.used = now();
    }

    pub(super) fn has_users(&self) -> bool {
        lock(&self.state).users > 0
    }

    pub(super) fn end_if_idle(&self) {
        let state = lock(&self.state);
        if state.users == 0 && now() - state.used >= MAX_IDLE {
            self.end();
        }
    }

    /// Gives the session up, with all its locks.
    pub(in crate::backend) fn end(&self) {
        self.end.cancel();
    }

    pub(in crate::backend) fn has_ended(&self) -> bool {
        self.end.is_cancelled()
    }

    /// Runs `work` until the session has ended.
    pub(super) async fn until_end<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.end.cancelled() => None,
            output = work => Some(output),
        }
    }
}

/// The error of a request whose session has ended. Its next try gets a new one.
pub(in crate::backend) fn ended() -> StoreError {
    StoreError::disconnected("the session has ended")
}
