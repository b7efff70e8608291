//! Invalid lists of servers.

use std::time::Instant;

use harness::Server;
use lock_runtime::LockError;
use redis::AsyncTypedCommands as _;

use crate::support::{Group, PATIENCE, RENEWED_TTL, SHORTLY, connect, unprefixed};

#[tokio::test]
async fn rejects_lists_without_a_clear_majority() {
    for (url, text) in [
        ("redlock://", "host"),
        ("redlock://:sesame@a", "at least 3; the URL names 1"),
        ("redlock://:sesame@a,b", "at least 3; the URL names 2"),
        ("redlock://:sesame@a,b,c,d", "an odd number of servers, at least 3; the URL names 4"),
        ("redlock://:sesame@a,b,a", "redis://a:6379/0 is named twice"),
        ("redlock://:sesame@a:1,b:2,a:1", "redis://a:1/0 is named twice"),
        ("redlock://:sesame@a,b,c:x", "cannot be used"),
        ("redlock://:sesame@a,,c", "an empty host"),
        ("redlock://:sesame@a,b,c/x", "database"),
    ] {
        let began = Instant::now();
        let error = unprefixed().connect(url).await.unwrap_err();
        assert!(began.elapsed() < SHORTLY, "{url}");
        assert!(matches!(error, LockError::NotConfigured { .. }), "{url}: {error}");
        let shown = format!("{error} {error:?}");
        assert!(shown.contains(text) && !shown.contains("sesame"), "{url}: {error}");
    }
}

#[tokio::test]
async fn uses_the_password_and_database_for_all_servers() {
    let group =
        Group::start_with((0..3).map(|_| Server::builder().durable().password("sesame"))).await;
    let hosts: Vec<_> = group.servers.iter().map(|server| server.addr().to_string()).collect();
    let hosts = hosts.join(",");
    let locks = connect(format!("redlock://:sesame@{hosts}/3")).await;
    // In this database, the servers have to be older than the ttl.
    let _guard = locks.lock("k").ttl(RENEWED_TTL).wait(PATIENCE).await.unwrap();
    // A majority grants the lock, so one server may not have voted.
    let mut votes = 0;
    for server in &group.servers {
        let has_key = async |database: u8| -> bool {
            let client = redis::Client::open(format!("{}/{database}", server.url())).unwrap();
            client.get_multiplexed_async_connection().await.unwrap().exists("k").await.unwrap()
        };
        votes += u8::from(has_key(3).await);
        assert!(!has_key(0).await);
    }
    assert!(votes >= 2, "{votes}");

    let error = unprefixed().connect(format!("redlock://:guessed@{hosts}")).await.unwrap_err();
    assert!(error.to_string().contains("check the user and the password"), "{error}");
    assert!(!format!("{error} {error:?}").contains("guessed"), "{error}");
}
