//! The code of the scripts.

#![allow(unreachable_pub, reason = "public for the model only")]

/// Puts the shared functions before the entry file of a script.
macro_rules! script {
    ($entry:literal) => {
        concat!(
            include_str!("../lua/counter.lua"),
            include_str!("lua/fence.lua"),
            include_str!("lua/word.lua"),
            include_str!("lua/queue.lua"),
            include_str!($entry),
        )
    };
}

/// Takes a lock, or joins its queue.
pub const ACQUIRE: &str = script!("lua/acquire.lua");
/// Releases a lock that no client waits for.
pub const UNLOCK: &str = include_str!("lua/unlock.lua");
/// Releases a lock, or leaves its queue.
pub const RELEASE: &str = script!("lua/release.lua");
