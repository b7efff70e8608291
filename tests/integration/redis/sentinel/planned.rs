//! `SENTINEL FAILOVER` without `replicas`. For a second, the old master accepts writes that the new one never gets.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use harness::{Sentinels, Server, eventually, run};
use lock_runtime::{LockGuard, LockManager};
use redis::AsyncTypedCommands as _;
use tokio::time::timeout;

use crate::support::{
    LONG_TTL, PATIENCE, connect, ms, patient, permissions, pttl, wait_for_waiters, wait_until,
    wait_until_absent, warm_up, warmed,
};

const KEEP: Duration = ms(600_000);

/// Starts sentinels that begin no failover of their own when the machine is busy, and abort none. Returns them with a
/// manager.
async fn start() -> (Sentinels, LockManager) {
    let sentinels = Sentinels::start("orders").await;
    for sentinel in sentinels.sentinels() {
        let settings = "SENTINEL SET orders down-after-milliseconds 60000 failover-timeout 60000";
        run(&mut sentinel.connection().await, settings).await;
    }
    let locks = warmed(sentinels.url()).await;
    (sentinels, locks)
}

/// Orders a failover at the last sentinel, which a new connection is least likely to hear first.
async fn order_failover(sentinels: &Sentinels) {
    let mut leader = sentinels.sentinels()[2].connection().await;
    // A sentinel refuses until it has the first `INFO` of a replica.
    wait_until("the sentinel accepts the order", async || {
        redis::cmd("SENTINEL").arg("FAILOVER").arg("orders").exec_async(&mut leader).await.is_ok()
    })
    .await;
}

/// Waits until a replica has been promoted, and returns it. The sentinels name it about a second later.
async fn promoted(sentinels: &Sentinels) -> &Server {
    let mut promoted = None;
    wait_until("a replica is promoted", async || {
        for server in &sentinels.servers()[1..] {
            // The promotion closes the connections of the replica.
            let Ok(client) = redis::Client::open(server.url()) else { continue };
            let Ok(mut redis) = client.get_multiplexed_async_connection().await else { continue };
            let info =
                redis::cmd("INFO").arg("replication").query_async::<String>(&mut redis).await;
            if info.is_ok_and(|info| info.contains("role:master")) {
                promoted = Some(server);
            }
        }
        promoted.is_some()
    })
    .await;
    promoted.unwrap()
}

async fn begin_failover(sentinels: &Sentinels) -> &Server {
    sentinels.servers()[0].wait_for_replicas(2).await;
    order_failover(sentinels).await;
    promoted(sentinels).await
}

/// Orders a failover whose replica refuses its promotion, and waits until the manager has paused.
async fn begin_stuck_failover(sentinels: &Sentinels, locks: &LockManager) {
    for replica in &sentinels.servers()[1..] {
        run(&mut replica.connection().await, "ACL SETUSER default -slaveof -replicaof").await;
    }
    order_failover(sentinels).await;
    let is_paused = async || timeout(ms(300), locks.holder("k")).await.is_err();
    wait_until("the manager pauses", is_paused).await;
}

/// Returns the flags that the last sentinel has for the master.
async fn flags(sentinels: &Sentinels) -> String {
    let mut leader = sentinels.sentinels()[2].connection().await;
    let query = redis::cmd("SENTINEL").arg("MASTER").arg("orders").take();
    let mut details: BTreeMap<String, String> = query.query_async(&mut leader).await.unwrap();
    details.remove("flags").unwrap()
}

async fn has(server: &Server, key: &str) -> bool {
    server.connection().await.exists(key).await.unwrap()
}

#[tokio::test]
async fn sends_each_kind_of_write_to_the_new_master() {
    let (sentinels, locks) = start().await;
    let released = locks.lock("released").await.unwrap();
    let dropped = locks.lock("dropped").await.unwrap();
    let member = locks.lock("member").permits(2).await.unwrap();
    let paid = locks.lock("paid").once(KEEP).await.unwrap();
    paid.mark_done();

    let new = begin_failover(&sentinels).await;
    drop(dropped);
    let ends = join_all([released, member, paid].map(LockGuard::release));
    let requests = [
        locks.lock("plain"),
        locks.lock("waits").wait(PATIENCE),
        locks.lock("fenced").fenced(),
        locks.lock("shared").shared(),
        locks.lock("once").once(KEEP),
    ];
    let grants = join_all(requests.map(IntoFuture::into_future));
    let (ends, grants) = tokio::join!(ends, grants);

    ends.into_iter().for_each(Result::unwrap);
    for guard in grants.into_iter().map(Result::unwrap) {
        assert!(has(new, guard.key().as_str()).await, "{} can be granted twice", guard.key());
    }
    for key in ["released", "dropped", "member", "paid"] {
        wait_until_absent(&mut new.connection().await, key, PATIENCE).await;
    }
    assert!(locks.lock("paid").once(KEEP).await.unwrap_err().is_done());
}

/// The old master runs the requests only after the promotion.
#[tokio::test]
async fn repeats_requests_that_were_in_flight_for_too_long() {
    let (sentinels, locks) = start().await;
    let released = locks.lock("released").await.unwrap();
    let paid = locks.lock("paid").once(KEEP).await.unwrap();
    paid.mark_done();
    sentinels.servers()[0].wait_for_replicas(2).await;

    let old = &sentinels.servers()[0];
    old.pause();
    let failover = async {
        order_failover(&sentinels).await;
        let new = promoted(&sentinels).await;
        old.resume();
        new
    };
    let taken = locks.lock("taken").into_future();
    let (released, paid, taken, new) =
        tokio::join!(released.release(), paid.release(), taken, failover);

    let _taken = taken.unwrap();
    assert!(has(new, "taken").await, "the lock can be granted twice");
    released.and(paid).unwrap();
    assert!(!has(new, "released").await);
    assert!(locks.lock("paid").once(KEEP).await.unwrap_err().is_done());
}

/// The holder does not pause, like a process of an older version.
#[tokio::test]
async fn ignores_a_hand_over_at_the_old_master() {
    let (sentinels, locks) = start().await;
    let old = &sentinels.servers()[0];
    let direct = warmed(old.url()).await;
    let held = direct.lock("k").ttl(LONG_TTL).await.unwrap();
    let token = direct.holder("k").await.unwrap().unwrap().token;
    let waiter = tokio::spawn(locks.lock("k").wait(LONG_TTL).into_future());
    wait_for_waiters(&mut old.connection().await, "k", 1).await;

    begin_failover(&sentinels).await;
    held.release().await.unwrap();
    sentinels.wait_until_replaced(old.port()).await;

    assert!(!waiter.is_finished(), "the new master has not granted the lock");
    assert!(locks.force_release("k", &token).await.unwrap());
    waiter.await.unwrap().unwrap().release().await.unwrap();
}

/// Leases are renewed each second, so also during the pause.
#[tokio::test]
async fn keeps_leases_and_counts_no_renewal_at_the_old_master() {
    let (sentinels, locks) = start().await;
    let requests = (0..10).map(|n| locks.lock(format!("k{n}")).ttl(ms(12_000)).into_future());
    let guards: Vec<_> = join_all(requests).await.into_iter().map(Result::unwrap).collect();

    order_failover(&sentinels).await;
    let mut new = promoted(&sentinels).await.connection().await;
    let renewed_end = Instant::now() + ms(12_000);
    wait_until("all leases are renewed", async || {
        let mut are_renewed = true;
        for guard in &guards {
            let believed = Instant::now() + guard.remaining();
            let left = ms(pttl(&mut new, guard.key().as_str()).await.unsigned_abs());
            let stored = Instant::now() + left;
            assert!(believed <= stored, "the lease outlasts its key by {:?}", believed - stored);
            are_renewed &= believed > renewed_end;
        }
        are_renewed
    })
    .await;
    join_all(guards.into_iter().map(LockGuard::release)).await.into_iter().for_each(Result::unwrap);
}

#[tokio::test]
async fn pauses_a_manager_that_starts_during_the_failover() {
    let (sentinels, _) = start().await;
    let new = begin_failover(&sentinels).await;
    let lazy = patient().connect_lazy(sentinels.url()).unwrap();
    let connected = connect(sentinels.url()).await;

    let (first, second) = tokio::join!(lazy.lock("lazy"), connected.lock("connected"));
    for guard in [first.unwrap(), second.unwrap()] {
        assert!(has(new, guard.key().as_str()).await, "{} can be granted twice", guard.key());
    }
}

#[tokio::test]
async fn goes_on_when_the_failover_is_aborted() {
    let (sentinels, locks) = start().await;
    begin_stuck_failover(&sentinels, &locks).await;

    let mut leader = sentinels.sentinels()[2].connection().await;
    run(&mut leader, "SENTINEL SET orders failover-timeout 1").await;
    // The longest pause would last four more seconds.
    let granted = timeout(ms(3_000), locks.lock("k")).await.expect("the abort ends the pause");
    granted.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn goes_on_when_the_failover_is_stuck() {
    let (sentinels, locks) = start().await;
    let held = locks.lock("held").await.unwrap();
    begin_stuck_failover(&sentinels, &locks).await;

    timeout(PATIENCE, warm_up(&locks)).await.expect("the pause has a limit");
    held.release().await.unwrap();
    assert!(flags(&sentinels).await.contains("force_failover"));
}

#[tokio::test]
async fn goes_on_when_the_leading_sentinel_dies() {
    let (sentinels, locks) = start().await;
    begin_stuck_failover(&sentinels, &locks).await;

    sentinels.sentinels()[2].kill();
    let early = timeout(ms(500), locks.holder("k")).await;
    assert!(early.is_err(), "a sentinel that is only cut off may still promote the replica");
    timeout(PATIENCE, warm_up(&locks)).await.expect("the pause has a limit");
}

/// A lone sentinel believes that the master is down, and waits for votes that never come.
#[tokio::test]
async fn does_not_pause_for_a_failover_without_an_order() {
    let (sentinels, locks) = start().await;
    sentinels.sentinels()[..2].iter().for_each(Server::kill);
    let mistaken =
        "SENTINEL SET orders quorum 1 down-after-milliseconds 100 rename-command PING NONE";
    run(&mut sentinels.sentinels()[2].connection().await, mistaken).await;
    let has_begun = async || flags(&sentinels).await.contains("failover_in_progress");
    wait_until("the sentinel begins a failover", has_begun).await;

    timeout(ms(3_000), warm_up(&locks)).await.expect("there is no pause");
}

/// Connects as a user of the sentinels with these permissions.
async fn connect_as_user(sentinels: &Sentinels, permissions: &str) -> LockManager {
    for sentinel in sentinels.sentinels() {
        let user = format!("ACL SETUSER app on >secret resetchannels {permissions}");
        run(&mut sentinel.connection().await, &user).await;
    }
    warmed(format!("{}?sentinel_username=app&sentinel_password=secret", sentinels.url())).await
}

#[tokio::test]
async fn pauses_with_the_permissions_of_the_guide() {
    let (sentinels, _) = start().await;
    let locks = connect_as_user(&sentinels, &permissions("for a user of the sentinels:")).await;
    let new = begin_failover(&sentinels).await;
    let _guard = locks.lock("k").await.unwrap();
    assert!(has(new, "k").await, "the lock can be granted twice");
}

#[tokio::test]
async fn follows_without_the_permission_to_pause() {
    let (sentinels, _) = start().await;
    let older = permissions("for a user of the sentinels:").replace(" &+try-failover", "");
    let locks = connect_as_user(&sentinels, &older).await;
    let new = begin_failover(&sentinels).await;
    // Sooner than the regular query, and than the old master becomes a replica.
    eventually("the new master grants locks", ms(6_000), async || {
        let guard = locks.lock("k").await;
        guard.is_ok() && has(new, "k").await
    })
    .await;
}
