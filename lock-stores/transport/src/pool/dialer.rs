//! [`Dialer`]: opens the connection of one runtime, and replaces it when it is broken or suspect.
//! [`HealthState`] decides when a replacement is wanted. This file spaces the attempts, and picks the winner.
//!
//! If a reply is overdue, on the open connection or in an attempt to connect, there are two possible causes, which need
//! opposite cures:
//!
//! - The server is slow, like a database that wakes up. Starting again after each timeout would never succeed.
//! - The packets are lost, as after a failover. Waiting for that reply would prolong the outage.
//!
//! So the dialer does both. **What is overdue goes on, a new attempt starts alongside it, and the first to succeed is
//! used.** On a slow server, that is the older one, because it has a head start. All callers share the new attempt.
//! Only one overdue attempt is kept, so that a server that is down does not cost a further socket with every timeout.

use std::fmt;
use std::future::{pending, ready};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use contract::internal::{Backoff, StoreErrorExt as _, lock, now, patience};
use contract::{BoxFuture, StoreError};
use tokio::sync::Notify;
use tokio::time::{sleep, sleep_until, timeout, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use crate::health::{Event, Health, HealthState};
use crate::latency::{Latency, Purpose};
use crate::reply_timer::ReplyTimer;
use crate::sender::Progress;
use crate::single_flight::SingleFlight;

/// The first delay is the shortest time between two attempts to connect. A server that drops connections, or refuses
/// writes, would otherwise get a new connection with each request. Only the background attempts of [`supervise`] use
/// the longer delays.
const RECONNECT_BACKOFF: Backoff =
    Backoff::doubling(Duration::from_millis(100), Duration::from_millis(500));
/// For how many round trips callers wait for an attempt in total. Each step of connecting restarts the timer, so the
/// timer alone would not bound the wait.
const MAX_ROUND_TRIPS: u32 = 10;

/// Connects to one server.
pub trait Connect: fmt::Debug + Send + Sync + 'static {
    type Connection: Clone + fmt::Debug + Send + Sync + 'static;

    fn latency(&self) -> &Latency;

    /// Whether callers fall back to another pool while this one connects. No attempt then starts alongside an overdue
    /// one, because it would save them no time, and add to the load of a slow server.
    fn is_spare(&self) -> bool {
        false
    }

    /// Connects, without a timeout of its own. Restarts `timer` after each reply, so that every round trip gets a whole
    /// timeout, however many the handshake has.
    fn connect(&self, timer: &ReplyTimer) -> impl Future<Output = Outcome<Self>> + Send;

    /// Makes a write on a connection that is to replace a suspect one. On a slow disk, a handshake is quick, so it does
    /// not show that the new connection is any better. An error reply also shows that the server responds, so only a
    /// broken connection fails the test.
    fn test_write(_connection: &Self::Connection) -> impl Future<Output = ()> + Send {
        ready(())
    }

    fn progress(connection: &Self::Connection) -> &Arc<Progress>;

    /// Whether a connection is open, and leads to the right server.
    fn is_usable(connection: &Self::Connection) -> bool;

    /// Whether another connection to the same server was given up, so that this one is probably silent too.
    fn should_move(_connection: &Self::Connection) -> bool {
        false
    }
}

type Outcome<C> = Result<<C as Connect>::Connection, StoreError>;

#[derive(Debug)]
pub(super) struct Dialer<C: Connect> {
    connector: Arc<C>,
    current: Mutex<Option<Current<C>>>,
    attempts: SingleFlight<()>,
    /// When the last attempt began, or timed out.
    last_attempt: Mutex<Option<Instant>>,
    overdue: Mutex<Overdue>,
    /// Notified when there is a new connection.
    connected: Notify,
}

/// The connection in use.
#[derive(Debug)]
struct Current<C: Connect> {
    connection: C::Connection,
    _supervisor: AbortOnDropHandle<()>,
}

#[derive(Debug, Default)]
struct Overdue {
    task: Option<AbortOnDropHandle<()>>,
    /// Why the last overdue attempt failed. Its callers had gone by then, so this is appended to later timeouts.
    /// Otherwise, a slow server that rejects the login would only ever be reported as silent.
    cause: String,
}

impl Overdue {
    fn is_running(&self) -> bool {
        self.task.as_ref().is_some_and(|task| !task.is_finished())
    }
}

impl<C: Connect> Dialer<C> {
    pub(super) fn new(connector: Arc<C>) -> Self {
        Self {
            connector,
            current: Mutex::new(None),
            attempts: SingleFlight::default(),
            last_attempt: Mutex::new(None),
            overdue: Mutex::default(),
            connected: Notify::new(),
        }
    }

    /// Returns a healthy connection.
    pub(super) async fn connection(self: &Arc<Self>) -> Outcome<C> {
        if let Some(connection) = self.healthy() {
            return Ok(connection);
        }
        // Boxed, because most calls find a connection, and this would be part of their future.
        Box::pin(self.replace(None)).await
    }

    /// See [`Need::Renewal`](super::Need::Renewal).
    pub(super) async fn connection_for_renewal(
        self: &Arc<Self>,
        retry_after: Duration,
    ) -> Outcome<C> {
        let latency = self.connector.latency();
        let retry_after = latency.limit(Purpose::Renewal(retry_after));
        if let Some(connection) = self.usable() {
            C::progress(&connection).note(Event::Renewing { retry_after });
        }
        if let Some(connection) = self.healthy() {
            return Ok(connection);
        }
        let fallback = async {
            sleep(retry_after.min(latency.limit(Purpose::Optional))).await;
            self.usable()
        };
        tokio::select! {
            biased;
            replaced = self.replace(Some(retry_after)) => replaced.or_else(|error| self.usable().ok_or(error)),
            Some(connection) = fallback => Ok(connection),
        }
    }

    /// Stops using the current connection.
    pub(super) fn abandon(&self) {
        let _dropped_unlocked = lock(&self.current).take();
    }

    /// Returns the progress of the current connection, if that is suspect.
    pub(super) fn suspect(&self) -> Option<Arc<Progress>> {
        let progress = Arc::clone(C::progress(&self.usable()?));
        (progress.health() == Health::Suspect).then_some(progress)
    }

    fn healthy(&self) -> Option<C::Connection> {
        self.healthy_unless(HealthState::wants_replacement)
    }

    /// Returns a connection for the manager's thread to borrow. It may be one that wants a replacement: only this
    /// runtime can open that, and while the runtime is idle, no lease could be renewed otherwise.
    pub(super) fn lend(&self) -> Option<C::Connection> {
        self.healthy_unless(|_| false)
    }

    fn healthy_unless(&self, is_unwanted: impl Fn(&HealthState) -> bool) -> Option<C::Connection> {
        let connection = self.last().filter(C::is_usable)?;
        let should_move = C::should_move(&connection);
        let is_healthy = C::progress(&connection)
            .read(|state| state.takes_requests(should_move) && !is_unwanted(state));
        is_healthy.then_some(connection)
    }

    /// Returns the current connection if it may still get replies.
    fn usable(&self) -> Option<C::Connection> {
        self.last().filter(|it| C::progress(it).health() != Health::GivenUp && C::is_usable(it))
    }

    fn last(&self) -> Option<C::Connection> {
        lock(&self.current).as_ref().map(|current| current.connection.clone())
    }

    /// Joins the attempt in progress, or starts one. A renewal passes its `retry_after`, and joins no attempt that is
    /// older: that may have begun in an outage, and hang until the lease has expired, although the server is back.
    async fn replace(self: &Arc<Self>, retry_after: Option<Duration>) -> Outcome<C> {
        let (began, last_attempt) = (now(), *lock(&self.last_attempt));
        if last_attempt.zip(retry_after).is_some_and(|(since, limit)| began - since > limit) {
            self.attempts.detach();
        }
        let latency = self.connector.latency();
        patience::note(patience::Event::Slow(latency.allowance()));
        // The attempt first sleeps for the backoff and its jitter, which must not shorten its time.
        let limit =
            latency.scale(latency.timeout() * MAX_ROUND_TRIPS + RECONNECT_BACKOFF.delay(0) * 2);
        let attempt = || Arc::clone(self).attempt(self.next_start(), retry_after);
        if let Err(error) = self.attempts.run(limit, attempt).await {
            if let Some(current) = self.last() {
                let stays = C::should_move(&current);
                C::progress(&current).note(Event::ReplacementFailed { stays });
            }
            return self.healthy().ok_or(error).inspect_err(|_| latency.record_unreachable(began));
        }
        self.last().ok_or_else(StoreError::no_connection)
    }

    /// Reserves the time at which the next attempt begins: now, or one backoff after the previous one.
    fn next_start(&self) -> Instant {
        let now = now();
        let mut last = lock(&self.last_attempt);
        let interval = RECONNECT_BACKOFF.jittered(0);
        let start = last.map_or(now, |last| now.max(last + interval));
        *last.insert(start)
    }

    /// Connects at `start`. Ends early if a connection works by then, or if the server is silent.
    async fn attempt(
        self: Arc<Self>,
        start: Instant,
        retry_after: Option<Duration>,
    ) -> Result<(), StoreError> {
        sleep_until(start.into()).await;
        if self.connector.is_spare() && lock(&self.overdue).is_running() {
            return Err(StoreError::no_connection());
        }
        let timer = Arc::new(ReplyTimer::new(self.connector.latency()));
        let mut opening = self.open(Arc::clone(&timer), retry_after);
        tokio::select! {
            biased;
            () = self.connected() => {
                // A write that is cut off would have to be cancelled, which takes further connections.
                if self.last().is_some_and(|it| C::progress(&it).read(HealthState::awaits_test_write)) {
                    self.keep_overdue(opening, timer);
                }
                Ok(())
            }
            // With a connection, the overdue attempt is no longer needed. Dropping its handle aborts it.
            outcome = &mut opening => outcome.inspect(|()| *lock(&self.overdue) = Overdue::default()),
            () = timer.expired() => {
                // The server may be struggling, so the next attempt does not follow at once.
                *lock(&self.last_attempt) = Some(now());
                let details = timer.details();
                self.keep_overdue(opening, timer);
                Err(StoreError::no_connection().map_message(|message| message + &details + &lock(&self.overdue).cause))
            }
        }
    }

    /// Waits until the suspect connection has had a reply, or the overdue attempt has succeeded.
    async fn connected(&self) {
        loop {
            // Both come before the check, so that a change right after it is not missed.
            let (notified, suspect) = (self.connected.notified(), self.suspect());
            if self.healthy().is_some() {
                return;
            }
            let decided = async {
                match suspect {
                    Some(suspect) => suspect.leaves(Health::Suspect).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                () = notified => {}
                () = decided => {}
            }
        }
    }

    /// Returns the future that opens a connection, and makes it the current one unless that is healthy by then.
    fn open(
        self: &Arc<Self>,
        timer: Arc<ReplyTimer>,
        retry_after: Option<Duration>,
    ) -> BoxFuture<'static, Result<(), StoreError>> {
        // Weak, because the dialer may come to own this future. A strong reference would keep both alive.
        let this = Arc::downgrade(self);
        let connector = Arc::clone(&self.connector);
        let suspect = self.suspect();
        let next = suspect.as_ref().and_then(|it| it.read(|it| it.next_replacement(retry_after)));
        Box::pin(patience::unlimited(async move {
            if let Some((suspect, until)) = suspect.zip(next.filter(|next| *next > now())) {
                let turn = timeout_at(until.into(), suspect.leaves(Health::Suspect));
                let _ = timer.step("the server has not replied on the open connection", turn).await;
                if this.upgrade().is_none_or(|this| this.healthy().is_some()) {
                    return Ok(());
                }
            }
            let connection = connector.connect(&timer).await?;
            if let Some(suspect) = this.upgrade().and_then(|this| this.suspect()) {
                let began = now();
                suspect.note(Event::TestWriteBegan);
                C::test_write(&connection).await;
                suspect.note(Event::TestWriteEnded);
                if !C::is_usable(&connection) {
                    return Err(StoreError::no_connection());
                }
                // After a slow write, the overdue reply may be just as slow, or even wait for the same flush.
                let _ = timeout(now() - began, suspect.leaves(Health::Suspect)).await;
            }
            if let Some(this) = this.upgrade().filter(|this| this.healthy().is_none()) {
                this.adopt(connection);
            }
            Ok(())
        }))
    }

    fn adopt(self: &Arc<Self>, connection: C::Connection) {
        let supervisor = supervise(Arc::downgrade(self), Arc::clone(C::progress(&connection)));
        if let Some(suspect) = self.suspect() {
            let previous = suspect.read(HealthState::took_over_at);
            C::progress(&connection).note(Event::TookOver { previous });
        }
        let current =
            Current { connection, _supervisor: AbortOnDropHandle::new(tokio::spawn(supervisor)) };
        let _dropped_unlocked = lock(&self.current).replace(current);
        self.connected.notify_waiters();
        self.connector.latency().record_reached();
    }

    /// Moves an attempt to the background. If an older attempt is still there, this one is dropped instead: the older
    /// one is closer to the reply of a slow server.
    fn keep_overdue(
        self: &Arc<Self>,
        opening: BoxFuture<'static, Result<(), StoreError>>,
        timer: Arc<ReplyTimer>,
    ) {
        let (this, limit) = (Arc::downgrade(self), self.connector.latency().limits().connect);
        let go_on = async move {
            let outcome = tokio::select! {
                biased;
                outcome = opening => outcome,
                () = timer.silent_for(limit.into()) => return,
            };
            if let Some(this) = this.upgrade() {
                let cause = outcome.err().map(|error| format!("; an earlier attempt: {error}"));
                lock(&this.overdue).cause = cause.unwrap_or_default();
            }
        };
        let mut overdue = lock(&self.overdue);
        if !overdue.is_running() {
            overdue.task = Some(AbortOnDropHandle::new(tokio::spawn(go_on)));
        }
    }
}

impl<C: Connect> Drop for Current<C> {
    fn drop(&mut self) {
        C::progress(&self.connection).note(Event::Replaced);
    }
}

/// Tries to replace a connection whenever it is suspect. The callers that wait for their replies on it do not ask the
/// pool, so they would sit out their whole patience although another server works.
async fn supervise<C: Connect>(dialer: Weak<Dialer<C>>, progress: Arc<Progress>) {
    while progress.health() != Health::GivenUp {
        progress.leaves(Health::Healthy).await;
        let mut failures = 0;
        while progress.health() == Health::Suspect {
            let Some(dialer) = dialer.upgrade() else { return };
            let next = now() + RECONNECT_BACKOFF.jittered(failures);
            // No warning, because the requests that wait report the outage if it lasts.
            if let Err(error) = dialer.replace(None).await {
                tracing::debug!(%error, "a connection without replies was not replaced");
            }
            failures += 1;
            let _ = timeout_at(next.into(), progress.leaves(Health::Suspect)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;
    use crate::latency::Limits;

    const SECOND: Duration = Duration::from_secs(1);

    /// A server that never finishes a handshake.
    #[derive(Debug)]
    struct Silent {
        latency: Latency,
        is_spare: bool,
        attempts: AtomicU32,
    }

    impl Connect for Silent {
        type Connection = Arc<Progress>;

        fn latency(&self) -> &Latency {
            &self.latency
        }

        fn is_spare(&self) -> bool {
            self.is_spare
        }

        async fn connect(&self, _: &ReplyTimer) -> Outcome<Self> {
            self.attempts.fetch_add(1, Ordering::Relaxed);
            pending().await
        }

        fn progress(connection: &Arc<Progress>) -> &Arc<Progress> {
            connection
        }

        fn is_usable(_: &Arc<Progress>) -> bool {
            true
        }
    }

    #[tokio::test(start_paused = true)]
    async fn makes_one_attempt_at_a_time_for_a_spare_pool() {
        for (is_spare, while_overdue) in [(false, 3), (true, 1)] {
            let latency = Latency::new("server", Limits::new(SECOND, SECOND * 10));
            let server = Arc::new(Silent { latency, is_spare, attempts: AtomicU32::new(0) });
            let dialer = Arc::new(Dialer::new(Arc::clone(&server)));

            for _ in 0..3 {
                dialer.connection().await.unwrap_err();
            }
            assert_eq!(server.attempts.load(Ordering::Relaxed), while_overdue);

            sleep(SECOND * 10).await; // the limit for connecting ends the overdue attempt
            dialer.connection().await.unwrap_err();
            assert_eq!(server.attempts.load(Ordering::Relaxed), while_overdue + 1);
        }
    }
}
