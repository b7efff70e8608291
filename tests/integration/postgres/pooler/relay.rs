//! A relay that notices when a backend becomes idle although its client has sent a further request.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use tokio::io::{self, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::ReadHalf;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use crate::support::ms;

/// The message with which the server ends each request, and its status if no transaction is open.
const READY_FOR_QUERY: u8 = b'Z';
const IDLE: u8 = b'I';

pub(super) struct Relay {
    addr: SocketAddr,
    seen: Arc<Seen>,
}

#[derive(Default)]
struct Seen {
    requests: Mutex<Vec<String>>,
    sent_ahead: AtomicUsize,
    idle: AtomicUsize,
}

impl Relay {
    pub(super) async fn start(target: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let relay = Self { addr: listener.local_addr().unwrap(), seen: Arc::default() };
        let seen = Arc::clone(&relay.seen);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(pass(client, target, Arc::clone(&seen)));
            }
        });
        relay
    }

    pub(super) fn url_as(&self, login: &str) -> String {
        format!("postgres://{login}@{}/postgres?sslmode=disable", self.addr)
    }

    /// Returns how many transactions have ended while their client had already sent a further request.
    pub(super) fn sent_ahead(&self) -> usize {
        self.seen.sent_ahead.load(Ordering::SeqCst)
    }

    /// Returns how often a backend has become idle. Behind a pooler, that is once for each round trip.
    pub(super) fn round_trips(&self) -> usize {
        self.seen.idle.load(Ordering::SeqCst)
    }

    /// Returns how many requests have contained this SQL.
    pub(super) fn count(&self, sql: &str) -> usize {
        self.seen.requests.lock().unwrap().iter().filter(|request| request.contains(sql)).count()
    }
}

async fn pass(mut client: TcpStream, target: SocketAddr, seen: Arc<Seen>) -> io::Result<()> {
    let mut server = TcpStream::connect(target).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();
    // The login is the first request. Its message has no type.
    let unanswered = AtomicUsize::new(1);
    to_server.write_all(&read_message(&mut from_client, 0).await?).await?;
    let requests = async {
        loop {
            let message = read_message(&mut from_client, 1).await?;
            // A request begins with `Parse`, or is one `Query`.
            if let b'P' | b'Q' = message[0] {
                unanswered.fetch_add(1, Ordering::SeqCst);
                seen.requests.lock().unwrap().push(String::from_utf8_lossy(&message).into());
            }
            to_server.write_all(&message).await?;
        }
    };
    let replies = async {
        loop {
            let message = read_message(&mut from_server, 1).await?;
            if let [READY_FOR_QUERY, .., status] = *message {
                if status == IDLE {
                    seen.idle.fetch_add(1, Ordering::SeqCst);
                    // Lets a client that does not wait for this message send its next request.
                    sleep(ms(10)).await;
                }
                if unanswered.fetch_sub(1, Ordering::SeqCst) > 1 && status == IDLE {
                    seen.sent_ahead.fetch_add(1, Ordering::SeqCst);
                }
            }
            to_client.write_all(&message).await?;
        }
    };
    tokio::select! {
        ended = requests => ended,
        ended = replies => ended,
    }
}

/// Reads a whole message. Its length follows its type, and includes itself.
async fn read_message(from: &mut ReadHalf<'_>, type_bytes: usize) -> io::Result<Vec<u8>> {
    let mut message = vec![0; type_bytes + 4];
    from.read_exact(&mut message).await?;
    let length = u32::from_be_bytes(message[type_bytes..].try_into().unwrap());
    message.resize(type_bytes + length as usize, 0);
    from.read_exact(&mut message[type_bytes + 4..]).await?;
    Ok(message)
}
