//! [`Connection`]: sends requests to one server, and knows how far the connection can be trusted.
//!
//! There are two degrees of trust:
//!
//! - It is *usable* until it is closed, or its server is no longer the master. A request that has to stay behind an
//!   earlier one, such as a release behind its acquire, can still follow it on this connection.
//! - It is *healthy* if it is usable and replies arrive. The pool hands out a suspect connection only for renewals.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use contract::StoreError;
use contract::internal::{StoreErrorExt as _, lock};
use futures_util::FutureExt as _;
use redis::aio::MultiplexedConnection;
use redis::{Cmd, Pipeline, Value};
use tokio::task::unconstrained;
use transport::{Event, Health, Lane, Latency, Progress, Sender, Sent};

use super::error::{Cause, ErrorReply as _, Reply, unexpected};
use super::replication::Replication;
use super::socket::Driver;
use super::state::{ConnectionState, ReservedWait};
use super::wire::{Request, Wire};

/// For how long a reply proves that a connection is open. It spares a busy RESP2 connection the cost of
/// [`Connection::has_ended`].
const RECENT: Duration = Duration::from_millis(5);
/// How old a connection has to be before `NOREPLICAS` makes us replace it. If the server is still the master, and only
/// its replicas are down, every runtime of every client would otherwise reconnect ten times a second.
const MIN_AGE_TO_RECONNECT: Duration = Duration::from_secs(1);

/// One connection to a server, which executes commands in the order in which they are sent.
#[derive(Debug, Clone)]
pub(crate) struct Connection {
    inner: Arc<ConnectionInner>,
    /// Whether commands are for a slot that is still being moved to this server.
    asking: bool,
}

#[derive(Debug)]
struct ConnectionInner {
    sender: Sender<Wire>,
    multiplexed: MultiplexedConnection,
    state: Arc<ConnectionState>,
}

impl Connection {
    pub(super) fn new(
        multiplexed: MultiplexedConnection,
        driver: Driver,
        state: Arc<ConnectionState>,
        latency: &Latency,
    ) -> Self {
        let wire =
            Wire { multiplexed: multiplexed.clone(), _driver: driver, state: Arc::clone(&state) };
        let sender = Sender::new(wire, latency.of_member(&state.address));
        Self { inner: Arc::new(ConnectionInner { sender, multiplexed, state }), asking: false }
    }

    /// Returns the same connection, but with `ASKING` before each command. A cluster node serves a slot that is still
    /// being moved to it only after that command, which holds for the next command alone.
    pub(crate) fn asking(self) -> Self {
        Self { asking: true, ..self }
    }

    /// Sends a command in the lane of look-ups, and returns its reply.
    pub(crate) async fn call(&self, command: &Cmd) -> Reply {
        Ok(self.request(Lane::Other, command.clone()).await?.reply)
    }

    /// Sends commands together in the lane of look-ups, and returns the reply to each.
    pub(crate) async fn send(&self, commands: &Pipeline) -> Result<Vec<Reply>, StoreError> {
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        Ok(self.request_all(Lane::Other, commands.cmd_iter().cloned().collect(), None).await?.reply)
    }

    /// Sends a command in its lane, and returns its reply.
    pub(crate) fn request(
        &self,
        lane: Lane<'_>,
        command: Cmd,
    ) -> impl Future<Output = Result<Sent<Value>, StoreError>> {
        self.submit(
            lane,
            if self.asking { Request::Asking(command) } else { Request::Command(command) },
        )
    }

    /// Whether commands are for a slot that is still being moved to this server.
    pub(super) fn is_asking(&self) -> bool {
        self.asking
    }

    /// Passes a request to the sender, and [checks](Self::check) the reply.
    pub(super) async fn submit(
        &self,
        lane: Lane<'_>,
        request: Request,
    ) -> Result<Sent<Value>, StoreError> {
        let Sent { at, reply } = self.inner.sender.send(lane, request).await?;
        self.hold_reply(lane).await;
        // An error reply to the script that deletions share arrives as an `Err`, and bypasses `check`.
        let reply = reply.map_err(|error| self.replace_if_without_replicas(error))?;
        Ok(Sent { at, reply: self.check(reply)? })
    }

    /// Sends commands together in their lane, and returns the reply to each.
    pub(super) async fn request_all(
        &self,
        lane: Lane<'_>,
        mut commands: Vec<Cmd>,
        wait: Option<ReservedWait>,
    ) -> Result<Sent<Vec<Reply>>, StoreError> {
        if self.asking {
            commands =
                commands.into_iter().flat_map(|command| [redis::cmd("ASKING"), command]).collect();
        }
        let Sent { at, reply } =
            self.inner.sender.send(lane, Request::Commands(commands, wait)).await?;
        self.hold_reply(lane).await;
        let replies = reply?.into_sequence().map_err(|other| unexpected(&other))?;
        let step = if self.asking { 2 } else { 1 }; // without the replies to `ASKING`
        let replies = replies.into_iter().skip(step - 1).step_by(step);
        Ok(Sent { at, reply: replies.map(|reply| self.check(reply)).collect() })
    }

    /// Holds a reply back until it is known whether this server stays the master; see [`pause`](super::pause).
    /// `Lane::Other` writes no lock and no record. Holding it would only delay the checks of a new connection.
    async fn hold_reply(&self, lane: Lane<'_>) {
        let pause = &self.state().config.pause;
        if pause.holds_replies() && !matches!(lane, Lane::Other) {
            // Boxed, so that the timer does not enlarge the future of every request.
            Box::pin(pause.over()).await;
        }
    }

    /// Whether a planned failover is about to replace this server.
    pub(crate) fn is_paused(&self) -> bool {
        self.state().config.pause.is_on()
    }

    /// Reserves the next `WAIT` for one write, so that both are sent together, unless one is pending.
    pub(super) fn reserve_wait(&self) -> Option<ReservedWait> {
        self.is_replicated().then(|| ReservedWait::new(&self.inner.state))?
    }

    /// Fails for an error reply, and for any reply of a server that is no longer the master. A replaced master accepts
    /// writes for some seconds, and would grant or renew a lock that the new master gives to another client.
    fn check(&self, reply: Value) -> Reply {
        self.state().check_trust()?;
        let failed = |error| self.replace_if_without_replicas(self.state().record_error(&error));
        reply.extract_error().map_err(failed)
    }

    /// Makes the pool try a new connection after `NOREPLICAS`. In that case, it marks the error as `Stale`, so that
    /// the router repeats the request.
    ///
    /// After a failover, the old master loses its replicas several seconds before it becomes read-only. A load balancer
    /// may already send new connections to the new master. But the server may also be the right one, and accept no new
    /// connection, as at its `maxclients`. So this connection is kept until its replacement works.
    #[cold]
    fn replace_if_without_replicas(&self, error: StoreError) -> StoreError {
        if !error.is(&Cause::NoReplicas) || !self.ask_for_replacement() {
            return error;
        }
        // Waiters would otherwise reach the new master only with their next poll.
        self.state().wake_waiters();
        error.with_cause(Cause::Stale)
    }

    /// Makes the pool try a new connection, and returns `true`, unless this one is too young for that.
    pub(super) fn ask_for_replacement(&self) -> bool {
        let is_old = self.state().opened.elapsed() >= MIN_AGE_TO_RECONNECT;
        if is_old {
            self.progress().note(Event::ReplacementWanted);
        }
        is_old
    }

    /// Reads a reply with `read`. If that fails, the reply may belong to another request, so the connection is given
    /// up, and the replies that are still to come on it become errors.
    pub(crate) fn read<T>(
        &self,
        reply: &Value,
        read: impl FnOnce(&Value) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        read(reply).inspect_err(|_| self.state().record_misfit())
    }

    /// Waits until the connection is unusable or falls silent, so that push messages no longer arrive.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub(crate) async fn unusable(&self) {
        self.state().unusable().await;
    }

    /// Whether the connection is open, and its server is still the master.
    pub(crate) fn is_usable(&self) -> bool {
        if !self.state().is_resp3 && self.silent_for() > RECENT && self.has_ended() {
            self.state().disconnect();
        }
        self.state().is_usable()
    }

    /// Whether the connection was closed. The `redis` crate reports that only with RESP3, so this polls a `PING` once:
    /// on a closed connection it fails at once. On an open one, the dropped command is discarded, or at worst sent.
    /// `unconstrained` keeps Tokio's budget from making the poll return early.
    fn has_ended(&self) -> bool {
        let mut multiplexed = self.inner.multiplexed.clone();
        let ping = redis::cmd("PING");
        matches!(unconstrained(multiplexed.send_packed_command(&ping)).now_or_never(), Some(Err(_)))
    }

    /// Whether the connection is usable, and replies arrive.
    pub(crate) fn is_healthy(&self) -> bool {
        self.is_usable() && self.inner.sender.health() == Health::Healthy
    }

    pub(super) fn progress(&self) -> &Arc<Progress> {
        self.inner.sender.progress()
    }

    /// Returns the time since the last reply.
    pub(crate) fn silent_for(&self) -> Duration {
        self.state().silent_for()
    }

    /// Whether one script may use unrelated keys: the server has said that it keeps all keys, and no reply has
    /// contradicted it. A cluster refuses such a script, and a proxy may run it on the server of its first key.
    pub(crate) fn is_unsharded(&self) -> bool {
        self.state().is_unsharded()
    }

    /// Records that keys must not share a script.
    pub(crate) fn note_sharded(&self) {
        self.state().set_unsharded(false);
    }

    /// Distinguishes this connection from all others of the process.
    pub(crate) fn id(&self) -> usize {
        self.state().id
    }

    /// The address of the server, as other nodes use it.
    pub(crate) fn address(&self) -> &str {
        &self.state().address
    }

    /// The failover epoch of the server; 0 without sentinels.
    pub(crate) fn epoch(&self) -> u64 {
        self.state().epoch.failovers
    }

    /// Whether replicas have to acknowledge writes.
    pub(crate) fn is_replicated(&self) -> bool {
        !self.state().config.replication.is_asynchronous()
    }

    pub(super) fn replication(&self) -> Replication {
        self.state().config.replication
    }

    /// Returns the reply times of the server.
    pub(crate) fn latency(&self) -> &Latency {
        &self.progress().latency
    }

    pub(super) fn state(&self) -> &ConnectionState {
        &self.inner.state
    }
}

/// One value for each connection, for facts that a restart or a failover makes invalid. Either leads to a new
/// connection, which starts with a new value.
#[derive(Debug)]
pub(crate) struct PerConnection<T>(Mutex<BTreeMap<usize, Entry<T>>>);

type Entry<T> = (Weak<ConnectionState>, Arc<T>);

impl<T> Default for PerConnection<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> PerConnection<T> {
    /// Returns the value of a connection, which `new` creates the first time.
    pub(crate) fn of(&self, connection: &Connection, new: impl FnOnce() -> T) -> Arc<T> {
        let mut values = lock(&self.0);
        if let Some((_, value)) = values.get(&connection.id()) {
            return Arc::clone(value);
        }
        // A new connection usually replaces an old one, so this is the time to forget those that have gone.
        values.retain(|_, (state, _)| state.strong_count() > 0);
        let state = Arc::downgrade(&connection.inner.state);
        let value = Arc::new(new());
        values.insert(connection.id(), (state, Arc::clone(&value)));
        value
    }
}
