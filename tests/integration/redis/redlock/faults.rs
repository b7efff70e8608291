//! Servers that are unreachable.

use std::time::Instant;

use harness::{Mode, Proxy, redlock_url};

use super::assert_stays_fast;
use crate::support::{
    AT_ONCE, Group, PATIENCE, RENEWED_TTL, assert_expires, assert_fails, kill_clients, ms,
    next_renewal, take_turn, unprefixed, wait_until, warmed,
};

#[tokio::test]
async fn works_without_two_of_five_servers() {
    let mut group = Group::start(5).await;
    let locks = group.connect().await;
    group.wait_until_empty(PATIENCE).await;
    let mut last = 0;
    for round in 0..4 {
        let away = [round, round + 1];
        for server in away {
            group.servers[server].kill();
        }
        let guard = locks.lock("k").fenced().ttl(RENEWED_TTL).wait(PATIENCE).await.unwrap();
        assert!(guard.fence().unwrap().get() > last, "{} after {last}", guard.fence().unwrap());
        last = guard.fence().unwrap().get();
        next_renewal(&guard.lease()).await;
        guard.release().await.unwrap();
        let other = group.connect().await;
        take_turn(other.lock("k").fenced()).await;
        for server in away {
            group.servers[server].restart().await;
        }
    }
}

#[tokio::test]
async fn names_the_servers_when_a_majority_is_missing() {
    let group = Group::start(5).await;
    let locks = group.connect().await;
    for server in &group.servers[2..] {
        server.kill();
    }
    let began = Instant::now();
    let error = locks.lock("k").fenced().await.unwrap_err();
    assert!(began.elapsed() < ms(3_000) + AT_ONCE, "{:?}", began.elapsed());
    assert!(error.is_unavailable(), "{error}");
    let text = error.to_string();
    assert!(text.contains("2 of 5 servers granted it"), "{text}");
    for server in &group.servers[2..] {
        assert!(text.contains(&format!("redis://{}", server.addr())), "{text}");
    }
    assert!(!text.contains(&format!("redis://{}/", group.servers[0].addr())), "{text}");

    assert_fails(unprefixed().connect(group.url()).await, "2 of 5 servers replied");
}

#[tokio::test]
async fn releases_the_votes_of_a_lost_round() {
    let mut group = Group::start(5).await;
    let locks = group.connect().await;
    for server in &group.servers[2..] {
        server.pause();
    }
    assert!(locks.lock("k").fenced().await.unwrap_err().is_unavailable());
    for server in &group.servers[2..] {
        server.resume();
    }
    group.wait_until_empty(PATIENCE).await;
}

#[tokio::test]
async fn replaces_killed_connections_without_an_error() {
    let mut group = Group::start(3).await;
    let locks = warmed(group.url()).await;
    // The servers sync each write to a disk, which may be busy. This ttl leaves a renewal two seconds.
    let long = locks.lock("long").fenced().ttl(ms(8_000)).wait(PATIENCE).await.unwrap();
    let rounds = async {
        for round in 0..8 {
            for redis in &mut group.redis {
                kill_clients(redis).await;
            }
            take_turn(locks.lock(format!("k{round}")).fenced()).await;
            // The first renewal opens connections, which are killed before the second one.
            if round % 4 == 3 {
                next_renewal(&long.lease()).await;
            }
        }
    };
    long.run(rounds).await.unwrap();
    long.release().await.unwrap();
    group.wait_until_empty(PATIENCE).await;
}

#[tokio::test]
async fn stays_fast_with_a_silent_server() {
    let group = Group::start(5).await;
    let url = redlock_url(group.proxies.iter().map(Proxy::addr));
    assert_stays_fast(&url, || group.proxies[2].both_ways(Mode::Lose)).await;
}

#[tokio::test]
async fn ends_a_lease_without_majority_at_its_deadline() {
    let group = Group::start(5).await;
    let locks = group.connect().await;
    let guard = locks.lock("k").fenced().ttl(RENEWED_TTL).await.unwrap();
    for server in &group.servers[2..] {
        server.pause();
    }
    assert_expires(&guard, RENEWED_TTL).await;
    for server in &group.servers[2..] {
        server.resume();
    }
    drop(guard);
    let free = async || locks.lock("k").fenced().ttl(RENEWED_TTL).await.is_ok();
    wait_until("the lock is available again", free).await;
}
