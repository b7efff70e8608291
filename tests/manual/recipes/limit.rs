//! The limit for each tenant, with two instances in processes of their own.

use std::env;
use std::time::Duration;

use axum::Router;
use axum::routing::post;
use harness::{Child, Server, eventually};
use lock_runtime::LockManager;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::export;
use super::shop::Shop;

const LIMIT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn responds_429_to_the_fourth_export_of_a_tenant() {
    if let Ok(url) = env::var("EXPORT_STORE") {
        return serve_endless_exports(&url).await;
    }
    let redis = Server::start().await;
    let locks = LockManager::builder().key_prefix("").connect(redis.url()).await.unwrap();
    let ((_first, a), (_second, b)) = tokio::join!(start(&redis), start(&redis));
    let mut running = vec![send(&a, "acme").await, send(&b, "acme").await, send(&a, "acme").await];
    await_holders(&locks, "export:acme", 3).await;

    for instance in [&a, &b] {
        assert_eq!(status(send(instance, "acme").await).await, "HTTP/1.1 429 Too Many Requests");
    }

    running.push(send(&a, "other").await);
    await_holders(&locks, "export:other", 1).await;
    drop(running.remove(0));
    await_holders(&locks, "export:acme", 2).await;
    running.push(send(&b, "acme").await);
    await_holders(&locks, "export:acme", 3).await;

    redis.kill();
    assert_eq!(status(send(&a, "acme").await).await, "HTTP/1.1 503 Service Unavailable");
}

async fn serve_endless_exports(url: &str) {
    LockManager::builder().key_prefix("").connect(url).await.unwrap().install();
    let routes = Router::new().route("/{tenant}", post(export)).with_state(Shop::default());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    println!("listening on {}", listener.local_addr().unwrap());
    axum::serve(listener, routes).await.unwrap();
}

/// Starts an instance, and returns it with its address.
async fn start(redis: &Server) -> (Child, String) {
    let instance = Child::this_test(&[("EXPORT_STORE", &redis.url())]);
    let line = instance.line_matching("listening on ", LIMIT).await;
    (instance, line.rsplit(' ').next().unwrap().to_owned())
}

async fn send(address: &str, tenant: &str) -> TcpStream {
    let mut client = TcpStream::connect(address).await.unwrap();
    let request = format!("POST /{tenant} HTTP/1.1\r\nHost: test\r\nContent-Length: 0\r\n\r\n");
    client.write_all(request.as_bytes()).await.unwrap();
    client
}

async fn status(client: TcpStream) -> String {
    let mut lines = BufReader::new(client).lines();
    timeout(LIMIT, lines.next_line()).await.unwrap().unwrap().unwrap()
}

async fn await_holders(locks: &LockManager, key: &str, count: usize) {
    eventually(&format!("{key} has {count} holders"), LIMIT, async || {
        locks.inspect(key).await.unwrap().is_some_and(|lock| lock.members.unwrap().len() == count)
    })
    .await;
}
