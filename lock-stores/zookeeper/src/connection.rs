//! [`Connection`]: the requests of one session to one server.
//!
//! All requests go through one `Sender`, which orders them by their lane, times them out, and hands them to the
//! [`Pipeline`] in batches. A connection that has failed is stopped for good; [`super::reconnect`] opens the next.

use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use contract::StoreError;
use contract::internal::{Clock, StoreErrorExt as _};
use futures_util::FutureExt as _;
use tokio::sync::{Mutex as AsyncMutex, oneshot};
use tokio::task::unconstrained;
use transport::{Health, Lane, Latency, Progress, Sender};

use super::client::{Client, Mode};
use super::error::{Error, Found, disconnected, found};
use super::node::{self, Queue};
use super::pipeline::{Caller, Pipeline, Request};
use super::socket::Socket;
use super::tree::{SIGNATURE, Tree};
use super::wire::Stat;

/// A connection, which is not used again after it was lost.
pub(super) struct Connection {
    pub(super) socket: Arc<Socket>,
    /// The index of the server in the URL.
    pub(super) host: usize,
    /// The logins that were sent, as `user:password`.
    pub(super) logins: Vec<String>,
    sender: Sender<Pipeline>,
    tree: Arc<Tree>,
    /// The path of the heartbeat node: an ephemeral node that is written to prove that the session is alive.
    heartbeat: String,
    /// Held while the root is listed.
    listing: AsyncMutex<()>,
}

/// Omits the logins.
impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("sender", &self.sender).finish_non_exhaustive()
    }
}

impl Connection {
    pub(super) fn new(
        socket: Socket,
        host: usize,
        logins: Vec<String>,
        tree: Arc<Tree>,
        latency: Latency,
    ) -> Self {
        let heartbeat = format!("{}/.session-{:#x}", tree.root, socket.ticket.id);
        let socket = Arc::new(socket);
        let pipeline = Pipeline {
            client: Client(Arc::clone(&socket)),
            tree: Arc::clone(&tree),
            heartbeat: heartbeat.clone(),
        };
        let sender = Sender::new(pipeline, latency);
        Self { socket, host, logins, sender, tree, heartbeat, listing: AsyncMutex::new(()) }
    }

    pub(super) fn progress(&self) -> &Arc<Progress> {
        self.sender.progress()
    }

    /// Creates the heartbeat node of a new session, and the root if it is missing. Returns when that write was sent, on
    /// the clock of leases; the session counts from then.
    pub(super) async fn set_up(&self) -> Result<Instant, StoreError> {
        if !self.tree.has_valid_root() {
            return Err(StoreError::refused(
                "the path of the URL has an empty part, `.`, `..` or a character that ZooKeeper rejects",
            ));
        }
        // A server before 3.6 would grant locks, but could renew none, because it lacks this request. It closes the
        // connection after its reply, which the sender would report as an outage. So the request bypasses the sender.
        // Replies come in order, so this one has arrived when the next request has ended. Without `unconstrained`,
        // Tokio would report it as pending if the task has used up its budget for cooperative scheduling.
        let ephemerals = self.client().list_ephemerals(&self.tree.root);
        let root = self.read_acl().await;
        if let Some(Err(Error::Unimplemented)) = unconstrained(ephemerals).now_or_never() {
            return Err(StoreError::refused(
                "the server is too old; locks need ZooKeeper 3.6 or newer",
            ));
        }
        if root?.is_none() {
            let root = self.tree.root.clone();
            let acl = self.tree.acl();
            let create = async move |client: Client| client.create_all(&root, &acl).await;
            self.call(Lane::Renewal, create).await?;
        }
        let path = self.heartbeat.clone();
        let acl = self.tree.acl();
        let create =
            async move |client: Client| client.create(&path, &[], Mode::Ephemeral, &acl).await;
        let deleted = || StoreError::disconnected("the root was deleted");
        let sent = Clock::Machine.now();
        self.call(Lane::Renewal, create).await?.map(|_| sent).ok_or_else(deleted)
    }

    /// Reads the permissions of the root, which new nodes inherit; `None` if there is no root.
    pub(super) async fn read_acl(&self) -> Found<()> {
        let root = self.tree.root.clone();
        let read = async move |client: Client| match client.get_acl(&root).await {
            Err(Error::NoAuth) => Ok(None), // a lock needs only the right to create
            acl => Ok(Some(acl?)),
        };
        Ok(self.call(Lane::Renewal, read).await?.map(|acl| {
            if let Some(acl) = acl {
                self.tree.inherit(&acl);
            }
        }))
    }

    /// Reads the heartbeat node. This keeps the session active, but does not prove that it is alive.
    pub(super) async fn ping(&self) -> Found<()> {
        Ok(self.read(Lane::Renewal, self.heartbeat.clone()).await?.map(drop))
    }

    /// Like [`ping`](Self::ping), but ignores the reply, and so needs no room in the sender's window.
    pub(super) fn touch(&self) {
        drop(self.client().get_data(&self.heartbeat));
    }

    /// Writes the heartbeat node. A reply proves that the leader knows the session, and its `mtime` is the leader's
    /// time.
    pub(super) async fn write_heartbeat(&self, lane: Lane<'_>) -> Found<Stat> {
        self.write(lane, self.heartbeat.clone(), Vec::new()).await
    }

    /// Writes the heartbeat node, and lists the session's entries by their prefixes. The server answers in order, so
    /// the list is at least as recent as the write.
    pub(super) async fn refresh(&self) -> Found<HashSet<String>> {
        let heartbeat = self.heartbeat.clone();
        let root = self.tree.root.clone();
        let refresh = async move |client: Client| {
            let written = client.set_data(&heartbeat, &[]);
            let (_, paths) = tokio::try_join!(written, client.list_ephemerals(&root))?;
            // The list of another session would make all holders give up their locks.
            if !paths.contains(&heartbeat) {
                client.0.stop.cancel();
                return Err(Error::InvalidReply);
            }
            Ok(paths.iter().filter_map(|path| Some(node::split_number(path)?.0.into())).collect())
        };
        self.call(Lane::Renewal, refresh).await
    }

    /// Returns the sequence number of the session's node with this prefix, without a list of the whole queue.
    pub(super) async fn number(&self, prefix: String) -> Found<i64> {
        let list = async move |client: Client| client.list_ephemerals(&prefix).await;
        let paths = self.call(Lane::Release, list).await?.unwrap_or_default();
        Ok(paths.iter().find_map(|path| Some(node::split_number(path)?.1)))
    }

    pub(super) async fn read(&self, lane: Lane<'_>, path: String) -> Found<(Vec<u8>, Stat)> {
        self.call(lane, async move |client| client.get_data(&path).await).await
    }

    pub(super) async fn write(&self, lane: Lane<'_>, path: String, data: Vec<u8>) -> Found<Stat> {
        self.call(lane, async move |client| client.set_data(&path, &data).await).await
    }

    pub(super) async fn queue(
        &self,
        lane: Lane<'_>,
        directory: String,
    ) -> Result<Arc<Queue>, StoreError> {
        Ok(self.send(lane, |caller| Request::List(directory, caller)).await?.1)
    }

    /// Returns the names below the root, for one caller at a time. The reply grows with the number of locks, and cannot
    /// be split. A window full of such replies would delay the renewals behind it for too long.
    pub(super) async fn list_root(&self) -> Result<Vec<String>, StoreError> {
        let _turn = self.listing.lock().await;
        let root = self.tree.root.clone();
        let list = async move |client: Client| client.list_children(&root).await;
        Ok(self.call(Lane::Other, list).await?.unwrap_or_default())
    }

    /// Deletes the node of a request, and returns whether it existed.
    pub(super) async fn delete(&self, path: String) -> Result<bool, StoreError> {
        let directory = node::directory(&path).to_owned();
        let (_, existed) = self.send(Lane::Release, |caller| Request::Delete(path, caller)).await?;
        // The lock may have been held for so long that its directory was forgotten. This gets it pruned later.
        self.tree.note_use(&directory);
        Ok(existed)
    }

    /// Deletes a directory if it is empty, and this crate has created it. After a failure, the servers do so.
    pub(super) async fn prune(&self, directory: String) {
        let pruned = async {
            if let Some((data, stat)) = self.read(Lane::Release, directory.clone()).await?
                && data == SIGNATURE
                && stat.num_children == 0
            {
                self.send(Lane::Release, |caller| Request::Delete(directory, caller)).await?;
            }
            Ok::<_, StoreError>(())
        };
        if let Err(error) = pruned.await {
            tracing::debug!(%error, "an unused directory was not deleted");
        }
    }

    /// Sends any other request through the sender. `call` has to return a lazy future, such as an async block, because
    /// the client's own methods send at once, and would bypass the sender's queue.
    pub(super) async fn call<T, F>(
        &self,
        lane: Lane<'_>,
        call: impl FnOnce(Client) -> F,
    ) -> Found<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let request = |caller: Caller<_>| {
            let call = call(self.client());
            Request::Call(Box::pin(async { drop(caller.send(found(call.await))) }))
        };
        Ok(self.send(lane, request).await?.1)
    }

    /// Sends a request. Returns an instant before it was sent, and its reply.
    pub(super) async fn send<T>(
        &self,
        lane: Lane<'_>,
        request: impl FnOnce(Caller<T>) -> Request,
    ) -> Result<(Instant, T), StoreError> {
        let (caller, mut reply) = oneshot::channel();
        let sent = match self.sender.send(lane, request(caller)).await {
            // The session may be moving to the next server, where a retry can work. The error keeps its cause, because
            // `Builder::connect` goes on trying only after a timeout.
            Err(error)
                if self.socket.stop.is_cancelled() || self.sender.health() != Health::Healthy =>
            {
                return Err(StoreError::from(error).with_variant(StoreError::Disconnected));
            }
            sent => sent?,
        };
        let reply = reply.try_recv().unwrap_or_else(|_| Err(disconnected()));
        if reply.as_ref().is_err_and(StoreError::is_disconnected) {
            self.socket.stop.cancel();
        }
        Ok((sent.at, reply?))
    }

    fn client(&self) -> Client {
        Client(Arc::clone(&self.socket))
    }
}
