//! What all stores with servers share: one connection for each runtime, and work that does not depend on
//! one caller.

pub(crate) mod address;
#[cfg(feature = "tls")]
pub(crate) mod certificates;
pub(crate) mod credentials;
#[cfg(any(feature = "postgres", feature = "etcd", feature = "zookeeper", test))]
pub(crate) mod error;
pub(crate) mod patience;
#[cfg(any(feature = "redis", feature = "postgres", feature = "etcd"))]
pub(crate) mod pool;
pub(crate) mod sender;
pub(crate) mod single_flight;

use tokio::runtime;

use crate::clock::runtime_with_timers;

/// How long a connection is idle before TCP keep-alive begins: less than the minute after which the most eager
/// balancers forget it.
#[cfg(any(feature = "redis", feature = "postgres", feature = "etcd"))]
pub(crate) const KEEP_ALIVE: std::time::Duration = std::time::Duration::from_secs(30);

/// What is known about a failed request, as in [`StoreError`](super::StoreError).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    #[cfg_attr(
        not(any(feature = "postgres", feature = "etcd", feature = "zookeeper", test)),
        expect(dead_code, reason = "Redis has its own kinds for what a server replies")
    )]
    Refused,
    NotExecuted,
    Disconnected,
    Unknown,
}

/// An error that several callers can receive.
pub(crate) trait SharedError: Clone + Send + Sync + 'static {
    /// Nothing was executed, and a retry may help.
    fn not_executed(message: String) -> Self;

    /// Nothing was executed, and a retry cannot help.
    fn refused(message: String) -> Self;
}

/// Whether the text of an error says that one side of a TLS handshake rejects the certificate of the other. The
/// clients pass on no more of rustls' error than its text.
#[cfg(any(feature = "redis", feature = "postgres", feature = "etcd"))]
pub(crate) fn rejects_certificate(text: &str) -> bool {
    let alert = text.split_once("received fatal alert: ").map_or("", |(_, alert)| alert);
    text.contains("invalid peer certificate")
        || alert.contains("Certificate")
        || alert.starts_with("UnknownCA")
}

/// Host and port, as in a URL.
pub(crate) fn authority(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// The runtime that this is called on. Tokio panics where its timers or sockets are used without
/// one.
pub(crate) fn current_runtime<E: SharedError>() -> Result<runtime::Handle, E> {
    runtime_with_timers().map_err(|why| E::refused(why.to_owned()))
}
