//! The word and the members of a group, on servers that evict, restrict or are full.

use harness::{Server, run};
use redis::AsyncTypedCommands as _;
use tokio::time::timeout;

use super::{enqueue, members, reader};
use crate::support::{
    LONG_TTL, MEMBERS, PATIENCE, RENEWED_TTL, assert_fails, connect_restricted, count_keys,
    kill_clients, ms, next_renewal, permissions, pttl, setup,
};

#[tokio::test]
async fn word_expires_with_the_last_lease_and_the_grace() {
    let (_server, locks, mut redis) = setup().await;
    let long = reader(&locks).await.unwrap();
    let short = reader(&locks).ttl(RENEWED_TTL).await.unwrap();
    let writer = enqueue(&locks, locks.lock("k")).await;
    next_renewal(&short.lease()).await;

    let last = redis.zrange_withscores(MEMBERS, -1, -1).await.unwrap()[0].1;
    for key in ["k", MEMBERS] {
        let expiry: f64 = redis::cmd("PEXPIRETIME").arg(key).query_async(&mut redis).await.unwrap();
        assert!(expiry - last > 990.0, "{key}: {}", expiry - last);
    }
    long.release().await.unwrap();
    assert!(pttl(&mut redis, "k").await <= 5_000);
    short.release().await.unwrap();
    writer.await.unwrap().release().await.unwrap();
    assert_eq!(count_keys(&mut redis).await, 0);
}

#[tokio::test]
async fn token_of_a_group_revokes_no_later_group() {
    let (_server, locks, _) = setup().await;
    let first = reader(&locks).await.unwrap();
    let group = locks.inspect("k").await.unwrap().unwrap();
    assert_ne!(group.holder.token, group.members.unwrap()[0].token);
    assert!(locks.force_release("k", &group.holder.token).await.unwrap());

    let _second = reader(&locks).await.unwrap();
    assert!(!locks.force_release("k", &group.holder.token).await.unwrap());
    assert_eq!(members(&locks).await, 1);
    assert!(first.release().await.unwrap_err().is_lost());
}

#[tokio::test]
async fn admits_no_claim_after_the_members_are_evicted() {
    let (_server, locks, mut redis) = setup().await;
    let _long = reader(&locks).await.unwrap();
    let short = reader(&locks).ttl(RENEWED_TTL).await.unwrap();
    assert_eq!(redis.del(MEMBERS).await.unwrap(), 1);
    timeout(PATIENCE, short.lost()).await.unwrap();
    assert!(reader(&locks).await.unwrap_err().is_busy());
    run(&mut redis, "PEXPIRE k 0").await;
    reader(&locks).await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn full_server_serves_holders_and_waiters_only() {
    let (_server, locks, mut redis) = setup().await;
    let writer = locks.lock("k").await.unwrap();
    let first = enqueue(&locks, reader(&locks).ttl(RENEWED_TTL)).await;
    let second = enqueue(&locks, reader(&locks)).await;
    run(&mut redis, "CONFIG SET maxmemory 1").await;

    writer.release().await.unwrap();
    let (first, second) = (first.await.unwrap(), second.await.unwrap());
    next_renewal(&first.lease()).await;
    for key in ["k", "free"] {
        assert_fails(locks.lock(key).shared().await, "OOM");
    }
    first.release().await.unwrap();
    second.release().await.unwrap();
    assert_eq!(count_keys(&mut redis).await, 0);
}

#[tokio::test]
async fn full_server_queues_no_claim_behind_a_group() {
    let (server, locks, mut redis) = setup().await;
    let permit = || locks.lock("k").ttl(LONG_TTL).permits(2);
    let _held = (permit().await.unwrap(), permit().await.unwrap());
    run(&mut redis, "CONFIG SET maxmemory 1").await;
    let log = server.log();

    assert_fails(permit().wait(ms(500)).await, "OOM");
    log.settle().await;
    assert_eq!(log.count(|entry| entry.is("HSET")), 0);
}

#[tokio::test]
async fn works_with_the_permissions_of_the_guide() {
    let server = Server::start().await;
    let further = format!("~k ~{{k}}:* {}", permissions("for `permits` and `shared`:"));
    let locks = connect_restricted(&server, &further).await;
    let first = reader(&locks).ttl(RENEWED_TTL).await.unwrap();
    let writer = enqueue(&locks, locks.lock("k").fenced()).await;
    let second = enqueue(&locks, reader(&locks)).await;
    next_renewal(&first.lease()).await;
    first.release().await.unwrap();
    for waiter in [writer, second] {
        waiter.await.unwrap().release().await.unwrap();
    }
}

#[tokio::test]
async fn plain_locks_need_no_access_to_a_group() {
    let (server, locks, _) = setup().await;
    let plain = connect_restricted(&server, "~k ~{k}:*").await;
    assert_fails(reader(&plain).await, "NOPERM");

    let first = reader(&locks).await.unwrap();
    assert_eq!(plain.inspect("k").await.unwrap().unwrap().members, None);
    let writer = enqueue(&locks, plain.lock("k").ttl(LONG_TTL)).await;
    let second = enqueue(&locks, reader(&locks)).await;
    first.release().await.unwrap();
    let writer = writer.await.unwrap();
    assert_eq!(members(&plain).await, 0);
    writer.release().await.unwrap();
    second.await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn renews_members_together_with_plain_holders() {
    let (server, locks, mut redis) = setup().await;
    let mut guards = Vec::new();
    for (key, permits) in [("a", 2), ("b", 1), ("c", 1), ("d", 2)] {
        guards.push(locks.lock(key).ttl(LONG_TTL).permits(permits).await.unwrap());
    }
    run(&mut redis, "DEL a c").await;
    // A new connection renews all leases at once.
    kill_clients(&mut server.connection().await).await;
    for lost in [&guards[0], &guards[2]] {
        timeout(PATIENCE, lost.lost()).await.unwrap();
    }
    assert!(!guards[1].is_lost() && !guards[3].is_lost());
}

/// Kvrocks lets a key expire in the middle of a script. If the set kept the earlier group's expiry while members are
/// added, it could lose one that has a grant. A test cannot hit that moment reliably, so this one checks the order.
#[tokio::test]
async fn extends_the_set_of_an_earlier_group_before_reusing_it() {
    let (server, locks, mut redis) = setup().await;
    let _earlier = reader(&locks).await.unwrap();
    run(&mut redis, "DEL k").await;
    let log = server.log();

    let _next = reader(&locks).await.unwrap();

    log.settle().await;
    let entries = log.entries();
    let first = |command| {
        entries.iter().position(|entry| entry.is(command) && entry.args[1] == MEMBERS).unwrap()
    };
    assert!(first("PEXPIRE") < first("ZADD"), "{entries:?}");
}
