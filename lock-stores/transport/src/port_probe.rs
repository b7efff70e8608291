//! Finds out what a port speaks, after a connection to it has failed.
//!
//! A wrong port or a wrong scheme reaches a client as a closed or silent connection, just like an outage. What the
//! server replies to a few bytes can show the difference. Each backend chooses those bytes and interprets the reply.
//! A probe has a connection of its own and carries no login. Its timeout is the caller's job.

use std::io;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, ToSocketAddrs};

/// Sends `request` on a new connection, and returns the beginning of the reply. The reply is empty if the server closes
/// or resets the connection instead. Only a failure to connect is an error.
pub async fn reply_to(request: &[u8], address: impl ToSocketAddrs) -> io::Result<Vec<u8>> {
    let mut socket = TcpStream::connect(address).await?;
    let mut reply = Vec::with_capacity(4_096);
    if socket.write_all(request).await.is_ok() {
        let _ = socket.read_buf(&mut reply).await;
    }
    Ok(reply)
}

/// Whether a reply is a TLS alert. A server that requires TLS may send one in reply to anything else.
pub fn is_tls_alert(reply: &[u8]) -> bool {
    reply.starts_with(&[21, 3])
}

/// Whether a port speaks TLS. Try the plain protocol first, because a plain server may leave this probe unanswered.
pub async fn speaks_tls(address: impl ToSocketAddrs) -> bool {
    /// A TLS record with an empty `ClientHello`, which every TLS server rejects with an alert.
    const EMPTY_HELLO: &[u8] = &[22, 3, 1, 0, 4, 1, 0, 0, 0];
    reply_to(EMPTY_HELLO, address).await.is_ok_and(|reply| is_tls_alert(&reply))
}
