//! [`Pipeline`]: sends a batch of requests in one round trip.
//!
//! The [`Client`] sends a request when its method is *called*, not when the future is awaited, and the server executes
//! the requests of a session in order. This file relies on both. It calls `create` and then `list_children` before it
//! awaits either, and the list is certain to include the new node.
//!
//! The creations of a batch share one transaction, and its deletions another, because each transaction costs the
//! servers a commit. A transaction fails as a whole if one of its nodes is not as expected. Nothing has changed then,
//! so each request is sent again by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use contract::{BoxFuture, StoreError};
use futures_util::future::{OptionFuture, join_all};
use tokio::sync::oneshot;
use transport::sessions::{Creation, SentCreation};
use transport::{Health, Progress, Transport};

use super::client::{Client, Mode, Write, Written};
use super::error::{Error, Found, classify, found};
use super::node::{self, Content, Queue};
use super::tree::{SIGNATURE, Tree};

/// Receives a reply. It is dropped if the connection is lost.
pub(super) type Caller<T> = oneshot::Sender<Result<T, StoreError>>;

pub(super) enum Request {
    /// Creates the node of a claim, by its prefix.
    Create(String, Content, Creation, Caller<Created>),
    Delete(String, Caller<bool>),
    /// Lists the queue in a directory.
    List(String, Caller<Arc<Queue>>),
    /// Anything else.
    Call(BoxFuture<'static, ()>),
}

/// The reply to a creation.
pub(super) enum Created {
    /// The new node, and the queue just after its creation.
    Node(Node, Listed),
    NoDirectory,
    NoRoot,
}

pub(super) struct Node {
    pub(super) number: i64,
    /// The transaction that created it.
    pub(super) zxid: i64,
}

type Listed = Result<Arc<Queue>, StoreError>;

/// Sends requests on one connection.
pub(super) struct Pipeline {
    pub(super) client: Client,
    pub(super) tree: Arc<Tree>,
    /// The path of the session's heartbeat node.
    pub(super) heartbeat: String,
}

/// A node to create.
struct NewNode {
    prefix: String,
    content: Vec<u8>,
    /// Whether the directory probably does not exist. A wrong guess costs a retry, and nothing else.
    needs_directory: bool,
    creation: SentCreation,
    caller: Caller<Created>,
}

impl Transport for Pipeline {
    type Request = Request;
    type Reply = ();

    /// A batch is small, because a renewal waits in the server behind the batches of all sessions. With more than 32 of
    /// the longest keys, a transaction would also come close to the 1 MB that servers accept.
    const BATCH: usize = 16;

    /// A larger window would endanger leases. On a server that is short of CPU, a burst then delays renewals until
    /// leases of three seconds are lost. Twice this window is enough for that to happen.
    const IN_FLIGHT: usize = 4;

    async fn send(&self, batch: Vec<Request>, _: &Progress) -> Vec<()> {
        let replies = vec![(); batch.len()];
        tokio::select! {
            biased;
            // On a stopped connection, no creation is marked as sent, so none has to be looked for afterwards.
            () = self.client.0.stop.cancelled() => {}
            () = self.execute(batch) => {}
        }
        replies
    }

    fn is_from_server(&self, (): &()) -> bool {
        !self.client.0.stop.is_cancelled()
    }

    /// Stops a connection that was given up, so that the session can move to another server before it expires.
    fn health_changed(&self, health: Health) {
        self.client.0.silence.share(health);
        if health == Health::GivenUp {
            self.client.0.stop.cancel();
        }
    }

    fn ended(&self) {
        self.client.0.stop.cancel();
    }
}

impl Pipeline {
    async fn execute(&self, batch: Vec<Request>) {
        let mut creations = vec![];
        let mut deletions = vec![];
        let mut lists = vec![];
        let mut calls = vec![];
        for request in batch {
            match request {
                Request::Create(prefix, content, creation, caller) => {
                    // A creation that was withdrawn meanwhile is left out, because its node would never be deleted.
                    let Some(creation) = creation.begin() else { continue };
                    let needs_directory = !self.tree.note_use(node::directory(&prefix));
                    let content = content.to_bytes();
                    creations.push(NewNode { prefix, content, needs_directory, creation, caller });
                }
                Request::Delete(path, caller) => deletions.push((path, caller)),
                Request::List(directory, caller) => lists.push((directory, caller)),
                Request::Call(call) => calls.push(call),
            }
        }
        // Deletions are sent first, so that a claim in the same batch finds the released lock free.
        tokio::join!(
            self.delete(deletions),
            self.create(creations),
            self.list(lists),
            join_all(calls)
        );
    }

    async fn delete(&self, deletions: Vec<(String, Caller<bool>)>) {
        let (paths, callers): (Vec<_>, Vec<_>) = deletions.into_iter().unzip();
        let together = OptionFuture::from((paths.len() > 1).then(|| self.delete_together(&paths)));
        let replies = match together.await {
            None | Some(Err(Error::Aborted)) => {
                join_all(paths.iter().map(|path| self.client.delete(path))).await
            }
            Some(reply) => vec![reply; paths.len()],
        };
        for (caller, reply) in callers.into_iter().zip(replies) {
            let _ = caller.send(found(reply).map(|deleted| deleted.is_some()));
        }
    }

    async fn delete_together(&self, paths: &[String]) -> Result<(), Error> {
        let writes: Vec<_> = paths.iter().map(|path| Write::Delete(path)).collect();
        self.client.transaction(&writes).await.map(drop)
    }

    async fn create(&self, nodes: Vec<NewNode>) {
        // Two nodes of one lock must not share a transaction, because they would get the same fence.
        let directories: BTreeSet<_> = nodes.iter().map(NewNode::directory).collect();
        let may_share = nodes.len() > 1 && directories.len() == nodes.len();
        let replies =
            match OptionFuture::from(may_share.then(|| self.create_together(&nodes))).await {
                None | Some(Err(Error::Aborted)) => self.create_each(&nodes).await,
                Some(Ok(replies)) => replies.into_iter().map(Ok).collect(),
                Some(Err(error)) => nodes.iter().map(|_| Err(classify(error))).collect(),
            };
        for (new, reply) in nodes.into_iter().zip(replies) {
            new.creation.settle(reply.as_ref().map(|created| match created {
                Created::Node(node, _) => Some(node.number),
                Created::NoDirectory | Created::NoRoot => None,
            }));
            let _ = new.caller.send(reply);
        }
    }

    async fn create_together(&self, nodes: &[NewNode]) -> Result<Vec<Created>, Error> {
        let acl = self.tree.acl();
        let mut writes = Vec::new();
        for new in nodes.iter().filter(|new| new.needs_directory) {
            writes.push(Write::Create(new.directory(), SIGNATURE, Mode::Container, &acl));
        }
        // The reply to this write reveals the number of the transaction, which is the fence. Older servers omit it in
        // the replies to creations (ZOOKEEPER-4026).
        writes.push(Write::Set(&self.heartbeat, &[]));
        for new in nodes {
            writes.push(Write::Create(&new.prefix, &new.content, Mode::EphemeralSequential, &acl));
        }
        // This sends the transaction. The lists follow it without waiting for its reply.
        let results = self.client.transaction(&writes);
        let shared =
            nodes.iter().filter(|new| !new.needs_directory).map(NewNode::directory).collect();
        let queues = self.queues(shared).await;
        read_transaction(&results.await?, nodes, &queues).ok_or(Error::InvalidReply)
    }

    /// Creates each node with a request of its own. All requests are sent before the first reply is awaited.
    async fn create_each(&self, nodes: &[NewNode]) -> Vec<Result<Created, StoreError>> {
        let acl = self.tree.acl();
        let mut requests = Vec::new();
        for new in nodes {
            let create_directory =
                || self.client.create(new.directory(), SIGNATURE, Mode::Container, &acl);
            let directory = OptionFuture::from(new.needs_directory.then(create_directory));
            requests.push((
                new,
                directory,
                self.client.create(&new.prefix, &new.content, Mode::EphemeralSequential, &acl),
            ));
        }
        let queues = self.queues(nodes.iter().map(NewNode::directory).collect()).await;
        let mut replies = Vec::new();
        for (new, directory, node) in requests {
            replies.push(match node.await {
                Ok((path, stat)) => match node::split_number(&path) {
                    Some((_, number)) => {
                        let node = Node { number, zxid: stat.czxid };
                        Ok(Created::Node(node, queues[new.directory()].clone()))
                    }
                    None => Err(classify(Error::InvalidReply)),
                },
                // The directory is missing. If we have just tried to create it, that reply shows why.
                Err(Error::NoNode) => {
                    self.tree.note_missing(new.directory());
                    match directory.await {
                        None | Some(Ok(_) | Err(Error::NodeExists)) => Ok(Created::NoDirectory),
                        Some(Err(Error::NoNode)) => Ok(Created::NoRoot),
                        Some(Err(error)) => Err(classify(error)),
                    }
                }
                Err(error) => Err(classify(error)),
            });
        }
        replies
    }

    async fn list(&self, lists: Vec<(String, Caller<Arc<Queue>>)>) {
        let (directories, callers): (Vec<_>, Vec<_>) = lists.into_iter().unzip();
        let queues = self.queues(directories.iter().map(String::as_str).collect()).await;
        for (directory, caller) in directories.iter().zip(callers) {
            let _ = caller.send(queues[directory.as_str()].clone());
        }
    }

    /// Lists each directory once, however many of its waiters are in the batch.
    async fn queues<'a>(&self, directories: BTreeSet<&'a str>) -> BTreeMap<&'a str, Listed> {
        let lists = join_all(directories.iter().map(|path| self.client.list_children(path))).await;
        let queue = |names: Found<_>| Ok(Arc::new(Queue::new(names?.unwrap_or_default())));
        directories.into_iter().zip(lists.into_iter().map(found).map(queue)).collect()
    }
}

impl NewNode {
    fn directory(&self) -> &str {
        node::directory(&self.prefix)
    }
}

/// Reads the results of [`Pipeline::create_together`]. A node in a new directory is alone in its queue.
fn read_transaction(
    results: &[Written],
    nodes: &[NewNode],
    queues: &BTreeMap<&str, Listed>,
) -> Option<Vec<Created>> {
    let (before, results) = results.split_at(results.len().checked_sub(nodes.len())?);
    let Written::Set(stat) = before.last()? else { return None };
    let created = nodes.iter().zip(results).map(|(new, result)| {
        let Written::Created(path) = result else { return None };
        let node = Node { number: node::split_number(path)?.1, zxid: stat.mzxid };
        let alone = || Ok(Arc::new(Queue::new(vec![node::name(path).to_owned()])));
        Some(Created::Node(node, queues.get(new.directory()).cloned().unwrap_or_else(alone)))
    });
    created.collect()
}
