//! [`Client`]: the operations of ZooKeeper that locks need.
//!
//! **A method that returns a [`Reply`] sends its request when it is called,** not when the future is awaited. The
//! server executes the requests of a session in order, so a caller can send several that build on each other in one
//! round trip.
//!
//! **A reply is checked against its request** wherever it names a path or a session. Its `xid` alone is weak evidence,
//! because every connection counts from one. After a mismatch, no reply can be trusted, so the connection is stopped.
//!
//! We do not use the crate `zookeeper-client`, because it offers no way to turn off Nagle's algorithm, which costs
//! such a caller a further round trip. It also reconnects by itself, with a backoff that has no limit.

use std::sync::Arc;

use tokio::sync::broadcast;

use super::error::Error;
use super::node;
use super::socket::Socket;
use super::watches::Watched;
use super::wire::{Acl, Reader, Stat, Writer, op};

/// Makes a write apply to any version of its node.
const ANY_VERSION: i32 = -1;
/// The mode of a watch that outlasts its events, and covers all nodes below its path.
const PERSISTENT_RECURSIVE: i32 = 1;
/// The type that stands for all watches on a path, when they are removed.
const ANY_WATCH: i32 = 3;

/// Sends requests on one connection. When the last clone is dropped, so is the [`Socket`].
#[derive(Clone)]
pub(super) struct Client(pub(super) Arc<Socket>);

/// The reply to a request that has been sent.
pub(super) trait Reply<T>: Future<Output = Result<T, Error>> + Send {}

impl<T, F: Future<Output = Result<T, Error>> + Send> Reply<T> for F {}

/// The kind of a new node, with its number in the protocol.
#[derive(Debug, Clone, Copy)]
pub(super) enum Mode {
    Persistent = 0,
    Ephemeral = 1,
    /// An ephemeral node, to whose name the server appends a number.
    EphemeralSequential = 3,
    /// A node that the servers delete some time after its last child.
    Container = 4,
}

/// A change, which is sent by itself or as part of a transaction.
pub(super) enum Write<'a> {
    Create(&'a str, &'a [u8], Mode, &'a [Acl]),
    /// Changes an ephemeral node of this session.
    Set(&'a str, &'a [u8]),
    Delete(&'a str),
}

/// The result of a [`Write`] in a transaction.
pub(super) enum Written {
    /// The path of the new node.
    Created(String),
    Set(Stat),
    Deleted,
}

impl Client {
    /// Creates a node, and returns its whole path.
    pub(super) fn create(
        &self,
        path: &str,
        data: &[u8],
        mode: Mode,
        acl: &[Acl],
    ) -> impl Reply<(String, Stat)> + use<> {
        let write = Write::Create(path, data, mode, acl);
        let expected = Expected::new(&write, self.session());
        self.write(&write, move |reply| Ok((expected.path(reply)?, expected.stat(reply)?)))
    }

    /// Creates a persistent node and its missing ancestors, unless it exists.
    pub(super) async fn create_all(&self, path: &str, acl: &[Acl]) -> Result<(), Error> {
        // This begins at the deepest node. The server checks the right to create a node before it looks whether the
        // node exists, and a user may have that right only further down.
        let mut missing = vec![path];
        while let Some(&path) = missing.last() {
            match (self.create(path, &[], Mode::Persistent, acl).await, node::directory(path)) {
                (Ok(_) | Err(Error::NodeExists), _) => drop(missing.pop()),
                (Err(Error::NoNode), parent) if !parent.is_empty() => missing.push(parent),
                (Err(error), _) => return Err(error),
            }
        }
        Ok(())
    }

    /// Changes an ephemeral node of this session.
    pub(super) fn set_data(&self, path: &str, data: &[u8]) -> impl Reply<Stat> + use<> {
        let write = Write::Set(path, data);
        let expected = Expected::new(&write, self.session());
        self.write(&write, move |reply| expected.stat(reply))
    }

    pub(super) fn delete(&self, path: &str) -> impl Reply<()> + use<> {
        self.write(&Write::Delete(path), |_| Ok(()))
    }

    /// Makes all of the changes in one transaction, or none of them: then, the error is [`Error::Aborted`].
    pub(super) fn transaction(&self, writes: &[Write<'_>]) -> impl Reply<Vec<Written>> + use<> {
        // Each operation and each result has a header: its type, whether it marks the end, and an error code.
        let header = |fields: Writer, op, is_end| fields.int(op).bool(is_end).int(-1);
        let add = |fields, write: &Write<'_>| write.append_to(header(fields, write.op(), false));
        let fields = header(writes.iter().fold(Writer::default(), add), op::ERROR, true);
        let expected: Vec<_> =
            writes.iter().map(|write| Expected::new(write, self.session())).collect();
        self.request(op::MULTI, fields, move |reply| {
            let mut expected = expected.iter();
            let mut results = Vec::new();
            while let (op, false, _) = (reply.int()?, reply.bool()?, reply.int()?) {
                results.push(expected.next().ok_or(Error::InvalidReply)?.result(op, reply)?);
            }
            valid_if(results, |_| expected.next().is_none())
        })
    }

    pub(super) fn get_data(&self, path: &str) -> impl Reply<(Vec<u8>, Stat)> + use<> {
        self.read_node(path, false)
    }

    pub(super) fn get_acl(&self, path: &str) -> impl Reply<Vec<Acl>> + use<> {
        self.request(op::GET_ACL, Writer::default().bytes(path), Reader::acl)
    }

    /// Returns the names of the nodes in a directory.
    pub(super) fn list_children(&self, path: &str) -> impl Reply<Vec<String>> + use<> {
        self.request(op::GET_CHILDREN, Writer::default().bytes(path).bool(false), Reader::strings)
    }

    /// Returns the paths of this session's ephemeral nodes that begin with `prefix`.
    pub(super) fn list_ephemerals(&self, prefix: &str) -> impl Reply<Vec<String>> + use<> {
        let fields = Writer::default().bytes(prefix);
        let prefix = prefix.to_owned();
        self.request(op::GET_EPHEMERALS, fields, move |reply| {
            valid_if(reply.strings()?, |paths| paths.iter().all(|path| path.starts_with(&prefix)))
        })
    }

    /// Waits until the server has caught up with the leader.
    pub(super) fn sync(&self) -> impl Reply<()> + use<> {
        self.request(op::SYNC, Writer::default().bytes("/"), |_| Ok(()))
    }

    /// Reads a node, and watches it for its next change.
    pub(super) async fn watch_node(&self, path: &str) -> Result<(Vec<u8>, Stat, Watch), Error> {
        let watch = self.subscribe(Watched::Node(path.to_owned()));
        let (data, stat) = self.read_node(path, true).await?;
        Ok((data, stat, watch))
    }

    /// Watches a directory for the deletions of its nodes.
    pub(super) async fn watch_directory(&self, path: &str) -> Result<Watch, Error> {
        let watch = self.subscribe(Watched::Directory(path.to_owned()));
        let fields = Writer::default().bytes(path).int(PERSISTENT_RECURSIVE);
        self.request(op::ADD_WATCH, fields, |_| Ok(())).await.map(|()| watch)
    }

    fn subscribe(&self, watched: Watched) -> Watch {
        let events = self.0.watches.subscribe(watched.clone());
        Watch { socket: Arc::clone(&self.0), watched, events }
    }

    fn read_node(&self, path: &str, watch: bool) -> impl Reply<(Vec<u8>, Stat)> + use<> {
        let fields = Writer::default().bytes(path).bool(watch);
        self.request(op::GET_DATA, fields, |reply| Ok((reply.bytes()?, reply.stat()?)))
    }

    fn session(&self) -> i64 {
        self.0.ticket.id
    }

    fn write<T, R>(&self, write: &Write<'_>, read: R) -> impl Reply<T> + use<T, R>
    where
        R: FnOnce(&mut Reader) -> Result<T, Error> + Send,
    {
        self.request(write.op(), write.append_to(Writer::default()), read)
    }

    fn request<T, R>(&self, op: i32, fields: Writer, read: R) -> impl Reply<T> + use<T, R>
    where
        R: FnOnce(&mut Reader) -> Result<T, Error> + Send,
    {
        let reply = self.0.send(op, fields);
        let stop = self.0.stop.clone();
        async move {
            let read = read(&mut reply.await?);
            if matches!(read, Err(Error::InvalidReply)) {
                stop.cancel();
            }
            read
        }
    }
}

/// What the reply to a [`Write`] has to show.
struct Expected {
    op: i32,
    path: String,
    /// Whether the server appends a number to the path.
    is_sequential: bool,
    /// The session that owns the node; zero if the node is not ephemeral.
    owner: i64,
}

impl Expected {
    fn new(write: &Write<'_>, session: i64) -> Self {
        let (Write::Create(path, ..) | Write::Set(path, _) | Write::Delete(path)) = *write;
        let is_sequential = matches!(write, Write::Create(_, _, Mode::EphemeralSequential, _));
        let is_persistent =
            matches!(write, Write::Create(_, _, Mode::Persistent | Mode::Container, _));
        let owner = if is_persistent { 0 } else { session };
        Self { op: write.op(), path: path.to_owned(), is_sequential, owner }
    }

    /// Reads the result of this write in a transaction, after a header with the type `op`.
    fn result(&self, op: i32, reply: &mut Reader) -> Result<Written, Error> {
        match (self.op, op) {
            (_, op::ERROR) => Err(Error::Aborted),
            // Older servers omit the metadata of a new node (ZOOKEEPER-4026).
            (op::CREATE2 | op::CREATE_CONTAINER, op::CREATE) => {
                self.path(reply).map(Written::Created)
            }
            (op::CREATE2 | op::CREATE_CONTAINER, op::CREATE2) => {
                Ok(Written::Created((self.path(reply)?, self.stat(reply)?).0))
            }
            (op::SET_DATA, op::SET_DATA) => self.stat(reply).map(Written::Set),
            (op::DELETE, op::DELETE) => Ok(Written::Deleted),
            _ => Err(Error::InvalidReply),
        }
    }

    fn path(&self, reply: &mut Reader) -> Result<String, Error> {
        valid_if(reply.string()?, |path| {
            if self.is_sequential {
                node::split_number(path).is_some_and(|(prefix, _)| prefix == self.path)
            } else {
                *path == self.path
            }
        })
    }

    fn stat(&self, reply: &mut Reader) -> Result<Stat, Error> {
        valid_if(reply.stat()?, |stat| stat.ephemeral_owner == self.owner)
    }
}

fn valid_if<T>(value: T, is_valid: impl FnOnce(&T) -> bool) -> Result<T, Error> {
    if is_valid(&value) { Ok(value) } else { Err(Error::InvalidReply) }
}

impl Write<'_> {
    fn op(&self) -> i32 {
        match self {
            Self::Create(_, _, Mode::Container, _) => op::CREATE_CONTAINER,
            Self::Create(..) => op::CREATE2,
            Self::Set(..) => op::SET_DATA,
            Self::Delete(_) => op::DELETE,
        }
    }

    fn append_to(&self, fields: Writer) -> Writer {
        match *self {
            Self::Create(path, data, mode, acl) => {
                fields.bytes(path).bytes(data).acl(acl).int(mode as i32)
            }
            Self::Set(path, data) => fields.bytes(path).bytes(data).int(ANY_VERSION),
            Self::Delete(path) => fields.bytes(path).int(ANY_VERSION),
        }
    }
}

/// A watch on a node or a directory.
pub(super) struct Watch {
    socket: Arc<Socket>,
    watched: Watched,
    events: broadcast::Receiver<String>,
}

impl Watch {
    /// Waits for the next event, and returns the name of its node. Returns `None` if events may have been missed:
    /// too many were unread, or the connection has ended, and the server's watch with it.
    pub(super) async fn next(&mut self) -> Option<String> {
        tokio::select! {
            name = self.events.recv() => name.ok(),
            () = self.socket.stop.cancelled() => None,
        }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.socket.watches.unsubscribe(&self.watched, || {
            // The server's watch on a node ends with that node. The one on a directory would last as long as the
            // connection, and report every later call of the lock.
            if let Watched::Directory(path) = &self.watched {
                let fields = Writer::default().bytes(path).int(ANY_WATCH);
                drop(self.socket.send(op::REMOVE_WATCHES, fields));
            }
        });
    }
}
