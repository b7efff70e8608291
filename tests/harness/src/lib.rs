//! Starts real servers for tests, watches them and disturbs them.
//!
//! - [`Deployment`] is all servers of any one store, with quick or with production settings. A test of one particular
//!   store uses the types below, which have more ways to disturb it.
//! - [`Server`] is a `redis-server` process for one test, [`Twemproxy`] a proxy in front of it.
//! - [`Sentinels`] is a master with replicas and sentinels, [`Cluster`] a Redis Cluster.
//! - [`Network`] gives each server a node of its own, and partitions them. A [`Relay`] puts any other server
//!   behind a node.
//! - [`Etcd`] is a cluster of three members, [`ZooKeeper`] one server or several.
//! - [`Postgres`] is a PostgreSQL server for one test, [PgBouncer] a pooler in front of it.
//! - [`Proxy`] relays between a client and a server; it delays, holds or drops bytes, and cuts
//!   connections.
//! - [`CommandLog`] records the commands that a server runs.
//! - [`Child`] is any other process, such as a second holder of a lock.
//! - [`Certificates`] are an authority, and certificates for TLS.
//! - [`Clock`] is the wall clock of a process, which a test can set.
//! - [`Disk`] is the disk of a server, whose flushes a test can delay.
//! - [`c_program()`] and [`c_library()`] compile C, and [`resolver()`] changes how names are resolved.
//! - [`pip()`] and [`npm()`] install packages of `PyPI` and npm.
//! - [`locking()`] and [`holding()`] check that a call locks exactly one key.
//! - [`run()`] runs a Redis command given as one line, and [`run_on_all()`] does so on several servers.
//! - [`program()`] finds an installed program, or names the package that has it.
//! - [`free_address()`] returns an address for another program to listen on.
//! - [`in_own_process()`] keeps a test apart from the others of its program.
//! - [`eventually()`] polls a condition.
//! - [`LONG_TTL`] and [`wait_until_watched()`] keep a manager's background work out of a test.
//! - [`without_runtime()`] runs a future outside Tokio.
//!
//! Nothing here runs on the runtime of the test, so a test may block, drop or pause its runtime.
//! Every process, server and proxy ends when its value is dropped. Every error is a panic, because
//! a test could not handle it.

mod certificates;
mod child;
mod clock;
mod cluster;
mod command;
mod command_log;
mod deployment;
mod disk;
mod entry;
mod etcd;
mod eventually;
mod install;
mod journal;
mod locking;
mod native;
mod network;
mod no_runtime;
mod own_process;
mod pgbouncer;
mod port;
mod postgres;
mod program;
mod proxy;
mod sentinels;
mod server;
mod sockets;
mod spawn;
mod time;
mod twemproxy;
mod url;
mod zookeeper;

pub use certificates::Certificates;
pub use child::Child;
pub use clock::Clock;
pub use cluster::Cluster;
pub use command::run;
pub use command_log::CommandLog;
pub use deployment::{Deployment, DeploymentBuilder, Layout};
pub use disk::Disk;
pub use entry::Entry;
pub use etcd::Etcd;
pub use eventually::eventually;
pub use install::{npm, pip};
pub use locking::{holding, locking, tick};
pub use native::{c_library, c_program, resolver};
pub use network::{Network, Node, Relay};
pub use no_runtime::without_runtime;
pub use own_process::in_own_process;
pub use pgbouncer::PgBouncer;
pub use port::free as free_address;
pub use postgres::Postgres;
pub use program::program;
pub use proxy::{Mode, Proxy};
pub use rustix::process::Signal;
pub use sentinels::Sentinels;
pub use server::{Server, ServerBuilder, run_on_all};
pub use time::{LONG_TTL, PATIENCE, wait_until_watched};
pub use twemproxy::Twemproxy;
pub use url::redlock_url;
pub use zookeeper::ZooKeeper;
