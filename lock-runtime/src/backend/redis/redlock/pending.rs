//! [`PendingAttempts`]: the registry of rounds whose requests may still be on their way.
//!
//! A round ends with a majority, so its requests to slower servers outlive it. Such a request could take the lock on
//! its server after the release has been there, and that vote would stay for a whole ttl. A release therefore looks the
//! attempt up here. That stops new requests, and yields those without a reply, so that the release can follow them on
//! their connections.
//!
//! The queue protocol has a registry of its own, with one connection for each token, and with its push messages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::eligibility::Voters;
use crate::backend::redis::client::connection::Connection;
use crate::backend::redis::keys::Keys;
use crate::store::send_report::SendReport;
use crate::store::{Claim, Release};
use crate::sync::lock;
use crate::token::Token;

/// The pending attempts of one manager, by token, from the first request until all replies have
/// arrived or the lock is released.
#[derive(Debug, Default)]
pub(super) struct PendingAttempts(Mutex<BTreeMap<Token, Arc<Attempt>>>);

/// A release on all servers.
#[derive(Debug)]
pub(super) struct ReleaseOrder {
    pub(super) release: Release,
    /// The channel that notifies the waiters; empty: none.
    pub(super) channel: String,
}

/// A request that may leave a vote on its server. The release must run after it, or the vote stays for a whole ttl.
#[derive(Debug, Clone)]
pub(super) enum VoteRequest {
    /// An acquire for the server at index `node`. It may still be in the connection's queue.
    Acquire {
        connection: Connection,
        attempt: Arc<Attempt>,
        node: usize,
    },
    Refill(Connection),
}

impl VoteRequest {
    pub(super) fn connection(&self) -> Connection {
        let (Self::Acquire { connection, .. } | Self::Refill(connection)) = self;
        connection.clone()
    }

    /// Returns whether the caller has to arrange repetitions: see [`Attempt::take_need_for_repetitions`].
    pub(super) fn take_need_for_repetitions(&self) -> bool {
        match self {
            Self::Acquire { attempt, node, .. } => attempt.take_need_for_repetitions(*node),
            // `Refill::fill` has already marked the token as unsettled if the refill may still run.
            Self::Refill(_) => false,
        }
    }
}

impl PendingAttempts {
    /// Registers the attempt of a claim, before its first request.
    pub(super) fn begin(&self, claim: &Claim, nodes: usize) -> Arc<Attempt> {
        let requests = Requests {
            sent: None,
            unanswered: vec![None; nodes],
            repeated: BTreeSet::new(),
            released: None,
        };
        let attempt = Arc::new(Attempt {
            keys: Keys::of(&claim.key),
            token: claim.token,
            ttl: claim.ttl,
            is_fenced: claim.fenced,
            voters: Voters::default(),
            send_reports: (0..nodes).map(|_| SendReport::default()).collect(),
            requests: Mutex::new(requests),
        });
        lock(&self.0).insert(claim.token, Arc::clone(&attempt));
        attempt
    }

    /// Marks an attempt as released, so that it makes no more requests. Returns one entry per server: the request that
    /// has no reply yet, or `None`.
    pub(super) fn release(
        &self,
        order: &Arc<ReleaseOrder>,
        nodes: usize,
    ) -> Vec<Option<VoteRequest>> {
        let Some(attempt) = lock(&self.0).remove(&order.release.token) else {
            return vec![None; nodes];
        };
        let mut requests = lock(&attempt.requests);
        requests.released = Some(Arc::clone(order));
        let take_request = |node: usize| {
            let connection = requests.unanswered[node].take()?;
            Some(VoteRequest::Acquire { connection, attempt: Arc::clone(&attempt), node })
        };
        (0..nodes).map(take_request).collect()
    }

    /// Ends an attempt if all its requests were dropped before they were sent, and returns whether they were.
    pub(super) fn end_unsent(&self, token: Token) -> bool {
        let mut all = lock(&self.0);
        let is_unsent = all.get(&token).is_some_and(|attempt| attempt.is_unsent());
        is_unsent && all.remove(&token).is_some()
    }

    /// Ends an attempt that has all replies.
    pub(super) fn end(&self, token: Token) {
        lock(&self.0).remove(&token);
    }
}

/// One attempt to take a lock.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) keys: Keys,
    pub(super) token: Token,
    pub(super) ttl: Duration,
    pub(super) is_fenced: bool,
    pub(super) voters: Voters,
    /// One for each server. The requests cannot borrow the claim's own report, because they may outlive it.
    pub(super) send_reports: Box<[SendReport]>,
    requests: Mutex<Requests>,
}

#[derive(Debug)]
struct Requests {
    /// An instant before all requests that have a reply.
    sent: Option<Instant>,
    /// For each server, the connection of the request, while its reply is missing.
    unanswered: Vec<Option<Connection>>,
    /// The servers for which repetitions of the release have been arranged.
    repeated: BTreeSet<usize>,
    /// How the lock was released, once it was.
    released: Option<Arc<ReleaseOrder>>,
}

impl Attempt {
    /// Records that a request is being sent to a server. Returns `false` if the lock has been released meanwhile, and
    /// the request must not be sent. One mutex covers this and the release, so no request slips between them.
    pub(super) fn send(&self, node: usize, connection: &Connection) -> bool {
        let mut requests = lock(&self.requests);
        let is_wanted = requests.released.is_none();
        if is_wanted {
            requests.unanswered[node] = Some(connection.clone());
        }
        is_wanted
    }

    /// Whether the attempt has made requests, and all of them were withdrawn unsent.
    fn is_unsent(&self) -> bool {
        let mut used = self.send_reports.iter().filter(|report| report.is_used()).peekable();
        used.peek().is_some() && used.all(SendReport::is_all_withdrawn)
    }

    /// Call this when the request to a server has had no reply. On `true`, the caller has to arrange repetitions.
    ///
    /// A request that was never sent needs none. If it was sent, only the first caller gets `true`: a broken connection
    /// fails both the acquire and the release behind it, and each would start its own series of repetitions.
    pub(super) fn take_need_for_repetitions(&self, node: usize) -> bool {
        !self.send_reports[node].is_all_withdrawn() && lock(&self.requests).repeated.insert(node)
    }

    /// Records when a request that has its reply was sent.
    pub(super) fn note_sent(&self, at: Instant) {
        let sent = &mut lock(&self.requests).sent;
        *sent = Some(sent.map_or(at, |other| other.min(at)));
    }

    /// Returns an instant before all requests that have a reply.
    pub(super) fn sent(&self) -> Option<Instant> {
        lock(&self.requests).sent
    }

    /// Records the reply of a server.
    pub(super) fn replied(&self, node: usize) {
        lock(&self.requests).unanswered[node] = None;
    }

    /// Returns the release of the lock, if there has been one.
    pub(super) fn released(&self) -> Option<Arc<ReleaseOrder>> {
        lock(&self.requests).released.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::backpressure::Backpressure;

    #[test]
    fn reports_need_for_repetitions_once_per_sent_vote() {
        let second = Duration::from_secs(1);
        let claim = Claim::new("k".into(), Token::random().unwrap(), second, None, second);
        let attempt = PendingAttempts::default().begin(&claim, 3);
        for report in &attempt.send_reports {
            report.note_submitted(&Backpressure::default());
        }
        attempt.send_reports[2].note_withdrawn();

        let take_needs = || [0, 1, 2].map(|node| attempt.take_need_for_repetitions(node));
        assert_eq!(take_needs(), [true, true, false]);
        assert_eq!(take_needs(), [false; 3]);
    }
}
