//! Finds out whether a server accepts sessions, and why it does not.
//!
//! ZooKeeper closes such a connection without a reason, and another kind of server may simply wait for more input. So
//! we ask the server for its state, with the four-letter command `srvr`.

use std::net::SocketAddr;

use contract::StoreError;
use contract::internal::StoreErrorExt as _;
use transport::port_probe::{is_tls_alert, reply_to};
use transport::{NO_BACKEND, is_hang_up};

/// ZooKeeper reads only the first four letters. The rest makes Redis and HTTP servers, such as etcd, reply too.
const REQUEST: &[u8] = b"srvr / HTTP/1.0\r\n\r\n";
/// Part of the reply of a server that has not joined a majority.
const NOT_SERVING: &str = "not currently serving";

/// Waits for a server's reply, and returns whether a handshake is worth trying. An unknown or empty reply counts as
/// yes, because a proxy may pass sessions but not this command. The timeout is the caller's job.
pub(super) async fn may_be_serving(address: SocketAddr) -> bool {
    let reply = reply_to(REQUEST, address).await;
    reply.is_ok_and(|reply| !String::from_utf8_lossy(&reply).contains(NOT_SERVING))
}

/// Returns what is wrong with a server, if anything can be found. The timeout is the caller's job.
pub(super) async fn diagnose(host: &str) -> Option<StoreError> {
    match reply_to(REQUEST, host).await {
        Ok(reply) => interpret(&reply),
        Err(error) if is_hang_up(&error) => interpret(&[]),
        Err(error) => Some(StoreError::not_executed(error.to_string())),
    }
}

/// Refuses only what is certainly another protocol, because servers that imitate ZooKeeper word their state freely.
fn interpret(reply: &[u8]) -> Option<StoreError> {
    let text = String::from_utf8_lossy(reply);
    Some(if is_tls_alert(reply) {
        StoreError::refused("the server requires TLS, which is not supported for ZooKeeper")
    } else if text.starts_with('-') || text.starts_with("HTTP/") {
        StoreError::refused("the server is not ZooKeeper; check the port and the scheme")
    } else if text.contains("Mode: read-only") {
        // This is no mistake: a server is read-only just for as long as it is cut off, as during an election.
        StoreError::not_executed("the server is read-only, because it has no majority")
    } else if text.contains(NOT_SERVING) {
        StoreError::not_executed("the server is starting, or has no majority")
    } else if text.is_empty() {
        StoreError::not_executed(format!(
            "the server closes connections; {NO_BACKEND}; if not, check that it is ZooKeeper without TLS, and \
             its `maxClientCnxns`",
        ))
    } else {
        return None;
    })
}
