//! [`Tree`]: what a manager knows about the root and the directories of locks.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use zookeeper_client::{Acl, Acls};

use crate::backend::sessions::path::segment;
use crate::clock::now;
use crate::sync::lock;

/// The content of the directories that this crate creates. It deletes no others.
pub(super) const SIGNATURE: &[u8] = b"lock-runtime";
/// How long a directory is kept for the next request.
const LINGER: Duration = Duration::from_secs(1);

/// The nodes above those of requests.
pub(super) struct Tree {
    pub(super) root: String,
    has_login: bool,
    /// The permissions of new nodes.
    acl: Mutex<Arc<[Acl]>>,
    /// The directories in use. They probably exist.
    used: Mutex<HashMap<String, Use>>,
}

/// The last use of a directory.
struct Use {
    at: Instant,
    /// When a claim last found its lock busy.
    busy_at: Option<Instant>,
}

/// Omits the ACL, which contains the digests of passwords.
impl fmt::Debug for Tree {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tree").field("root", &self.root).finish_non_exhaustive()
    }
}

impl Tree {
    pub(super) fn new(root: String, has_login: bool) -> Self {
        let acl = if has_login { Acls::creator_all() } else { Acls::anyone_all() };
        Self { root, has_login, acl: Mutex::new(acl[..].into()), used: Mutex::default() }
    }

    /// The node of one lock.
    pub(super) fn directory(&self, key: &str) -> String {
        // The server rejects these, and all characters that Java stores as two.
        let is_invalid = |c| matches!(c, '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..);
        format!("{}/{}", self.root, segment(key, is_invalid))
    }

    pub(super) fn acl(&self) -> Arc<[Acl]> {
        Arc::clone(&lock(&self.acl))
    }

    /// Opens new nodes to the users that the root names. They are open to all clients only without a login.
    pub(super) fn inherit(&self, root: &[Acl]) {
        if self.has_login {
            let named = root.iter().filter(|acl| acl.scheme() != "world");
            *lock(&self.acl) = named.chain(Acls::creator_all().iter()).cloned().collect();
        }
    }

    /// Records the use of a directory, and returns whether it was used shortly before.
    pub(super) fn note_use(&self, directory: &str) -> bool {
        let mut used = lock(&self.used);
        let busy_at = used.get(directory).and_then(|used| used.busy_at);
        used.insert(directory.to_owned(), Use { at: now(), busy_at }).is_some()
    }

    pub(super) fn note_busy(&self, directory: String) {
        lock(&self.used).insert(directory, Use { at: now(), busy_at: Some(now()) });
    }

    /// Whether a claim has found the lock busy shortly before.
    pub(super) fn was_busy(&self, directory: &str) -> bool {
        lock(&self.used)
            .get(directory)
            .and_then(|used| used.busy_at)
            .is_some_and(|at| now() - at < LINGER)
    }

    pub(super) fn note_missing(&self, directory: &str) {
        lock(&self.used).remove(directory);
    }

    /// Forgets the directories that are no longer used, and returns them.
    pub(super) fn take_unused(&self) -> Vec<String> {
        let (mut used, now) = (lock(&self.used), now());
        used.extract_if(|_, used| now - used.at >= LINGER).map(|(directory, _)| directory).collect()
    }
}
