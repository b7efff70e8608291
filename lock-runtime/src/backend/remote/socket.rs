//! [`Sockets`]: resets the TCP sockets of a connection that was given up, while a client library still owns them.
//!
//! Closing a socket does not take back what was written to it. The kernel goes on retransmitting those bytes for
//! minutes, and delivers them when the network has healed. An acquire would then arrive after its release, and take a
//! lock that has no holder. A socket that is closed with a linger time of zero discards those bytes instead.
//!
//! A connection that ends in order is closed as usual, because the servers log each reset as an error.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, Waker};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::sync::lock;

/// The sockets of one connection. A gRPC client has several, and opens them by itself.
#[derive(Debug, Clone, Default)]
pub(crate) struct Sockets(Arc<Mutex<SocketsState>>);

#[derive(Debug, Default)]
struct SocketsState {
    open: Vec<Weak<Mutex<SocketState>>>,
    is_reset: bool,
}

/// A TCP socket that fails once its [`Sockets`] are reset. One task has to do all reads and writes.
#[derive(Debug)]
pub(crate) struct Socket(Arc<Mutex<SocketState>>);

#[derive(Debug)]
struct SocketState {
    stream: Option<TcpStream>,
    /// The task that waits for the stream. Tokio does not wake it when another task drops the stream.
    waker: Option<Waker>,
}

impl Sockets {
    /// Adds the socket that `connect` opens. Fails at once after a reset, or a client library that reconnects by itself
    /// would wait for the silent server again.
    pub(crate) async fn open(
        &self,
        connect: impl Future<Output = io::Result<TcpStream>>,
    ) -> io::Result<Socket> {
        if self.is_reset() {
            return Err(given_up());
        }
        let stream = Some(connect.await?);
        let mut state = lock(&self.0);
        if state.is_reset {
            return Err(given_up());
        }
        let socket = Arc::new(Mutex::new(SocketState { stream, waker: None }));
        state.open.retain(|socket| socket.strong_count() > 0);
        state.open.push(Arc::downgrade(&socket));
        Ok(Socket(socket))
    }

    /// Closes the sockets, and discards what they have not delivered. This is not left to the task of a socket, because
    /// its runtime may not run again before the network has healed.
    pub(crate) fn reset(&self) {
        let mut state = lock(&self.0);
        state.is_reset = true;
        let open = std::mem::take(&mut state.open);
        drop(state);
        for socket in open.iter().filter_map(Weak::upgrade) {
            let mut socket = lock(&socket);
            if let Some(stream) = socket.stream.take() {
                // Some systems refuse this for a socket that has already failed, which has nothing left to send.
                let _ = stream.set_zero_linger();
            }
            let waker = socket.waker.take();
            drop(socket);
            waker.into_iter().for_each(Waker::wake);
        }
    }

    pub(crate) fn is_reset(&self) -> bool {
        lock(&self.0).is_reset
    }
}

fn given_up() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, crate::clock::timed_out("no reply"))
}

impl Socket {
    fn poll<T>(
        &self,
        cx: &mut Context<'_>,
        operation: impl FnOnce(Pin<&mut TcpStream>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let mut state = lock(&self.0);
        let polled = operation(Pin::new(state.stream.as_mut().ok_or_else(given_up)?), cx);
        if polled.is_pending() {
            state.waker = Some(cx.waker().clone());
        }
        polled
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll(cx, |stream, cx| stream.poll_read(cx, buffer))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll(cx, |stream, cx| stream.poll_write(cx, bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(cx, AsyncWrite::poll_flush)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(cx, AsyncWrite::poll_shutdown)
    }
}
