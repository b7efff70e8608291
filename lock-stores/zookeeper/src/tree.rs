//! [`Tree`]: what a manager remembers about the root and the directories of locks.
//!
//! A lock's directory has to exist before a node can be created in it, and should not stay for ever. Asking the server
//! would cost each claim a round trip. So the manager assumes that a directory exists if it has used it within
//! [`LINGER`], and deletes it after that. The guess may be wrong either way, which only costs a retry.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use contract::internal::{lock, now};
use transport::sessions::names::encode_key;

use super::wire::Acl;

/// The content of the directories that this crate creates. It deletes no others.
pub(super) const SIGNATURE: &[u8] = b"lock-runtime";
/// How long an unused directory is kept. Without it, each call of a busy lock would create and delete the directory
/// too.
const LINGER: Duration = Duration::from_secs(1);

/// The nodes above those of requests.
pub(super) struct Tree {
    pub(super) root: String,
    has_login: bool,
    /// The permissions of new nodes.
    acl: Mutex<Arc<[Acl]>>,
    /// The directories in use. They probably exist.
    used: Mutex<HashMap<String, DirectoryUse>>,
}

/// The last use of a directory.
struct DirectoryUse {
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
        let acl = if has_login { creator() } else { all_rights("world", "anyone") };
        Self { root, has_login, acl: Mutex::new([acl].into()), used: Mutex::default() }
    }

    /// Whether the server accepts the root as a path. If not, we might create some of its ancestors before we find out.
    pub(super) fn has_valid_root(&self) -> bool {
        !self.root.contains(|c: char| c.is_control() || is_invalid(c))
            && self.root.split('/').skip(1).all(|name| !matches!(name, "" | "." | ".."))
    }

    /// The node of one lock.
    pub(super) fn directory(&self, key: &str) -> String {
        format!("{}/{}", self.root, encode_key(key, is_invalid))
    }

    pub(super) fn acl(&self) -> Arc<[Acl]> {
        Arc::clone(&lock(&self.acl))
    }

    /// Gives new nodes the permissions of the root, because ZooKeeper does not inherit them, and processes with other
    /// logins have to use the same locks. `world:anyone` is left out, or any client could delete a lock below an open
    /// root.
    pub(super) fn inherit(&self, root: &[Acl]) {
        if self.has_login {
            let named = root.iter().filter(|acl| acl.scheme != "world");
            *lock(&self.acl) = named.cloned().chain([creator()]).collect();
        }
    }

    /// Records the use of a directory, and returns whether it was used shortly before.
    pub(super) fn note_use(&self, directory: &str) -> bool {
        let mut used = lock(&self.used);
        let busy_at = used.get(directory).and_then(|used| used.busy_at);
        used.insert(directory.to_owned(), DirectoryUse { at: now(), busy_at }).is_some()
    }

    /// Records that a claim has found the lock busy; see [`was_busy`](Self::was_busy).
    pub(super) fn note_busy(&self, directory: String) {
        lock(&self.used).insert(directory, DirectoryUse { at: now(), busy_at: Some(now()) });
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
        let mut used = lock(&self.used);
        let now = now();
        used.extract_if(|_, used| now - used.at >= LINGER).map(|(directory, _)| directory).collect()
    }
}

/// Whether the server rejects a character in paths, as it does control characters. That includes all characters beyond
/// U+FFFF, which Java stores as surrogate pairs.
fn is_invalid(c: char) -> bool {
    matches!(c, '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..)
}

/// All rights for the logins of the connection that creates a node. The server fills in their identities.
fn creator() -> Acl {
    all_rights("auth", "")
}

fn all_rights(scheme: &str, id: &str) -> Acl {
    // One bit each to read, write, create, delete and administer.
    Acl { rights: 0b1_1111, scheme: scheme.to_owned(), id: id.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_a_root_that_the_server_accepts() {
        let is_valid = |root: &str| Tree::new(root.to_owned(), false).has_valid_root();
        assert!(is_valid("/shop/.locks/中文"));
        for root in ["/a//b", "/a/./b", "/a/..", "/a/\0", "/a/🔒"] {
            assert!(!is_valid(root), "{root}");
        }
    }
}
