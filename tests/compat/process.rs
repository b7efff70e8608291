//! A running `peer`, of either version.

use std::env;
use std::process::Stdio;
use std::time::Duration;

use every_store::Backend;
use harness::Layout;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

const LIMIT: Duration = Duration::from_secs(60);

/// Starts a store on which peers may use `once` with the default settings.
pub(crate) async fn start_store<B: Backend>() -> B {
    let store = B::start().await;
    if matches!(store.servers().layout(), Layout::Redis | Layout::Sentinel | Layout::Cluster) {
        harness::run_on_all(store.servers().redis(), "CONFIG SET appendonly yes").await;
    }
    store
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Version {
    Released,
    Current,
    /// The current version, with the commands of `shapes_peer.rs`.
    Shapes,
    /// The release, with the commands of `shapes_peer.rs`.
    ReleasedShapes,
    /// The current version, with the commands of `job_peer.rs`.
    Jobs,
    /// The release, with the commands of `job_peer.rs`.
    ReleasedJobs,
}

/// A connected process, killed on drop.
#[derive(Debug)]
pub(crate) struct Peer {
    version: Version,
    child: Child,
    replies: Lines<BufReader<ChildStdout>>,
    last_command: String,
    /// How long a reply may take.
    pub(crate) limit: Duration,
}

impl Version {
    pub(crate) async fn connect(self, url: &str) -> Peer {
        let mut command = Command::new(match self {
            Self::Released => env::var("RELEASED_PEER").expect("`.ci/compat` names the program"),
            Self::ReleasedShapes => env::var("RELEASED_SHAPES_PEER").unwrap(),
            Self::ReleasedJobs => env::var("RELEASED_JOB_PEER").unwrap(),
            Self::Jobs => env!("CARGO_BIN_EXE_job_peer").to_owned(),
            Self::Current => env!("CARGO_BIN_EXE_peer").to_owned(),
            Self::Shapes => env!("CARGO_BIN_EXE_shapes_peer").to_owned(),
        });
        command.arg(url).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().unwrap();
        let replies = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut peer =
            Peer { version: self, child, replies, last_command: url.to_owned(), limit: LIMIT };
        peer.expect("connected").await;
        peer
    }

    pub(crate) async fn connect_many<const N: usize>(self, url: &str) -> [Peer; N] {
        let mut peers = Vec::new();
        for _ in 0..N {
            peers.push(self.connect(url).await);
        }
        peers.try_into().unwrap()
    }
}

impl Peer {
    /// Sends a command without waiting for its reply.
    pub(crate) async fn send(&mut self, command: &str) {
        self.last_command = format!("{command}\n");
        self.child.stdin.as_mut().unwrap().write_all(self.last_command.as_bytes()).await.unwrap();
    }

    /// Checks the next reply.
    pub(crate) async fn expect(&mut self, reply: &str) {
        assert_eq!(self.reply().await, reply, "{:?}: {}", self.version, self.last_command);
    }

    /// Sends a command and checks its reply.
    pub(crate) async fn check(&mut self, command: &str, reply: &str) {
        self.send(command).await;
        self.expect(reply).await;
    }

    /// Sends a command and returns its reply, which must not be an error.
    pub(crate) async fn query(&mut self, command: &str) -> String {
        self.send(command).await;
        let reply = self.reply().await;
        assert!(!reply.starts_with("error"), "{:?}: {command}: {reply}", self.version);
        reply
    }

    /// Waits until a lock has this many waiters.
    pub(crate) async fn until_queued(&mut self, key: &str, waiters: usize) {
        harness::eventually("the waiter is queued", LIMIT, async || {
            self.query(&format!("waiters {key}")).await == waiters.to_string()
        })
        .await;
    }

    /// Checks that the last command has no reply yet.
    pub(crate) async fn expect_waiting(&mut self) {
        let reply = timeout(Duration::from_millis(100), self.replies.next_line()).await;
        assert!(reply.is_err(), "{:?}: {}: {reply:?}", self.version, self.last_command);
    }

    pub(crate) async fn fence(&mut self, key: &str) -> u64 {
        self.query(&format!("fence {key}")).await.parse().unwrap()
    }

    pub(crate) async fn reply(&mut self) -> String {
        match timeout(self.limit, self.replies.next_line()).await {
            Ok(Ok(Some(reply))) => reply,
            other => panic!("{:?}: no reply to {}: {other:?}", self.version, self.last_command),
        }
    }
}
