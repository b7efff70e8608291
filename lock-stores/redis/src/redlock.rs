//! [`Redlock`]: the protocol for several independent servers, of which a majority has to grant each lock.
//!
//! Any two majorities share a server, and a server votes for one token at a time, so two clients cannot both hold the
//! lock. A grant takes one request to the servers, and with a fence two:
//!
//! 1. **Vote.** Each server on which the lock is free stores the token, and returns the next number of its counter.
//!    Without a fence, the counters are left alone, and a majority of votes is the grant.
//! 2. **Confirm.** With a majority of votes, the client picks a fence above their numbers, and has the servers raise
//!    their counters to it. The lock is held once a majority has confirmed. Without this step, the next majority might
//!    include no server that has seen the highest number, and fences could go back.
//!
//! There is no queue, because independent servers would not agree on its order. A client that loses a round gives its
//! votes back, and tries again with a new token after a random delay.
//!
//! # Parts
//!
//! - [`quorum`] has the rules of a round, without I/O. Start there; [`acquire`] carries a round out.
//! - [`node`] has the requests to one server, and [`eligibility`] decides whether that server may vote.
//! - [`replies`] gathers the replies to all other requests.
//! - [`pending`] makes sure that a release also catches votes that are still on their way.
//! - [`refill`] gives a held lock the votes that it lacks, and [`missed`] repeats a release for a server that was down.
//! - [`backoff`] and [`notify`] decide when a waiter tries again.
//! - [`look_up`] finds holders for operators, and [`error`] sums up the errors of several servers.
//!
//! # Rules
//!
//! - A result counts as soon as a majority agrees. The remaining requests finish in the background.
//! - If the majority disagrees, the other servers are awaited, unless they are known to be silent.
//! - A release goes to every server that may hold the token, including those that never replied.
//! - A server that may have forgotten its votes does not vote for one ttl. That is enough only if all clients of a lock
//!   use the same ttl for it.

mod acquire;
mod backoff;
mod eligibility;
mod error;
mod look_up;
mod missed;
mod node;
mod notify;
mod pending;
pub(crate) mod quorum;
mod refill;
mod replies;

use std::collections::HashSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use contract::internal::{StoreErrorExt as _, StoreInternals, TokenExt as _, Unfit, lock};
use contract::{
    Acquired, Alarm, BoxFuture, Claim, Holder, Key, Owned, Release, Renewal, Renewed, Report,
    Store, StoreError,
};
use futures_util::future::join_all;
use redis::ConnectionInfo;
use tokio::time::{sleep_until, timeout_at};
use transport::current_runtime;

use self::acquire::Acquire;
use self::eligibility::Voters;
use self::node::Nodes;
use self::notify::Channels;
use self::pending::{PendingAttempts, ReleaseOrder};
use self::quorum::ReplyCount;
use self::refill::{Refill, Releases};
use self::replies::Replies;
use super::client::config::{Config, PushHandler};
use super::client::url;
use super::keys::{DURABLE_SINCE, key_error};
use super::leases::RenewReply;

/// With fewer servers, a majority tolerates no failure.
const MIN_SERVERS: usize = 3;

/// Keeps locks in a majority of several Redis servers.
#[derive(Debug)]
pub(super) struct Redlock {
    name: String,
    nodes: Nodes,
    pending: Arc<PendingAttempts>,
    releases: Arc<Releases>,
    channels: Arc<Channels>,
}

/// The results for several leases, from each server.
type LeaseReplies<'a> = Replies<'a, Vec<RenewReply>>;

impl Redlock {
    /// Returns the store for these servers, or why they cannot be used. An even number is refused, because it tolerates
    /// no more failures than one server fewer.
    pub(super) fn new(
        servers: Vec<ConnectionInfo>,
        fence_floor: u64,
        config: Config,
    ) -> Result<Self, String> {
        let count = servers.len();
        if count < MIN_SERVERS || count.is_multiple_of(2) {
            return Err(format!(
                "redlock:// needs an odd number of servers, at least {MIN_SERVERS}; the URL names {count}"
            ));
        }
        let mut hosts = HashSet::new();
        if let Some(twice) = servers.iter().find(|info| !hosts.insert(info.addr().to_string())) {
            let name = url::name(twice);
            return Err(format!("{name} is named twice; each server has one vote"));
        }
        let name = url::names("redlock", &servers);
        let channels = Arc::<Channels>::default();
        // On these connections, every push message announces a released lock.
        let receiver = Arc::clone(&channels);
        let on_push: Arc<PushHandler> = Arc::new(move |name, token| receiver.deliver(name, token));
        let nodes = Nodes::new(servers, fence_floor, Config { on_push, ..config });
        Ok(Self { name, nodes, pending: Arc::default(), releases: Arc::default(), channels })
    }

    /// Checks that a majority of the servers replies, that none evicts keys, and that no two addresses lead to the same
    /// server.
    async fn verify_all(&self) -> Result<(), StoreError> {
        current_runtime()?;
        let mut replies = Replies::to(&self.nodes, |_, node| node.verify());
        let mut causes = Vec::new();
        let voters = Voters::default();
        while let Some((index, verified)) = replies.next().await {
            let name = &self.nodes.get(index).name;
            match verified {
                Ok(identity) => voters
                    .admit(name, &identity)
                    .map_err(|error| StoreError::refused(format!("{name} {error}")))?,
                // Unlike an outage, this lasts, and would leave the service without a server to spare.
                Err(error) if error.find_cause::<Unfit>().is_some() => {
                    return Err(error.map_message(|message| format!("{name}: {message}")));
                }
                Err(error) => causes.push((index, error)),
            }
        }
        let usable = self.nodes.len() - causes.len();
        if usable < self.nodes.quorum() {
            let done = format!("{usable} of {} servers replied", self.nodes.len());
            return Err(self.nodes.too_few(done, &causes));
        }
        for (index, error) in causes {
            self.nodes.get(index).warn(&error);
        }
        Ok(())
    }

    /// Makes one attempt, and backs off if the lock is busy and there is time for another attempt.
    async fn take(&self, claim: &Claim) -> Result<Acquired, StoreError> {
        current_runtime()?;
        let Claim { key, token, ttl, wait_until, attempt, .. } = claim;
        let listen = || self.channels.listen(&self.nodes, key);
        let waits = wait_until.is_none_or(|until| Instant::now() < until);
        // Listen before the round, or a release during it would be missed. The first attempt does not, so that a free
        // lock never pays for a subscription.
        let released = (waits && *attempt > 0).then(listen);
        let refill = || Refill::new(&self.nodes, &self.releases, key, *token, *ttl);
        let acquired = Acquire::begin(&self.nodes, &self.pending, claim).run(refill).await?;
        if !waits || !matches!(acquired, Acquired::Busy { .. }) {
            return Ok(acquired);
        }
        let released = released.unwrap_or_else(listen);
        let next = Instant::now() + backoff::after(*attempt, *ttl, token.seed());
        let until = wait_until.map_or(next, |until| until.min(next));
        if timeout_at(until.into(), released).await.is_ok() {
            let soon = Instant::now() + backoff::after_notification(token.seed());
            sleep_until(until.min(soon).into()).await;
        }
        Ok(Acquired::Again)
    }

    /// Counts the servers' replies about some leases, and reports each lease as soon as a majority decides it. A lease
    /// that is still undecided when all requests have ended gets an error, in which `done` is the verb.
    async fn count(
        &self,
        mut replies: LeaseReplies<'_>,
        leases: usize,
        done: &str,
        report: &Report<'_>,
    ) {
        let count = self.nodes.len();
        let mut open: Vec<_> =
            (0..leases).map(|index| (index, ReplyCount::default(), Vec::new())).collect();
        while !open.is_empty()
            && let Some((node, reply)) = replies.next().await
        {
            open.retain_mut(|(index, replies, causes)| {
                match reply.as_ref().and_then(|reply| reply[*index].as_ref()) {
                    Ok(owned) => replies.add(*owned),
                    Err(error) => causes.push((node, error.clone())),
                }
                let decision = replies.decision(count);
                decision.inspect(|owned| report(*index, Ok(*owned))).is_none()
            });
        }
        // The slower servers still have to get the request, or their votes would expire early or stay too long.
        replies.detach();
        for (index, replies, causes) in open {
            let done = format!("{} of {count} servers {done} it", replies.yes);
            report(index, Err(self.nodes.too_few(done, &causes)));
        }
    }

    async fn renew_all(&self, leases: &[Renewal], report: &Report<'_>) {
        let refill = |Renewal { key, token, ttl, .. }: &Renewal| {
            Refill::new(&self.nodes, &self.releases, key, *token, *ttl)
        };
        let refills: Arc<[_]> = leases.iter().map(refill).collect();
        let shared: (Arc<[Renewal]>, Arc<Voters>) = (leases.into(), Arc::default());
        let replies = Replies::to(&self.nodes, |index, node| {
            let (leases, voters) = shared.clone();
            let refills = Arc::clone(&refills);
            async move {
                let replies = Arc::clone(&node).renew(leases, voters).await;
                let replies = replies.inspect_err(|error| node.warn(error))?;
                for (reply, refill) in replies.iter().zip(&*refills) {
                    if let Ok(Owned::No) = reply {
                        refill.record_missing(index);
                    }
                }
                Ok(replies)
            }
        });
        let report = |index: usize, result: Renewed| {
            if let Ok(Owned::Yes) = result {
                refills[index].record_held();
            }
            report(index, result);
        };
        self.count(replies, leases.len(), "renewed", &report).await;
    }

    async fn release_all(&self, release: &Release) -> Result<Owned, StoreError> {
        current_runtime()?;
        // No request has left this process, so there is nothing to release.
        if self.pending.end_unsent(release.token) {
            return Ok(Owned::No);
        }
        let channel = notify::channel(&release.key);
        let order = Arc::new(ReleaseOrder { release: release.clone(), channel });
        self.releases.note_release(&order);
        let mut requests = self.pending.release(&order, self.nodes.len());
        // Where the request for a vote has no reply yet, the release uses its connection.
        let replies = Replies::to(&self.nodes, |index, node| {
            let order = Arc::clone(&order);
            let unanswered = requests[index].take();
            async move { node.release(order, unanswered).await.map(|owned| vec![Ok(owned)]) }
        });
        let result = Mutex::new(Err(StoreError::no_reply()));
        let report = |_, owned| *lock(&result) = owned;
        self.count(replies, 1, "released", &report).await;
        result.into_inner().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Store for Redlock {
    fn name(&self) -> &str {
        &self.name
    }

    fn has_queue(&self) -> bool {
        false
    }

    fn key_error(&self, key: &Key) -> Option<String> {
        key_error(key, &[DURABLE_SINCE])
    }

    fn verify(&self) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(self.verify_all())
    }

    fn start(&self, _alarm: Alarm) -> BoxFuture<'_, ()> {
        Box::pin(async {
            Replies::to(&self.nodes, |_, node| node.start()).detach();
            join_all(self.nodes.iter().map(|(_, node)| node.repeat_releases())).await;
        })
    }

    fn acquire<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Acquired, StoreError>> {
        Box::pin(self.take(claim))
    }

    fn renew<'a>(&'a self, leases: &'a [Renewal], report: &'a Report<'a>) -> BoxFuture<'a, ()> {
        Box::pin(self.renew_all(leases, report))
    }

    fn release<'a>(&'a self, release: &'a Release) -> BoxFuture<'a, Result<Owned, StoreError>> {
        Box::pin(self.release_all(release))
    }

    fn holder<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Option<Holder>, StoreError>> {
        Box::pin(look_up::holder(&self.nodes, key))
    }

    fn keys<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<Key>, StoreError>> {
        Box::pin(look_up::keys(&self.nodes, prefix))
    }

    fn internals(&self) -> &dyn StoreInternals {
        self
    }
}

impl StoreInternals for Redlock {
    fn allowance(&self) -> Duration {
        let allowances = self.nodes.iter().map(|(_, node)| node.pool.latency().allowance());
        allowances.max().unwrap_or_default()
    }

    /// A minority of the servers may still hold the token of a lost lease. The guard releases those votes. If the
    /// renewal released them, another client could get a majority while the body is still running.
    fn keeps_part_of_lost_lock(&self) -> bool {
        true
    }

    fn close_connections(&self) {
        self.nodes.iter().for_each(|(_, node)| node.pool.close());
    }
}
