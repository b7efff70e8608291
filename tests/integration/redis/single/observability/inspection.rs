//! Listing locks and inspecting their holders and waiters, in a database that also holds the data
//! of the application.

use harness::{Proxy, Server, run};
use redis::AsyncTypedCommands as _;

use crate::support::{setup, unprefixed};

#[tokio::test]
async fn lists_locks_without_reading_other_data() {
    let (server, locks, mut redis) = setup().await;
    for command in ["SET text private", "HSET hash a b", "EXPIRE hash 600"] {
        run(&mut redis, command).await;
    }
    let (_guard, log) = (locks.lock("k").await.unwrap(), server.log());
    assert_eq!(locks.list("").await.unwrap().len(), 1);
    log.settle().await;
    // Only these two commands leave the idle time of a key as it is.
    for entry in [log.commands_on("text"), log.commands_on("hash")].concat() {
        assert!(entry.is("TYPE") || entry.is("PTTL"), "{entry:?}");
    }
}

#[tokio::test]
async fn fetches_only_the_beginning_of_a_large_value() {
    let server = Server::start().await;
    let (proxy, mut redis) = (Proxy::start(server.addr()), server.connection().await);
    redis.set("large", "x".repeat(5 << 20)).await.unwrap();
    for permissions in ["+@all", "+@all -getrange"] {
        run(&mut redis, &format!("ACL SETUSER app on >pass ~* {permissions}")).await;
        let locks = unprefixed().connect(proxy.url_as("app", "pass")).await.unwrap();
        let holder = locks.holder("large").await.unwrap().unwrap();
        assert!(holder.token.starts_with("xxx") && holder.expires_in.is_none());
        assert!(proxy.sent_by_server() < 100_000, "{}", proxy.sent_by_server());
        assert_eq!(locks.holder("free").await.unwrap(), None);
    }
}

#[tokio::test]
async fn finds_no_waiters_in_a_queue_of_the_application() {
    let (_server, locks, mut redis) = setup().await;
    redis.zadd("{mail}:queue", b"\xff", 1).await.unwrap();
    redis.lpush("{sms}:queue", "job").await.unwrap();
    for key in ["mail", "sms"] {
        let _guard = locks.lock(key).await.unwrap();
        assert_eq!(locks.inspect(key).await.unwrap().unwrap().waiters.len(), 0);
    }
}
