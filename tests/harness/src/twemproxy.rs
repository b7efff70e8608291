//! twemproxy in front of a Redis server.

use std::fs;
use std::net::{SocketAddr, TcpStream};

use tempfile::TempDir;

use crate::eventually::SERVER_LIMIT;
use crate::{Child, Server, eventually, port, program};

/// A running twemproxy. It closes a connection at the first command that it does not know.
#[derive(Debug)]
pub struct Twemproxy {
    _child: Child,
    addr: SocketAddr,
    _dir: TempDir,
}

impl Twemproxy {
    /// Starts a proxy for `server`.
    ///
    /// # Panics
    ///
    /// If `nutcracker` is not installed or does not start.
    pub async fn start(server: &Server) -> Self {
        let dir = TempDir::with_prefix("twemproxy-").expect("a folder can be created");
        let (addr, file, server) = (port::free(), dir.path().join("pool.yml"), server.addr());
        let pool = format!("pool:\n  listen: {addr}\n  redis: true\n  servers:\n   - {server}:1\n");
        fs::write(&file, pool).expect("the folder is writable");
        let mut command = program("nutcracker", "nutcracker");
        command.arg("--stats-addr=127.0.0.1").arg(format!("--stats-port={}", port::free().port()));
        let child = Child::spawn(command.arg("--conf-file").arg(&file));
        let listens = async || TcpStream::connect(addr).is_ok();
        eventually("twemproxy listens", SERVER_LIMIT, listens).await;
        Self { _child: child, addr, _dir: dir }
    }

    /// Returns the URL of the proxy.
    #[must_use]
    pub fn url(&self) -> String {
        format!("redis://{}", self.addr)
    }
}
