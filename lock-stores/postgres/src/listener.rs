//! [`Listener`]: the connection that receives notifications, for all waiters of a manager.
//!
//! Each manager has one channel. The server sends a waiter's token on it when that waiter should poll, and the listener
//! wakes the waiter with that token. The connection is opened when the first request has to wait.
//!
//! Behind a pooler in transaction mode, `LISTEN` succeeds and yet notifications do not arrive. So the listener first
//! tests the connection, and waiters poll more often until the test has passed.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use contract::internal::{
    StoreErrorExt as _, Throttle, TokenExt as _, connection_name, events, lock, patience,
};
use contract::{Fence, StoreError, Token};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout_at};
use tokio_postgres::{AsyncMessage, Client, Row};
use transport::reply_timer::timeout;
use transport::waiter::Message;
use transport::{Connect as _, Lane, Pool, Purpose};

use super::connection::Connection;
use super::connector::Connector;
use super::error::explain;
use super::socket::Opened;
use super::statement::{BACKEND, Statement, read_backend};

/// The payload of the notification that shows whether notifications arrive.
const PROBE: &str = "probe";
/// The delay after the connection has failed. Waiters poll meanwhile, so there is no hurry.
const RECONNECT_DELAY: Duration = Duration::from_millis(500);
/// The delay after a refusal, or a test that has shown that notifications do not arrive. The cause is usually a wrong
/// URL or a pooler, which stays.
const RETEST_DELAY: Duration = Duration::from_secs(60);
/// How often backends are compared. A busy pooler may look like a direct connection by chance.
const COMPARISONS: u32 = 4;

/// Receives notifications while there are waiters.
#[derive(Debug)]
pub(super) struct Listener {
    connector: Connector,
    /// The channel of this manager.
    channel: Arc<str>,
    /// What wakes each waiter, by the payload of its notifications: its token.
    waiters: Mutex<BTreeMap<String, Arc<Notify>>>,
    state: watch::Sender<ListenerState>,
    /// Notified when there is a waiter.
    wanted: Notify,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ListenerState {
    /// There is no connection yet, or no longer.
    Idle,
    Listening,
    /// The server refuses the connection, or notifications do not arrive on it.
    Unavailable,
}

/// The registration of one waiter. Dropping it unregisters the waiter.
#[derive(Debug)]
pub(super) struct Subscription<'a> {
    listener: &'a Listener,
    token: String,
    wake: Arc<Notify>,
}

impl Subscription<'_> {
    /// Waits for a notification to this waiter, until notifications no longer arrive, or until a reply is overdue.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub(super) async fn notified(&self) -> Message {
        self.wake.notified().await;
        if self.listener.is_listening() {
            // The waiter does not trust messages, so it ignores these values and polls at once.
            Message::Held { position: 0, fence: Fence::new(0) }
        } else {
            Message::Disconnected
        }
    }
}

impl Drop for Subscription<'_> {
    fn drop(&mut self) {
        lock(&self.listener.waiters).remove(&self.token);
    }
}

impl Listener {
    pub(super) fn new(connector: Connector) -> Self {
        // A process may have several managers, and each needs a channel of its own.
        let number = Token::random().map_or(0, |token| token.seed());
        Self {
            connector,
            channel: format!("{}:{number:x}", connection_name()).into(),
            waiters: Mutex::default(),
            state: watch::Sender::new(ListenerState::Idle),
            wanted: Notify::new(),
        }
    }

    pub(super) fn channel(&self) -> Arc<str> {
        Arc::clone(&self.channel)
    }

    pub(super) fn is_listening(&self) -> bool {
        *self.state.borrow() == ListenerState::Listening
    }

    /// Registers a waiter. Returns when it is known whether notifications arrive, or at `until`, so that the waiter's
    /// next poll can choose the right interval.
    pub(super) async fn subscribe(&self, token: Token, until: Instant) -> Subscription<'_> {
        let subscription = self.register(token);
        self.wanted.notify_one();
        let mut state = self.state.subscribe();
        let known = state.wait_for(|state| *state != ListenerState::Idle);
        let _ = timeout_at(until.into(), known).await;
        subscription
    }

    /// Registers a request that may have to wait, but only if notifications arrive already. It opens no connection.
    pub(super) fn subscribe_if_listening(&self, token: Token) -> Option<Subscription<'_>> {
        let subscription = self.is_listening().then(|| self.register(token))?;
        // The connection may have ended just now, and `run` wakes only the waiters that were registered by then.
        self.is_listening().then_some(subscription)
    }

    fn register(&self, token: Token) -> Subscription<'_> {
        let token = token.to_string();
        let wake = Arc::new(Notify::new());
        lock(&self.waiters).insert(token.clone(), Arc::clone(&wake));
        Subscription { listener: self, token, wake }
    }

    /// Listens while there are waiters. Runs on the manager's own thread, until it ends.
    pub(super) async fn run(&self, pool: &Pool<Connector>) {
        // After a panic, this runs again, and the waiters still rely on the connection that has ended with it.
        self.stop_listening(ListenerState::Idle);
        let interruptions = Throttle::default();
        loop {
            while lock(&self.waiters).is_empty() {
                self.wanted.notified().await;
            }
            let ended = self.listen(pool).await;
            let is_unavailable =
                ended.as_ref().map_or_else(StoreError::is_refused, |arrived| !arrived);
            self.stop_listening(if is_unavailable {
                ListenerState::Unavailable
            } else {
                ListenerState::Idle
            });
            let store = self.connector.name();
            match ended {
                // No call fails because of a mistake in the URL for notifications, so only this warning shows it.
                Err(error) if error.is_refused() => {
                    tracing::warn!(name: events::ALWAYS_POLLING, store, %error, "waiters poll, because the connection for notifications is refused");
                }
                // Without waiters, nothing is missed. A database that goes to sleep ends this connection each time.
                Err(error) if !lock(&self.waiters).is_empty() && interruptions.allows() => {
                    tracing::warn!(name: events::POLLING_FOR_NOW, store, %error, "waiters poll, because notifications are interrupted");
                }
                Err(error) => tracing::debug!(store, %error, "notifications are interrupted"),
                Ok(_) => {}
            }
            sleep(if is_unavailable { RETEST_DELAY } else { RECONNECT_DELAY }).await;
        }
    }

    /// Wakes all waiters, because notifications may have been lost. They poll, and change to the shorter interval.
    fn stop_listening(&self, state: ListenerState) {
        self.state.send_replace(state);
        self.wake_all();
    }

    fn wake_all(&self) {
        for waiter in lock(&self.waiters).values() {
            waiter.notify_one();
        }
    }

    /// Connects, and delivers notifications until the connection ends. Returns `false` at once if the test shows that
    /// they do not arrive. Returns `true` or an error when the connection ends, even during the test: a broken
    /// connection is no sign of a pooler, so the next attempt follows after `RECONNECT_DELAY`, and not after
    /// `RETEST_DELAY`.
    async fn listen(&self, pool: &Pool<Connector>) -> Result<bool, StoreError> {
        let Opened { client, driver: mut connection, .. } = self.connector.open().await?;
        let mut delivering = pin!(async {
            while let Some(message) = poll_fn(|cx| connection.poll_message(cx)).await {
                match message {
                    Ok(AsyncMessage::Notification(notification)) => {
                        self.deliver(notification.payload());
                    }
                    // A notice of the server, which concerns no waiter.
                    Ok(_) => {}
                    // After an error, the driver must not be polled again. `run` wakes the waiters and reconnects.
                    Err(error) => return Err(explain(&error)),
                }
            }
            Ok(true)
        });
        // The test gets its replies only while `delivering` drives the connection.
        let probe = async {
            let other = pool.connection().await?;
            Ok::<_, StoreError>((self.probe(&client, &other).await?, other.watch_host()))
        };
        let (arrives, host) = tokio::select! {
            ended = &mut delivering => return ended,
            probed = patience::unlimited(probe) => probed?,
        };
        if arrives {
            self.state.send_replace(ListenerState::Listening);
            // This connection sends nothing more, so it would never find out by itself that its server is silent. After
            // a failover, the waiters would then get no notification again.
            loop {
                let next_silence = host.renewed();
                tokio::select! {
                    ended = &mut delivering => return ended,
                    () = host.moved() => return Err(StoreError::no_reply()),
                    // The server may only be slow, so this connection stays. But a waiter far back in a queue polls
                    // only every five seconds, and would notice an outage that much later than the others.
                    () = next_silence.suspected() => self.wake_all(),
                }
            }
        }
        tracing::warn!(
            name: events::ALWAYS_POLLING,
            store = self.connector.name(),
            "waiters poll, because notifications do not arrive; pass the URL of a direct connection \
             to `Builder::notifications`"
        );
        Ok(false)
    }

    /// Subscribes to the channel, and returns whether a notification from another connection arrives.
    async fn probe(&self, client: &Client, other: &Connection) -> Result<bool, StoreError> {
        if self.is_pooled(client, other).await? {
            return Ok(false);
        }
        let arrived = Arc::new(Notify::new());
        lock(&self.waiters).insert(PROBE.to_owned(), Arc::clone(&arrived));
        let probed = async {
            self.query(client, &format!("LISTEN \"{}\"", self.channel)).await?;
            let notify = Statement::new("SELECT pg_notify($1, $2)");
            other.query(Lane::Other, notify.bind_text(&self.channel).bind_text(PROBE)).await?;
            let is_delivered =
                timeout(other.progress().latency.growing(Purpose::Reply), arrived.notified())
                    .await
                    .is_ok();
            if !is_delivered {
                // This may be a pooler after all, whose backend would keep the subscription.
                self.query(client, &format!("UNLISTEN \"{}\"", self.channel)).await?;
            }
            Ok(is_delivered)
        };
        let probed = probed.await;
        lock(&self.waiters).remove(PROBE);
        probed
    }

    /// Detects a pooler: the client's backend changes, or also serves another connection. This comes before `LISTEN`,
    /// because the subscription would stay behind on a backend that other applications use.
    async fn is_pooled(&self, client: &Client, other: &Connection) -> Result<bool, StoreError> {
        let own = read_backend(&self.query(client, BACKEND).await?)?;
        for _ in 0..COMPARISONS {
            if other.backend().await? == own
                || read_backend(&self.query(client, BACKEND).await?)? != own
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn query(&self, client: &Client, sql: &str) -> Result<Vec<Row>, StoreError> {
        let rows =
            timeout(self.connector.latency().growing(Purpose::Reply), client.query_typed(sql, &[]))
                .await;
        rows.map_err(|_| StoreError::no_reply())?.map_err(|error| explain(&error))
    }

    fn deliver(&self, payload: &str) {
        if let Some(waiter) = lock(&self.waiters).get(payload) {
            waiter.notify_one();
        }
    }
}
