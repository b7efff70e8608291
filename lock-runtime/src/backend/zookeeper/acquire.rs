//! Taking a lock: a claim creates its node, and lists the queue. A waiter then watches nodes before its own.
//!
//! A lease counts from a write of its session, because only writes are confirmed by the leader, which ends sessions.

use std::collections::HashSet;
use std::time::Instant;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::sleep;
use zookeeper_client::{AddWatchMode, Client, EventType};

use super::connection::Connection;
use super::error::disconnected;
use super::inspect::{Inspector, time_left};
use super::link::Link;
use super::node::{self, Ahead, Content};
use super::pipeline::{Created, Request};
use super::session::{ZooKeeper, connection};
use crate::backend::remote::sender::Lane;
use crate::backend::sessions::blockers::Blockers;
use crate::backend::sessions::entry::Entry;
use crate::backend::sessions::queue::{self, Queued, Rank};
use crate::backend::sessions::session::{Session, ended};
use crate::backend::sessions::{Sessions, group};
use crate::clock::lease::{Clock, Moment};
use crate::store::{Acquired, Claim, StoreError};
use crate::token::Token;

/// A lease that is handed over may be shorter by this part of its ttl. Beyond that, the hand-over costs a write.
const MAX_SHORTFALL: u32 = 50;
/// How often a claim without time to wait is repeated because the holder was done.
const MAX_REPEATS: u32 = 2;

pub(super) async fn take(
    sessions: &Sessions<ZooKeeper>,
    claim: &Claim,
    store: &str,
) -> Result<Acquired, StoreError> {
    let zookeeper = &*sessions.backend;
    let tree = &zookeeper.connector.tree;
    let directory = tree.directory(claim.key.as_str());
    let prefix = node::prefix(&directory, &claim.token, claim.limit);
    let reserved = sessions.seat(claim.ttl, prefix.len() + node::DIGITS).await?;
    let pending = sessions.register(claim.token, prefix, reserved);
    let (entry, session) = (&*pending.entry, &**pending.entry.session());
    // The nodes of claims that cannot wait could otherwise keep the queue from ever becoming empty.
    if !queue::has_time(claim) && tree.was_busy(&directory) {
        let inspector = Inspector::on(zookeeper, connection(session).await?).await?;
        if let Some(holder) = inspector.holder_against(&claim.key, claim.limit).await? {
            tree.note_busy(directory);
            return Ok(Acquired::busy(Some(holder)));
        }
    }
    let (sent, node, queue) = match create(zookeeper, entry, claim).await? {
        (sent, Created::Node(node, queue)) => (sent, node, queue),
        (_, Created::NoDirectory) => return Ok(Acquired::Again),
        (_, Created::NoRoot) => {
            session.end();
            return Err(ended());
        }
    };
    if node::is_exhausted(node.number) {
        sessions.delete(entry).await?;
        connection(session).await?.prune(directory).await;
        let what = "the lock has used up its sequence numbers; they begin again when its node is \
                    deleted, which is possible once it is free";
        return Err(StoreError::not_executed(what));
    }
    let place = Place { session, claim, path: node::path(&entry.name, node.number) };
    let polled = (sent, queue.map(|queue| queue.rank(node::name(&place.path))));
    let (sent, rank) = queue::wait(&place, claim, store, polled).await?;
    if rank == Rank::Admitted {
        return pending.grant(claim, sent, node.zxid);
    }
    sessions.delete(entry).await?;
    let Rank::Behind(Ahead { first, .. }) = rank else { return Ok(Acquired::Again) };
    let inspector = Inspector { zookeeper, connection: connection(session).await? };
    let holder = inspector.describe(&claim.key, &first).await?.map(group::led_by);
    let is_over = holder.is_none() && claim.attempt < MAX_REPEATS;
    if is_over && Token::parse(node::token(&first)).is_some() {
        inspector.connection.delete(place.beside(&first)).await?; // left over from a `min_hold`
    }
    tree.note_busy(directory);
    Ok(if is_over { Acquired::Again } else { Acquired::busy(holder) })
}

async fn create(
    zookeeper: &ZooKeeper,
    entry: &Entry<ZooKeeper>,
    claim: &Claim,
) -> Result<(Instant, Created), StoreError> {
    let (connection, begun) = (connection(entry.session()).await?, Moment::now(Clock::Machine));
    let (prefix, creation) = (entry.name.clone(), entry.creation.clone());
    let request = |caller| Request::Create(prefix, Content::Ttl(claim.ttl), creation, caller);
    let reply = connection.send(Lane::Acquire(&claim.send_count), request).await;
    match &reply {
        Ok((sent, Created::Node(..))) => entry.session().confirm(begun.convert(*sent)),
        Err(error) if error.is_refused() && has_old_login(zookeeper, &connection).await => {
            connection.driver.stop.cancel();
            return Err(disconnected());
        }
        _ => {}
    }
    reply
}

/// Whether the application provides another login by now, which the next connection would use.
async fn has_old_login(zookeeper: &ZooKeeper, connection: &Connection) -> bool {
    matches!(zookeeper.connector.login().await, Ok(Some(login)) if !connection.logins.contains(&login))
}

/// A node in the queue of a lock.
struct Place<'a> {
    session: &'a Session<Link>,
    claim: &'a Claim,
    path: String,
}

impl Place<'_> {
    /// The path of another node of the lock.
    fn beside(&self, name: &str) -> String {
        format!("{}/{name}", node::directory(&self.path))
    }

    /// Confirms the session, unless a recent write has done so.
    async fn confirm(&self, connection: &Connection) -> Result<(), StoreError> {
        let (ttl, sent) = (self.claim.ttl, Clock::Machine.now());
        let is_due = self.session.shortfall(ttl) > ttl / MAX_SHORTFALL;
        if is_due && connection.beat(Lane::Other).await?.is_some() {
            self.session.confirm(sent);
        }
        Ok(())
    }

    /// Waits until another node may be gone, and returns its name. Deletes it when its `min_hold` is over.
    async fn changed(&self, name: String) -> Result<String, StoreError> {
        let (connection, path) = (connection(self.session).await?, self.beside(&name));
        let watch = async move |client: Client| client.get_and_watch_data(&path).await;
        let Some((data, stat, watcher)) = connection.call(Lane::Other, watch).await? else {
            return Ok(name);
        };
        let kept = match Content::parse(&name, &data) {
            Some(Content::Kept(keep)) => Some(time_left(&connection, keep, &stat).await?),
            _ => None,
        };
        tokio::select! {
            _ = watcher.changed() => {}
            () = connection.driver.stop.cancelled() => {}
            () = sleep(kept.unwrap_or_default()), if kept.is_some() => {
                connection.delete(self.beside(&name)).await?;
            }
        }
        Ok(name)
    }

    /// Follows the deletions in the directory. A watch on its children would cost each waiter a list for each change.
    async fn watch_directory(&self, mut blockers: Blockers<String>) -> Result<(), StoreError> {
        let (connection, directory) =
            (connection(self.session).await?, node::directory(&self.path));
        let path = directory.to_owned();
        let watch = async move |client: Client| {
            client.watch(&path, AddWatchMode::PersistentRecursive).await
        };
        let Some(mut watcher) = connection.call(Lane::Other, watch).await? else { return Ok(()) };
        let mut gone: HashSet<_> = blockers.names().into_iter().collect();
        for name in connection.queue(directory.to_owned()).await?.names() {
            gone.remove(name);
        }
        let mut is_blocked = gone.into_iter().all(|name| blockers.block_without(&name));
        while is_blocked {
            let event = tokio::select! {
                event = watcher.changed() => event,
                () = connection.driver.stop.cancelled() => break,
            };
            is_blocked = match event.event_type {
                EventType::NodeDeleted => blockers.block_without(&node::name(&event.path).into()),
                other => other != EventType::Session,
            };
        }
        Ok(())
    }
}

impl Queued for Place<'_> {
    type Ahead = Ahead;

    async fn rank(&self) -> Result<Rank<Ahead>, StoreError> {
        let Some(connection) = self.session.handle.connection().await? else {
            self.session.end();
            return Ok(Rank::Gone);
        };
        let queue = connection.queue(node::directory(&self.path).to_owned());
        let (queue, ()) = tokio::try_join!(queue, self.confirm(&connection))?;
        Ok(queue.rank(node::name(&self.path)))
    }

    async fn watch(&self, Ahead { mut blockers, .. }: Ahead) -> Result<(), StoreError> {
        if blockers.are_many() {
            return self.watch_directory(blockers).await;
        }
        let mut changes: FuturesUnordered<_> =
            blockers.names().into_iter().map(|name| self.changed(name)).collect();
        while let Some(name) = changes.next().await {
            if !blockers.block_without(&name?) {
                break;
            }
        }
        Ok(())
    }
}
