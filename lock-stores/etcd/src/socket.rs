//! [`SocketOpener`]: opens the sockets of a gRPC channel, so that they can be [reset](transport::socket).

use std::io;
use std::net::SocketAddr;
use std::task::{Context, Poll};
use std::time::Duration;

use contract::BoxFuture;
use http::Uri;
use hyper_util::rt::TokioIo;
use socket2::TcpKeepalive;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tower_service::Service;
use transport::KEEP_ALIVE;
use transport::socket::{Socket, Sockets, configure};

/// Connects to one address, and adds each socket to those of a client. The host in tonic's URI may have several
/// addresses, and the watches have to reach the member that has passed the checks.
#[derive(Debug, Clone)]
pub(super) struct SocketOpener {
    pub(super) address: SocketAddr,
    pub(super) sockets: Sockets,
    pub(super) limit: Duration,
}

impl Service<Uri> for SocketOpener {
    type Response = TokioIo<Socket>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let Self { address, sockets, limit } = self.clone();
        let connect = async move {
            let stream = timeout(limit, TcpStream::connect(address)).await??;
            configure(&stream, Some(&TcpKeepalive::new().with_time(KEEP_ALIVE)))?;
            Ok(stream)
        };
        Box::pin(async move { sockets.open(connect).await.map(TokioIo::new) })
    }
}
