//! Web servers on real sockets, and a client that can leave at any time.

use std::net::SocketAddr;

use actix_web::web::ServiceConfig;
use actix_web::{App, HttpServer};
use axum::Router;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

pub(crate) async fn serve_axum(routes: Router) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(axum::serve(listener, routes).into_future());
    address
}

pub(crate) fn serve_actix(
    routes: impl Fn(&mut ServiceConfig) + Clone + Send + 'static,
) -> SocketAddr {
    let server = HttpServer::new(move || App::new().configure(&routes));
    let server = server.workers(1).disable_signals().bind("127.0.0.1:0").unwrap();
    let address = server.addrs()[0];
    tokio::spawn(server.run());
    address
}

/// Sends `POST /`.
pub(crate) async fn request(address: SocketAddr) -> TcpStream {
    let mut client = TcpStream::connect(address).await.unwrap();
    client.write_all(b"POST / HTTP/1.1\r\nHost: test\r\nContent-Length: 0\r\n\r\n").await.unwrap();
    client
}

/// Returns whether `text` arrives before the end of the connection.
pub(crate) async fn receives(client: &mut TcpStream, text: &str) -> bool {
    let mut received = Vec::new();
    while !received.ends_with(text.as_bytes()) {
        let Ok(byte) = client.read_u8().await else { return false };
        received.push(byte);
    }
    true
}

/// Ends a connection as a proxy does when it gives up.
pub(crate) fn reset(client: TcpStream) {
    client.set_zero_linger().unwrap();
    drop(client);
}
