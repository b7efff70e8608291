//! Behaviour of the lock on real servers.
//!
//! A folder holds the tests that need the same: one server, sentinels, a cluster and so on.

mod background;
mod clocks;
mod cluster;
mod connecting;
mod etcd;
mod groups;
mod network;
mod old_formats;
mod postgres;
mod records;
mod redlock;
mod replicas;
mod sentinel;
mod sessions;
mod silence;
mod single;
mod slow;
mod support;
mod topologies;
mod zookeeper;
