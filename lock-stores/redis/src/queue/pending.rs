//! [`PendingAcquires`]: the registry of acquires in flight. It has two jobs.
//!
//! **It delivers messages.** All waiters of a connection share one channel, and each message names a token. The
//! registry keeps the message for that token, and wakes its task.
//!
//! **It remembers the connection of an unanswered request.** The server may still execute such a request. A release on
//! another connection could arrive first, and the late acquire would then take a lock that is never released.
//!
//! A script request is registered before it is sent. A `SET NX` is registered only if it ends without a reply, so that
//! the fast path never touches the map. Redlock has a registry of its own, because it has one request for each server,
//! and no messages for single tokens.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Mutex;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use contract::internal::{ClaimExt as _, OnDrop, lock};
use contract::{Claim, Fence, Token};
use tokio::time::timeout_at;
use transport::InFlight;
use transport::waiter::Message;

use super::value::LockValue;
use crate::client::connection::Connection;

/// The pending acquires of one manager, by token. An entry ends with the grant, with a final reply, or with the
/// release.
#[derive(Debug, Default)]
pub(super) struct PendingAcquires(Mutex<BTreeMap<Token, PendingAcquire>>);

#[derive(Debug)]
struct PendingAcquire {
    /// The connection that carries the last request.
    connection: Connection,
    /// Whether the last request has its reply.
    replied: bool,
    /// The last message. It may replace another one, because the next poll shows all that a waiter
    /// has missed.
    message: Option<Message>,
    waker: Option<Waker>,
}

impl PendingAcquires {
    /// Records that a request is being sent, and keeps messages to `token` from now on. An earlier message is dropped,
    /// because the reply to this request is newer.
    pub(super) fn sent(&self, token: Token, connection: &Connection) {
        let connection = connection.clone();
        let acquire = PendingAcquire { connection, replied: false, message: None, waker: None };
        lock(&self.0).insert(token, acquire);
    }

    /// Returns a guard for a request that cannot join the queue. If it is dropped before [`InFlight::replied`], it
    /// registers the connection for the release.
    pub(super) fn in_flight(
        &self,
        token: Token,
        connection: &Connection,
    ) -> InFlight<impl FnOnce()> {
        InFlight::new(move || self.sent(token, connection))
    }

    /// Returns a guard that removes the entry of a claim if none of its requests was ever sent. The manager does not
    /// release such a claim, so the entry would stay for ever.
    pub(super) fn end_if_unsent(&self, claim: &Claim) -> OnDrop<impl FnMut()> {
        OnDrop(|| {
            if claim.internals().send_report.is_all_withdrawn() {
                self.end(claim.token);
            }
        })
    }

    /// Records the reply that the token is in the queue.
    pub(super) fn queued(&self, token: Token) {
        if let Some(acquire) = lock(&self.0).get_mut(&token) {
            acquire.replied = true;
        }
    }

    /// Removes the entry of a token. Returns the connection of its last request, if that has no reply.
    pub(super) fn end(&self, token: Token) -> Option<Connection> {
        let acquire = lock(&self.0).remove(&token)?;
        (!acquire.replied).then_some(acquire.connection)
    }

    /// Waits until `until` for the next message to `token`, which arrives on `connection`. Returns
    /// [`Message::Disconnected`] once the connection is unusable, so that its waiters poll at once.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub(super) async fn next_message(
        &self,
        token: Token,
        connection: &Connection,
        until: Instant,
    ) -> Option<Message> {
        let message = poll_fn(|cx| {
            let mut all = lock(&self.0);
            // Without an entry, the acquire has ended elsewhere: the next poll shows how.
            let Some(acquire) = all.get_mut(&token) else {
                return Poll::Ready(Message::Disconnected);
            };
            if acquire.message.is_none() {
                acquire.waker = Some(cx.waker().clone());
            }
            acquire.message.take().map_or(Poll::Pending, Poll::Ready)
        });
        let next = async {
            tokio::select! {
                // Check the connection first. After a failover, a message from the old master proves nothing.
                biased;
                () = connection.unusable() => Message::Disconnected,
                message = message => message,
            }
        };
        timeout_at(until.into(), next).await.ok()
    }

    /// Delivers a push message: `<value> held <position> <fence>` or `<value> free <milliseconds>`.
    ///
    /// A message that arrives on an earlier connection of the waiter is ignored, because its server may no longer be
    /// the master. So is a message for an unknown token. Answering that with a release would be wrong: the token may
    /// just have got the lock from a reply, and be using it.
    pub(super) fn deliver(&self, channel: &[u8], payload: &[u8]) {
        let Some((token, message)) = parse(payload) else { return };
        let mut all = lock(&self.0);
        if let Some(acquire) = all.get_mut(&token)
            && acquire.connection.inbox_name().as_bytes() == channel
        {
            acquire.message = Some(message);
            if let Some(waker) = acquire.waker.take() {
                // The woken task locks the map at once, possibly on another thread.
                drop(all);
                waker.wake();
            }
        }
    }
}

fn parse(payload: &[u8]) -> Option<(Token, Message)> {
    let parts: Vec<_> = std::str::from_utf8(payload).ok()?.split(' ').collect();
    let (value, message) = match parts[..] {
        [value, "held", position, fence] => {
            let fence = Fence::new(fence.parse().ok()?);
            (value, Message::Held { position: position.parse().ok()?, fence })
        }
        [value, "free", ms] => (value, Message::Free(Duration::from_millis(ms.parse().ok()?))),
        _ => return None,
    };
    Some((LockValue::token(value)?, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_messages_and_ignores_others() {
        let token = Token::random().unwrap();
        let read = |rest: &str| {
            parse(format!("w1{token} {rest}").as_bytes()).map(|(to, message)| {
                assert_eq!(to, token);
                message
            })
        };
        let (position, fence) = (1 << 52, Fence::new(17));
        assert_eq!(read("held 4503599627370496 17"), Some(Message::Held { position, fence }));
        assert_eq!(read("free 5"), Some(Message::Free(Duration::from_millis(5))));
        for other in ["", "held", "held 1", "held 1 x", "held 1 -1", "held 1 1 1", "gone 5"] {
            assert_eq!(read(other), None, "{other}");
        }
        assert_eq!(parse(format!("{token} held 1 17").as_bytes()), None);
        assert_eq!(parse(b"\xff"), None);
    }
}
