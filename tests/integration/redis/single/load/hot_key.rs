//! How many commands the server runs per caller of a lock that always has waiters.

use harness::Entry;
use tokio::task::JoinSet;

use crate::support::{SHORTLY, is_acquire, is_release, setup, wait_for_waiters};

#[tokio::test]
async fn joins_and_hands_over_with_nine_commands_each() {
    const WAITERS: usize = 16;
    let (server, locks, mut redis) = setup().await;
    let (guard, log) = (locks.lock("k").await.unwrap(), server.log());
    let turns: JoinSet<()> = (0..WAITERS)
        .map(|_| {
            let request = locks.lock("k").wait(SHORTLY * 4);
            async { request.await.unwrap().release().await.unwrap() }
        })
        .collect();
    wait_for_waiters(&mut redis, "k", WAITERS).await;
    guard.release().await.unwrap();
    turns.join_all().await;
    log.settle().await;

    // The first and the last of each kind also set up and remove the queue.
    let entries = log.entries();
    let fewest = |is_kind: fn(&Entry, &str) -> bool, command| {
        let scripts = entries.chunk_by(|_, next| next.from_script());
        let scripts =
            scripts.filter(|all| is_kind(&all[0], "k") && all.iter().any(|e| e.is(command)));
        scripts.map(<[_]>::len).min()
    };
    assert_eq!([fewest(is_acquire, "ZADD"), fewest(is_release, "PUBLISH")], [Some(9); 2]);
}
