//! Locks in a cluster.

mod failover;
mod locks;
mod slots;
mod stale_map;
