//! Waits for a held lock.

use std::env;
use std::time::{Duration, Instant};

use harness::{Child, Server, eventually};
use lock_runtime::{LockError, LockManager, redis_lock};
use redis::AsyncTypedCommands;
use redis::aio::MultiplexedConnection;

use crate::support::{
    AT_ONCE, LONG, RENEWED_TTL, SHORTLY, clients, count_keys, is_acquire, is_grant, is_release, ms,
    next_renewal, occupy, pttl, setup, unprefixed,
};

#[tokio::test]
async fn ends_a_wait_at_its_limit() {
    let (_server, locks, mut redis) = setup().await;
    occupy(&mut redis, "k", LONG).await;
    let began = Instant::now();
    let error = locks.lock("k").wait(ms(250)).await.unwrap_err();
    let took = began.elapsed();
    assert!(error.is_busy(), "{error}");
    assert!(took >= ms(250) && took < SHORTLY, "{took:?}");

    // The limit is below the shortest poll interval, of 100 ms.
    let mut quickest = Duration::MAX;
    for _ in 0..10 {
        let began = Instant::now();
        assert!(locks.lock("k").wait(ms(5)).await.unwrap_err().is_busy());
        quickest = quickest.min(began.elapsed());
    }
    assert!(quickest >= ms(5) && quickest < ms(100), "{quickest:?}");
}

#[tokio::test]
async fn reports_the_time_of_the_wait_and_the_holder() {
    let (_server, locks, mut redis) = setup().await;
    occupy(&mut redis, "k", LONG).await;
    let error = locks.lock("k").wait(ms(120)).await.unwrap_err();
    let LockError::Busy { key, waited, holder, retry_after, .. } = error else {
        panic!("{error}");
    };
    assert_eq!(key.as_str(), "k");
    assert!(waited >= ms(120) && waited < SHORTLY, "{waited:?}");
    assert_eq!(holder.as_deref(), Some("another program"));
    let left = retry_after.unwrap();
    assert!(left > ms(50_000) && left <= ms(59_900), "{left:?}");
}

#[redis_lock(key = "<key>", ttl = "5s", wait = "0s", manager = locks)]
async fn without_waiting(locks: &LockManager, key: &str) -> Result<(), LockError> {
    Ok(())
}

#[tokio::test]
async fn sends_one_command_to_take_a_free_lock() {
    const TIMES: usize = 200;
    let (server, locks, mut redis) = setup().await;
    occupy(&mut redis, "held", LONG).await;
    let log = server.log().without_renewals();
    for _ in 0..TIMES {
        without_waiting(&locks, "free").await.unwrap();
    }
    for _ in 0..TIMES {
        assert!(without_waiting(&locks, "held").await.unwrap_err().is_busy());
    }
    log.settle().await;
    let from_clients = |key| log.count(|entry| !entry.from_script() && entry.has(key));
    assert_eq!(from_clients("free"), 2 * TIMES, "one to acquire and one to release");
    assert_eq!(log.count(|entry| is_acquire(entry, "free")), 0);
    assert_eq!(log.count(|entry| is_acquire(entry, "held")), TIMES);
    // Of a lock that was busy lately, the script is asked at once.
    assert!(from_clients("held") < TIMES + TIMES / 10, "{}", from_clients("held"));
    assert!(!redis.exists("{held}:queue").await.unwrap());
    assert_eq!(redis.get("held").await.unwrap().as_deref(), Some("another program"));
}

#[tokio::test]
async fn starts_the_lease_at_the_end_of_the_wait() {
    let (_server, locks, mut redis) = setup().await;
    let began = Instant::now();
    occupy(&mut redis, "k", ms(3_000)).await;
    let guard = locks.lock("k").ttl(RENEWED_TTL).wait(ms(10_000)).await.unwrap();
    let left = pttl(&mut redis, "k").await;
    let remaining = guard.remaining();
    let took = began.elapsed();
    assert!(took >= ms(2_990) && took < ms(3_000) + AT_ONCE, "{took:?}");
    assert!((2_000..=4_000).contains(&left), "{left}");
    assert!(remaining > ms(2_000), "{remaining:?}");
    guard.release().await.unwrap();
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "it reads `/proc`")]
async fn uses_little_processor_time_while_waiting() {
    if !harness::in_own_process().await {
        return;
    }
    let (server, locks, mut redis) = setup().await;
    occupy(&mut redis, "k", LONG).await;
    let log = server.log();
    let before = processor_time();
    assert!(locks.lock("k").wait(ms(2_500)).await.unwrap_err().is_busy());
    let used = processor_time().saturating_sub(before);
    log.settle().await;
    let requests = log.count(|entry| is_acquire(entry, "k"));
    assert!((5..=50).contains(&requests), "{requests} requests");
    assert!(used < ms(300), "used {used:?}");
}

/// Returns the processor time of this process in steps of 10 ms.
fn processor_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap();
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    let ticks: u64 = fields.skip(11).take(2).filter_map(|field| field.parse::<u64>().ok()).sum();
    ms(ticks * 10)
}

#[tokio::test]
async fn leaves_nothing_after_waits() {
    const WAITS: usize = 400;
    let (_server, locks, mut redis) = setup().await;
    for i in 0..WAITS {
        occupy(&mut redis, &format!("k{i}"), LONG).await;
    }
    let mut watch = redis.clone();
    let mut connections = async || clients(&mut watch).await.len();
    eventually("two connections: the callers' and the manager's", SHORTLY, async || {
        connections().await == 2
    })
    .await;

    let mut waits = tokio::task::JoinSet::new();
    for i in 0..WAITS {
        let limit = if i % 4 == 1 { ms(300) } else { ms(30_000) };
        let request = locks.lock(format!("k{i}")).wait(limit);
        waits.spawn(async move {
            match i % 4 {
                3 => {
                    let _ = tokio::time::timeout(ms(300), request).await;
                    "dropped"
                }
                _ => match request.await {
                    Ok(guard) => guard.release().await.map_or("lost", |()| "granted"),
                    Err(error) if error.is_busy() => "busy",
                    Err(error) => panic!("{error}"),
                },
            }
        });
    }
    let channels = async |redis: &mut MultiplexedConnection| -> Vec<String> {
        redis::cmd("PUBSUB").arg("CHANNELS").arg("*").query_async(redis).await.unwrap()
    };
    eventually("a call waits", SHORTLY, async || !channels(&mut redis).await.is_empty()).await;
    let freed: Vec<_> = (0..WAITS).step_by(2).map(|i| format!("k{i}")).collect();
    redis.del(freed).await.unwrap();
    let outcomes = waits.join_all().await;
    let count = |what| outcomes.iter().filter(|&&outcome| outcome == what).count();
    assert_eq!((count("granted"), count("busy"), count("dropped")), (200, 100, 100));

    let channels = channels(&mut redis).await;
    assert_eq!(channels.len(), 1, "the one of the connection: {channels:?}");
    eventually("there are no more connections than before", SHORTLY, async || {
        connections().await == 2
    })
    .await;
    eventually("only the held keys are left", SHORTLY, async || {
        count_keys(&mut redis).await == WAITS / 2
    })
    .await;
}

const SERVER_URL: &str = "TEST_SERVER_URL";

#[tokio::test]
async fn serves_every_waiter_of_two_processes() {
    if let Ok(url) = env::var(SERVER_URL) {
        return take_turns(&url).await;
    }
    let server = Server::start().await;
    let other = Child::this_test(&[(SERVER_URL, &server.url())]);
    take_turns(&server.url()).await;
    other.line_matching("test result: ok. 1 passed", LONG).await;
    let mut redis = server.connection().await;
    assert_eq!(redis.get("turns").await.unwrap().as_deref(), Some("160"));
    assert!(!redis.exists("k").await.unwrap());
}

/// Runs half of the tasks, each with 20 turns. The server counts the holders.
async fn take_turns(url: &str) {
    let locks = unprefixed().connect(url).await.unwrap();
    let redis = redis::Client::open(url).unwrap();
    let patient =
        redis::AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
    let redis = redis.get_multiplexed_async_connection_with_config(&patient).await.unwrap();
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..4 {
        let (locks, mut redis) = (locks.clone(), redis.clone());
        tasks.spawn(async move {
            for _ in 0..20 {
                let guard = locks.lock("k").wait(LONG).await.unwrap();
                assert_eq!(redis.incr("inside", 1).await.unwrap(), 1);
                tokio::time::sleep(ms(5)).await;
                assert_eq!(redis.decr("inside", 1).await.unwrap(), 0);
                redis.incr("turns", 1).await.unwrap();
                guard.release().await.unwrap();
            }
        });
    }
    tasks.join_all().await;
}

#[tokio::test]
async fn waits_for_a_holder_that_renews() {
    let (server, first, mut redis) = setup().await;
    let second = unprefixed().connect(server.url()).await.unwrap();
    let log = server.log();
    let guard = first.lock("k").ttl(RENEWED_TTL).await.unwrap();
    let waiter = tokio::spawn(second.lock("k").ttl(RENEWED_TTL).wait(LONG).into_future());
    next_renewal(&guard.lease()).await;
    next_renewal(&guard.lease()).await;
    guard.release().await.unwrap();
    assert!(redis.exists("k").await.unwrap(), "the release hands the lock over");
    let guard = waiter.await.unwrap().unwrap();

    log.settle().await;
    let commands = log.commands_on("k");
    let token = redis.get("k").await.unwrap().unwrap();
    let released = commands.iter().position(|entry| is_release(entry, "k")).unwrap();
    let renewals = commands[..released].iter().filter(|entry| entry.is("PEXPIRE")).count();
    assert!(renewals >= 2, "renewed {renewals} times");
    let granted = commands.iter().rposition(|entry| is_grant(entry, "k")).unwrap();
    assert!(released < granted && commands[granted].has(&token));
    guard.release().await.unwrap();
}
