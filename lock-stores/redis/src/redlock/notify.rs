//! [`Channels`]: wakes a waiter when its lock is released, so that it need not sit out its backoff.
//!
//! Each server publishes a release on the lock's channel. The first waiter for a lock starts a [`Subscription`], which
//! is a task that subscribes on all servers, and ends when the lock has had no waiter for a while. Connections belong
//! to a runtime, so each runtime has its own.
//!
//! This only saves time. If a message is lost, the waiter tries again after its backoff.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use contract::Key;
use contract::internal::lock;
use futures_util::future::join_all;
use tokio::runtime;
use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;
use tokio::time::{sleep, timeout};

use super::node::Nodes;

/// How often a channel is subscribed again, because a connection may have been replaced.
const RESUBSCRIBE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a channel stays subscribed after its last use. It is longer than the longest backoff, so that the
/// subscription lasts from one round of a waiter to its next.
const KEEP: Duration = Duration::from_secs(2);

/// The channel on which the servers publish that a lock was released.
pub(super) fn channel(key: &Key) -> String {
    format!("lock-runtime:free:{key}")
}

/// The subscribed channels, each with one listener for each runtime.
#[derive(Debug, Default)]
pub(super) struct Channels(Mutex<HashMap<Box<str>, Vec<Listener>>>);

#[derive(Debug)]
struct Listener {
    runtime: runtime::Id,
    /// Wakes one waiter for each release: if all of them tried at once, none might get a majority.
    notify: Arc<Notify>,
    /// The token that was released last. Every server publishes it, and the copies must not wake further waiters.
    released: Box<[u8]>,
    last_used: Instant,
}

impl Channels {
    /// Returns a future that resolves when the lock has been released, and this waiter is the one to be woken.
    pub(super) fn listen(self: &Arc<Self>, nodes: &Nodes, key: &Key) -> OwnedNotified {
        let name = channel(key);
        let runtime = runtime::Handle::current().id();
        let mut channels = lock(&self.0);
        let listeners = channels.entry(name.as_str().into()).or_default();
        let last_used = Instant::now();
        if let Some(listener) = listeners.iter_mut().find(|l| l.runtime == runtime) {
            listener.last_used = last_used;
            return Arc::clone(&listener.notify).notified_owned();
        }
        let notify = Arc::<Notify>::default();
        let released = Box::default();
        listeners.push(Listener { runtime, notify: Arc::clone(&notify), released, last_used });
        drop(channels);
        let published = Arc::clone(&notify).notified_owned();
        let subscription = Subscription { channels: Arc::clone(self), name, notify };
        tokio::spawn(subscription.keep(nodes.clone()));
        published
    }

    /// Wakes a waiter of each runtime, when the first server reports the release of a token.
    pub(super) fn deliver(&self, channel: &[u8], token: &[u8]) {
        let Ok(channel) = std::str::from_utf8(channel) else { return };
        for listener in lock(&self.0).get_mut(channel).into_iter().flatten() {
            if *listener.released != *token {
                listener.released = token.into();
                listener.notify.notify_one();
            }
        }
    }

    /// Removes listeners of a channel, and returns whether any were removed.
    fn remove(&self, name: &str, is_removed: impl Fn(&Listener) -> bool) -> bool {
        let mut channels = lock(&self.0);
        let Some(listeners) = channels.get_mut(name) else { return false };
        let before = listeners.len();
        listeners.retain(|listener| !is_removed(listener));
        let is_fewer = listeners.len() < before;
        if listeners.is_empty() {
            channels.remove(name);
        }
        is_fewer
    }
}

/// Keeps a channel subscribed while it is used. Dropped with the runtime at the latest.
#[derive(Debug)]
struct Subscription {
    channels: Arc<Channels>,
    name: String,
    notify: Arc<Notify>,
}

impl Subscription {
    /// Subscribes on the connections of this runtime, and unsubscribes when the channel is no
    /// longer used. One task does both, so that neither overtakes the other.
    async fn keep(self, nodes: Nodes) {
        loop {
            while self.is_used() {
                self.set_subscribed(&nodes, true).await;
                sleep(RESUBSCRIBE_INTERVAL).await;
            }
            self.set_subscribed(&nodes, false).await;
            // A waiter may have come while the task was unsubscribing. It has found the listener and started no task,
            // so this one has to subscribe again.
            if self.end_unless_used() {
                return;
            }
        }
    }

    /// Subscribes or unsubscribes on all servers. A silent one must not hold up the next change on the others, so it is
    /// awaited only briefly, and not at all once it is known to be silent.
    async fn set_subscribed(&self, nodes: &Nodes, is_wanted: bool) {
        let changes = nodes.iter().map(|(_, node)| async move {
            let change = async {
                match node.pool.connection().await {
                    Ok(connection) if is_wanted => {
                        connection.subscribe_if_possible(&self.name).await;
                    }
                    Ok(connection) => connection.unsubscribe_if_possible(&self.name).await,
                    Err(_) => {}
                }
            };
            tokio::select! {
                biased;
                () = change => {}
                () = node.silence.known() => {}
            }
        });
        let _ = timeout(RESUBSCRIBE_INTERVAL, join_all(changes)).await;
    }

    fn is_used(&self) -> bool {
        let channels = lock(&self.channels.0);
        let listeners = channels.get(&*self.name).map(Vec::as_slice).unwrap_or_default();
        listeners
            .iter()
            .any(|listener| self.is_mine(listener) && listener.last_used.elapsed() < KEEP)
    }

    /// Ends the subscription unless it was used again in the meantime.
    fn end_unless_used(&self) -> bool {
        let is_over =
            |listener: &Listener| self.is_mine(listener) && listener.last_used.elapsed() >= KEEP;
        self.channels.remove(&self.name, is_over)
    }

    fn is_mine(&self, listener: &Listener) -> bool {
        Arc::ptr_eq(&listener.notify, &self.notify)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.channels.remove(&self.name, |listener| self.is_mine(listener));
    }
}
