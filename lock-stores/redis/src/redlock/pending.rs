//! [`PendingAttempts`]: the registry of rounds whose requests may still be on their way.
//!
//! A round ends with a majority, so its requests to slower servers outlive it. Such a request could take the lock on
//! its server after the release has been there, and that vote would stay for a whole ttl. A release therefore looks the
//! attempt up here. That stops new requests, and yields those without a reply, so that the release can follow them on
//! their connections.
//!
//! The queue protocol has a registry of its own, with one connection for each token, and with its push messages.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use contract::internal::{SendReport, lock};
use contract::{Claim, Release, Token};

use super::eligibility::Voters;
use crate::client::connection::Connection;
use crate::keys::Keys;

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

impl PendingAttempts {
    /// Registers the attempt of a claim, before its first request.
    pub(super) fn begin(&self, claim: &Claim, nodes: usize) -> Arc<Attempt> {
        let requests = Requests { sent: None, unanswered: vec![None; nodes], released: None };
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

    /// Marks an attempt as released, so that it makes no more requests. Returns one entry per server: the connection of
    /// the request that has no reply yet, or `None`.
    pub(super) fn release(
        &self,
        order: &Arc<ReleaseOrder>,
        nodes: usize,
    ) -> Vec<Option<Connection>> {
        let Some(attempt) = lock(&self.0).remove(&order.release.token) else {
            return vec![None; nodes];
        };
        let mut requests = lock(&attempt.requests);
        requests.released = Some(Arc::clone(order));
        requests.unanswered.iter_mut().map(Option::take).collect()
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
