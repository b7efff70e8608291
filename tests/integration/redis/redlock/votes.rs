//! Votes, and the release of unused ones.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use harness::Mode;
use lock_runtime::LockError;
use redis::AsyncTypedCommands as _;
use tokio::task::yield_now;
use tokio::time::timeout;

use super::through_proxies;
use crate::support::{
    AT_ONCE, FENCE_KEY, Group, LONG_TTL, PATIENCE, RENEWED_TTL, assert_fails, ms, occupy, pttl,
    take_turn, wait_until_absent,
};

#[tokio::test]
async fn sets_one_token_with_expiry_on_all_servers() {
    let mut group = Group::start(5).await;
    let locks = group.connect().await;
    let guard = locks.lock("k").fenced().ttl(LONG_TTL).await.unwrap();
    group.wait_until_held_on("k", 5).await;
    let mut tokens = group.values("k").await;
    tokens.dedup();
    assert_eq!(tokens.len(), 1, "{tokens:?}");
    for redis in &mut group.redis {
        let left = ms(pttl(redis, "k").await.try_into().unwrap());
        assert!(left <= LONG_TTL && left + PATIENCE > LONG_TTL, "{left:?}");
    }
    assert!(locks.lock("k").fenced().await.unwrap_err().is_busy());
    guard.release().await.unwrap();
    group.wait_until_empty(AT_ONCE).await;
}

#[tokio::test]
async fn is_busy_when_another_program_has_a_majority() {
    let mut group = Group::start(5).await;
    let locks = group.connect().await;
    for redis in &mut group.redis[..2] {
        occupy(redis, "k", ms(30_000)).await;
    }
    let guard = locks.lock("k").fenced().await.unwrap();
    guard.release().await.unwrap();
    group.wait_until_held_on("k", 2).await;

    occupy(&mut group.redis[4], "k", LONG_TTL).await;
    let LockError::Busy { holder, retry_after, .. } = locks.lock("k").fenced().await.unwrap_err()
    else {
        panic!("the lock is not busy");
    };
    assert_eq!(holder.as_deref(), Some("another program"));
    assert!(retry_after.is_some_and(|after| after > ms(60_000)), "{retry_after:?}");
    group.wait_until_held_on("k", 3).await;
}

#[tokio::test]
async fn reports_a_foreign_key_on_a_majority() {
    let mut group = Group::start(3).await;
    let locks = group.connect().await;
    group.redis[0].lpush("k", "x").await.unwrap();
    take_turn(locks.lock("k").fenced()).await;
    group.redis[1].lpush("k", "x").await.unwrap();
    let error = locks.lock("k").fenced().await.unwrap_err();
    assert!(matches!(error, LockError::KeyOccupied { .. }), "{error}");
    assert!(error.to_string().contains("a list"), "{error}");
    wait_until_absent(&mut group.redis[2], "k", AT_ONCE).await;
}

#[tokio::test]
async fn releases_the_late_vote_of_a_granted_lock() {
    let mut group = Group::start(3).await;
    let locks = through_proxies(&group).await;
    let log = group.servers[0].log();
    group.proxies[0].to_server(Mode::Hold);
    take_turn(locks.lock("k")).await;
    group.proxies[0].to_server(Mode::Pass);
    log.wait_for(|entry| entry.is("SET") && entry.has("k"), PATIENCE).await;
    locks.shutdown_within(PATIENCE).await;
    group.wait_until_empty(AT_ONCE).await;
}

#[tokio::test]
async fn releases_the_late_vote_of_a_lost_round() {
    let mut group = Group::start(3).await;
    let locks = through_proxies(&group).await;
    for redis in &mut group.redis[1..] {
        occupy(redis, "k", ms(30_000)).await;
    }
    let log = group.servers[0].log();
    group.proxies[0].to_server(Mode::Hold);
    assert!(locks.lock("k").await.unwrap_err().is_busy());
    group.proxies[0].to_server(Mode::Pass);
    log.wait_for(|entry| entry.is("SET") && entry.has("k"), PATIENCE).await;
    wait_until_absent(&mut group.redis[0], "k", AT_ONCE).await;
}

#[tokio::test]
async fn ignores_a_vote_lost_before_its_confirmation() {
    let mut group = Group::start(3).await;
    let locks = through_proxies(&group).await;
    group.servers[2].kill();
    // The dead server decides this request, so the manager notices the broken connection now.
    occupy(&mut group.redis[1], "other", ms(30_000)).await;
    locks.lock("other").fenced().await.unwrap_err();
    group.proxies[0].to_client(Mode::Hold);
    let log = group.servers[0].log();
    let (granted, ()) = tokio::join!(locks.lock("k").fenced(), async {
        log.wait_for(|entry| entry.is("SET") && entry.has("k"), PATIENCE).await;
        group.redis[0].del("k").await.unwrap();
        group.proxies[0].to_client(Mode::Pass);
    });
    assert_fails(granted, "the vote was lost before it was confirmed");
    for redis in &mut group.redis[..2] {
        wait_until_absent(redis, "k", AT_ONCE).await;
    }
}

#[tokio::test]
async fn replaces_a_lost_vote_when_a_connection_breaks() {
    let mut group = Group::start(3).await;
    let locks = through_proxies(&group).await;
    let logs = [0, 2].map(|server| {
        group.proxies[server].to_client(Mode::Hold);
        group.servers[server].log()
    });
    let (granted, lost) = tokio::join!(locks.lock("k").fenced(), async {
        for log in &logs {
            log.wait_for(|entry| entry.is("SET") && entry.has("k"), PATIENCE).await;
        }
        group.servers[2].kill();
        group.proxies[2].cut();
        let lost = group.redis[0].get_del("k").await.unwrap().unwrap();
        group.proxies[0].to_client(Mode::Pass);
        lost
    });
    let _guard = granted.unwrap();
    let token = group.redis[0].get("k").await.unwrap().unwrap();
    assert_ne!(token, lost);
    assert_eq!(group.redis[1].get("k").await.unwrap(), Some(token));
}

#[tokio::test]
async fn stores_each_fence_on_a_majority() {
    let mut group = Group::start(3).await;
    let locks = group.connect().await;
    group.redis[0].set(FENCE_KEY, 1_u64 << 52).await.unwrap();
    for _ in 0..5 {
        let guard = locks.lock("k").fenced().wait(PATIENCE).await.unwrap();
        let mut counters = Vec::new();
        for redis in &mut group.redis {
            counters.push(redis.get_int(FENCE_KEY).await.unwrap().unwrap_or_default());
        }
        let fence = isize::try_from(guard.fence().unwrap().get()).unwrap();
        let remember = counters.iter().filter(|last| **last >= fence).count();
        assert!(remember >= 2, "{counters:?} after {}", guard.fence().unwrap());
        guard.release().await.unwrap();
    }
}

#[tokio::test]
async fn releases_a_vote_without_a_reply_at_once() {
    let mut group = Group::start(3).await;
    let locks = through_proxies(&group).await;
    for redis in &mut group.redis[1..] {
        occupy(redis, "lost", ms(30_000)).await;
    }
    let log = group.servers[0].log();
    group.proxies[0].lose_reply_to("\r\nlost\r\n");
    let began = Instant::now();
    assert!(locks.lock("lost").await.unwrap_err().is_busy());
    log.wait_for(|entry| entry.is("DEL") && entry.has("lost"), PATIENCE).await;
    assert!(began.elapsed() < PATIENCE / 2, "it has waited for the timeout");
}

#[tokio::test]
async fn leaves_nothing_of_dropped_calls() {
    let mut group = Group::start(5).await;
    let locks = through_proxies(&group).await;
    for proxy in &group.proxies[3..] {
        proxy.to_client(Mode::Delay(ms(5)));
    }
    for round in 0..60 {
        let key = format!("k:{}", round % 7);
        let request = locks.lock(key).wait(PATIENCE);
        let _ = timeout(Duration::from_micros(150 * round), request).await;
    }
    let waits = async {
        let _guard = locks.lock("waits").fenced().await.unwrap();
        let requests =
            (1..20).map(|n| timeout(ms(n * 15), locks.lock("waits").fenced().wait(PATIENCE)));
        join_all(requests).await
    };
    assert!(waits.await.iter().all(Result::is_err));
    locks.shutdown_within(PATIENCE).await;
    group.wait_until_empty(AT_ONCE).await;
}

#[tokio::test]
async fn leaves_nothing_of_an_acquire_dropped_at_any_poll() {
    let mut group = Group::start(3).await;
    let locks = group.connect().await;
    for polls in 0..40 {
        let request = async { locks.lock("k").fenced().await.map(drop) };
        let limit = async {
            for _ in 0..polls {
                yield_now().await;
            }
        };
        tokio::select! { biased; _ = request => {} () = limit => {} }
    }
    // Before the shutdown, which awaits each release only on a majority, and may cut off the one to the third server.
    group.wait_until_empty(PATIENCE).await;
    locks.shutdown_within(PATIENCE).await;
    group.wait_until_empty(AT_ONCE).await;
}

#[tokio::test]
async fn grows_fences_whichever_servers_vote() {
    let mut group = Group::start(5).await;
    let (a, b) = (group.connect().await, group.connect().await);
    let mut last = None;
    for round in 0..60 {
        if round % 6 == 0 {
            group.servers[round / 6 % 5].restart().await;
        }
        let locks = if round % 3 == 0 { &a } else { &b };
        let guard = locks.lock("k").fenced().wait(PATIENCE).await.unwrap();
        let fence = Some(guard.fence().unwrap());
        assert!(fence > last, "{fence:?} after {last:?}");
        last = fence;
        guard.release().await.unwrap();
    }
}

#[tokio::test]
async fn keeps_the_key_for_min_hold_on_all_servers() {
    let mut group = Group::start(3).await;
    let locks = group.connect().await;
    let guard = locks.lock("k").fenced().min_hold(RENEWED_TTL).await.unwrap();
    guard.release().await.unwrap();
    group.wait_until_held_on("k", 3).await;
    for redis in &mut group.redis {
        let left = pttl(redis, "k").await;
        assert!((1..=4_000).contains(&left), "{left}");
    }
    assert!(locks.lock("k").fenced().await.unwrap_err().is_busy());
    group.wait_until_empty(PATIENCE).await;
}
