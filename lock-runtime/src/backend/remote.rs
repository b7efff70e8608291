//! What all stores with servers share: one connection for each runtime, and work that does not depend on
//! one caller.

pub(crate) mod address;
#[cfg(feature = "tls")]
pub(crate) mod certificates;
mod credentials;
pub(crate) mod pool;
pub(crate) mod reply_timer;
pub(crate) mod sender;
pub(crate) mod single_flight;

use tokio::runtime;

#[cfg(feature = "tls")]
pub(crate) use self::certificates::rejects_certificate;
use crate::clock::runtime_with_timers;
use crate::store::StoreError;

/// How long a connection is idle before TCP keep-alive begins: less than the minute after which the most eager
/// balancers forget it.
pub(crate) const KEEP_ALIVE: std::time::Duration = std::time::Duration::from_secs(30);

/// Whether an error says that one side of a TLS handshake rejects the certificate of the other. A retry cannot help.
///
/// Our feature `tls` is off, so rustls' error type cannot be named, and only its text is left. The error can still
/// occur: an application may turn on TLS in the `redis` crate itself, and pass us its own client.
#[cfg(not(feature = "tls"))]
pub(crate) fn rejects_certificate(error: &(dyn std::error::Error + 'static)) -> bool {
    let text = error.to_string();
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
pub(crate) fn current_runtime() -> Result<runtime::Handle, StoreError> {
    runtime_with_timers().map_err(StoreError::refused)
}
