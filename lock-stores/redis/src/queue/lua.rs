//! The text of the scripts, put together at compile time.
//!
//! A Redis script cannot import code, so each is its entry file with the shared files in front. A line number in an
//! error of the server counts from the start of that whole text. In order:
//!
//! | shared file | provides |
//! | --- | --- |
//! | `clock.lua` | the server's time |
//! | `value.lua` | the format of the lock's value, its mark and its grace: read this first |
//! | `counter.lua`, `fence.lua` | the next fence |
//! | `queue.lua` | the keys of the queue, dead waiters, and the hand-over |
//! | `join.lua` | joining the queue |
//! | `group/members.lua`, `group/admit.lua` | the members of a group, and their admission |
//!
//! A script takes only the files that it needs, because Lua runs every function definition at every call. Comments cost
//! nothing there: a connection sends the text once, and from then on only its hash.
//!
//! Four properties of Redis shape all scripts:
//!
//! - A script is atomic, but a failed one is not rolled back. So whatever can fail comes before the lock is written.
//! - A server that is out of memory refuses a growing write only if it is the first write of the script. A script that
//!   has to work then, such as a release, begins with a write that is always allowed.
//! - While a cluster moves a slot, the old node refuses commands for absent keys. That includes a set or a hash whose
//!   last element the script itself has just removed.
//! - Old and new processes run their own scripts on the same keys, so the stored formats cannot change.
//!
//! `tests/model` runs these texts, and replaces pieces of them to check that it notices mistakes. If you change such a
//! piece, the test names it.

#![allow(unreachable_pub, reason = "public for the model only")]

/// Puts files with shared functions before the entry file of a script, which is the last.
macro_rules! script {
    (with queue: $($file:literal),+) => {
        script!("../../lua/counter", "fence", "queue", $($file),+)
    };
    ($($file:literal),+) => {
        concat!(
            include_str!("lua/clock.lua"),
            include_str!("lua/value.lua"),
            $(include_str!(concat!("lua/", $file, ".lua"))),+
        )
    };
}

/// Takes a lock, or joins its queue.
pub const ACQUIRE: &str = script!(with queue: "join", "acquire");
/// Releases a lock that no client waits for.
pub const UNLOCK: &str = include_str!("lua/unlock.lua");
/// Releases a lock, or leaves its queue.
pub const RELEASE: &str = script!(with queue: "release");

/// Joins a group, or the queue.
pub const GROUP_ACQUIRE: &str =
    script!(with queue: "join", "group/members", "group/admit", "group/acquire");
/// Leaves a group that no client waits for.
pub const GROUP_UNLOCK: &str = script!("group/members", "group/unlock");
/// Leaves a group, or the queue.
pub const GROUP_RELEASE: &str =
    script!(with queue: "group/members", "group/admit", "group/release");
/// Renews the lease of a member.
pub const GROUP_RENEW: &str = script!("group/members", "group/renew");
/// Lists the members of a group.
pub(super) const GROUP_LIST: &str = script!("group/list");
