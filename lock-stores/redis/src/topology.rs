//! Which server keeps a key: a single server, the master that the sentinels name, or a node of a cluster.
//!
//! | part | job |
//! | --- | --- |
//! | [`router`] | one interface for the three, which also repeats redirected requests; **start here** |
//! | [`sentinel`] | finds the master, pauses for a planned failover, and makes connections to a replaced master stale |
//! | [`cluster`], [`slot_map`], [`slot`] | find the node that owns the slot of a key |
//! | [`monitor`] | notices a restart or a failover, after which leases may be lost |
//!
//! A topology knows no lock protocol. It repeats a request only if the reply proves that it was not executed. Whether
//! to repeat one with an unknown outcome is for the caller to decide.
//!
//! Redlock is no topology: each of its servers keeps every key, so it uses the client directly.

mod cluster;
pub(super) mod monitor;
pub(super) mod router;
mod sentinel;
pub(super) mod slot;
mod slot_map;
