//! [`SocketOpener`]: opens the sockets of a gRPC channel, so that they can be [reset](crate::backend::remote::socket).

use std::io;
use std::task::{Context, Poll};
use std::time::Duration;

use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use tower_service::Service;

use crate::backend::remote::KEEP_ALIVE;
use crate::backend::remote::socket::{Socket, Sockets};
use crate::store::BoxFuture;

/// Connects as tonic does by itself, and adds each socket to those of a client.
#[derive(Debug, Clone)]
pub(super) struct SocketOpener {
    tcp: HttpConnector,
    sockets: Sockets,
}

impl SocketOpener {
    pub(super) fn new(sockets: Sockets, timeout: Duration) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false); // tonic adds TLS for `https`
        tcp.set_nodelay(true);
        tcp.set_keepalive(Some(KEEP_ALIVE));
        tcp.set_connect_timeout(Some(timeout));
        Self { tcp, sockets }
    }
}

impl Service<Uri> for SocketOpener {
    type Response = TokioIo<Socket>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.tcp.poll_ready(cx).map_err(io::Error::other)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let (connecting, sockets) = (self.tcp.call(uri), self.sockets.clone());
        let connect = async { connecting.await.map(TokioIo::into_inner).map_err(io::Error::other) };
        Box::pin(async move { sockets.open(connect).await.map(TokioIo::new) })
    }
}
