//! [`Listener`]: the connection that receives notifications, for all waiters of a manager.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout, timeout_at};
use tokio_postgres::{AsyncMessage, Client, Row};

use super::connection::Connection;
use super::connector::Connector;
use super::error::explain;
use super::statement::{Statement, only_row, read};
use crate::backend::remote::pool::{Connect as _, Pool};
use crate::backend::remote::sender::Lane;
use crate::backend::waiter::Message;
use crate::fence::Fence;
use crate::store::StoreError;
use crate::sync::lock;
use crate::token::{Token, connection_name};

/// The payload of the notification that shows whether notifications arrive.
const PROBE: &str = "probe";
/// The delay before the next attempt to listen.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The delay while notifications do not arrive, which a retry seldom changes.
const LONG_DELAY: Duration = Duration::from_secs(60);
/// How often backends are compared. A busy pooler may look like a direct connection by chance.
const COMPARISONS: u32 = 4;

/// Receives notifications while there are waiters.
#[derive(Debug)]
pub(super) struct Listener {
    connector: Connector,
    /// The channel of this manager.
    channel: Arc<str>,
    waiters: Mutex<BTreeMap<String, Arc<Notify>>>,
    state: watch::Sender<State>,
    /// Notified when there is a waiter.
    wanted: Notify,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// There is no connection yet, or no longer.
    Idle,
    Listening,
    /// Notifications do not arrive, although there was a connection.
    Deaf,
}

/// A waiter. Dropped, it is forgotten.
#[derive(Debug)]
pub(super) struct Subscription<'a> {
    listener: &'a Listener,
    token: String,
    wake: Arc<Notify>,
}

impl Subscription<'_> {
    /// Waits until the lock was handed over to the waiter, or notifications no longer arrive.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub(super) async fn notified(&self) -> Message {
        self.wake.notified().await;
        if self.listener.is_listening() {
            // The next poll receives place and fence.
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
        let number = Token::random().map_or(0, |token| token.seed());
        Self {
            connector,
            channel: format!("{}:{number:x}", connection_name()).into(),
            waiters: Mutex::default(),
            state: watch::Sender::new(State::Idle),
            wanted: Notify::new(),
        }
    }

    pub(super) fn channel(&self) -> Arc<str> {
        Arc::clone(&self.channel)
    }

    pub(super) fn is_listening(&self) -> bool {
        *self.state.borrow() == State::Listening
    }

    /// Waits for the notifications to a token from now on. Returns once they arrive, or it is clear that they
    /// do not, or at `until`.
    pub(super) async fn subscribe(&self, token: Token, until: Instant) -> Subscription<'_> {
        let (token, wake) = (token.to_string(), Arc::new(Notify::new()));
        lock(&self.waiters).insert(token.clone(), Arc::clone(&wake));
        let subscription = Subscription { listener: self, token, wake };
        self.wanted.notify_one();
        let mut state = self.state.subscribe();
        let known = state.wait_for(|state| *state != State::Idle);
        let _ = timeout_at(until.into(), known).await;
        subscription
    }

    /// Listens while there are waiters. Runs on the manager's own thread, until it ends.
    pub(super) async fn run(&self, pool: &Pool<Connector>) {
        loop {
            while lock(&self.waiters).is_empty() {
                self.wanted.notified().await;
            }
            let ended = self.listen(pool).await;
            let is_deaf = ended.as_ref().is_ok_and(|arrived| !arrived);
            self.state.send_replace(if is_deaf { State::Deaf } else { State::Idle });
            if let Err(error) = ended {
                let store = self.connector.name();
                tracing::debug!(store, %error, "notifications are interrupted");
            }
            for waiter in lock(&self.waiters).values() {
                waiter.notify_one();
            }
            sleep(if is_deaf { LONG_DELAY } else { RETRY_DELAY }).await;
        }
    }

    /// Connects, and delivers notifications until the connection ends. Returns whether any arrived.
    async fn listen(&self, pool: &Pool<Connector>) -> Result<bool, StoreError> {
        let (client, mut connection) = self.connector.open().await?;
        let mut delivering = pin!(async {
            while let Some(message) = poll_fn(|cx| connection.poll_message(cx)).await {
                match message {
                    Ok(AsyncMessage::Notification(notification)) => {
                        self.deliver(notification.payload());
                    }
                    Ok(_) => {}
                    Err(_) => break,
                }
            }
        });
        let arrives = tokio::select! {
            () = &mut delivering => return Ok(true),
            arrives = self.probe(&client, pool) => arrives?,
        };
        if arrives {
            self.state.send_replace(State::Listening);
            delivering.await;
        } else {
            tracing::warn!(
                store = self.connector.name(),
                "waiters poll, because notifications do not arrive; pass the URL of a direct connection \
                 to `Builder::notifications`"
            );
        }
        Ok(arrives)
    }

    /// Subscribes to the channel, and returns whether a notification from another connection arrives.
    async fn probe(&self, client: &Client, pool: &Pool<Connector>) -> Result<bool, StoreError> {
        let other = pool.connection().await?;
        if self.is_pooled(client, &other).await? {
            return Ok(false);
        }
        let arrived = Arc::new(Notify::new());
        lock(&self.waiters).insert(PROBE.to_owned(), Arc::clone(&arrived));
        let probed = async {
            self.query(client, &format!("LISTEN \"{}\"", self.channel)).await?;
            let notify = Statement::new("SELECT pg_notify($1, $2)");
            other.query(Lane::Other, notify.bind_text(&self.channel).bind_text(PROBE)).await?;
            let is_delivered = timeout(self.connector.timeout(), arrived.notified()).await.is_ok();
            if !is_delivered {
                self.query(client, &format!("UNLISTEN \"{}\"", self.channel)).await?;
            }
            Ok(is_delivered)
        };
        let probed = probed.await;
        lock(&self.waiters).remove(PROBE);
        probed
    }

    /// Whether the client's backend changes, or also serves another connection. A subscription would then stay with
    /// a backend that other applications use.
    async fn is_pooled(&self, client: &Client, other: &Connection) -> Result<bool, StoreError> {
        const BACKEND: &str = "SELECT pg_backend_pid()";
        let backend = |rows: Vec<Row>| read::<i32>(only_row(&rows)?, "pg_backend_pid");
        let own = backend(self.query(client, BACKEND).await?)?;
        for _ in 0..COMPARISONS {
            if backend(other.query(Lane::Other, Statement::new(BACKEND)).await?)? == own
                || backend(self.query(client, BACKEND).await?)? != own
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn query(&self, client: &Client, sql: &str) -> Result<Vec<Row>, StoreError> {
        let rows = timeout(self.connector.timeout(), client.query_typed(sql, &[])).await;
        rows.map_err(|_| StoreError::no_reply())?.map_err(|error| explain(&error))
    }

    fn deliver(&self, payload: &str) {
        if let Some(waiter) = lock(&self.waiters).get(payload) {
            waiter.notify_one();
        }
    }
}
