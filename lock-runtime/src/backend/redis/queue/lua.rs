//! The code of the scripts.

#![allow(unreachable_pub, reason = "public for the model only")]

/// Puts files with shared functions before the entry file of a script, which is the last.
macro_rules! script {
    (with queue: $($file:literal),+) => {
        script!("../../lua/counter", "fence", "queue", $($file),+)
    };
    ($($file:literal),+) => {
        concat!(
            include_str!("lua/clock.lua"),
            include_str!("lua/word.lua"),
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
