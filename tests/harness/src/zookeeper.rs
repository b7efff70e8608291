//! Servers of ZooKeeper for one test.

use std::env;
use std::fmt::Write as _;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::eventually::{SERVER_LIMIT, settle};
use crate::program::find;
use crate::{Child, Disk, eventually, port, program};

/// Where Debian keeps the libraries of the server.
const LIBRARIES: &str = "/usr/share/java";
const JARS: [&str; 7] = [
    "zookeeper",
    "zookeeper-jute",
    "metrics-core",
    "netty-all",
    "snappy-java",
    "slf4j-api",
    "slf4j-simple",
];

/// Most servers live for a second or two, so the start of Java is most of their cost. These options save a third of it.
const JAVA_OPTIONS: [&str; 8] = [
    "-Xmx256m",
    "-XX:TieredStopAtLevel=1",
    "-XX:+UseSerialGC",
    "-XX:-UsePerfData",
    "-XX:+UnlockDiagnosticVMOptions",
    "-XX:-BytecodeVerificationRemote",
    "-Dzookeeper.jmx.log4j.disable=true",
    "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
];

/// A running ensemble, whose sessions last from 400 ms to 80 minutes, which allows [`LONG_TTL`](crate::LONG_TTL).
///
/// Its servers do not wait for the disk, unless they are started with [`ZooKeeper::FSYNC`]. On a busy disk, one `fsync`
/// can outlast the timeout of a request. A killed server loses no data even so, because the kernel has its writes.
#[derive(Debug)]
pub struct ZooKeeper {
    servers: Vec<Member>,
    dir: TempDir,
}

#[derive(Debug)]
struct Member {
    command: Command,
    child: Child,
    addr: SocketAddr,
}

impl ZooKeeper {
    /// The setting with which servers wait for the disk, as they do in production.
    pub const FSYNC: &str = "forceSync=yes";

    /// The times of `zoo_sample.cfg`. The harness has shorter ones, which hide a slow election.
    pub const SAMPLE_TIMES: &str = "tickTime=2000\ninitLimit=10\nsyncLimit=5";

    /// The setting that lifts the limit of 60 connections from one address, which all clients of a test would share.
    pub const ANY_CONNECTIONS: &str = "maxClientCnxns=0";

    /// Starts one server, or several that elect a leader.
    ///
    /// # Panics
    ///
    /// If ZooKeeper is not installed or does not start.
    pub async fn start(count: usize) -> Self {
        Self::start_with(count, "").await
    }

    /// Starts servers with further lines of `zoo.cfg`, which override the usual ones.
    ///
    /// # Panics
    ///
    /// If ZooKeeper is not installed or does not start.
    pub async fn start_with(count: usize, settings: &str) -> Self {
        Self::create(count, &[], settings).await
    }

    /// Starts one server on each of these disks, with [`FSYNC`](Self::FSYNC) and further lines of `zoo.cfg`.
    ///
    /// # Panics
    ///
    /// If ZooKeeper is not installed or does not start.
    pub async fn start_on(disks: &[Disk], settings: &str) -> Self {
        Self::create(disks.len(), disks, &format!("{}\n{settings}", Self::FSYNC)).await
    }

    pub(crate) async fn create(count: usize, disks: &[Disk], settings: &str) -> Self {
        find(&format!("{LIBRARIES}/zookeeper.jar"), "zookeeper");
        let dir = TempDir::with_prefix("zookeeper-").expect("a folder can be created");
        let mut members = String::new();
        for number in 1..=count {
            let (peers, election) = (port::free().port(), port::free().port());
            writeln!(members, "server.{number}=127.0.0.1:{peers}:{election}").expect("a string");
        }
        let mut servers = Vec::new();
        for number in 1..=count {
            let (addr, data) = (port::free(), dir.path().join(number.to_string()));
            fs::create_dir(&data).expect("the folder is writable");
            fs::write(data.join("myid"), number.to_string()).expect("the folder is writable");
            let settings = format!(
                "tickTime=200\nmaxSessionTimeout=4801000\ninitLimit=50\nsyncLimit=25\ndataDir={}\n\
                 clientPort={}\nclientPortAddress=127.0.0.1\nadmin.enableServer=false\n\
                 4lw.commands.whitelist=srvr\nforceSync=no\n{}{settings}\n",
                data.display(),
                addr.port(),
                if count > 1 { &members } else { "" }
            );
            let file = data.join("zoo.cfg");
            fs::write(&file, settings).expect("the folder is writable");
            let installed = JARS.iter().map(|jar| format!("{LIBRARIES}/{jar}.jar"));
            // `ZOOKEEPER_JARS` names the files of another version, which then take precedence.
            let jars: Vec<_> = env::var("ZOOKEEPER_JARS").into_iter().chain(installed).collect();
            let mut java = program("java", "zookeeper");
            java.args(JAVA_OPTIONS).args(["-cp", &jars.join(":")]);
            java.arg("org.apache.zookeeper.server.quorum.QuorumPeerMain").arg(file);
            if let Some(disk) = disks.get(number - 1) {
                java = disk.command(&java);
            }
            let child = Child::spawn(&java);
            servers.push(Member { command: java, child, addr });
        }
        let ensemble = Self { servers, dir };
        for server in 0..count {
            ensemble.wait_until_ready(server).await;
        }
        ensemble
    }

    async fn wait_until_ready(&self, server: usize) {
        // The first session is slow, as the server creates its files.
        let is_ready = async || {
            self.mode(server).await.is_some()
                && self.reconnect_and_close(server, 0).await.is_some_and(|granted| granted > 0)
        };
        settle("the server is ready", is_ready).await;
    }

    pub(crate) fn size(&self) -> usize {
        self.servers.len()
    }

    /// Returns the address of a server for clients.
    #[must_use]
    pub fn addr(&self, server: usize) -> SocketAddr {
        self.servers[server].addr
    }

    /// Returns the URL of all servers.
    #[must_use]
    pub fn url(&self) -> String {
        self.url_of(0..self.servers.len())
    }

    /// Returns the URL of some servers.
    #[must_use]
    pub fn url_of(&self, servers: impl IntoIterator<Item = usize>) -> String {
        let hosts: Vec<_> = servers.into_iter().map(|n| self.servers[n].addr.to_string()).collect();
        format!("zookeeper://{}", hosts.join(","))
    }

    /// Returns the number of the leader.
    ///
    /// # Panics
    ///
    /// If there is none for a while.
    pub async fn leader(&self) -> usize {
        let mut leader = None;
        settle("there is a leader", async || {
            for server in 0..self.servers.len() {
                if self.mode(server).await.as_deref() == Some("leader") {
                    leader = Some(server);
                }
            }
            leader.is_some()
        })
        .await;
        leader.expect("there is a leader")
    }

    /// Returns the mode of a server that serves clients.
    async fn mode(&self, server: usize) -> Option<String> {
        let state = timeout(Duration::from_secs(1), self.state(server)).await.ok()??;
        let mode = state.lines().find_map(|line| line.strip_prefix("Mode: "))?;
        Some(mode.to_owned())
    }

    async fn state(&self, server: usize) -> Option<String> {
        let mut stream = TcpStream::connect(self.servers[server].addr).await.ok()?;
        stream.write_all(b"srvr").await.ok()?;
        let mut reply = String::new();
        stream.read_to_string(&mut reply).await.ok()?;
        Some(reply)
    }

    /// Returns how many requests the servers have received, and how many clients are connected.
    ///
    /// # Panics
    ///
    /// If a server does not reply.
    pub async fn load(&self) -> (u64, u64) {
        let (mut requests, mut clients) = (0, 0);
        for server in 0..self.servers.len() {
            let state = self.state(server).await.expect("the server replies");
            let count = |name| {
                let value = state.lines().find_map(|line| line.strip_prefix(name));
                value.and_then(|value| value.trim().parse::<u64>().ok()).expect("the server counts")
            };
            requests += count("Received:");
            clients += count("Connections:") - 1; // without this request's own
        }
        (requests, clients)
    }

    /// Closes a session, as any client can that knows its id and its password.
    ///
    /// # Panics
    ///
    /// If no server replies.
    pub async fn close_session(&self, id: i64) {
        // The client may connect again and take its session back before it is closed.
        let is_closed = async || self.reconnect_and_close(0, id).await == Some(0);
        eventually("the session is closed", SERVER_LIMIT, is_closed).await;
    }

    /// Connects to a session, or to a new one with the id 0, and closes it. Returns its timeout, which is 0
    /// if there is no such session.
    async fn reconnect_and_close(&self, server: usize, id: i64) -> Option<u32> {
        // A server that loses its leader may never reply.
        timeout(Duration::from_secs(5), Self::exchange(self.addr(server), id)).await.ok()?
    }

    /// Opens and closes a session at the server at `addr`, and returns whether that succeeded. A majority has to write
    /// each new session down. It has no timeout.
    pub async fn accepts_a_session(addr: SocketAddr) -> bool {
        Self::exchange(addr, 0).await.is_some_and(|granted| granted > 0)
    }

    async fn exchange(addr: SocketAddr, id: i64) -> Option<u32> {
        let mut connect = Vec::new();
        connect.extend([0; 12]); // the version, and the last change that was seen
        connect.extend(10_000_i32.to_be_bytes());
        connect.extend(id.to_be_bytes());
        connect.extend(16_i32.to_be_bytes());
        connect.extend(password(id));
        connect.push(0); // not read-only
        let mut stream = TcpStream::connect(addr).await.ok()?;
        send(&mut stream, &connect).await.ok()?;
        let mut reply = vec![0; stream.read_u32().await.ok()?.try_into().ok()?];
        stream.read_exact(&mut reply).await.ok()?;
        let granted = reply[4..].first_chunk().copied().map(u32::from_be_bytes)?;
        // The server drops what it receives before it has replied. It ends the connection with the session.
        let close = [1_i32.to_be_bytes(), (-11_i32).to_be_bytes()].concat();
        let _ = send(&mut stream, &close).await;
        let _ = stream.read_to_end(&mut Vec::new()).await;
        Some(granted)
    }

    /// Stops the process of a server with `SIGSTOP`.
    pub fn pause(&self, server: usize) {
        self.servers[server].child.pause();
    }

    /// Continues the process of a server.
    pub fn resume(&self, server: usize) {
        self.servers[server].child.resume();
    }

    /// Kills a server.
    pub fn kill(&self, server: usize) {
        self.servers[server].child.kill();
    }

    /// Ends a server with `SIGTERM`, as `zkServer.sh stop` does, and waits for its end.
    ///
    /// # Panics
    ///
    /// If it is not running, or does not end.
    pub async fn shut_down(&self, server: usize) {
        self.servers[server].child.send(Signal::TERM);
        self.servers[server].child.exited(SERVER_LIMIT).await;
    }

    /// Overrides a line of `zoo.cfg` for the next start of a server.
    ///
    /// # Panics
    ///
    /// If the file cannot be changed.
    pub fn configure(&self, server: usize, setting: &str) {
        let file = self.dir.path().join(format!("{}/zoo.cfg", server + 1));
        let settings = fs::read_to_string(&file).expect("the file is readable");
        fs::write(file, format!("{settings}{setting}\n")).expect("the file is writable");
    }

    /// Deletes the data of a killed server.
    ///
    /// # Panics
    ///
    /// If it has none.
    pub fn erase(&self, server: usize) {
        let data = self.dir.path().join(format!("{}/version-2", server + 1));
        fs::remove_dir_all(data).expect("the server has data");
    }

    /// Starts a killed server again, with its data.
    ///
    /// # Panics
    ///
    /// If it does not start.
    pub async fn restart(&mut self, server: usize) {
        let member = &mut self.servers[server];
        member.child = Child::spawn(&member.command);
        self.wait_until_ready(server).await;
    }
}

async fn send(stream: &mut TcpStream, request: &[u8]) -> io::Result<()> {
    stream.write_u32(request.len().try_into().expect("it is short")).await?;
    stream.write_all(request).await
}

/// Returns the password of a session, which servers derive from its id with the generator of Java.
fn password(id: i64) -> Vec<u8> {
    const FACTOR: u64 = 0x5_DEEC_E66D;
    const MASK: u64 = (1 << 48) - 1;
    let mut state = (id.cast_unsigned() ^ 0xB341_5C00 ^ FACTOR) & MASK;
    let next = || {
        state = state.wrapping_mul(FACTOR).wrapping_add(0xB) & MASK;
        let [.., a, b, c, d, _, _] = state.to_be_bytes();
        [d, c, b, a]
    };
    std::iter::repeat_with(next).take(4).flatten().collect()
}
