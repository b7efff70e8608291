//! [`AwaitClose`]: leaves it to the server to close the connection of a cancellation.
//!
//! The driver shuts that connection down as soon as it has written the request. PgBouncer 1.18.0 and 1.19.0 crash if
//! that happens while they pass the request on. Other versions may drop the request, or give the backend to another
//! client before the request has reached it.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::TryFutureExt as _;
use futures_util::future::MapOk;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::tls::{ChannelBinding, TlsConnect, TlsStream};

/// A stream whose shutdown sends nothing, and waits for the peer to close.
///
/// Around a TLS connector, it wraps the encrypted stream too. The shutdown of that stream would send `close_notify`,
/// which PgBouncer treats like a closed socket.
pub(super) struct AwaitClose<T>(pub(super) T);

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for AwaitClose<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // A cancellation has no reply, so this read ends when the server closes. With TLS, that usually shows as an
        // error, because the server sends no `close_notify` either.
        self.poll_read(cx, &mut ReadBuf::new(&mut [0])).map(|_| Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for AwaitClose<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl<S: TlsStream + Unpin> TlsStream for AwaitClose<S> {
    fn channel_binding(&self) -> ChannelBinding {
        self.0.channel_binding()
    }
}

impl<S, T: TlsConnect<S>> TlsConnect<AwaitClose<S>> for AwaitClose<T> {
    type Stream = AwaitClose<T::Stream>;
    type Error = T::Error;
    type Future = MapOk<T::Future, fn(T::Stream) -> Self::Stream>;

    fn connect(self, stream: AwaitClose<S>) -> Self::Future {
        self.0.connect(stream.0).map_ok(AwaitClose)
    }
}
