//! Explains a common mistake: `rediss://` for a plain port, or `redis://` for a TLS port.
//!
//! Neither gives a useful error. A plain server takes the TLS handshake for half a command, and stays silent. A TLS
//! server closes the connection. So when connecting hangs or is cut, a second connection probes what the port speaks.

use std::future::pending;
use std::time::Duration;

use redis::{ConnectionAddr, ErrorKind, RedisError};
use tokio::time::{sleep, timeout};
use transport::{Limits, Purpose, port_probe};

use super::error;

/// Awaits a connection to `address`, and explains its failure if only one side uses TLS.
pub(crate) async fn explain<T>(
    address: &ConnectionAddr,
    limits: Limits,
    connecting: impl Future<Output = Result<T, RedisError>>,
) -> Result<T, RedisError> {
    let connected = tokio::select! {
        biased;
        connected = connecting => connected,
        () = is_plain(address, limits.of(Purpose::Diagnosis)) => {
            let what = "this port does not speak TLS; use redis:// in place of rediss://";
            return Err((ErrorKind::InvalidClientConfig, what).into());
        }
    };
    if connected.as_ref().is_err_and(error::is_closed)
        && timeout(limits.of(Purpose::Reply), speaks_tls(address)).await.unwrap_or_default()
    {
        let what = "this port speaks TLS; use rediss:// in place of redis://";
        return Err((ErrorKind::InvalidClientConfig, what).into());
    }
    connected
}

/// Completes only if a server that should speak TLS replies in plain text. The `delay` spares normal connections the
/// probe.
async fn is_plain(address: &ConnectionAddr, delay: Duration) {
    if let ConnectionAddr::TcpTls { host, port, .. } = address {
        sleep(delay).await;
        if replies_plainly(host, *port).await {
            return;
        }
    }
    pending::<()>().await;
}

/// Whether a server that should be plain speaks TLS. The `PING` comes first, because a plain server answers it at once.
/// It would leave the `ClientHello` unanswered, and delay the next attempt to connect by a whole timeout.
async fn speaks_tls(address: &ConnectionAddr) -> bool {
    match address {
        ConnectionAddr::Tcp(host, port) => {
            !replies_plainly(host, *port).await
                && port_probe::speaks_tls((host.as_str(), *port)).await
        }
        _ => false,
    }
}

async fn replies_plainly(host: &str, port: u16) -> bool {
    let reply = port_probe::reply_to(b"PING\r\n", (host, port)).await;
    matches!(reply.as_deref(), Ok([b'+' | b'-', ..]))
}
