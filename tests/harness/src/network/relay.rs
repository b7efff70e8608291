//! [`Relay`]: puts a server that listens only on the loopback address behind a node.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::{iter, thread};

use super::Node;

/// Forwards the connections to a port of a node, and records what arrives.
///
/// A [`Proxy`](crate::Proxy) that holds bytes back has already acknowledged them. When this node is cut off, the bytes
/// stay in the client's kernel, which retransmits them as it would in a real partition.
#[derive(Debug)]
pub struct Relay {
    addr: SocketAddr,
    connections: Arc<Connections>,
}

type Connections = Mutex<Vec<Connection>>;

#[derive(Debug)]
struct Connection {
    client: TcpStream,
    /// Stored here because `client.peer_addr()` fails once the client has reset the connection.
    client_port: u16,
    received: Vec<u8>,
}

impl Relay {
    /// Starts a relay from a free port of `node` to `target`.
    ///
    /// # Panics
    ///
    /// If no port or thread is available.
    pub async fn start(node: &Node, target: SocketAddr) -> Self {
        let ip = node.ip();
        // A socket stays in the namespace in which it was created, whichever thread uses it.
        let listener = node.run(move || async move { TcpListener::bind((ip, 0)) }).await;
        let listener = listener.expect("the node has a free port");
        let addr = listener.local_addr().expect("a listener has an address");
        let connections = Arc::default();
        let shared = Arc::downgrade(&connections);
        thread::spawn(move || {
            let clients = iter::repeat_with(|| listener.accept()).flatten();
            for (client, peer) in clients.take_while(|_| shared.strong_count() > 0) {
                forward(client, peer.port(), target, &shared)
                    .expect("the target accepts connections");
            }
        });
        Self { addr, connections }
    }

    /// Returns the address that it listens on.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Returns the bytes that have arrived on each connection, in the order in which the connections were opened.
    #[must_use]
    pub fn received(&self) -> Vec<Vec<u8>> {
        let connections = self.connections.lock().unwrap_or_else(PoisonError::into_inner);
        connections.iter().map(|connection| connection.received.clone()).collect()
    }

    /// Returns the source port of a connection. `connection` is an index into [`received`](Self::received).
    #[must_use]
    pub fn client_port(&self, connection: usize) -> u16 {
        self.connections.lock().unwrap_or_else(PoisonError::into_inner)[connection].client_port
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        let connections = std::mem::take(&mut self.connections);
        for connection in connections.lock().unwrap_or_else(PoisonError::into_inner).iter() {
            let _ = connection.client.shutdown(Shutdown::Both);
        }
        drop(connections);
        // Wakes the thread that accepts, so that it ends.
        let _ = TcpStream::connect_timeout(&self.addr, std::time::Duration::from_millis(100));
    }
}

/// Copies the bytes of one connection in both directions, each on a thread.
fn forward(
    mut client: TcpStream,
    client_port: u16,
    target: SocketAddr,
    all: &Weak<Connections>,
) -> io::Result<()> {
    let Some(connections) = all.upgrade() else { return Ok(()) };
    let mut server = TcpStream::connect(target)?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let mut connections = connections.lock().unwrap_or_else(PoisonError::into_inner);
    let number = connections.len();
    connections.push(Connection { client: client.try_clone()?, client_port, received: Vec::new() });
    let (mut from_server, mut to_client) = (server.try_clone()?, client.try_clone()?);
    thread::spawn(move || {
        let _ = io::copy(&mut from_server, &mut to_client);
        // Shut down only the write half, so that the other thread can record bytes that arrive after the server closes.
        let _ = to_client.shutdown(Shutdown::Write);
    });
    let all = Weak::clone(all);
    thread::spawn(move || {
        let mut buffer = [0; 4_096];
        while let Ok(count @ 1..) = client.read(&mut buffer) {
            if let Some(all) = all.upgrade() {
                let mut all = all.lock().unwrap_or_else(PoisonError::into_inner);
                all[number].received.extend(&buffer[..count]);
            }
            if server.write_all(&buffer[..count]).is_err() {
                break;
            }
        }
        let _ = server.shutdown(Shutdown::Both);
    });
    Ok(())
}
