//! The list of a lock's waiters.

use harness::{eventually, run};

use crate::support::{
    SHORTLY, ms, queued_words, setup, spawn_holder, unprefixed, wait_for_waiters,
};

/// The lock is never released, so nothing removes the dead waiter from the queue.
#[tokio::test]
async fn lists_no_waiter_whose_process_has_died() {
    let (server, locks, mut redis) = setup().await;
    let _leader = locks.lock("k").ttl(ms(600_000)).await.unwrap();
    let dead = spawn_holder(&server.url(), "k", &["wait=600000".to_owned()]);
    wait_for_waiters(&mut redis, "k", 1).await;
    tokio::spawn(locks.lock("k").wait_forever().into_future());
    wait_for_waiters(&mut redis, "k", 2).await;
    let words = queued_words(&mut redis, "k").await;
    let tokens: Vec<Box<str>> = words.iter().map(|word| word["w1".len()..].into()).collect();
    let listed = async || locks.waiters("k").await.unwrap().unwrap();
    eventually("both waiters are listed", SHORTLY, async || listed().await == tokens).await;

    dead.kill();

    eventually("only the live one is listed", ms(15_000), async || listed().await == tokens[1..])
        .await;
    // A user that may not read the server's clock cannot tell them apart, and still gets a list.
    run(&mut redis, "ACL SETUSER viewer on >pass ~* +@all -time").await;
    let viewer = unprefixed().connect(server.url_as("viewer", "pass")).await.unwrap();
    assert_eq!(viewer.waiters("k").await.unwrap().unwrap(), tokens);
}
