//! Push messages, by which a waiter learns of a release without polling.
//!
//! Each connection has a channel of its own, its *inbox*. Messages only save time: with RESP2, behind some proxies, or
//! without permission to subscribe, none arrive, and waiters poll. So a refused subscription is no error. A connection
//! subscribes only if its [handshake](mod@super::handshake) has shown that messages cannot be mistaken for replies.

use contract::StoreError;
use contract::internal::events;
use redis::{PushInfo, PushKind, Value};
use transport::{Lane, Purpose};

use super::connection::Connection;
use super::error::ErrorReply as _;

/// Returns the channel and the payload of a published message, and `None` for any other push message.
pub(crate) fn message(push: &PushInfo) -> Option<(&[u8], &[u8])> {
    match (&push.kind, &push.data[..]) {
        (PushKind::Message, [Value::BulkString(channel), Value::BulkString(payload)]) => {
            Some((channel, payload))
        }
        _ => None,
    }
}

impl Connection {
    /// Subscribes to the channel of this connection the first time, and returns its name; empty if push
    /// messages cannot arrive.
    pub(crate) async fn inbox(&self) -> Result<&str, StoreError> {
        let state = self.state();
        if state.push.get().is_none() {
            let connection = self.clone();
            let subscribe = || async move { connection.subscribe_to_inbox().await };
            Box::pin(
                state.subscribing.run(self.latency().growing(Purpose::RoundTrips(2)), subscribe),
            )
            .await?;
        }
        if let Some(Err(why)) = state.push.get() {
            self.warn_no_push(why);
            return Ok("");
        }
        Ok(&state.inbox)
    }

    /// Uses the lane of releases, to pass a burst of acquires: no waiter can join a queue until this is done.
    async fn subscribe_to_inbox(&self) -> Result<(), StoreError> {
        self.subscribe(Lane::Release, &self.state().inbox).await
    }

    /// Subscribes to a channel, and records whether the server allows it. A temporary error is not recorded, or one
    /// hiccup would leave the connection polling for good.
    async fn subscribe(&self, lane: Lane<'_>, channel: &str) -> Result<(), StoreError> {
        let push = match self.request(lane, redis::cmd("SUBSCRIBE").arg(channel).take()).await {
            Ok(_) => Ok(()),
            Err(error) if error.is_rejection() => Err(error.to_string()),
            Err(error) => return Err(error),
        };
        let _ = self.state().push.set(push);
        Ok(())
    }

    /// Returns the name of this connection's channel, without subscribing to it.
    pub(crate) fn inbox_name(&self) -> &str {
        &self.state().inbox
    }

    /// Subscribes to a channel, unless push messages cannot arrive.
    pub(crate) async fn subscribe_if_possible(&self, channel: &str) {
        match self.state().push.get() {
            Some(Err(why)) => self.warn_no_push(why),
            _ => drop(self.subscribe(Lane::Other, channel).await),
        }
    }

    /// Unsubscribes from a channel, if push messages can arrive. An error does not matter: messages that
    /// still arrive are ignored.
    pub(crate) async fn unsubscribe_if_possible(&self, channel: &str) {
        if !matches!(self.state().push.get(), Some(Err(_))) {
            let _ = self.call(&redis::cmd("UNSUBSCRIBE").arg(channel).take()).await;
        }
    }

    /// Logs once for all connections of a manager why push messages do not arrive.
    fn warn_no_push(&self, why: &str) {
        if self.state().config.no_push_warning.allows() {
            tracing::warn!(name: events::ALWAYS_POLLING, "waiters poll, because push messages do not arrive: {why}");
        }
    }
}
