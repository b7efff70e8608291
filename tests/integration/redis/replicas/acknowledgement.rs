//! Grants and renewals that replicas must acknowledge.

use std::pin::{Pin, pin};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use harness::{Cluster, Mode, Proxy, Sentinels, Server, redlock_url, run};
use lock_runtime::{Builder, LockError, LockManager, LossCause};
use redis::AsyncTypedCommands as _;
use tokio::time::{sleep, timeout};

use crate::support::{
    AT_ONCE, LONG_TTL, PATIENCE, RENEWED_TTL, assert_fails, is_acquire, is_renewal, ms, patient,
    poll_once, take_turn, unprefixed, wait_for_waiters, wait_until, wait_until_absent, warm_up,
};

/// Returns a builder for a test that reads the server's count of acknowledgements. The server waits half a timeout for
/// them, and a busy machine must not use up the other half. With `patient`, each such wait would take a second longer.
fn unhurried() -> Builder {
    unprefixed().timeout(Duration::from_secs(3))
}

/// Starts a master and its replicas.
async fn start(count: usize) -> (Server, Vec<Server>) {
    let settings = || Server::builder().config("repl-ping-replica-period 1");
    let master = settings().start().await;
    let of_master = format!("replicaof 127.0.0.1 {}", master.port());
    let replicas = join_all((0..count).map(|_| settings().config(&of_master).start())).await;
    master.wait_for_replicas(count).await;
    (master, replicas)
}

/// Starts a master with one replica, and connects a manager that requires it.
async fn setup(builder: Builder) -> (Server, Vec<Server>, LockManager) {
    let (master, replicas) = start(1).await;
    let locks = builder.replicas(1).connect(master.url()).await.unwrap();
    (master, replicas, locks)
}

/// A master, a replica with this delay in each direction, and the network between them.
async fn start_distant(delay: Duration) -> (Server, Proxy, Server) {
    let settings = || Server::builder().config("repl-ping-replica-period 1");
    let master = settings().start().await;
    let distant = Proxy::start(master.addr());
    let of_master = format!("replicaof 127.0.0.1 {}", distant.addr().port());
    let replica = settings().config(&of_master).start().await;
    master.wait_for_replicas(1).await;
    distant.both_ways(Mode::Delay(delay));
    (master, distant, replica)
}

#[tokio::test]
async fn waits_on_the_connection_of_each_grant_and_renewal() {
    let (master, replicas, locks) = setup(patient()).await;
    let log = master.log();
    let guard = locks.lock("k").ttl(RENEWED_TTL).await.unwrap();
    assert!(replicas[0].connection().await.exists("k").await.unwrap());
    log.wait_for(|entry| entry.is("PEXPIRE"), PATIENCE).await;
    guard.release().await.unwrap();
    log.settle().await;
    let entries = log.entries();
    let outer: Vec<_> = entries.iter().filter(|entry| !entry.from_script()).collect();
    for (number, entry) in outer.iter().enumerate() {
        let writes = is_acquire(entry, "k") || is_renewal(entry, "4000");
        if writes {
            let mut later = outer[number + 1..].iter().filter(|l| l.source == entry.source);
            assert!(later.next().is_some_and(|next| next.is("WAIT")), "{entries:#?}");
        }
    }
    assert!(outer.iter().filter(|entry| entry.is("WAIT")).count() >= 2);
}

/// The first request sends `WAIT` together with its `SET`.
#[tokio::test]
async fn grants_a_lock_while_the_first_request_is_not_polled() {
    let (_master, _replicas, locks) = setup(patient()).await;
    warm_up(&locks).await;
    let mut first = pin!(locks.lock("a").into_future());
    poll_once(first.as_mut()).await;
    let second = timeout(PATIENCE, locks.lock("b").into_future()).await;
    second.expect("it does not depend on the first").unwrap().release().await.unwrap();
}

#[tokio::test]
async fn shares_one_wait_among_grants() {
    const TASKS: usize = 64;
    let (master, distant, _replica) = start_distant(ms(20)).await;
    let locks = patient().replicas(1).connect(master.url()).await.unwrap();
    let log = master.log();
    let guards = join_all(
        (0..TASKS).map(async |n| locks.lock(format!("k{n}")).wait(PATIENCE).await.unwrap()),
    )
    .await;
    log.settle().await;
    let waits = log.count(|entry| entry.is("WAIT"));
    assert!(waits < TASKS / 4, "{waits}");
    for guard in guards {
        guard.release().await.unwrap();
    }
    drop(distant);
}

#[tokio::test]
async fn sends_no_wait_for_each_dropped_call() {
    const CALLS: usize = 64;
    let (master, distant, _replica) = start_distant(ms(20)).await;
    let locks = patient().replicas(1).connect(master.url()).await.unwrap();
    warm_up(&locks).await;
    let log = master.log();
    distant.both_ways(Mode::Hold);
    for n in 0..CALLS {
        let mut call = locks.lock(format!("k{n}")).into_future();
        poll_once(Pin::new(&mut call)).await;
        sleep(ms(1)).await; // the sender's turn
    }
    distant.both_ways(Mode::Pass);
    take_turn(locks.lock("last")).await;
    log.settle().await;
    let waits = log.count(|entry| entry.is("WAIT"));
    assert!(waits < CALLS / 4, "{waits}");
}

async fn keep_leases(leases: u64) {
    let (master, _distant, _replica) = start_distant(ms(150)).await;
    let locks = patient().replicas(1).connect(master.url()).await.unwrap();
    let take = async |n: u64| locks.lock(format!("k{n}")).ttl(ms(6_000 + n % 400)).await.unwrap();
    let guards = join_all((0..leases).map(take)).await;
    sleep(ms(7_000)).await;
    assert_eq!(guards.iter().filter(|guard| guard.is_lost()).count(), 0);
}

/// Up to 300 get a routine renewal before their backstop. The others are 13 batches of 32 renewals, and one round trip after
/// another would take twice as long as a renewal may.
#[tokio::test]
async fn keeps_many_leases_with_a_distant_replica() {
    keep_leases(700).await;
}

#[tokio::test]
#[ignore = "nightly: 1,000 leases"]
async fn nightly_keeps_a_thousand_leases_with_a_distant_replica() {
    keep_leases(1_000).await;
}

#[tokio::test]
async fn sends_no_wait_with_polls() {
    let (master, _replicas, locks) = setup(patient()).await;
    let mut redis = master.connection().await;
    // A renewal would send `WAIT`.
    let guard = locks.lock("k").ttl(LONG_TTL).renew(false).await.unwrap();
    let waiting = tokio::spawn(locks.lock("k").ttl(ms(2_000)).wait(PATIENCE).into_future());
    wait_for_waiters(&mut redis, "k", 1).await;
    let log = master.log();
    wait_until("the waiter polls", async || log.count(|entry| is_acquire(entry, "k")) >= 5).await;
    assert_eq!(log.count(|entry| entry.is("WAIT")), 0);
    guard.release().await.unwrap();
    waiting.await.unwrap().unwrap().release().await.unwrap();
}

/// The master has granted the lock, which must not stay there.
#[tokio::test]
async fn releases_a_grant_without_acknowledgement() {
    let (master, replicas, locks) = setup(unhurried()).await;
    replicas[0].pause();
    let began = Instant::now();
    let error = locks.lock("k").await.unwrap_err();
    assert!(began.elapsed() < PATIENCE / 4, "{:?}", began.elapsed());
    assert!(matches!(error, LockError::Unavailable { .. }), "{error}");
    assert!(error.to_string().contains("0 of 1 replicas have acknowledged it"), "{error}");
    wait_until_absent(&mut master.connection().await, "k", PATIENCE).await;
    replicas[0].resume();
    take_turn(locks.lock("k").wait(PATIENCE)).await;
}

#[tokio::test]
async fn keeps_the_deadline_without_acknowledgement() {
    let (master, replicas, locks) = setup(unprefixed()).await;
    let guard = locks.lock("k").ttl(RENEWED_TTL).wait(PATIENCE).await.unwrap();
    let log = master.log();
    replicas[0].pause();
    assert_eq!(guard.lost().await, LossCause::Expired);
    assert!(log.count(|entry| entry.is("PEXPIRE")) > 0, "the master has renewed it");
    replicas[0].resume();
}

#[tokio::test]
async fn loses_a_deleted_lock_at_once_without_replicas() {
    let (master, replicas, locks) = setup(unprefixed()).await;
    let guard = locks.lock("k").ttl(ms(6_000)).await.unwrap();
    replicas[0].pause();
    master.connection().await.del("k").await.unwrap();
    assert_eq!(guard.lost().await, LossCause::Taken);
    replicas[0].resume();
}

/// With all replicas required, it does not matter which one is promoted.
#[tokio::test]
async fn rejects_one_acknowledgement_of_two() {
    let (master, replicas) = start(2).await;
    let two = unhurried().replicas(2).connect(master.url()).await.unwrap();
    let one = unprefixed().replicas(1).connect(master.url()).await.unwrap();
    replicas[1].pause();
    assert_fails(two.lock("k").await, "of 2 replicas");
    take_turn(one.lock("k").wait(PATIENCE)).await;
    replicas[1].resume();
}

/// The previous holder writes the hand-over, on another connection.
#[tokio::test]
async fn requires_acknowledgement_of_a_hand_over() {
    let (master, replicas, locks) = setup(unhurried()).await;
    let guard = locks.lock("k").wait(PATIENCE).await.unwrap();
    let waiter = tokio::spawn(locks.lock("k").wait(ms(3_000)).into_future());
    wait_for_waiters(&mut master.connection().await, "k", 1).await;
    replicas[0].pause();
    guard.release().await.unwrap();
    assert_fails(waiter.await.unwrap(), "replicas have acknowledged it");
    replicas[0].resume();
}

/// The old master is healthy and accepts writes for seconds; only writes on the replicas count.
#[tokio::test]
async fn grants_one_holder_over_a_planned_failover() {
    let sentinels = Sentinels::start("orders").await;
    let connect = async || unprefixed().replicas(2).connect(sentinels.url()).await.unwrap();
    let (old, new) = (connect().await, connect().await);
    let guard = old.lock("k").ttl(RENEWED_TTL).await.unwrap();
    sentinels.fail_over().await;
    let request = new.lock("k").ttl(RENEWED_TTL).wait(PATIENCE);
    let held = guard.run(request.into_future()).await;
    // Either the holder kept the lock, or it stopped before the next grant.
    assert!(!matches!(held, Ok(Ok(_))), "the lock was granted twice");
}

#[tokio::test]
async fn reports_missing_replicas_at_start() {
    let (master, _replicas) = start(1).await;
    assert_fails(
        unhurried().replicas(2).connect(master.url()).await,
        "only 1 of the 2 replicas that `replicas` requires",
    );
    // Without this, a replica could take over later in the test, which would then pause a master in its place.
    let cluster = Cluster::start_with(|node| node.config("cluster-replica-no-failover yes")).await;
    assert_fails(unhurried().replicas(2).connect(cluster.url()).await, "1 of the 2 replicas");
    let locks = unhurried().replicas(1).connect(cluster.url()).await.unwrap();
    // Only replicas of the lock's own server count.
    let owner = cluster.owner("k").await;
    cluster.nodes()[3 + (owner + 1) % 3].pause();
    take_turn(locks.lock("k").wait(PATIENCE)).await;
    cluster.nodes()[3 + owner].pause();
    assert_fails(locks.lock("k").await, "0 of 1 replicas have acknowledged it");
    assert_fails(
        unprefixed().replicas(1).connect("memory://").await,
        "cannot be used with memory://",
    );
}

#[tokio::test]
async fn grants_no_lock_without_permission_for_wait() {
    let (master, _replicas) = start(1).await;
    let mut redis = master.connection().await;
    run(&mut redis, "ACL SETUSER app on >pass ~* &* +@all").await;
    let builder = patient().replicas(1);
    let locks = builder.clone().connect(master.url_as("app", "pass")).await.unwrap();
    run(&mut redis, "ACL SETUSER app -wait").await;
    let error = builder.connect(master.url_as("app", "pass")).await.unwrap_err();
    assert!(error.to_string().to_uppercase().contains("NOPERM"), "{error}");
    let error = locks.lock("k").await.unwrap_err();
    assert!(error.to_string().to_uppercase().contains("NOPERM"), "{error}");
    wait_until_absent(&mut redis, "k", AT_ONCE).await;
}

#[tokio::test]
async fn reports_a_replica_at_start() {
    let (master, replicas) = start(2).await;
    assert_fails(unprefixed().connect(replicas[0].url()).await, "this server is a replica");
    let all = [&master, &replicas[0], &replicas[1]].map(Server::addr);
    assert_fails(unprefixed().connect(redlock_url(all)).await, "this server is a replica");
}
