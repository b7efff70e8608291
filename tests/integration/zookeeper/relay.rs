//! A relay that understands ZooKeeper's frames: it records the requests, and lets a test delay or change a reply.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot, watch};

pub(super) struct Relay {
    addr: SocketAddr,
    state: Arc<Mutex<RelayState>>,
}

#[derive(Default)]
struct RelayState {
    requests: Vec<Request>,
    interception: Option<Interception>,
}

/// The operation and a part of the requests whose replies go to the test.
type Interception = (&'static str, String, mpsc::UnboundedSender<Reply>);

#[derive(Clone)]
struct Request {
    operation: &'static str,
    /// The fields, of which the paths are readable.
    text: String,
    /// How many equal requests had no reply when this one was sent, including itself.
    in_flight: usize,
}

/// A reply that the client has not received yet. Those behind it wait too.
pub(super) struct Reply {
    pub(super) frame: Vec<u8>,
    /// Closed when its connection has ended.
    pub(super) connection: watch::Receiver<()>,
    client: oneshot::Sender<Vec<u8>>,
}

impl Reply {
    pub(super) fn deliver(self) {
        self.client.send(self.frame).unwrap();
    }
}

impl Relay {
    pub(super) async fn start(server: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let relay = Self { addr: listener.local_addr().unwrap(), state: Arc::default() };
        let state = Arc::clone(&relay.state);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(serve(client, server, Arc::clone(&state)));
            }
        });
        relay
    }

    pub(super) fn url(&self) -> String {
        format!("zookeeper://{}", self.addr)
    }

    /// Passes the replies to the requests with this operation and text to the test, until it drops the receiver.
    pub(super) fn intercept(
        &self,
        operation: &'static str,
        text: &str,
    ) -> mpsc::UnboundedReceiver<Reply> {
        let (sender, replies) = mpsc::unbounded_channel();
        self.state.lock().unwrap().interception = Some((operation, text.to_owned(), sender));
        replies
    }

    /// Returns the operations on a lock so far. Those that prune its directory depend on time, and are left out.
    pub(super) fn of(&self, key: &str) -> Vec<&'static str> {
        let operation = |request: &Request| {
            let (_, rest) = request.text.split_once(&format!("/lock-runtime/{key}"))?;
            let prunes =
                matches!(request.operation, "delete" | "getData") && !rest.starts_with('/');
            (!prunes).then_some(request.operation)
        };
        self.state.lock().unwrap().requests.iter().filter_map(operation).collect()
    }

    /// Counts the batches that have created entries for keys with this prefix.
    pub(super) fn batches_of(&self, prefix: &str) -> usize {
        let is_batch = |request: &&Request| {
            // A claim that is alone in its batch needs no transaction.
            matches!(request.operation, "multi" | "create2") && request.text.contains(prefix)
        };
        self.state.lock().unwrap().requests.iter().filter(is_batch).count()
    }

    /// Returns the largest number of equal requests with this operation that were in flight on one connection.
    pub(super) fn most_in_flight(&self, operation: &str) -> usize {
        let state = self.state.lock().unwrap();
        let requests = state.requests.iter().filter(|request| request.operation == operation);
        requests.map(|request| request.in_flight).max().unwrap_or(0)
    }
}

/// Relays one connection, until either side closes it.
async fn serve(
    client: TcpStream,
    server: SocketAddr,
    state: Arc<Mutex<RelayState>>,
) -> io::Result<()> {
    let server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (mut requests, mut to_client) = client.into_split();
    let (mut replies, mut to_server) = server.into_split();
    let unanswered = Mutex::new(VecDeque::<Request>::new());
    let open = watch::Sender::new(());

    let pass_requests = async {
        let mut is_first = true;
        while let Ok(frame) = read(&mut requests).await {
            let operation = if is_first { "connect" } else { operation(&frame) };
            is_first = false;
            let text = String::from_utf8_lossy(&frame[8..]).into_owned();
            let is_equal = |other: &&Request| other.operation == operation && other.text == text;
            let in_flight = 1 + unanswered.lock().unwrap().iter().filter(is_equal).count();
            let request = Request { operation, text, in_flight };
            unanswered.lock().unwrap().push_back(request.clone());
            state.lock().unwrap().requests.push(request);
            write(&mut to_server, &frame).await?;
        }
        Ok(())
    };
    let pass_replies = async {
        while let Ok(mut frame) = read(&mut replies).await {
            let is_event = frame.starts_with(&(-1_i32).to_be_bytes());
            let request = if is_event { None } else { unanswered.lock().unwrap().pop_front() };
            let interception = state.lock().unwrap().interception.clone();
            if let Some((request, (operation, text, sender))) = request.zip(interception)
                && request.operation == operation
                && request.text.contains(&text)
            {
                let (client, changed) = oneshot::channel();
                let _ = sender.send(Reply {
                    frame: frame.clone(),
                    connection: open.subscribe(),
                    client,
                });
                frame = changed.await.unwrap_or(frame);
            }
            write(&mut to_client, &frame).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = pass_requests => ended,
        ended = pass_replies => ended,
    }
}

/// Returns the name of a request's operation, whose number follows its `xid`.
fn operation(frame: &[u8]) -> &'static str {
    match i32::from_be_bytes(frame[4..8].try_into().unwrap()) {
        2 => "delete",
        4 => "getData",
        5 => "setData",
        8 => "getChildren",
        11 => "ping",
        // A release may share a transaction with the pruning of a directory. So a transaction that begins with a
        // deletion counts as a deletion.
        14 if frame[8..12] == 2_i32.to_be_bytes() => "delete",
        14 => "multi",
        15 => "create2",
        18 => "removeWatches",
        19 => "createContainer",
        103 => "getEphemerals",
        106 => "addWatch",
        _ => "another",
    }
}

async fn read(socket: &mut OwnedReadHalf) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; socket.read_u32().await? as usize];
    socket.read_exact(&mut frame).await?;
    Ok(frame)
}

async fn write(socket: &mut OwnedWriteHalf, frame: &[u8]) -> io::Result<()> {
    let length = u32::try_from(frame.len()).unwrap().to_be_bytes();
    socket.write_all(&[&length, frame].concat()).await
}
