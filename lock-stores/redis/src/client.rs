//! The Redis client: connections, scripts and errors, on top of the `redis` crate's multiplexed connection.
//!
//! The client knows single servers. It knows neither which server keeps a key (`topology`) nor how a lock is taken
//! (`queue`, `redlock`). Locks appear in two places only, both for the operator's sake: [`checks`] tries the commands
//! that every lock needs, and [`error`] gives advice that names the keys of a lock.
//!
//! | part | job |
//! | --- | --- |
//! | [`url`], [`config`], `tls` | the settings of a server, and those that all connections share |
//! | [`connector`], [`socket`], [`handshake`], [`tls_mismatch`] | open a connection |
//! | [`certificate_names`] | chooses the names against which the certificate of an IP address is checked |
//! | [`checks`] | find out whether a server can keep locks, before it grants one |
//! | [`connection`], [`state`] | send requests, and track the health of a connection; **start here** |
//! | [`wire`] | turns a batch of requests into one pipeline |
//! | [`script`], [`eval`] | run scripts, and delete a key if it holds a value |
//! | [`mod@write`], [`replication`] | wait until replicas have a write |
//! | [`pause`] | holds requests back during a planned failover |
//! | [`pubsub`] | subscribes to push messages |
//! | [`error`] | decides whether a failed command may have been executed |
//! | [`fan_out`] | sends requests to several servers at once |
//!
//! A [`Connection`](connection::Connection) never reconnects; the pool replaces it. The protocols rely on that:
//! commands on one connection run in order, and `WAIT` covers only the writes of its own connection. A client that
//! reconnected unnoticed would break both.
//!
//! `eval`, `write` and `pubsub` add methods to `Connection`. They stand apart from `script` and `replication`, whose
//! types the connection itself uses, so that imports run one way.

pub(super) mod certificate_names;
pub(super) mod checks;
pub(super) mod config;
pub(super) mod connection;
pub(super) mod connector;
pub(super) mod error;
mod eval;
pub(super) mod fan_out;
mod handshake;
pub(super) mod pause;
pub(super) mod pubsub;
pub(super) mod replication;
pub(super) mod script;
pub(super) mod socket;
mod state;
#[cfg(feature = "tls")]
pub(super) mod tls;
pub(super) mod tls_mismatch;
pub(super) mod url;
mod wire;
mod write;

pub(super) use transport::SingleFlight;

use self::connector::Connector;

pub(super) type Pool = transport::Pool<Connector>;
