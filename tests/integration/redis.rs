//! The lock on Redis, in each topology.

pub(crate) mod cluster;
mod groups;
mod records;
pub(crate) mod redlock;
mod replicas;
mod sentinel;
mod single;
