//! Behaviour of the lock on real servers.
//!
//! A folder holds the tests that need the same: one server, sentinels, a cluster and so on.

mod background;
mod clocks;
mod connecting;
mod etcd;
mod network;
mod old_formats;
mod postgres;
mod redis;
mod sessions;
mod silence;
mod slow;
mod support;
mod topologies;
mod zookeeper;
