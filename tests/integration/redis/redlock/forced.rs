//! A forced release, whose mark keeps the holder from taking the lock back.

use harness::{Server, eventually, redlock_url, run};
use redis::AsyncTypedCommands as _;

use crate::support::{SHORTLY, ms, unprefixed};

async fn start() -> (Vec<Server>, String) {
    let mut servers = Vec::new();
    for _ in 0..3 {
        servers.push(Server::builder().durable().start().await);
    }
    let url = redlock_url(servers.iter().map(Server::addr));
    (servers, url)
}

/// Takes a lock, runs a command on each server, and then releases the lock by force.
async fn force_after(
    command: &str,
) -> (Vec<Server>, String, Result<bool, lock_runtime::LockError>) {
    let (servers, url) = start().await;
    let locks = unprefixed().timeout(SHORTLY).connect(url).await.unwrap();
    let _held = locks.lock("k").ttl(ms(60_000)).await.unwrap();
    let token = locks.holder("k").await.unwrap().unwrap().token.to_string();
    for server in &servers {
        let mut redis = server.connection().await;
        eventually("the server has voted", SHORTLY, async || redis.exists("k").await.unwrap())
            .await;
        run(&mut redis, command).await;
    }
    let released = locks.force_release("k", &token).await;
    assert_eq!(locks.holder("k").await.unwrap(), None);
    (servers, token, released)
}

#[tokio::test]
async fn reports_no_success_if_the_mark_is_refused() {
    let (_, _, released) = force_after("ACL SETUSER default resetkeys ~k").await;
    let error = released.unwrap_err();
    assert!(error.is_unavailable(), "{error}");
    assert!(error.to_string().contains("may take it back: NOPERM"), "{error}");
}

#[tokio::test]
async fn marks_the_token_on_a_server_without_memory() {
    let (servers, token, released) = force_after("CONFIG SET maxmemory 1").await;
    assert!(released.unwrap());
    let mut marks = 0;
    for server in &servers {
        let mark = format!("lock-runtime:fence:revoked:{token}");
        marks += usize::from(server.connection().await.exists(mark).await.unwrap());
    }
    assert!(marks >= 2, "{marks}");
}
