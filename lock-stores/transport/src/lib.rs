//! What the built-in stores of `lock-runtime` share to talk to a server: addresses, connections, batches and timeouts.
//!
//! A backend implements two traits. [`Connect`] opens a connection, and [`Transport`]
//! sends a batch of requests over it. A request passes `pool` and `sender`, so start there. The other parts support
//! them:
//!
//! | part | job |
//! | --- | --- |
//! | `pool` | returns the connection of the current runtime, and replaces it when it is broken or suspect |
//! | `sender` | queues the requests of one connection, batches them, and runs their timers |
//! | `health` | decides when another connection is tried, and when this one is closed |
//! | `latency` | measures how late a server replies, and has the time limit for each purpose |
//! | `single_flight` | runs work that many callers need, such as connecting, once and in a task of its own |
//! | `reply_timer` | limits the steps of connecting, where there is no sender yet |
//! | `stall` | measures the time that our own runtime has lost, which no timeout counts |
//! | `silence` | lets all connections to a server know that one of them has found it silent |
//! | `socket` | resets a connection that was given up, so that its last requests do not arrive later |
//! | `in_flight` | notices that an acquire has ended without a reply; for Redis and PostgreSQL |
//! | `fallback` | tries the addresses of a name, or the hosts of PostgreSQL, in order, without waiting out a silent one |
//! | `members` | tries the members of a cluster side by side; for etcd and ZooKeeper |
//! | `port_probe` | finds out what a port speaks, so that a wrong URL is not taken for an outage |
//! | `address`, `pem`, `certificates` | split URLs; read and check certificates |
//!
//! Two parts are about locks: `waiter` decides when a waiter in Redis or PostgreSQL polls, and `sessions` is the lock
//! that etcd and ZooKeeper share.
//!
//! Four rules explain most of the code:
//!
//! 1. **No caller depends on another caller's future.** An application may drop a future, or keep it without polling
//!    it. So work that several callers wait for runs in a task.
//! 2. **No runtime depends on another.** A socket and its tasks belong to one Tokio runtime, which may end or be
//!    blocked. Renewals run on the manager's own runtime, and have to go on when the application's is stuck. That
//!    runtime uses a caller's connection only if it cannot open its own.
//! 3. **A timeout measures the server, not us.** In a burst, replies may lie unread while the runtime works through its
//!    tasks. Counting that time would fail requests, and replace a healthy connection, just when the load is highest.
//! 4. **A timeout raises a suspicion, and closes nothing.** The server may only be slow. The caller's
//!    `patience` decides how long it waits, and `health` what becomes of the connection.

#![allow(
    missing_debug_implementations,
    missing_docs,
    clippy::missing_errors_doc,
    clippy::must_use_candidate,
    clippy::return_self_not_must_use,
    reason = "only our own stores use this crate"
)]

pub mod address;
#[cfg(feature = "tls")]
pub mod certificates;
mod fallback;
mod health;
mod in_flight;
mod latency;
#[cfg(feature = "sessions")]
mod members;
#[cfg(feature = "tls")]
mod pem;
mod pool;
pub mod port_probe;
pub mod reply_timer;
mod sender;
#[cfg(feature = "sessions")]
pub mod sessions;
mod silence;
mod single_flight;
pub mod socket;
mod stall;
pub mod waiter;

use std::error::Error;
use std::time::Duration;
use std::{io, iter};

use contract::StoreError;
use contract::internal::{StoreErrorExt as _, runtime_with_timers};
use tokio::runtime;

#[cfg(feature = "tls")]
pub use self::certificates::{is_for_another_name, rejects_certificate, trust_advice};
pub use self::fallback::{first_to_succeed, resolve};
pub use self::health::{Event, Health};
pub use self::in_flight::InFlight;
pub use self::latency::{Latency, Limits, Purpose, TimeLimit};
#[cfg(feature = "sessions")]
pub use self::members::{first_to_connect, in_order};
#[cfg(feature = "tls")]
pub use self::pem::Pem;
pub use self::pool::{Connect, Need, Pool};
pub use self::reply_timer::ReplyTimer;
pub use self::sender::{Lane, MAX_SMALL, Progress, Sender, Sent, Transport};
pub use self::silence::{Silence, SilenceWatch};
pub use self::single_flight::SingleFlight;

/// How long a connection is idle before TCP keep-alive begins. Some load balancers silently drop a connection after a
/// minute without traffic, and the next request would then wait for a whole timeout.
pub const KEEP_ALIVE: Duration = Duration::from_secs(30);

/// The likeliest cause of a connection that is accepted, and then closed without a reply.
pub const NO_BACKEND: &str =
    "if this address is a load balancer, the server behind it is probably down";

/// Whether an error says that one side of a TLS handshake rejects the certificate of the other. A retry cannot help.
///
/// Our feature `tls` is off, so rustls' error type cannot be named, and only its text is left. The error can still
/// occur: an application may turn on TLS in the `redis` crate itself, and pass us its own client.
#[cfg(not(feature = "tls"))]
pub fn rejects_certificate(error: &(dyn Error + 'static)) -> bool {
    let text = error.to_string();
    let alert = text.split_once("received fatal alert: ").map_or("", |(_, alert)| alert);
    text.contains("invalid peer certificate")
        || alert.contains("Certificate")
        || alert.starts_with("UnknownCA")
}

/// Whether an error says that the server's certificate lacks the name or the address that we have connected to.
/// Like `rejects_certificate`, this has only the text to go by.
#[cfg(not(feature = "tls"))]
pub fn is_for_another_name(error: &(dyn Error + 'static)) -> bool {
    error.to_string().contains("not valid for name")
}

/// Without our feature `tls`, the CAs are those of the application's own client, so there is no advice to give.
#[cfg(not(feature = "tls"))]
pub fn trust_advice(_: &(dyn Error + 'static), _: bool) -> String {
    String::new()
}

/// Returns `host:port` as a URL has it, with brackets around an IPv6 address.
pub fn authority(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Appends to an error which of the `count` servers in a URL has caused it. Otherwise, it would only list them all.
pub fn with_server_address(error: StoreError, address: &str, count: usize) -> StoreError {
    if count == 1 {
        return error;
    }
    error.map_message(|message| format!("{message}; this error is from {address}"))
}

/// Whether an error, or one of its causes, says that the other side has closed an open connection.
pub fn is_hang_up(error: &(dyn Error + 'static)) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};

    let causes = iter::successors(Some(error), |&error| error.source());
    let mut kinds = causes.filter_map(|cause| cause.downcast_ref().map(io::Error::kind));
    kinds.any(|kind| {
        matches!(kind, BrokenPipe | ConnectionAborted | ConnectionReset | UnexpectedEof)
    })
}

/// Returns the current runtime. Call it before using a timer or a socket, because Tokio panics if there is no runtime.
pub fn current_runtime() -> Result<runtime::Handle, StoreError> {
    runtime_with_timers().map_err(StoreError::refused)
}
