//! [`Dialer`]: replaces a broken connection when it is needed next.
//!
//! Callers share an attempt, and fail when the server has been silent for a timeout. The attempt is then overdue:
//! the server may be slow, or the packets lost. So it goes on in the background, up to the limit for connecting,
//! while the next caller starts another. The first to succeed is used. One overdue attempt is kept at a time.

use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio::time::{sleep_until, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use crate::backend::remote::reply_timer::ReplyTimer;
use crate::backend::remote::single_flight::SingleFlight;
use crate::clock::now;
use crate::jitter::Jitter;
use crate::store::StoreError;
use crate::sync::lock;

/// The shortest time between two connections of one runtime; jitter adds up to half of it. A server that
/// drops connections, or refuses writes, would otherwise get a new one with each request.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(100);
/// How long callers wait for an attempt that makes progress, in timeouts.
const MAX_TIMEOUTS: u32 = 10;

/// Connects to one server.
pub(crate) trait Connect: fmt::Debug + Send + Sync + 'static {
    type Connection: Clone + fmt::Debug + Send + Sync + 'static;

    /// How long callers wait for a silent server.
    fn timeout(&self) -> Duration;

    /// How long an attempt may take that its callers have given up.
    fn limit(&self) -> Duration;

    /// Connects for as long as it takes, and restarts `patience` after each step.
    fn connect(&self, patience: &ReplyTimer) -> impl Future<Output = Outcome<Self>> + Send;

    /// Whether a connection can be used for further requests.
    fn is_healthy(connection: &Self::Connection) -> bool;
}

type Outcome<C> = Result<<C as Connect>::Connection, StoreError>;

#[derive(Debug)]
pub(super) struct Dialer<C: Connect> {
    connector: Arc<C>,
    current: SingleFlight<C::Connection>,
    /// When the last attempt began.
    connecting_since: Mutex<Option<Instant>>,
    overdue: Mutex<Overdue>,
    /// Notified when the overdue attempt has succeeded.
    connected: Notify,
}

#[derive(Debug, Default)]
struct Overdue {
    task: Option<AbortOnDropHandle<()>>,
    /// Why the last overdue attempt failed, as the end of a message.
    cause: String,
}

impl<C: Connect> Dialer<C> {
    pub(super) fn new(connector: Arc<C>) -> Self {
        let (current, connecting_since, overdue, connected) = Default::default();
        Self { connector, current, connecting_since, overdue, connected }
    }

    /// Returns a healthy connection, without joining an attempt that is older than `max_age`.
    pub(super) async fn connection(self: &Arc<Self>, max_age: Duration) -> Outcome<C> {
        if let Some(connection) = self.healthy() {
            return Ok(connection);
        }
        if lock(&self.connecting_since).is_some_and(|since| since.elapsed() > max_age) {
            self.current.detach();
        }
        let limit = self.connector.timeout() * MAX_TIMEOUTS + RECONNECT_INTERVAL * 2;
        // Boxed, because most calls find a connection, and this would be part of their future.
        Box::pin(self.current.run(limit, || Arc::clone(self).attempt(self.next_start()))).await
    }

    fn healthy(&self) -> Option<C::Connection> {
        self.current.value().filter(C::is_healthy)
    }

    fn next_start(&self) -> Instant {
        let (now, mut last) = (Instant::now(), lock(&self.connecting_since));
        let interval = RECONNECT_INTERVAL + Jitter::random().up_to(RECONNECT_INTERVAL / 2);
        let start = last.map_or(now, |last| now.max(last + interval));
        *last.insert(start)
    }

    async fn attempt(self: Arc<Self>, start: Instant) -> Outcome<C> {
        sleep_until(start.into()).await;
        let deadline = now() + self.connector.limit();
        let patience = Arc::new(ReplyTimer::new(self.connector.timeout()));
        let (connector, progress) = (Arc::clone(&self.connector), Arc::clone(&patience));
        let mut connecting = Box::pin(async move { connector.connect(&progress).await });
        let outcome = tokio::select! {
            biased;
            connection = self.connected() => Ok(connection),
            outcome = &mut connecting => outcome,
            () = patience.run_out() => return Err(self.keep_overdue(connecting, deadline)),
        };
        outcome.inspect(|_| *lock(&self.overdue) = Overdue::default())
    }

    /// Waits until an earlier attempt has succeeded.
    async fn connected(&self) -> C::Connection {
        loop {
            let notified = self.connected.notified();
            match self.healthy() {
                Some(connection) => return connection,
                None => notified.await,
            }
        }
    }

    /// Lets an attempt go on unless an older one does, and returns the error for its callers.
    fn keep_overdue(
        self: &Arc<Self>,
        connecting: impl Future<Output = Outcome<C>> + Send + 'static,
        deadline: Instant,
    ) -> StoreError {
        let this = Arc::downgrade(self);
        let go_on = async move {
            if let Ok(outcome) = timeout_at(deadline.into(), connecting).await
                && let Some(this) = this.upgrade()
            {
                this.finish_overdue(outcome);
            }
        };
        let mut overdue = lock(&self.overdue);
        if overdue.task.as_ref().is_none_or(AbortOnDropHandle::is_finished) {
            overdue.task = Some(AbortOnDropHandle::new(tokio::spawn(go_on)));
        }
        StoreError::no_connection().map_message(|message| message + &overdue.cause)
    }

    fn finish_overdue(&self, outcome: Outcome<C>) {
        let cause = outcome.as_ref().err().map(|error| format!("; an earlier attempt: {error}"));
        lock(&self.overdue).cause = cause.unwrap_or_default();
        if let Ok(connection) = outcome
            && self.healthy().is_none()
        {
            self.current.set(connection);
            self.connected.notify_waiters();
        }
    }
}
