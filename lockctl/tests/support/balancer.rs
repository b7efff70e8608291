//! A TCP balancer in front of Redis servers.

use std::io;
use std::net::SocketAddr;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy};
use tokio::net::{TcpListener, TcpStream};

/// Passes each new connection to the next of `servers`, with its requests changed by `rewrite`. Returns its address.
pub(crate) async fn balancer(servers: Vec<SocketAddr>, rewrite: fn(&str) -> String) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        for server in servers.into_iter().cycle() {
            let (client, _) = listener.accept().await.unwrap();
            tokio::spawn(relay(client, server, rewrite));
        }
    });
    address
}

async fn relay(
    mut client: TcpStream,
    server: SocketAddr,
    rewrite: fn(&str) -> String,
) -> io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    let ((mut from_client, mut to_client), (mut from_server, mut to_server)) =
        (client.split(), server.split());
    let requests = async {
        let mut buffer = vec![0; 1 << 16];
        while let length @ 1.. = from_client.read(&mut buffer).await? {
            let request = rewrite(&String::from_utf8_lossy(&buffer[..length]));
            to_server.write_all(request.as_bytes()).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = requests => ended,
        ended = copy(&mut from_server, &mut to_client) => ended.map(drop),
    }
}
