//! The service with a worker in several processes, each standing in for a machine.

use std::io::Write as _;
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use harness::{Child, Server, Signal, eventually};
use lock_runtime::LockManager;
use reqwest::StatusCode;

use crate::support::{self, LIMIT, end};

/// Longer than [`LIMIT`], so a process that ends in time has not waited for it.
const NEVER: &str = "600";

async fn start(redis: &Server, name: &str, shutdown_seconds: &str) -> (Child, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_leader"));
    command.args([name, "--redis-url", &redis.url(), "--shutdown-seconds", shutdown_seconds]);
    support::start(&command).await
}

async fn await_waiters(locks: &LockManager, count: usize) {
    eventually("the machines stand by", LIMIT, async || {
        locks.inspect("leader").await.unwrap().is_some_and(|lock| lock.waiters.len() == count)
    })
    .await;
}

/// Sends the first half of a request. The server then waits for the rest, also during its shutdown.
async fn stall(url: &str) -> TcpStream {
    let mut client = TcpStream::connect(url.trim_start_matches("http://")).unwrap();
    client.write_all(b"GET /ready HTTP/1.1\r\n").unwrap();
    // Connections are accepted in order, so the server knows the first one when this has its response.
    assert_eq!(reqwest::get(format!("{url}/ready")).await.unwrap().status(), StatusCode::OK);
    client
}

#[tokio::test]
async fn elects_another_leader_when_the_first_one_ends() {
    let redis = Server::start().await;
    let locks = LockManager::builder().key_prefix("lock:").connect(redis.url()).await.unwrap();
    let (first, url) = start(&redis, "first", NEVER).await;
    first.line_matching("first leads", LIMIT).await;
    let (standby, _) = start(&redis, "standby", NEVER).await;
    await_waiters(&locks, 1).await;
    let (second, _) = start(&redis, "second", NEVER).await;
    await_waiters(&locks, 2).await;
    end(&standby, Signal::TERM).await;
    first.line_matching("has finished task 1", LIMIT).await;
    assert!(!second.lines().concat().contains("leads"), "{:?}", second.lines());
    let client = stall(&url).await;

    first.send(Signal::TERM);

    // Sooner than the end of a lease of 10 s, and while the first process still waits for its client.
    second.line_matching("second leads", Duration::from_secs(5)).await;
    drop(client);
    assert!(first.exited(LIMIT).await.success());
}

#[tokio::test]
async fn stands_again_after_losing_the_lock() {
    let mut redis = Server::start().await;
    let locks = LockManager::builder().key_prefix("lock:").connect(redis.url()).await.unwrap();
    let (machine, _) = start(&redis, "first", NEVER).await;
    machine.line_matching("first leads", LIMIT).await;

    redis.restart().await;

    machine.line_matching("does not lead", LIMIT).await;
    await_waiters(&locks, 0).await;
}

#[tokio::test]
async fn ends_an_endless_stream_at_sigterm() {
    let redis = Server::start().await;
    let (machine, url) = start(&redis, "first", NEVER).await;
    let mut events = reqwest::get(format!("{url}/events")).await.unwrap();
    assert!(events.chunk().await.unwrap().is_some());

    end(&machine, Signal::TERM).await;

    // A response that was cut off would be an error.
    events.text().await.unwrap();
}

#[tokio::test]
async fn exits_at_the_limit_although_a_client_stalls() {
    let redis = Server::start().await;
    let (machine, url) = start(&redis, "first", "1").await;
    let _client = stall(&url).await;
    end(&machine, Signal::TERM).await;
}

#[tokio::test]
async fn logs_the_digits_that_begin_its_tokens() {
    let redis = Server::start().await;
    let (service, _) = start(&redis, "first", NEVER).await;
    service.line_matching("first leads", LIMIT).await;

    let locks = LockManager::builder().key_prefix("lock:").connect(redis.url()).await.unwrap();
    let token = locks.holder("leader").await.unwrap().unwrap().token;
    let line = service.line_matching("the tokens of this process", LIMIT).await;
    assert!(line.contains(&token[..12]), "{line}");
}
