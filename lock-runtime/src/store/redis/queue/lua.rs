//! The code of the scripts.

#![allow(unreachable_pub, reason = "public for the model only")]

/// Takes a lock, or joins its queue.
pub const ACQUIRE: &str = concat!(
    include_str!("lua/word.lua"),
    include_str!("../lua/fence.lua"),
    include_str!("lua/acquire.lua"),
    include_str!("lua/queue.lua"),
    include_str!("lua/enqueue.lua"),
);
/// Releases a lock that no client waits for.
pub const UNLOCK: &str = include_str!("lua/unlock.lua");
/// Releases a lock, or leaves its queue.
pub const RELEASE: &str = concat!(
    include_str!("lua/word.lua"),
    include_str!("lua/release.lua"),
    include_str!("../lua/fence.lua"),
    include_str!("lua/queue.lua"),
    include_str!("lua/hand_over.lua"),
);
