//! [`Watches`]: passes the events of one connection to the waiters that watch a node or a directory.
//!
//! The server keeps one watch for each path and connection, however many waiters have asked for it, and an event names
//! only the path. A waiter subscribes here *before* it asks the server, so it cannot miss an event. It may also get an
//! event from an earlier watch on the same path. That is harmless, because the change that it reports has really
//! happened.

use std::collections::HashMap;
use std::sync::Mutex;

use contract::internal::lock;
use tokio::sync::broadcast;

use super::node;

/// The kind of event that reports a deletion.
const NODE_DELETED: i32 = 2;
/// How many deletions in a directory are kept for a waiter that is slow to read them. Beyond that, it polls.
const MAX_UNREAD: usize = 1_024;

/// What a waiter watches.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Watched {
    /// Any change of this node.
    Node(String),
    /// The deletions of the nodes in this directory.
    Directory(String),
}

/// The number of subscribers to each watch, and their channel for the names of nodes.
#[derive(Default)]
pub(super) struct Watches(Mutex<HashMap<Watched, (usize, broadcast::Sender<String>)>>);

impl Watches {
    pub(super) fn subscribe(&self, watched: Watched) -> broadcast::Receiver<String> {
        let capacity = if matches!(watched, Watched::Node(_)) { 1 } else { MAX_UNREAD };
        let mut all = lock(&self.0);
        let (count, events) =
            all.entry(watched).or_insert_with(|| (0, broadcast::Sender::new(capacity)));
        *count += 1;
        events.subscribe()
    }

    /// Ends a subscription, and calls `if_last` if no other is left. That runs under the mutex, or its request to
    /// remove the server's watch could arrive after a new subscriber's request to add it.
    pub(super) fn unsubscribe(&self, watched: &Watched, if_last: impl FnOnce()) {
        let mut all = lock(&self.0);
        let Some((count, _)) = all.get_mut(watched) else { return };
        *count -= 1;
        if *count == 0 {
            all.remove(watched);
            if_last();
        }
    }

    pub(super) fn notify(&self, kind: i32, path: &str) {
        let directory =
            (kind == NODE_DELETED).then(|| Watched::Directory(node::directory(path).to_owned()));
        let all = lock(&self.0);
        for watched in directory.into_iter().chain([Watched::Node(path.to_owned())]) {
            if let Some((_, events)) = all.get(&watched) {
                let _ = events.send(node::name(path).to_owned());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_a_watch_until_its_last_subscriber_has_left() {
        let (watches, directory) = (Watches::default(), Watched::Directory("/k".to_owned()));
        let [_, mut events] = [(); 2].map(|()| watches.subscribe(directory.clone()));
        watches.unsubscribe(&directory, || panic!("a subscriber is left"));
        for (kind, path) in [(1, "/k/created"), (NODE_DELETED, "/other/a"), (NODE_DELETED, "/k/b")]
        {
            watches.notify(kind, path);
        }
        assert_eq!(events.try_recv().unwrap(), "b");
        let mut is_removed = false;
        watches.unsubscribe(&directory, || is_removed = true);
        assert!(is_removed && lock(&watches.0).is_empty());
    }
}
