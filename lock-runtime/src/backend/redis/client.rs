//! Connections to Redis servers. Nothing here knows about locks.

pub(super) mod checks;
mod compare_delete;
pub(super) mod config;
pub(super) mod connection;
pub(super) mod connector;
pub(super) mod error;
mod eval;
pub(super) mod fan_out;
mod handshake;
pub(super) mod pubsub;
pub(super) mod replication;
pub(super) mod script;
mod state;
#[cfg(feature = "tls")]
pub(super) mod tls;
pub(super) mod tls_mismatch;
pub(super) mod url;
mod wire;
mod write;

use self::connector::Connector;
use crate::backend::remote::{pool, single_flight};

pub(super) type Pool = pool::Pool<Connector>;
pub(super) type SingleFlight<T> = single_flight::SingleFlight<T>;
