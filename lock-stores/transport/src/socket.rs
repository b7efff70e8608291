//! [`Sockets`]: resets the TCP sockets of a connection that was given up, while a client library still owns them.
//!
//! Closing a socket does not take back what was written to it. The kernel goes on retransmitting those bytes for
//! minutes, and delivers them when the network has healed. An acquire would then arrive after its release, and take a
//! lock that has no holder. A socket that is closed with a linger time of zero discards those bytes instead.
//!
//! A connection that ends in order is closed as usual, because a reset could discard its last releases, and some
//! servers log each reset as an error.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use contract::internal::lock;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;

use super::health::Health;
use super::reply_timer::ReplyTimer;

/// The sockets of one connection. A gRPC client has several, and opens them by itself.
#[derive(Debug, Clone, Default)]
pub struct Sockets(Arc<Mutex<SocketsState>>);

#[derive(Debug, Default)]
struct SocketsState {
    open: Vec<Weak<Mutex<SocketState>>>,
    is_reset: bool,
    resets_on_close: bool,
}

/// A TCP socket that fails once its [`Sockets`] are reset. One task has to do all reads and writes.
#[derive(Debug)]
pub struct Socket(Arc<Mutex<SocketState>>);

#[derive(Debug)]
struct SocketState {
    stream: Option<TcpStream>,
    /// The task that waits for the stream. Tokio does not wake it when another task drops the stream.
    waker: Option<Waker>,
    /// Nothing is read before the first write. A Redis that has reached `maxclients` sends its error unasked, and the
    /// client library would discard it if no request waited for a reply yet.
    has_written: bool,
    /// Whether bytes have arrived since [`Sockets::timing`] last looked.
    has_received: bool,
}

impl Sockets {
    /// Adds the socket that `connect` opens. Fails at once after a reset, or a client library that reconnects by itself
    /// would wait for the silent server again.
    pub async fn open(
        &self,
        connect: impl Future<Output = io::Result<TcpStream>>,
    ) -> io::Result<Socket> {
        if self.is_reset() {
            return Err(given_up());
        }
        let stream = connect.await?;
        let mut state = lock(&self.0);
        if state.is_reset {
            return Err(given_up());
        }
        if state.resets_on_close {
            set_zero_linger(&stream, true);
        }
        let socket = Arc::new(Mutex::new(SocketState {
            stream: Some(stream),
            waker: None,
            has_written: false,
            has_received: false,
        }));
        state.open.retain(|socket| socket.strong_count() > 0);
        state.open.push(Arc::downgrade(&socket));
        Ok(Socket(socket))
    }

    /// Closes the sockets, and discards what they have not delivered. This is not left to the task of a socket, because
    /// its runtime may not run again before the network has healed.
    pub fn reset(&self) {
        let mut state = lock(&self.0);
        state.is_reset = true;
        let open = std::mem::take(&mut state.open);
        drop(state);
        for socket in open.iter().filter_map(Weak::upgrade) {
            let mut socket = lock(&socket);
            if let Some(stream) = socket.stream.take() {
                set_zero_linger(&stream, true);
            }
            let waker = socket.waker.take();
            drop(socket);
            waker.into_iter().for_each(Waker::wake);
        }
    }

    /// Decides whether closing a socket discards what it has not delivered. The sockets stay open. The kernel keeps
    /// this setting, so it also holds if the runtime or the process ends first.
    pub fn reset_on_close(&self, resets: bool) {
        let mut state = lock(&self.0);
        if std::mem::replace(&mut state.resets_on_close, resets) == resets {
            return;
        }
        for socket in state.open.iter().filter_map(Weak::upgrade) {
            if let Some(stream) = &lock(&socket).stream {
                set_zero_linger(stream, resets);
            }
        }
    }

    /// Follows the health of the connection. A suspect one stays open, but its process may end before it is given up.
    pub fn follow(&self, health: Health) {
        match health {
            Health::GivenUp => self.reset(),
            _ => self.reset_on_close(health == Health::Suspect),
        }
    }

    /// Awaits a `handshake` that reads these sockets itself, and restarts `timer` at each reply. A library makes
    /// several round trips in one step, which would otherwise have to fit into a single timeout.
    pub async fn timing<F: Future>(&self, timer: &ReplyTimer, handshake: F) -> F::Output {
        let mut handshake = pin!(handshake);
        poll_fn(|cx| {
            let polled = handshake.as_mut().poll(cx);
            let has_received =
                |socket: Arc<Mutex<SocketState>>| std::mem::take(&mut lock(&socket).has_received);
            if lock(&self.0).open.iter().filter_map(Weak::upgrade).any(has_received) {
                timer.restart();
            }
            polled
        })
        .await
    }

    pub fn is_reset(&self) -> bool {
        lock(&self.0).is_reset
    }
}

/// Turns Nagle's algorithm off, because requests are batched already, and sets keep-alive where the system has it.
pub fn configure(stream: &TcpStream, keep_alive: Option<&socket2::TcpKeepalive>) -> io::Result<()> {
    stream.set_nodelay(true)?;
    match keep_alive.map_or(Ok(()), |times| SockRef::from(stream).set_tcp_keepalive(times)) {
        // Keep-alive is on by default, and a connection works without it. Only an invalid value is the user's mistake.
        Err(error) if error.kind() != io::ErrorKind::InvalidInput => {
            tracing::debug!(%error, "TCP keep-alive cannot be set");
            Ok(())
        }
        result => result,
    }
}

/// Sets `TCP_USER_TIMEOUT` only on request. A kernel that lacks it, such as WSL 1, refuses even to clear it.
#[cfg(any(target_os = "android", target_os = "fuchsia", target_os = "linux"))]
pub fn set_user_timeout(stream: &TcpStream, limit: Option<Duration>) -> io::Result<()> {
    limit.map_or(Ok(()), |limit| SockRef::from(stream).set_tcp_user_timeout(Some(limit)))
}

fn set_zero_linger(stream: &TcpStream, is_zero: bool) {
    // Some systems refuse this for a socket that has already failed, which has nothing left to send.
    let _ = SockRef::from(stream).set_linger(is_zero.then_some(Duration::ZERO));
}

fn given_up() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, contract::internal::timed_out("no reply"))
}

impl Socket {
    fn poll<T>(
        &self,
        cx: &mut Context<'_>,
        interest: Interest,
        operation: impl FnOnce(Pin<&mut TcpStream>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let mut state = lock(&self.0);
        if interest.is_writable() && !std::mem::replace(&mut state.has_written, true) {
            cx.waker().wake_by_ref(); // repeats a read that was held back
        }
        let may_poll = state.has_written;
        let stream = Pin::new(state.stream.as_mut().ok_or_else(given_up)?);
        let polled = if may_poll { operation(stream, cx) } else { Poll::Pending };
        if polled.is_pending() && !state.waker.as_ref().is_some_and(|old| old.will_wake(cx.waker()))
        {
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
        let before = buffer.filled().len();
        let polled = self.poll(cx, Interest::READABLE, |stream, cx| stream.poll_read(cx, buffer));
        if buffer.filled().len() > before {
            lock(&self.0).has_received = true;
        }
        polled
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll(cx, Interest::WRITABLE, |stream, cx| stream.poll_write(cx, bytes))
    }

    /// rustls passes its records as slices, and the default would make a system call for each.
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll(cx, Interest::WRITABLE, |stream, cx| stream.poll_write_vectored(cx, slices))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(())) // a `TcpStream` has no buffer
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(cx, Interest::WRITABLE, AsyncWrite::poll_shutdown)
    }
}
