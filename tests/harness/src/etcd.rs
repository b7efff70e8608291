//! A cluster of etcd for one test.

use std::net::SocketAddr;
use std::process::Command;

use futures_util::future::join_all;
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::eventually::{SERVER_LIMIT, settle};
use crate::sockets::count_connections;
use crate::{Certificates, Child, Disk, eventually, port, program};

const READY: &str = "ready to serve client requests";

/// The members of a running cluster.
///
/// They do not wait for the disk, unless they are started with [`Etcd::FSYNC`]. On a busy disk, one `fsync` can outlast
/// the timeout of a request, and start an election. A killed member loses no data even so, because the kernel has its
/// writes (since etcd 3.4.16).
#[derive(Debug)]
pub struct Etcd {
    members: Vec<Member>,
    dir: TempDir,
    certificates: Option<Certificates>,
    settings: Vec<String>,
    /// One for each member, or none.
    disks: Vec<Disk>,
}

#[derive(Debug)]
struct Member {
    child: Child,
    clients: SocketAddr,
    peers: SocketAddr,
}

impl Etcd {
    /// The setting with which members wait for the disk, as they do in production.
    pub const FSYNC: &str = "--unsafe-no-fsync=false";

    /// The setting with which a login costs as much as in production: about a tenth of a second of a core.
    pub const DEFAULT_BCRYPT_COST: &str = "--bcrypt-cost=10";

    /// The setting without which a member of etcd 3.4 begins an election after each stall.
    pub const PRE_VOTE: &str = "--pre-vote";

    /// Starts three members on free ports.
    ///
    /// # Panics
    ///
    /// If etcd is not installed or does not start.
    pub async fn start() -> Self {
        Self::create(3, &[], None, &[]).await
    }

    /// Starts three members with further settings, such as `--quota-backend-bytes=16777216`.
    ///
    /// # Panics
    ///
    /// If etcd is not installed or does not start.
    pub async fn start_with(settings: &[&str]) -> Self {
        Self::create(3, &[], None, settings).await
    }

    /// Starts one member whose clients have to use TLS.
    ///
    /// # Panics
    ///
    /// If etcd is not installed or does not start.
    pub async fn start_with_tls(certificates: &Certificates) -> Self {
        Self::create(1, &[], Some(certificates.clone()), &[]).await
    }

    /// Starts one member whose clients have to present a certificate.
    ///
    /// # Panics
    ///
    /// If etcd is not installed or does not start.
    pub async fn start_with_client_certificates(certificates: &Certificates) -> Self {
        let authority = format!("--trusted-ca-file={}", certificates.authority().display());
        Self::create(1, &[], Some(certificates.clone()), &["--client-cert-auth", &authority]).await
    }

    /// Starts a cluster of one member, with further settings.
    ///
    /// # Panics
    ///
    /// If etcd is not installed or does not start.
    pub async fn start_alone(settings: &[&str]) -> Self {
        Self::create(1, &[], None, settings).await
    }

    /// Starts one member on each of these disks, with [`FSYNC`](Self::FSYNC) and further settings.
    ///
    /// # Panics
    ///
    /// If etcd is not installed or does not start.
    pub async fn start_on(disks: &[Disk], settings: &[&str]) -> Self {
        Self::create(disks.len(), disks, None, &[&[Self::FSYNC], settings].concat()).await
    }

    pub(crate) async fn create(
        count: usize,
        disks: &[Disk],
        certificates: Option<Certificates>,
        settings: &[&str],
    ) -> Self {
        let dir = TempDir::with_prefix("etcd-").expect("a folder can be created");
        let addresses: Vec<_> = (0..count).map(|_| (port::free(), port::free())).collect();
        let settings = settings.iter().map(|setting| (*setting).to_owned()).collect();
        let mut cluster =
            Self { members: Vec::new(), dir, certificates, settings, disks: disks.to_vec() };
        for number in 0..addresses.len() {
            let (clients, peers) = addresses[number];
            let child = cluster.run(number, &addresses);
            cluster.members.push(Member { child, clients, peers });
        }
        let ready =
            cluster.members.iter().map(|member| member.child.line_matching(READY, SERVER_LIMIT));
        join_all(ready).await;
        cluster
    }

    fn run(&self, number: usize, addresses: &[(SocketAddr, SocketAddr)]) -> Child {
        let (clients, peers) = addresses[number];
        let all = addresses.iter().enumerate();
        let all: Vec<_> = all.map(|(n, (_, peers))| format!("m{n}=http://{peers}")).collect();
        let mut command = program("etcd", "etcd-server");
        command.current_dir(self.dir.path());
        command.args(["--name", &format!("m{number}"), "--data-dir", &format!("m{number}")]);
        // Versions before 3.4 would reject these two as flags. etcd refuses a setting that comes both as a flag and
        // from the environment.
        if !self.settings.iter().any(|setting| setting == Self::DEFAULT_BCRYPT_COST) {
            command.env("ETCD_BCRYPT_COST", "4");
        }
        if !self.settings.iter().any(|setting| setting == Self::FSYNC) {
            command.env("ETCD_UNSAFE_NO_FSYNC", "true");
        }
        let mut protocol = "http";
        if let Some(certificates) = &self.certificates {
            protocol = "https";
            command.arg("--cert-file").arg(certificates.file("server.pem"));
            command.arg("--key-file").arg(certificates.file("server.key"));
        }
        command.args(["--listen-client-urls", &format!("{protocol}://{clients}")]);
        command.args(["--advertise-client-urls", &format!("{protocol}://{clients}")]);
        command.args(["--listen-peer-urls", &format!("http://{peers}")]);
        command.args(["--initial-advertise-peer-urls", &format!("http://{peers}")]);
        command.args(["--initial-cluster", &all.join(",")]);
        if let Some(disk) = self.disks.get(number) {
            command = disk.command(&command);
        }
        Child::spawn(command.args(&self.settings))
    }

    pub(crate) fn size(&self) -> usize {
        self.members.len()
    }

    /// Returns the address of a member for clients.
    #[must_use]
    pub fn addr(&self, member: usize) -> SocketAddr {
        self.members[member].clients
    }

    /// Demands logins: `root:secret`, or `app:pw` for the keys below `lock-runtime/`. Returns the URL of `app`.
    #[must_use]
    pub fn enable_logins(&self) -> String {
        for command in [
            "user add root:secret",
            "user grant-role root root",
            "role add app",
            "role grant-permission app --prefix=true readwrite lock-runtime/",
            "user add app:pw",
            "user grant-role app app",
            "auth enable",
        ] {
            self.ctl(&command.split(' ').collect::<Vec<_>>());
        }
        self.url().replace("://", "://app:pw@")
    }

    /// Starts `etcd grpc-proxy` in front of the first member, and returns its process and its URL.
    pub async fn grpc_proxy(&self) -> (Child, String) {
        let (addr, mut command) = (port::free(), program("etcd", "etcd-server"));
        command.current_dir(self.dir.path()).args(["grpc-proxy", "start"]);
        command.arg(format!("--endpoints={}", self.addr(0))).arg(format!("--listen-addr={addr}"));
        let child = Child::spawn(command.arg(format!("--advertise-client-url={addr}")));
        eventually("the proxy listens", SERVER_LIMIT, async || {
            TcpStream::connect(addr).await.is_ok()
        })
        .await;
        (child, format!("etcd://{addr}"))
    }

    /// Returns the URL of all members.
    #[must_use]
    pub fn url(&self) -> String {
        self.url_of(0..self.members.len())
    }

    /// Returns the URL of some members.
    #[must_use]
    pub fn url_of(&self, members: impl IntoIterator<Item = usize>) -> String {
        let hosts = members.into_iter().map(|member| self.members[member].clients.to_string());
        let scheme = if self.certificates.is_some() { "etcds" } else { "etcd" };
        format!("{scheme}://{}", hosts.collect::<Vec<_>>().join(","))
    }

    /// Returns an `etcdctl` command for all members, with limits that a busy machine keeps.
    #[must_use]
    pub fn ctl_command(&self) -> Command {
        let mut ctl = etcdctl(&self.url().replace("etcd://", ""));
        ctl.args(["--dial-timeout=30s", "--command-timeout=30s"]);
        ctl
    }

    /// Runs `etcdctl` on all members, and returns its output.
    ///
    /// # Panics
    ///
    /// If the command fails.
    #[expect(clippy::must_use_candidate, reason = "some commands have no output")]
    pub fn ctl(&self, args: &[&str]) -> String {
        let output = self.ctl_command().args(args).output().expect("`etcdctl` can be run");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.success(), "{args:?}: {text}{output:?}");
        text
    }

    /// Returns how many messages the members have received from clients, and how many connections they have.
    ///
    /// # Panics
    ///
    /// If a member does not reply, or `ss` fails.
    pub async fn load(&self) -> (u64, u64) {
        let messages = self.metric("grpc_server_msg_received_total").await;
        let connections: usize =
            self.members.iter().map(|member| count_connections(member.clients.port())).sum();
        (messages, connections as u64)
    }

    /// Returns the sum of a metric over all members and labels.
    ///
    /// # Panics
    ///
    /// If a member does not reply.
    pub async fn metric(&self, name: &str) -> u64 {
        let mut sum = 0;
        for member in &self.members {
            let mut stream = TcpStream::connect(member.clients).await.unwrap_or_else(|error| {
                panic!("a member has ended ({error}):\n{}", member.child.lines().join("\n"))
            });
            stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await.expect("the member reads");
            let mut reply = String::new();
            stream.read_to_string(&mut reply).await.expect("the member replies");
            let series = reply.lines().filter(|line| line.starts_with(name));
            sum +=
                series.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum::<u64>();
        }
        sum
    }

    /// Writes the key `probe` through the HTTP gateway of the member at `addr`, and returns whether that succeeded. It
    /// has no timeout.
    pub async fn accepts_a_write(addr: SocketAddr) -> bool {
        let put = r#"{"key":"cHJvYmU="}"#; // in Base64
        let request =
            format!("POST /v3/kv/put HTTP/1.0\r\nContent-Length: {}\r\n\r\n{put}", put.len());
        let Ok(mut stream) = TcpStream::connect(addr).await else { return false };
        let mut reply = String::new();
        stream.write_all(request.as_bytes()).await.is_ok()
            && stream.read_to_string(&mut reply).await.is_ok()
            && reply.starts_with("HTTP/1.0 200")
    }

    /// Returns the number of the leader.
    ///
    /// # Panics
    ///
    /// If there is none for a while.
    pub async fn leader(&self) -> usize {
        let mut leader = None;
        settle("there is a leader", async || {
            leader = (0..self.members.len()).find(|member| self.is_leader(*member));
            leader.is_some()
        })
        .await;
        leader.expect("there is a leader")
    }

    fn is_leader(&self, member: usize) -> bool {
        let mut ctl = etcdctl(&self.members[member].clients.to_string());
        let output = ctl
            .args(["--command-timeout=1s", "endpoint", "status"])
            .output()
            .expect("`etcdctl` can be run");
        // Endpoint, id, version, size, whether it is the leader, …
        String::from_utf8_lossy(&output.stdout).split(", ").nth(4) == Some("true")
    }

    /// Stops the process of a member with `SIGSTOP`.
    pub fn pause(&self, member: usize) {
        self.members[member].child.pause();
    }

    /// Continues the process of a member.
    pub fn resume(&self, member: usize) {
        self.members[member].child.resume();
    }

    /// Kills a member.
    pub fn kill(&self, member: usize) {
        self.members[member].child.kill();
    }

    /// Ends a member with `SIGTERM`, as a service manager does, and waits for its end.
    ///
    /// # Panics
    ///
    /// If it is not running, or does not end within two minutes.
    pub async fn shut_down(&self, member: usize) {
        self.members[member].child.send(Signal::TERM);
        self.members[member].child.exited(SERVER_LIMIT).await;
    }

    /// Starts a killed member again, with its data.
    ///
    /// # Panics
    ///
    /// If it does not start.
    pub async fn restart(&mut self, member: usize) {
        let addresses: Vec<_> =
            self.members.iter().map(|member| (member.clients, member.peers)).collect();
        self.members[member].child = self.run(member, &addresses);
        self.members[member].child.line_matching(READY, SERVER_LIMIT).await;
    }
}

fn etcdctl(hosts: &str) -> Command {
    let mut ctl = program("etcdctl", "etcd-client");
    ctl.env("ETCDCTL_API", "3").args(["--endpoints", hosts]);
    ctl
}
