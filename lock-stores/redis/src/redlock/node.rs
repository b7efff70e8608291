//! [`Node`]: one of the servers that vote, and the requests to it. [`Nodes`] is all of them.
//!
//! Before a vote or a renewal counts, the node finds out which server process is at the other end of the connection,
//! and [`eligibility`](super::eligibility) judges it. Once for each connection is enough, because a restart closes it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use contract::internal::{StoreErrorExt as _, Throttle, TokenExt as _, lock};
use contract::{Fence, Key, Owned, Release, Renewal, Standing, StoreError, Token};
use futures_util::future::join;
use redis::ConnectionInfo;
use transport::{Lane, Latency, Need, Purpose, Silence};

use super::eligibility::{Identity, LastServer, Voters};
use super::error;
use super::missed::MissedReleases;
use super::pending::{Attempt, ReleaseOrder};
use super::quorum::quorum;
use crate::client::checks::{self, Role};
use crate::client::config::Config;
use crate::client::connection::{Connection, PerConnection};
use crate::client::connector::Connector;
use crate::client::error::{Cause, ErrorReply as _};
use crate::client::fan_out::FanOut;
use crate::client::script::{Call, Script, millis};
use crate::client::url;
use crate::client::{Pool, SingleFlight};
use crate::fences::Floor;
use crate::inspect::{self, Content};
use crate::keys;
use crate::leases::{self, RenewReply};
use crate::reply::{Acquisition, owned};
use crate::unanswered::release_after;

static ACQUIRE: Script = Script::new(concat!(
    include_str!("lua/holder.lua"),
    include_str!("../lua/counter.lua"),
    include_str!("lua/acquire.lua"),
));
static CONFIRM: Script = Script::new(concat!(
    include_str!("lua/holder.lua"),
    include_str!("../lua/counter.lua"),
    include_str!("lua/confirm.lua")
));
static REFILL: Script =
    Script::new(concat!(include_str!("lua/holder.lua"), include_str!("lua/refill.lua")));
static RELEASE: Script =
    Script::new(concat!(include_str!("lua/holder.lua"), include_str!("lua/release.lua")));

/// How long the mark of a forced release stays. It has to outlast only the refills that were on their way, because no
/// majority confirms the lease after the release.
const KEEP_REVOKED: Duration = Duration::from_secs(600);

/// All servers that vote.
#[derive(Debug, Clone)]
pub(super) struct Nodes {
    all: Arc<[Arc<Node>]>,
    timeout: Duration,
}

impl Nodes {
    pub(super) fn new(servers: Vec<ConnectionInfo>, fence_floor: u64, config: Config) -> Self {
        let timeout = config.limits.timeout;
        let config = Arc::new(config);
        let all = servers
            .into_iter()
            .map(|info| Arc::new(Node::new(info, fence_floor, &config)))
            .collect();
        Self { all, timeout }
    }

    /// All servers with their numbers.
    pub(super) fn iter(&self) -> impl Iterator<Item = (usize, Arc<Node>)> + use<> {
        let all = Arc::clone(&self.all);
        (0..all.len()).map(move |index| (index, Arc::clone(&all[index])))
    }

    /// Sends a request to each server, and yields the replies with the numbers of the servers.
    pub(super) fn fan_out<T, F>(
        &self,
        mut request: impl FnMut(usize, Arc<Node>) -> F,
    ) -> FanOut<(usize, T)>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        FanOut::new(self.iter().map(|(index, node)| {
            let reply = request(index, node);
            async move { (index, reply.await) }
        }))
    }

    /// Waits until each of these servers is known to be silent.
    pub(super) async fn silent(&self, servers: &[usize]) {
        for index in servers {
            // Boxed, because few requests come here, and this would be part of the future of each.
            Box::pin(self.all[*index].silence.known()).await;
        }
    }

    pub(super) fn get(&self, index: usize) -> &Arc<Node> {
        &self.all[index]
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    /// How many servers are a majority.
    pub(super) fn quorum(&self) -> usize {
        quorum(self.len())
    }

    /// Returns how long a round with split votes waits for a slow server. A tenth of the ttl leaves most of the lease,
    /// and the lower bound keeps a very short ttl from failing on ordinary latency.
    pub(super) fn vote_timeout(&self, ttl: Duration) -> Duration {
        self.timeout.min((ttl / 10).max(Duration::from_millis(50)))
    }

    /// The error when too few servers have done something, with the causes of the others.
    pub(super) fn too_few(&self, done: String, causes: &[(usize, StoreError)]) -> StoreError {
        let named = causes.iter().map(|(index, error)| (&*self.all[*index].name, error));
        error::too_few(done, self.len(), &named.collect::<Vec<_>>())
    }
}

/// An independent server.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) name: Arc<str>,
    pub(super) pool: Pool,
    /// The server process at the other end of each connection, once it has identified itself.
    identities: PerConnection<SingleFlight<Identity>>,
    floor: Floor,
    /// The server process that replied last.
    last: Mutex<Option<LastServer>>,
    missed: MissedReleases,
    pub(super) silence: Silence,
    failures: Throttle,
}

impl Node {
    fn new(info: ConnectionInfo, fence_floor: u64, config: &Arc<Config>) -> Self {
        let name: Arc<str> = url::name(&info).into();
        let latency = Latency::new(&name, config.limits);
        let pool = Pool::new(Connector::new(info, Arc::clone(config), latency));
        Self {
            name,
            pool,
            identities: PerConnection::default(),
            floor: Floor::new(fence_floor),
            last: Mutex::new(None),
            missed: MissedReleases::default(),
            silence: Silence::default(),
            failures: Throttle::default(),
        }
    }

    /// Logs that a request has failed on this server. No call fails while the other servers are a majority, so the
    /// operator would otherwise learn of it only when the next server fails.
    pub(super) fn warn(&self, error: &StoreError) {
        if self.failures.allows() {
            tracing::warn!(server = &*self.name, %error, "one of the redlock servers cannot be used");
        }
    }

    /// Records what the outcome of a request says about the silence of the server.
    pub(super) fn note_outcome<T>(&self, outcome: Result<T, StoreError>) -> Result<T, StoreError> {
        match &outcome {
            Ok(_) => self.silence.clear(),
            // A timeout that counts as a disconnect concerns only one connection, such as one that a balancer has
            // forgotten. The server may have replied on its replacement, and the next request may need its vote.
            Err(error) if error.is_timeout() && !error.is_disconnected() => self.silence.report(),
            Err(_) => {}
        }
        outcome
    }

    /// Checks the server, and identifies it.
    pub(super) async fn verify(self: Arc<Self>) -> Result<Identity, StoreError> {
        let connection = self.pool.connection().await?;
        checks::verify(&connection, &self.name, Role::Voter).await?;
        self.identity(&connection).await
    }

    /// Connects to the server, and identifies it.
    pub(super) async fn start(self: Arc<Self>) -> Result<Identity, StoreError> {
        self.identity(&self.pool.connection().await?).await
    }

    /// Returns the server process at the other end of a connection. Concurrent requests share one query, which also
    /// reads the floor, so that the floor is known before the first vote.
    async fn identity(self: &Arc<Self>, connection: &Connection) -> Result<Identity, StoreError> {
        let known = self.identities.of(connection, SingleFlight::default);
        let identity = if let Some(identity) = known.value() {
            identity
        } else {
            let this = Arc::clone(self);
            let connection = connection.clone();
            let query = || async move {
                let (mut identity, ()) =
                    tokio::try_join!(Identity::query(&connection), this.floor.read(&connection))?;
                identity.compare(&mut lock(&this.last));
                Ok(identity)
            };
            known.run(self.pool.latency().growing(Purpose::RoundTrips(2)), query).await?
        };
        if let Some(last) = &mut *lock(&self.last) {
            last.note_identity(&identity);
        }
        Ok(identity)
    }

    /// Requests the vote of the server. If the attempt is abandoned in the meantime, the caller
    /// releases a vote that still arrives.
    pub(super) async fn acquire(
        self: Arc<Self>,
        index: usize,
        attempt: Arc<Attempt>,
    ) -> Result<(Acquisition, Connection), StoreError> {
        let connection = self.pool.connection().await?;
        let approved = checks::require_approval(&connection, &self.name, Role::Voter).await;
        approved.inspect_err(|error| self.warn(error))?;
        let identity = self.identity(&connection).await?;
        attempt.voters.admit(&self.name, &identity)?;
        identity.check_age(attempt.ttl)?;
        // Connecting may have taken so long that the round is over, and the lock released.
        if !attempt.send(index, &connection) {
            return Err(StoreError::not_executed("the lock is no longer wanted"));
        }
        let ttl = millis(attempt.ttl);
        let floor = if attempt.is_fenced { self.floor.get().to_string() } else { String::new() };
        let args = [attempt.token.as_bytes(), ttl.as_bytes(), floor.as_bytes()];
        let call = Call { keys: &attempt.keys.without_queue(), args: &args };
        let report = &attempt.send_reports[index];
        let reply = ACQUIRE.call(&connection, Lane::Acquire(report), call).await;
        let reply = reply
            .inspect(|sent| attempt.note_sent(sent.at))
            .inspect_err(|error| self.warn(error))
            .and_then(|sent| connection.read(&sent.reply, Acquisition::read));
        // If the server may still run the request, its connection stays registered, so that the release can follow it.
        if !reply.as_ref().is_err_and(StoreError::may_have_run) || report.is_all_withdrawn() {
            attempt.replied(index);
        }
        Ok((reply?, connection))
    }

    /// Requests the confirmation of a vote, on the connection that carried it.
    pub(super) async fn confirm(
        self: Arc<Self>,
        connection: Connection,
        attempt: Arc<Attempt>,
        fence: Fence,
    ) -> Result<Owned, StoreError> {
        let number = fence.to_string();
        let args = [attempt.token.as_bytes(), number.as_bytes()];
        let call = Call { keys: &attempt.keys.without_queue(), args: &args };
        // In the lane of releases, so that it does not wait behind a burst of requests for votes: this lease is already
        // running.
        connection.read(&CONFIRM.call(&connection, Lane::Release, call).await?.reply, owned)
    }

    /// Renews leases, and returns the result of each.
    pub(super) async fn renew(
        self: Arc<Self>,
        leases: Arc<[Renewal]>,
        voters: Arc<Voters>,
    ) -> Result<Vec<RenewReply>, StoreError> {
        let connection = self.pool.connection_for(leases::need(&leases)).await?;
        let identity = self.identity(&connection).await?;
        voters.admit(&self.name, &identity)?;
        let replies = leases::renew_all(&connection, &leases, |lease| lease.token).await?;
        let eligible = |(reply, lease): (RenewReply, &Renewal)| {
            let owned = reply?;
            // A server that may not vote cannot vouch for a lease either: it may have loaded the key from an old
            // snapshot. Its "no" does count, because it certainly does not hold the vote.
            if owned == Owned::Yes {
                identity.check_age(lease.ttl)?;
            }
            Ok(owned)
        };
        Ok(replies.into_iter().zip(&*leases).map(eligible).collect())
    }

    /// Returns what the key of a lock holds on this server, and when it expires.
    pub(super) async fn holder(self: Arc<Self>, key: &Key) -> Result<Option<Content>, StoreError> {
        inspect::query(&self.pool.connection().await?, key).await
    }

    /// Returns the locks on this server whose keys begin with `prefix`.
    pub(super) async fn keys(self: Arc<Self>, prefix: String) -> Result<Vec<Key>, StoreError> {
        let is_lock = |content: &str| Token::parse(content).is_some();
        Ok(inspect::keys(&self.pool.connection().await?, &prefix, is_lock).await?.locks)
    }

    /// Releases the lock on this server. `unanswered` is the connection of an acquire or a refill that the release must
    /// not overtake: see [`release_after`].
    pub(super) async fn release(
        self: Arc<Self>,
        order: Arc<ReleaseOrder>,
        unanswered: Option<Connection>,
    ) -> Result<Owned, StoreError> {
        let released = self.send_release(&order, unanswered).await;
        if released.as_ref().is_err_and(|error| !error.is_refused()) {
            self.missed.add(order);
        }
        released.inspect_err(|error| self.warn(error))
    }

    /// Repeats the releases that have failed on this server. Runs on the manager's own thread, until it ends.
    pub(super) async fn repeat_releases(self: Arc<Self>) {
        let node = &self;
        let send = |order: Arc<ReleaseOrder>| async move {
            let released =
                async { release(node.pool.connection_for(Need::Upkeep).await?, &order).await };
            released.await.inspect_err(|error| node.warn(error))
        };
        self.missed.repeat(send).await;
    }

    async fn send_release(
        &self,
        order: &ReleaseOrder,
        unanswered: Option<Connection>,
    ) -> Result<Owned, StoreError> {
        let request = |connection| release(connection, order);
        let connection = || self.pool.connection_for(Need::Upkeep);
        let released = release_after(unanswered, connection, request);
        let error = match released.await {
            Err(error) if error.is_disconnected() || error.is(&Cause::Stale) => error,
            released => return released,
        };
        // The connection was dead, so try once more on a new one. The other servers may not be a majority.
        match request(connection().await?).await? {
            // The first try may have deleted the key, so this "no" does not show that the lock was lost.
            Owned::No if error.may_have_run() => Err(error),
            owned => Ok(owned),
        }
    }
}

/// Takes the key of a lock that a majority holds for `token`, if it is free on this server. A server that may not vote
/// yet gets the key too, so that it can confirm a renewal as soon as it may.
pub(super) async fn refill(
    connection: &Connection,
    key: &Key,
    token: Token,
    left: Duration,
) -> Result<Owned, StoreError> {
    let revoked = keys::revoked(token);
    let left = millis(left);
    let call = Call { keys: &[key.as_str(), &revoked], args: &[token.as_bytes(), left.as_bytes()] };
    // In the lane of releases, so that the lock's own release cannot pass it on this connection.
    connection.read(&REFILL.call(connection, Lane::Release, call).await?.reply, owned)
}

async fn release(connection: Connection, order: &ReleaseOrder) -> Result<Owned, StoreError> {
    let Release { token, standing, .. } = order.release;
    if standing != Standing::Revoked {
        return delete(&connection, order).await;
    }
    // The holder may be renewing right now. It would find a majority on the servers that the release has not reached
    // yet, and refill the others. The mark is a script of its own, so that a user that may touch only the lock can
    // still free that of a dead holder. It is sent in full, because a retry after `NOSCRIPT` would come too late.
    let mut mark = redis::cmd("EVAL");
    mark.arg(include_str!("lua/revoke.lua")).arg(1).arg(keys::revoked(token));
    mark.arg(millis(KEEP_REVOKED));
    let marked = connection.request(Lane::Release, mark);
    match Box::pin(join(marked, delete(&connection, order))).await {
        (Err(error), Ok(Owned::Yes)) => Err(StoreError::unknown(format!(
            "the lock is deleted, but a live holder may take it back: {error}"
        ))),
        (_, deleted) => deleted,
    }
}

async fn delete(connection: &Connection, order: &ReleaseOrder) -> Result<Owned, StoreError> {
    let Release { key, token, .. } = &order.release;
    let keep = order.release.keep().map_or_else(String::new, millis);
    let args = [token.as_bytes(), keep.as_bytes(), order.channel.as_bytes()];
    let call = Call { keys: &[key.as_str()], args: &args };
    connection.read(&RELEASE.call(connection, Lane::Release, call).await?.reply, owned)
}
