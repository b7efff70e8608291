//! [`Pending`]: the acquires in flight, and the messages for those that wait.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Mutex;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use tokio::time::timeout_at;

use super::word::Word;
use crate::backend::redis::client::connection::Connection;
use crate::backend::waiter::Message;
use crate::fence::Fence;
use crate::store::Claim;
use crate::sync::lock;
use crate::token::Token;

/// The pending acquires of one manager, by token: those that may join the queue, from the request to the
/// grant or the release, and those whose reply is unknown, until the release.
#[derive(Debug, Default)]
pub(super) struct Pending(Mutex<BTreeMap<Token, Acquire>>);

#[derive(Debug)]
struct Acquire {
    /// The connection that carries the last request.
    connection: Connection,
    /// Whether the last request has its reply.
    replied: bool,
    /// The last message. It may replace another one, because the next poll shows all that a waiter
    /// has missed.
    message: Option<Message>,
    waiter: Option<Waker>,
}

impl Pending {
    /// Records that a request is being sent. Messages to `token` are kept from now on.
    pub(super) fn sent(&self, token: Token, connection: &Connection) {
        let connection = connection.clone();
        let acquire = Acquire { connection, replied: false, message: None, waiter: None };
        lock(&self.0).insert(token, acquire);
    }

    /// Begins a request that cannot join the queue. If it ends without a reply, or is dropped, its
    /// connection is kept for the release.
    pub(super) fn in_flight<'a>(
        &'a self,
        token: Token,
        connection: &'a Connection,
    ) -> InFlight<'a> {
        InFlight { pending: self, token, connection, replied: false }
    }

    /// Returns a guard that ends an acquire if none of its requests was sent, because no release follows then.
    pub(super) fn end_if_unsent<'a>(&'a self, claim: &'a Claim) -> Unsent<'a> {
        Unsent { pending: self, claim }
    }

    /// Records the reply that the token is in the queue.
    pub(super) fn queued(&self, token: Token) {
        if let Some(acquire) = lock(&self.0).get_mut(&token) {
            acquire.replied = true;
        }
    }

    /// Returns the connection that carries the last request of an acquire, if the reply is missing.
    pub(super) fn carrier(&self, token: Token) -> Option<Connection> {
        let all = lock(&self.0);
        all.get(&token).filter(|acquire| !acquire.replied).map(|acquire| acquire.connection.clone())
    }

    /// Ends an acquire. Returns the connection that carries its last request if the reply is
    /// unknown: what is sent on another connection may overtake the request.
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
                acquire.waiter = Some(cx.waker().clone());
            }
            acquire.message.take().map_or(Poll::Pending, Poll::Ready)
        });
        let next = async {
            tokio::select! {
                biased; // a message of a stale master proves nothing
                () = connection.unusable() => Message::Disconnected,
                message = message => message,
            }
        };
        timeout_at(until.into(), next).await.ok()
    }

    /// Delivers a push message: `<word> held <position> <fence>` or `<word> free <milliseconds>`. Ignores any
    /// other payload, and what arrives on an earlier connection of the waiter: it may come from a server
    /// that is no longer the master.
    pub(super) fn deliver(&self, channel: &[u8], payload: &[u8]) {
        let Some((token, message)) = parse(payload) else { return };
        let mut all = lock(&self.0);
        if let Some(acquire) = all.get_mut(&token)
            && acquire.connection.inbox_name().as_bytes() == channel
        {
            acquire.message = Some(message);
            if let Some(waiter) = acquire.waiter.take() {
                drop(all); // the waiter needs it at once, possibly on another thread
                waiter.wake();
            }
        }
    }
}

/// A request whose reply is missing.
#[derive(Debug)]
pub(super) struct InFlight<'a> {
    pending: &'a Pending,
    token: Token,
    connection: &'a Connection,
    replied: bool,
}

impl InFlight<'_> {
    /// Ends the request with a known outcome.
    pub(super) fn replied(mut self) {
        self.replied = true;
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        if !self.replied {
            self.pending.sent(self.token, self.connection);
        }
    }
}

/// The guard of [`Pending::end_if_unsent`].
#[derive(Debug)]
pub(super) struct Unsent<'a> {
    pending: &'a Pending,
    claim: &'a Claim,
}

impl Drop for Unsent<'_> {
    fn drop(&mut self) {
        if self.claim.send_count.is_empty() {
            self.pending.end(self.claim.token);
        }
    }
}

fn parse(payload: &[u8]) -> Option<(Token, Message)> {
    let parts: Vec<_> = std::str::from_utf8(payload).ok()?.split(' ').collect();
    let (word, message) = match parts[..] {
        [word, "held", position, fence] => {
            let fence = Fence::new(fence.parse().ok()?);
            (word, Message::Held { position: position.parse().ok()?, fence })
        }
        [word, "free", ms] => (word, Message::Free(Duration::from_millis(ms.parse().ok()?))),
        _ => return None,
    };
    Some((Word::token(word)?, message))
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
