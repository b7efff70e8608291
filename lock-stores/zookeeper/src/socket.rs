//! [`Socket`]: one TCP connection to a server, from the handshake to its end.
//!
//! A task writes the requests in the order in which they were submitted, without waiting for replies. The server
//! replies in the same order, and sends the events of watches in between. The task never reconnects and never repeats a
//! request, and it sends no pings. [`super::reconnect`] reconnects and pings, and the sender limits the wait for each
//! reply.
//!
//! The connection ends in one of two ways, and the difference matters to holders:
//!
//! - **It is stopped**, by a failure or through [`Socket::stop`]. The session stays open with its locks, until it is
//!   resumed or expires.
//! - **The socket is dropped** while it still works. That closes the session, and frees its locks at once.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use socket2::SockRef;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use transport::{Health, Latency, Silence, SilenceWatch, reply_timer};

use super::error::Error;
use super::watches::Watches;
use super::wire::{Reader, Writer, op};

/// The `xid`s that the protocol reserves. Those of other requests are positive.
const EVENT_XID: i32 = -1;
const PING_XID: i32 = -2;
const AUTH_XID: i32 = -4;
/// The replies of a handshake have about 40 bytes. If another kind of server replies with text, its first bytes decode
/// as a huge length, and we would wait in vain for that many bytes.
const MAX_HANDSHAKE_REPLY: u32 = 1_024;
/// By how much a session has to be longer than the ttl of its locks. The leader ends sessions, and a follower reports
/// their activity to it only twice in a tick, so the leader's view may be half a tick old. That is one second with the
/// default tick.
pub(super) const MARGIN: Duration = Duration::from_secs(1);

/// What a server needs to begin or resume a session. This has no `Debug`, because of the password.
#[derive(Clone)]
pub(super) struct Ticket {
    pub(super) id: i64,
    /// How long the session lasts without a request. Each server clamps this to its own limits.
    pub(super) length: Duration,
    /// The ttl of its locks; zero if it gets none.
    ttl: Duration,
    password: Vec<u8>,
}

impl Ticket {
    pub(super) fn for_new_session(length: Duration, ttl: Duration) -> Self {
        Self { id: 0, length, ttl, password: vec![0; 16] }
    }

    /// Returns after how long a silence the session has to be resumed, even if the server may only be slow.
    ///
    /// The server may have missed our pings meanwhile, so the leader's view of the session can be older by that time.
    /// Beyond the session's reserve, it could expire before a lease that this server confirms. The handshake of a new
    /// connection reaches the leader, and ends that doubt. Half of the session is left for it in any case.
    pub(super) fn max_silence(&self, timeout: Duration) -> Duration {
        let reserve = self.length.saturating_sub(self.ttl + MARGIN);
        reserve.max(timeout).min(self.length / 2)
    }
}

/// A connection that carries a session.
pub(super) struct Socket {
    pub(super) address: SocketAddr,
    /// The session, as this server has granted it.
    pub(super) ticket: Ticket,
    /// Cancelled when the connection has ended. Cancelling it ends the connection, and leaves the session open.
    pub(super) stop: CancellationToken,
    pub(super) silence: SilenceWatch,
    pub(super) watches: Arc<Watches>,
    /// The sender's window bounds the length of this queue.
    requests: mpsc::UnboundedSender<Request>,
}

/// An operation, its fields, and the channel for its reply.
type Request = (i32, Writer, Caller);
type Caller = oneshot::Sender<Result<Reader, Error>>;

impl Socket {
    /// Connects to a server, and runs the task on the current runtime. The timeout is the caller's job.
    pub(super) async fn open(
        address: SocketAddr,
        ticket: &Ticket,
        logins: &[String],
        server: &Arc<Silence>,
        latency: &Latency,
    ) -> Result<Self, Error> {
        let (reader, mut writer) =
            connect(address).await.map_err(|_| Error::NoSession)?.into_split();
        let mut reader = BufReader::new(reader);
        let began = Instant::now();
        let ticket = match handshake(&mut reader, &mut writer, ticket, logins, latency).await {
            Err(error @ (Error::SessionExpired | Error::AuthFailed)) => return Err(error),
            granted => granted.map_err(|_| Error::NoSession)?,
        };
        let (requests, submitted) = mpsc::unbounded_channel();
        let silence = SilenceWatch::connected(server);
        let stop = CancellationToken::new();
        let watches = Arc::default();
        let length = ticket.length;
        let max_silence = ticket.max_silence(latency.timeout());
        // No ping is on its way yet, so the first reply takes a round trip more.
        let limits = (max_silence + began.elapsed(), max_silence);
        let socket = Self {
            address,
            ticket,
            stop: stop.clone(),
            silence: silence.clone(),
            watches: Arc::clone(&watches),
            requests,
        };
        tokio::spawn(async move {
            // A guard, so that the session gets a new socket even if this task panics.
            let _stop = stop.clone().drop_guard();
            let (sent, unanswered) = mpsc::unbounded_channel();
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                _ = read_replies(reader, unanswered, &watches, &silence, limits) => {}
                _ = write_requests(writer, submitted, sent, &stop, length) => {}
            }
        });
        Ok(socket)
    }

    /// Submits a request **at once**, and returns the future of its reply. Dropping that does not withdraw the request.
    pub(super) fn send(
        &self,
        op: i32,
        fields: Writer,
    ) -> impl Future<Output = Result<Reader, Error>> + Send + use<> {
        let (caller, reply) = oneshot::channel();
        let _ = self.requests.send((op, fields, caller)); // a failure drops `caller`
        async { reply.await.unwrap_or(Err(Error::ConnectionLoss)) }
    }
}

async fn connect(address: SocketAddr) -> std::io::Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    // Nagle's algorithm holds a request back until the server has acknowledged the one before. A claim sends two or
    // three requests in a row, and would take a round trip more.
    stream.set_nodelay(true)?;
    // The kernel would otherwise retransmit the last bytes of a closed socket after the network has healed. A late
    // creation takes a lock that has no holder, and a late handshake takes the session from its new connection.
    if let Err(error) = stream.set_zero_linger() {
        tracing::debug!(%error, "the linger time cannot be set");
    }
    Ok(stream)
}

/// Begins or resumes a session, and logs in. Returns the session as the server has granted it.
async fn handshake(
    reader: &mut BufReader<OwnedReadHalf>,
    writer: &mut OwnedWriteHalf,
    ticket: &Ticket,
    logins: &[String],
    latency: &Latency,
) -> Result<Ticket, Error> {
    // A server rejects a client that has seen a later transaction than the server has. After a loss of the server's
    // data, that could go on for a very long time. So we claim to have seen no transaction. To avoid stale reads all
    // the same, a new connection writes before it reads.
    let version = 0;
    let last_zxid = 0;
    let accepts_read_only = false;
    let millis = ticket.length.as_millis().try_into().unwrap_or(i32::MAX);
    let hello = Writer::default().int(version).long(last_zxid).int(millis).long(ticket.id);
    let hello = hello.bytes(&ticket.password).bool(accepts_read_only);
    write(writer, &Writer::default().frame(&hello)).await?;
    let mut reply =
        reply_timer::measure(latency, Reader::receive(reader, MAX_HANDSHAKE_REPLY)).await?;
    let _version = reply.int()?;
    let millis = reply.int()?;
    let id = reply.long()?;
    let password = reply.bytes()?;
    let Ok(millis @ 1..) = u64::try_from(millis) else { return Err(Error::SessionExpired) };
    // This is the reply to another client. Accepting it would replace our session with that client's.
    if ticket.id != 0 && id != ticket.id {
        return Err(Error::InvalidReply);
    }

    let mut frames = Writer::default();
    for login in logins {
        let fields = Writer::default().int(0).bytes("digest").bytes(login);
        frames = frames.request(AUTH_XID, op::AUTH, &fields);
    }
    // A server that requires a login says so only in reply to the first other request.
    write(writer, &frames.request(PING_XID, op::PING, &Writer::default())).await?;
    for expected in logins.iter().map(|_| AUTH_XID).chain([PING_XID]) {
        let (xid, outcome) = Reader::receive(reader, MAX_HANDSHAKE_REPLY).await?.header()?;
        outcome?;
        if xid != expected {
            return Err(Error::InvalidReply);
        }
    }
    Ok(Ticket { id, length: Duration::from_millis(millis), ttl: ticket.ttl, password })
}

/// Writes the requests, and passes their callers on to [`read_replies`]. Closes the session once the socket is dropped.
async fn write_requests(
    mut writer: OwnedWriteHalf,
    mut submitted: mpsc::UnboundedReceiver<Request>,
    sent: mpsc::UnboundedSender<(i32, Caller)>,
    stop: &CancellationToken,
    length: Duration,
) -> Result<(), Error> {
    let mut requests = Vec::new();
    let mut xid = 0;
    while submitted.recv_many(&mut requests, usize::MAX).await > 0 {
        let mut frames = Writer::default();
        for (op, fields, caller) in requests.drain(..) {
            xid = xid % i32::MAX + 1;
            frames = frames.request(xid, op, &fields);
            let _ = sent.send((xid, caller));
        }
        write_within(length, &mut writer, &frames).await?;
    }
    // Another thread may have stopped and dropped the socket since the task last checked `stop`. The session then has
    // to stay open, because its holders may still be at work.
    if !stop.is_cancelled() {
        // This request should arrive however late, even if the process ends now.
        let _ = SockRef::from(AsRef::<TcpStream>::as_ref(&writer)).set_linger(None);
        let close = Writer::default().request(0, op::CLOSE_SESSION, &Writer::default());
        write_within(length, &mut writer, &close).await?;
        // A server may discard the requests of a closed connection, so we leave it to the server to close this one.
        sleep(length).await;
    }
    Ok(())
}

/// Passes each reply to its caller, and each event to the watches, until the connection fails.
async fn read_replies(
    mut reader: BufReader<OwnedReadHalf>,
    mut unanswered: mpsc::UnboundedReceiver<(i32, Caller)>,
    watches: &Watches,
    silence: &SilenceWatch,
    (mut limit, max_silence): (Duration, Duration),
) -> Result<(), Error> {
    loop {
        // A session pings, so a working server is never silent for long. This limits only the wait for the first byte,
        // because a long list may take a while on a slow network.
        let Ok(first_byte) = reply_timer::timeout(limit, reader.fill_buf()).await else {
            silence.share(Health::Suspect);
            silence.share(Health::GivenUp);
            return Err(Error::ConnectionLoss);
        };
        first_byte.map_err(|_| Error::ConnectionLoss)?;
        limit = max_silence;
        let mut reply = Reader::receive(&mut reader, u32::MAX).await?;
        let (xid, outcome) = reply.header()?;
        if xid == EVENT_XID {
            let kind = reply.int()?;
            let _state = reply.int()?;
            let path = reply.string()?;
            watches.notify(kind, &path);
            continue;
        }
        match unanswered.try_recv() {
            Ok((expected, caller)) if xid == expected => drop(caller.send(outcome.map(|()| reply))),
            // After a reply out of order, no further one can be trusted to reach the right caller.
            _ => return Err(Error::InvalidReply),
        }
    }
}

/// Limits a write. Once the socket is dropped, no sender is left to notice a server that hangs.
async fn write_within(
    limit: Duration,
    writer: &mut OwnedWriteHalf,
    frames: &Writer,
) -> Result<(), Error> {
    timeout(limit, write(writer, frames)).await.unwrap_or(Err(Error::ConnectionLoss))
}

async fn write(writer: &mut OwnedWriteHalf, frames: &Writer) -> Result<(), Error> {
    writer.write_all(frames.as_bytes()).await.map_err(|_| Error::ConnectionLoss)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;
    use transport::Limits;

    use super::*;

    /// Returns a socket, and the server's end of it after the handshake.
    async fn open() -> (Socket, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = async {
            let (mut server, _) = listener.accept().await.unwrap();
            let granted = Writer::default().int(0).int(60_000).long(7).bytes([0; 16]);
            for fields in [granted, reply(PING_XID)] {
                Reader::receive(&mut server, 100).await.unwrap();
                server.write_all(Writer::default().frame(&fields).as_bytes()).await.unwrap();
            }
            server
        };
        let ticket = Ticket::for_new_session(Duration::from_secs(60), Duration::ZERO);
        let latency = Latency::new("server", Limits::new(ticket.length, ticket.length));
        let silence = Arc::default();
        let (socket, server) =
            tokio::join!(Socket::open(address, &ticket, &[], &silence, &latency), server);
        (socket.unwrap(), server)
    }

    fn reply(xid: i32) -> Writer {
        Writer::default().int(xid).long(0).int(0)
    }

    /// Returns the operation of the next request; `None` at the end of the connection.
    async fn next_op(server: &mut TcpStream) -> Option<i32> {
        let mut request = Reader::receive(server, 100).await.ok()?;
        request.int().and_then(|_xid| request.int()).ok()
    }

    #[tokio::test]
    async fn turns_off_the_algorithm_of_nagle() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = connect(listener.local_addr().unwrap()).await.unwrap();
        assert!(stream.nodelay().unwrap());
    }

    #[tokio::test]
    async fn closes_the_session_only_if_it_was_not_stopped() {
        let (socket, mut server) = open().await;
        drop(socket);
        assert_eq!(next_op(&mut server).await, Some(op::CLOSE_SESSION));

        let (socket, mut server) = open().await;
        socket.stop.cancel();
        drop(socket);
        assert_eq!(next_op(&mut server).await, None);
    }

    #[tokio::test]
    async fn leaves_a_silent_server_before_the_session_expires() {
        let (socket, mut server) = open().await;
        tokio::time::pause();
        timeout(socket.ticket.length * 3 / 4, socket.stop.cancelled()).await.unwrap();
        assert_eq!(next_op(&mut server).await, None, "the session stays open");
    }

    #[tokio::test]
    async fn fails_the_rest_of_a_pipeline_after_a_reply_out_of_order() {
        let (socket, mut server) = open().await;
        let [first, second, third] = [(); 3].map(|()| socket.send(op::SYNC, Writer::default()));
        for _ in 0..3 {
            assert_eq!(next_op(&mut server).await, Some(op::SYNC));
        }
        let replies = Writer::default().frame(&reply(1)).frame(&reply(3)).frame(&reply(2));
        server.write_all(replies.as_bytes()).await.unwrap();
        assert!(first.await.is_ok());
        assert_eq!(second.await.err(), Some(Error::ConnectionLoss));
        assert_eq!(third.await.err(), Some(Error::ConnectionLoss));
        assert!(socket.stop.is_cancelled());
    }
}
