//! Takes a lock in ZooKeeper.
//!
//! A claim creates its node and lists the directory, in one round trip. If other nodes block it, [`queue::wait`]
//! watches them until the claim is admitted. ZooKeeper cannot create a node on condition that a directory is empty, so
//! even a claim without `wait` creates one, and deletes it again if the lock is busy.
//!
//! The lease counts from the session's last write, because only writes are confirmed by the leader. For a free lock,
//! that is the creation itself. A waiter writes the heartbeat node when it polls.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Instant;

use contract::internal::{ClaimExt as _, Clock, Moment, StoreErrorExt as _, busy};
use contract::{Acquired, Claim, StoreError};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::sleep;
use transport::sessions::queue::{self, Position, QueuedEntry};
use transport::sessions::{Blockers, Entry, Session, Sessions, group, session_ended};
use transport::{Health, Lane};

use super::client::Client;
use super::connection::Connection;
use super::error::disconnected;
use super::inspect::{NodeInspector, NodeState, time_left};
use super::node::{self, Ahead, Content};
use super::pipeline::{Created, Request};
use super::reconnect::ReconnectingClient;
use super::session::{ZooKeeper, connection};

/// A waiter accepts a lease that is shorter by up to `ttl / MAX_SHORTFALL`. On a busy lock, where the session has
/// written recently, that saves one write for each hand-over.
const MAX_SHORTFALL: u32 = 50;
/// How often a claim without time to wait is repeated because the lock was free when its holder was looked up. Without
/// a limit, a lock that changes hands quickly could keep such a call going for ever.
const MAX_REPEATS: u32 = 2;

/// Takes the lock, or waits for it as long as the claim allows.
pub(super) async fn acquire(
    sessions: &Sessions<ZooKeeper>,
    claim: &Claim,
) -> Result<Acquired, StoreError> {
    let zookeeper = &sessions.backend;
    let tree = &zookeeper.connector.tree;
    let directory = tree.directory(claim.key.as_str());
    let prefix = node::prefix(&directory, &claim.token, claim.limit);
    let reservation = sessions.reserve(claim.ttl, prefix.len() + node::DIGITS).await?;
    let pending = sessions.register(claim.token, prefix, reservation);
    let entry = &*pending.entry;
    let session = &**pending.entry.session();
    // Callers that cannot wait create a node and delete it again. If many of them keep trying, each finds the node of
    // another, and the lock stays busy although it has no holder. So once a lock was found busy, they look first.
    if !queue::has_time(claim) && tree.was_busy(&directory) {
        let inspector = NodeInspector::synced(zookeeper, connection(session).await?).await?;
        if let Some(holder) = inspector.holder_against(&claim.key, claim.limit).await? {
            tree.note_busy(directory);
            return Ok(busy(Some(holder)));
        }
    }
    let (sent, node, queue) = match create(zookeeper, entry, claim).await? {
        (sent, Created::Node(node, queue)) => (sent, node, queue),
        // The directory was deleted since its last use. The next attempt creates it.
        (_, Created::NoDirectory) => return Ok(Acquired::Again),
        // The heartbeat node has gone with the root. A new session creates both again.
        (_, Created::NoRoot) => {
            session.end();
            return Err(session_ended());
        }
    };
    // The numbers no longer give an order, so two claims could both take themselves for the first.
    if node::is_exhausted(node.number) {
        sessions.delete(entry).await?;
        connection(session).await?.prune(directory).await;
        let what = "the lock has used up its sequence numbers; they begin again when its node is \
                    deleted, which is possible once it is free";
        return Err(StoreError::not_executed(what));
    }
    let queued = QueuedNode { session, claim, path: node::path(&entry.name, node.number) };
    let polled = (sent, queue.map(|queue| queue.position(node::name(&queued.path))));
    let (sent, position) = queue::wait(&queued, claim, &sessions.store, polled).await?;
    if position == Position::Admitted {
        return pending.grant(claim, sent, node.zxid);
    }
    sessions.delete(entry).await?;
    // A node that is gone was deleted by an operator, or with its session. The next attempt joins the queue anew.
    let Position::Behind(Ahead { first, .. }) = position else { return Ok(Acquired::Again) };
    let inspector =
        NodeInspector { zookeeper: Arc::clone(zookeeper), connection: connection(session).await? };
    let holder = match inspector.read_node(&claim.key, &first).await? {
        NodeState::Exists(holder) => Some(group::holder_from_oldest(holder)),
        NodeState::Deleted => {
            inspector.holder_if_still_busy(&claim.key, &first, claim.limit).await?
        }
        NodeState::Expired => {
            // Its process may no longer be there to delete it.
            inspector.connection.delete(queued.sibling(&first)).await?;
            None
        }
    };
    let tries_again = holder.is_none() && claim.attempt < MAX_REPEATS;
    tree.note_busy(directory);
    Ok(if tries_again { Acquired::Again } else { busy(holder) })
}

/// Creates the node of a claim. Returns when the request was sent, and its reply.
async fn create(
    zookeeper: &ZooKeeper,
    entry: &Entry<ZooKeeper>,
    claim: &Claim,
) -> Result<(Instant, Created), StoreError> {
    let connection = connection(entry.session()).await?;
    let begun = Moment::now(Clock::Machine);
    let prefix = entry.name.clone();
    let creation = entry.creation.clone();
    let request = |caller| Request::Create(prefix, Content::Ttl(claim.ttl), creation, caller);
    let reply = connection.send(Lane::Acquire(&claim.internals().send_report), request).await;
    match &reply {
        Ok((sent, Created::Node(..))) => entry.session().confirm(begun.convert(*sent)),
        // The password was changed, and this connection has only the old one. Dropping the connection resumes the
        // session with the new login, and the manager repeats a request after a disconnect.
        Err(error) if error.is_refused() && has_old_login(zookeeper, &connection).await => {
            connection.socket.stop.cancel();
            return Err(disconnected());
        }
        _ => {}
    }
    reply
}

/// Whether the application now provides a login that this connection has not sent.
async fn has_old_login(zookeeper: &ZooKeeper, connection: &Connection) -> bool {
    let connector = &zookeeper.connector;
    matches!(connector.login(connector.latency.timeout()).await, Ok(Some(login)) if !connection.logins.contains(&login))
}

/// A node in the queue of a lock.
struct QueuedNode<'a> {
    session: &'a Session<ReconnectingClient>,
    claim: &'a Claim,
    path: String,
}

impl QueuedNode<'_> {
    /// The path of another node of the lock.
    fn sibling(&self, name: &str) -> String {
        format!("{}/{name}", node::directory(&self.path))
    }

    /// Writes the heartbeat node, unless the session has written recently. Otherwise, the lease of a claim that has
    /// waited would count from the last refresh, and begin with part of its ttl used up.
    async fn confirm_session(&self, connection: &Connection) -> Result<(), StoreError> {
        let ttl = self.claim.ttl;
        let sent = Clock::Machine.now();
        let is_due = self.session.shortfall(ttl) > ttl / MAX_SHORTFALL;
        if is_due && connection.write_heartbeat(Lane::Poll).await?.is_some() {
            self.session.confirm(sent);
        }
        Ok(())
    }

    /// Waits until enough of the nodes ahead may be gone.
    async fn watch_blockers(&self, mut blockers: Blockers<String>) -> Result<(), StoreError> {
        if blockers.are_many() {
            return self.watch_directory(blockers).await;
        }
        let mut changes: FuturesUnordered<_> =
            blockers.names().into_iter().map(|name| self.watch_node(name)).collect();
        while let Some(name) = changes.next().await {
            if !blockers.block_without(&name?) {
                break;
            }
        }
        Ok(())
    }

    /// Waits until another node may be gone, and returns its name. If the node is only kept for a `min_hold`, it is
    /// deleted when that is over, because its process may have exited.
    async fn watch_node(&self, name: String) -> Result<String, StoreError> {
        let connection = connection(self.session).await?;
        let path = self.sibling(&name);
        let watch = async move |client: Client| client.watch_node(&path).await;
        let Some((data, stat, mut watch)) = connection.call(Lane::Poll, watch).await? else {
            return Ok(name);
        };
        let kept = match Content::parse(&name, &data) {
            Some(Content::Kept(keep)) => Some(time_left(&connection, keep, &stat).await?),
            _ => None,
        };
        tokio::select! {
            _ = watch.next() => {}
            () = sleep(kept.unwrap_or_default()), if kept.is_some() => {
                connection.delete(self.sibling(&name)).await?;
            }
        }
        Ok(name)
    }

    /// Follows the deletions in the directory with one persistent watch, which names each deleted node. An ordinary
    /// watch on the children only says that something has changed, so each waiter would list the directory after each
    /// change.
    async fn watch_directory(&self, mut blockers: Blockers<String>) -> Result<(), StoreError> {
        let connection = connection(self.session).await?;
        let directory = node::directory(&self.path);
        let path = directory.to_owned();
        let watch = async move |client: Client| client.watch_directory(&path).await;
        let Some(mut watch) = connection.call(Lane::Poll, watch).await? else { return Ok(()) };
        // The watch reports only what happens from now on. A new list shows which blockers have left since the poll.
        let mut gone: HashSet<_> = blockers.names().into_iter().collect();
        for name in connection.queue(Lane::Poll, directory.to_owned()).await?.names() {
            gone.remove(name);
        }
        let mut is_blocked = gone.into_iter().all(|name| blockers.block_without(&name));
        while is_blocked && let Some(name) = watch.next().await {
            is_blocked = blockers.block_without(&name);
        }
        Ok(())
    }
}

impl QueuedEntry for QueuedNode<'_> {
    type Ahead = Ahead;

    async fn poll(&self) -> Result<Position<Ahead>, StoreError> {
        let Some(connection) = self.session.handle.connection().await? else {
            self.session.end();
            return Ok(Position::Gone);
        };
        let queue = connection.queue(Lane::Poll, node::directory(&self.path).to_owned());
        let (queue, ()) = tokio::try_join!(queue, self.confirm_session(&connection))?;
        Ok(queue.position(node::name(&self.path)))
    }

    async fn watch(&self, ahead: Ahead) -> Result<(), StoreError> {
        let connection = connection(self.session).await?;
        tokio::select! {
            biased;
            watched = self.watch_blockers(ahead.blockers) => watched,
            // A suspect connection may be kept for a third of the ttl. The next poll finds an outage sooner.
            () = connection.progress().leaves(Health::Healthy) => Ok(()),
        }
    }
}
