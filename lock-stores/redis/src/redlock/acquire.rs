//! [`Acquire`]: carries out one round of votes. [`Round`] makes the decisions, and this file sends the requests.
//!
//! Most of the file is about votes that are left over. A vote that stays on a server after a lost round blocks that
//! server for a whole ttl, and a few of those keep every client from a majority. The core cannot release them, because
//! it sees one store and not its servers. So:
//!
//! - After a lost round, the known votes are released before the caller goes on.
//! - A request without a reply gets a release behind it, on the same connection.
//! - Replies that are still missing when the round ends are awaited in the background, by [`release_late_votes`].
//!
//! A lost round also needs its cause, because "busy" and "unavailable" mean different things to the caller.

use std::sync::Arc;
use std::time::{Duration, Instant};

use contract::internal::{ClaimExt as _, StoreErrorExt as _};
use contract::{Acquired, Claim, Fence, Owned, StoreError};
use futures_util::FutureExt as _;
use tokio::time::timeout_at;

use super::node::Nodes;
use super::pending::{Attempt, PendingAttempts, ReleaseOrder};
use super::quorum::{Action, Event, Round};
use super::refill::Refill;
use crate::client::connection::Connection;
use crate::client::fan_out::FanOut;
use crate::reply::Acquisition;

/// An attempt for one claim.
pub(super) struct Acquire<'a> {
    nodes: &'a Nodes,
    pending: &'a Arc<PendingAttempts>,
    claim: &'a Claim,
    attempt: Arc<Attempt>,
    /// An instant before the first request.
    sent: Instant,
    votes: Vec<Vote>,
    replies: FanOut<(usize, Reply)>,
    /// When the missing replies no longer count; set once the votes are split.
    deadline: Option<Instant>,
    /// How many confirmations have no reply yet.
    confirming: usize,
}

/// The reply of a server.
enum Reply {
    Acquired(Result<(Acquisition, Connection), StoreError>),
    Confirmed(Result<Owned, StoreError>),
}

/// What is known about the vote of a server.
enum Vote {
    Unknown,
    /// Granted on this connection. The confirmation has to use it too, because a new connection might lead to a
    /// restarted server whose eligibility has not been checked.
    Granted(Connection),
    /// The server may hold the vote, but has not confirmed it. It does not count, and still needs a release.
    Unconfirmed(StoreError),
    Busy(OtherHolder),
    NotALock {
        kind: String,
    },
    Failed(StoreError),
}

/// Another holder of the lock on a server, and when the key expires, if it does.
type OtherHolder = (Option<Box<str>>, Option<Duration>);

impl<'a> Acquire<'a> {
    /// Prepares the requests to all servers.
    pub(super) fn begin(
        nodes: &'a Nodes,
        pending: &'a Arc<PendingAttempts>,
        claim: &'a Claim,
    ) -> Self {
        let sent = Instant::now();
        let attempt = pending.begin(claim, nodes.len());
        let replies = nodes.fan_out(|index, node| {
            let attempt = Arc::clone(&attempt);
            let vote = Arc::clone(&node).acquire(index, attempt);
            async move { Reply::Acquired(node.note_outcome(vote.await)) }
        });
        let votes = nodes.iter().map(|_| Vote::Unknown).collect();
        Self { nodes, pending, claim, attempt, sent, votes, replies, deadline: None, confirming: 0 }
    }

    /// Returns the grant, or why the round was lost. After a lost round, no vote
    /// is left, except votes of late servers, which are released in the background. `refill` is called if a won round
    /// may lack votes.
    pub(super) async fn run(
        mut self,
        refill: impl FnOnce() -> Arc<Refill>,
    ) -> Result<Acquired, StoreError> {
        let nodes = self.votes.len();
        let mut round = if self.claim.fenced { Round::new(nodes) } else { Round::unfenced(nodes) };
        loop {
            let event = self.next_event().await.unwrap_or(Event::Deadline);
            for action in round.step(event) {
                match action {
                    Action::Confirm { node, fence } => self.confirm(node, Fence::new(fence)),
                    Action::Win { fence } => {
                        // The lease counts from the earliest request, whose key expires first. Time that was spent on
                        // connecting before it does not shorten the lease.
                        let sent = self.attempt.sent().unwrap_or(self.sent);
                        self.finish(refill);
                        let fence = fence.map(Fence::new);
                        return Ok(Acquired::Granted { sent, fence, contended: false });
                    }
                    Action::Lose => {
                        self.await_cause().await;
                        return self.lose().await;
                    }
                }
            }
        }
    }

    /// Applies the next reply; returns `None` if none arrives in time.
    ///
    /// Usually, a request ends by the timeout of its connection. But if the votes are split between this client and
    /// another, each blocks the other while it waits for a silent server. The round then gets a shorter deadline,
    /// which ends at once if only servers that are known to be silent could still decide it.
    async fn next_event(&mut self) -> Option<Event> {
        let has = |is: fn(&Vote) -> bool| self.votes.iter().any(is);
        if has(|vote| matches!(vote, Vote::Granted(_))) && has(|vote| matches!(vote, Vote::Busy(_)))
        {
            self.deadline.get_or_insert(Instant::now() + self.nodes.vote_timeout(self.claim.ttl));
        }
        let (index, reply) = match self.deadline {
            Some(deadline) => Box::pin(self.next_of_split_votes(deadline)).await?,
            None => self.replies.next().await?,
        };
        self.confirming -= usize::from(matches!(reply, Reply::Confirmed(_)));
        Some(apply(&mut self.votes[index], index, reply))
    }

    async fn next_of_split_votes(&mut self, deadline: Instant) -> Option<(usize, Reply)> {
        let has_voted = |vote: &&Vote| matches!(vote, Vote::Granted(_) | Vote::Busy(_));
        // With fewer votes, the round could not report a busy lock, and would fail although a silent server may be back.
        let may_end = self.confirming == 0
            && self.votes.iter().filter(has_voted).count() >= self.nodes.quorum();
        let is_missing = |index: &usize| matches!(self.votes[*index], Vote::Unknown);
        let missing: Vec<_> = (0..self.votes.len()).filter(is_missing).collect();
        tokio::select! {
            biased;
            reply = timeout_at(deadline.into(), self.replies.next()) => reply.ok()?,
            () = self.nodes.silent(&missing), if may_end => None,
        }
    }

    /// Awaits further replies to a lost round, until it is clear whether a majority is reachable. Otherwise one dead
    /// server and one busy vote could be reported as an outage, although the lock is merely busy.
    async fn await_cause(&mut self) {
        let quorum = self.nodes.quorum();
        let count = self.votes.len();
        loop {
            let failed = self.votes.iter().filter(|vote| vote.is_failed()).count();
            let unknown = self.votes.iter().filter(|vote| matches!(vote, Vote::Unknown)).count();
            if unknown == 0 || failed > count - quorum || count - failed - unknown >= quorum {
                return;
            }
            if self.next_event().await.is_none() {
                return;
            }
        }
    }

    /// Asks a server that has granted the lock to confirm the fence.
    fn confirm(&mut self, node: usize, fence: Fence) {
        if let Vote::Granted(connection) = &self.votes[node] {
            let server = Arc::clone(self.nodes.get(node));
            let confirmed =
                Arc::clone(&server).confirm(connection.clone(), Arc::clone(&self.attempt), fence);
            self.replies
                .add(async move { (node, Reply::Confirmed(server.note_outcome(confirmed.await))) });
            self.confirming += 1;
            // A majority has voted, so the confirmations must not inherit what little is left of the deadline.
            self.deadline = None;
        }
    }

    /// Awaits the missing replies of a won round in the background. Late votes are kept, because they let the lease
    /// survive the failure of another server. The attempt stays registered until then, so that a release finds them.
    /// The servers that have not voted are refilled.
    fn finish(self, refill: impl FnOnce() -> Arc<Refill>) {
        let pending = Arc::clone(self.pending);
        let token = self.claim.token;
        let is_unanimous = self.votes.iter().all(|vote| matches!(vote, Vote::Granted(_)));
        let refill = (!is_unanimous).then(refill);
        if let Some(refill) = &refill {
            refill.record_held();
            for (node, vote) in self.votes.iter().enumerate() {
                if !matches!(vote, Vote::Granted(_) | Vote::Unknown) {
                    refill.record_missing(node);
                }
            }
        }
        if self.replies.is_empty() {
            return pending.end(token);
        }
        let late = release_late_votes(self.replies, self.attempt, self.nodes.clone(), refill);
        tokio::spawn(async move {
            late.await;
            pending.end(token);
        });
    }

    /// Releases all votes, including those that may still arrive, and returns the cause of the
    /// loss.
    async fn lose(mut self) -> Result<Acquired, StoreError> {
        // Take in the replies that have already arrived. Their votes are then released now, and not in the background,
        // where the next round could find them in its way.
        while let Some(Some((index, reply))) = self.replies.next().now_or_never() {
            apply(&mut self.votes[index], index, reply);
        }
        let is_late = self.deadline.is_some_and(|deadline| Instant::now() >= deadline);
        // The release notifies no waiter, because the lock was never held: losers would keep waking each other for
        // nothing.
        let order =
            Arc::new(ReleaseOrder { release: self.claim.abandon(), channel: String::new() });
        let mut releases = FanOut::default();
        let mut granted = 0;
        let requests = self.pending.release(&order, self.votes.len());
        for (((_, node), vote), unanswered) in self.nodes.iter().zip(&mut self.votes).zip(requests)
        {
            let is_granted = matches!(vote, Vote::Granted(_) | Vote::Unconfirmed(_));
            if is_late && matches!(vote, Vote::Unknown) {
                // Name the silent server in the error.
                *vote = Vote::Failed(match &unanswered {
                    Some(_) => StoreError::no_reply(),
                    None => StoreError::no_connection(),
                });
            }
            if is_granted || unanswered.is_some() {
                // A server may have fallen silent between its vote and the confirmation.
                let is_awaited = is_granted && !node.silence.is_known();
                granted += usize::from(is_awaited);
                let release = node.release(Arc::clone(&order), unanswered);
                releases.add(async move {
                    let _ = release.await;
                    is_awaited
                });
            }
        }
        if !self.replies.is_empty() {
            tokio::spawn(release_late_votes(self.replies, self.attempt, self.nodes.clone(), None));
        }
        await_granted(releases, granted, self.nodes.vote_timeout(self.claim.ttl)).await;
        explain_loss(self.nodes, self.votes)
    }
}

impl Vote {
    fn is_failed(&self) -> bool {
        matches!(self, Self::Unconfirmed(_) | Self::Failed(_))
    }
}

impl Reply {
    /// Returns whether the server may hold the lock because of the request.
    fn may_hold(&self) -> bool {
        match self {
            Self::Acquired(Ok((reply, _))) => matches!(reply, Acquisition::Granted { .. }),
            Self::Acquired(Err(error)) => error.may_have_run(),
            Self::Confirmed(_) => false,
        }
    }
}

/// Applies a reply to what is known about the server's vote.
fn apply(vote: &mut Vote, node: usize, reply: Reply) -> Event {
    let lost = Event::Lost { node };
    let (new, event) = match reply {
        Reply::Acquired(Ok((Acquisition::Granted { fence, .. }, connection))) => {
            (Vote::Granted(connection), Event::Granted { node, number: fence.get() })
        }
        Reply::Acquired(Ok((Acquisition::Busy { holder, free_in }, _))) => {
            (Vote::Busy((holder, free_in)), lost)
        }
        Reply::Acquired(Ok((Acquisition::NotALock { kind }, _))) => (Vote::NotALock { kind }, lost),
        Reply::Acquired(Ok((Acquisition::Queued(_), _))) => {
            let error = "unexpected reply from the server: there is no queue";
            (Vote::Unconfirmed(StoreError::unknown(error)), lost)
        }
        Reply::Acquired(Err(error)) => (Vote::Failed(error), lost),
        Reply::Confirmed(Ok(Owned::Yes | Owned::Contended)) => return Event::Confirmed { node },
        Reply::Confirmed(Ok(Owned::No)) => (
            Vote::Failed(StoreError::not_executed("the vote was lost before it was confirmed")),
            lost,
        ),
        Reply::Confirmed(Err(error)) => (Vote::Unconfirmed(error), lost),
    };
    *vote = new;
    event
}

/// Sends all releases, and awaits those to the servers that `granted` the lock, so that the next round does not find
/// these votes in its way. It waits no longer than `limit`, and not for the other servers, which may be silent.
async fn await_granted(mut releases: FanOut<bool>, mut granted: usize, limit: Duration) {
    // Even with a limit of zero, the futures are polled once, which sends the requests.
    let limit = if granted > 0 { limit } else { Duration::ZERO };
    let all = async {
        while let Some(is_granted) = releases.next().await {
            granted -= usize::from(is_granted);
            if granted == 0 {
                break;
            }
        }
    };
    let _ = timeout_at((Instant::now() + limit).into(), all).await;
    releases.detach();
}

/// Awaits the missing replies. If a server has granted a lock that was released in the meantime,
/// releases it there once more, because the request may have been sent after the release. After a won round, a
/// server that has not granted it is passed to `refill`.
async fn release_late_votes(
    mut replies: FanOut<(usize, Reply)>,
    attempt: Arc<Attempt>,
    nodes: Nodes,
    refill: Option<Arc<Refill>>,
) {
    while let Some((index, reply)) = replies.next().await {
        if let (Some(refill), Reply::Acquired(vote)) = (&refill, &reply)
            && !matches!(vote, Ok((Acquisition::Granted { .. }, _)))
        {
            refill.record_missing(index);
        }
        if let Some(order) = attempt.released().filter(|_| reply.may_hold()) {
            tokio::spawn(Arc::clone(nodes.get(index)).release(order, None));
        }
    }
}

/// Returns what a lost round means for the caller.
fn explain_loss(nodes: &Nodes, votes: Vec<Vote>) -> Result<Acquired, StoreError> {
    let mut granted = 0;
    let mut unknown = 0;
    let mut others = Vec::new();
    let mut kinds = Vec::new();
    let mut causes = Vec::new();
    for (index, vote) in votes.into_iter().enumerate() {
        match vote {
            Vote::Granted(_) => granted += 1,
            Vote::Busy(holder) => others.push((index, holder)),
            Vote::NotALock { kind } => kinds.push((index, kind)),
            Vote::Failed(error) | Vote::Unconfirmed(error) => causes.push((index, error)),
            Vote::Unknown => unknown += 1,
        }
    }
    // So many servers hold other data under this key that no client can ever get a majority.
    if kinds.len() > nodes.len() - nodes.quorum()
        && let Some((_, kind)) = kinds.pop()
    {
        return Ok(Acquired::NotALock { kind });
    }
    // A majority is working, and only other clients are in the way.
    if !others.is_empty() && granted + others.len() >= nodes.quorum() {
        let (holder, expires_in) = leading(others.into_iter().map(|(_, holder)| holder).collect());
        return Ok(Acquired::Busy { holder, expires_in });
    }
    for (index, kind) in kinds {
        causes.push((index, StoreError::refused(format!("the key holds a {kind}"))));
    }
    for (index, _) in others {
        causes.push((index, StoreError::not_executed("another holder has the lock")));
    }
    causes.sort_by_key(|(index, _)| *index);
    // The round ended without some replies, so the number of votes is only an upper bound.
    let at_most = if unknown > 0 { "at most " } else { "" };
    let done = format!("{at_most}{} of {} servers granted it", granted + unknown, nodes.len());
    let error = nodes.too_few(done, &causes);
    if granted >= nodes.quorum() {
        // A server fell silent between its vote and the confirmation. Another round can do without it, and this variant
        // makes the manager try once more, even for a call without `wait`.
        return Err(error.with_variant(StoreError::Disconnected));
    }
    Err(error)
}

/// Returns the holder with the most votes, and when the last of its keys expires.
fn leading(mut holders: Vec<OtherHolder>) -> OtherHolder {
    // A key without an expiry outlives all others.
    holders.sort_by_key(|(_, free_in)| free_in.unwrap_or(Duration::MAX));
    let count = |name: &Option<Box<str>>| holders.iter().filter(|(other, _)| other == name).count();
    holders.iter().max_by_key(|(name, _)| count(name)).cloned().unwrap_or_default()
}
