//! The queue keeps its order behind waiters whose process has died.

use harness::eventually;
use redis::AsyncTypedCommands as _;

use crate::support::{
    QUEUE, SHORTLY, WAITING, add_dead_waiters, count_keys, last_poll_interval, pttl, queued_words,
    setup, unprefixed, wait_for_waiters,
};

#[tokio::test]
async fn hands_over_behind_a_thousand_dead_waiters() {
    const DEAD: usize = 1_000;
    let (_server, locks, mut redis) = setup().await;
    for is_released in [true, false] {
        let guard = locks.lock("k").await.unwrap();
        add_dead_waiters(&mut redis, DEAD).await;
        let waiter = tokio::spawn(locks.lock("k").wait(SHORTLY * 4).into_future());
        wait_for_waiters(&mut redis, "k", DEAD + 1).await;
        let alive = queued_words(&mut redis, "k").await.pop();

        if is_released {
            guard.release().await.unwrap();
        } else {
            redis.del("k").await.unwrap();
            assert!(locks.lock("k").fenced().await.unwrap_err().is_busy());
        }

        assert_eq!(redis.get("k").await.unwrap(), alive);
        waiter.await.unwrap().unwrap().release().await.unwrap();
        assert_eq!(count_keys(&mut redis).await, 0);
    }
}

#[tokio::test]
async fn keeps_the_queue_when_its_first_waiter_is_dead() {
    let (_server, locks, mut redis) = setup().await;
    let guard = locks.lock("k").await.unwrap();
    add_dead_waiters(&mut redis, 1).await;
    let waiter = tokio::spawn(locks.lock("k").wait(SHORTLY * 4).into_future());
    wait_for_waiters(&mut redis, "k", 2).await;

    // As if half a minute had passed.
    redis::pipe().expire(QUEUE, 30).expire(WAITING, 30).exec_async(&mut redis).await.unwrap();
    for key in [QUEUE, WAITING] {
        eventually("a poll keeps the key", SHORTLY, async || pttl(&mut redis, key).await > 30_000)
            .await;
    }

    guard.release().await.unwrap();
    waiter.await.unwrap().unwrap().release().await.unwrap();
}

/// If the holder is dead too, nothing but the waiter's own poll takes the lock.
#[tokio::test]
async fn polls_as_the_first_waiter_behind_dead_ones() {
    const DEAD: usize = 80;
    let (server, holder, mut redis) = setup().await;
    for (protocol, interval) in [("resp3", 1_000), ("resp2", 100)] {
        let url = format!("{}?protocol={protocol}", server.url());
        let locks = unprefixed().connect(url).await.unwrap();
        for have_expired in [false, true] {
            let guard = holder.lock("k").await.unwrap();
            add_dead_waiters(&mut redis, DEAD).await;
            if have_expired {
                let words = queued_words(&mut redis, "k").await;
                let entries: Vec<_> = words.iter().map(|word| (word, "1 30000 0 ")).collect();
                redis.hset_multiple(WAITING, &entries).await.unwrap();
            }
            let waiter = tokio::spawn(locks.lock("k").wait(SHORTLY * 4).into_future());
            wait_for_waiters(&mut redis, "k", DEAD + 1).await;

            let polls_in = last_poll_interval(&mut redis, "k").await;
            assert!(polls_in <= interval, "{protocol}: {polls_in}");
            guard.release().await.unwrap();
            waiter.await.unwrap().unwrap().release().await.unwrap();
        }
    }
}
