//! Wall clocks that jump. The key expires by the server's clock; the holder uses a monotonic one.

mod failover;
mod postgres;

use std::process::Command;
use std::sync::Mutex;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use futures_util::future::join_all;
use harness::{Child, Clock, Entry, Server};
use lock_runtime::{Fence, LossCause};
use redis::aio::MultiplexedConnection;
use redis::{AsyncTypedCommands as _, Script};
use tokio::time::{sleep, timeout};

use crate::support::{
    PATIENCE, RENEWED_TTL, connect, count_keys, draw_fence, ms, pttl, spawn_holder, unprefixed,
    wait_for_waiters, wait_until, wait_until_absent,
};

const HOUR: i64 = 3_600;

/// Starts a server with a clock of its own.
async fn start() -> (Clock, Server) {
    let clock = Clock::new();
    let server = Server::builder().clock(&clock).start().await;
    (clock, server)
}

fn assert_growing(fences: &[Fence]) {
    assert!(fences.is_sorted_by(|before, after| before < after), "{fences:?}");
}

#[tokio::test]
async fn loses_a_lease_early_when_the_clock_jumps_ahead() {
    let (clock, server) = start().await;
    loses_a_lease_early(&clock, &server.url()).await;
}

/// The holder notices with its next renewal; until then, fences order the two holders.
async fn loses_a_lease_early(clock: &Clock, url: &str) {
    let locks = connect(url).await;
    let other = connect(url).await;
    let guard = locks.lock("k").fenced().ttl(ms(8_000)).await.unwrap();
    clock.set(9);
    let next = other.lock("k").fenced().wait(PATIENCE).await.unwrap();

    assert!(next.fence().unwrap() > guard.fence().unwrap());
    let cause = timeout(PATIENCE, guard.lost()).await.expect("a renewal reports the loss");
    assert_eq!(cause, LossCause::Taken);
    assert!(guard.release().await.unwrap_err().is_lost());
    next.run(sleep(ms(500))).await.unwrap();
    next.release().await.unwrap();
}

#[tokio::test]
async fn keeps_a_lock_when_the_clock_goes_back() {
    let (clock, server) = start().await;
    let locks = connect(server.url()).await;
    let (mut redis, log) = (server.connection().await, server.log());
    let released = locks.lock("released").fenced().await.unwrap();
    let renewed = locks.lock("renewed").fenced().ttl(ms(6_000)).await.unwrap();
    clock.set(-HOUR);
    let far = async || pttl(&mut redis, "released").await > 3_500_000;
    wait_until("the expiry is an hour away", far).await;
    assert!(pttl(&mut redis, "renewed").await > 3_500_000);

    released.release().await.unwrap();
    assert_eq!(pttl(&mut redis, "released").await, -2);
    let renewal = |entry: &Entry| entry.is("PEXPIRE") && entry.has("renewed");
    renewed.run(log.wait_for(renewal, PATIENCE)).await.unwrap();
    assert!((1..=6_000).contains(&pttl(&mut redis, "renewed").await));
    renewed.release().await.unwrap();
}

/// Nothing releases the lock, so an operator has to: `DEL` is enough.
#[tokio::test]
async fn keeps_a_killed_holders_lock_when_the_clock_goes_back() {
    let (clock, server) = start().await;
    let locks = unprefixed().connect(server.url()).await.unwrap();
    let mut redis = server.connection().await;
    let holder = spawn_holder(&server.url(), "k", &["ttl=4000".into(), "hold=60000".into()]);
    holder.line_matching("held", PATIENCE).await;
    holder.kill();
    clock.set(-HOUR);

    let error = locks.lock("k").fenced().wait(RENEWED_TTL + ms(500)).await.unwrap_err();
    assert!(error.is_busy(), "{error}");
    let waiting = tokio::spawn(locks.lock("k").fenced().wait(PATIENCE).into_future());
    wait_for_waiters(&mut redis, "k", 1).await;
    redis.del("k").await.unwrap();
    let deleted = Instant::now();
    waiting.await.unwrap().unwrap().release().await.unwrap();
    assert!(deleted.elapsed() < PATIENCE / 2, "{:?}", deleted.elapsed());
}

/// Waits until scripts read the new time: a server caches the time between its timer events.
async fn wait_for_jump(redis: &mut MultiplexedConnection, ahead: i64) {
    let time = Script::new("return redis.call('TIME')[1]");
    wait_until("the server reads the new time", async || {
        let seconds: i64 = time.prepare_invoke().invoke_async(redis).await.unwrap();
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        (seconds - i64::try_from(now.as_secs()).unwrap() - ahead).abs() < 10
    })
    .await;
}

/// The counter survives all jumps and new connections, whose first number depends on the clock.
#[tokio::test]
async fn grows_fences_over_all_clock_jumps() {
    let (clock, server) = start().await;
    let locks = connect(server.url()).await;
    let mut redis = server.connection().await;
    let (mut fences, mut before) = (Vec::new(), 0);
    for ahead in [0, HOUR, -HOUR, 30, -30, 24 * HOUR, 0, 24 * HOUR, -24 * HOUR, 0] {
        let guard = locks.lock("k").fenced().wait(PATIENCE).await.unwrap();
        fences.push(guard.fence().unwrap());
        let waiting = tokio::spawn(locks.lock("k").fenced().wait(PATIENCE).into_future());
        wait_for_waiters(&mut redis, "k", 1).await;
        clock.set(ahead);
        // The lock is lost after a jump ahead, which may also come in the middle of a script.
        assert!(guard.release().await.is_ok() || ahead > before);
        let guard = waiting.await.unwrap().unwrap();
        fences.push(guard.fence().unwrap());
        assert!(guard.release().await.is_ok() || ahead > before);
        before = ahead;
        wait_for_jump(&mut redis, ahead).await;
        fences.push(draw_fence(locks.lock("k").wait(PATIENCE)).await);
        fences.push(draw_fence(connect(server.url()).await.lock("k").wait(PATIENCE)).await);
    }
    assert_growing(&fences);
}

/// The notes of a hand-over now expire in an hour, like data of the application.
#[tokio::test]
async fn keeps_the_queue_when_the_clock_goes_back() {
    let (clock, server) = start().await;
    let locks = connect(server.url()).await;
    let mut redis = server.connection().await;
    let mut guard = locks.lock("k").await.unwrap();
    for ahead in [-HOUR, -2 * HOUR] {
        let waiting = tokio::spawn(locks.lock("k").wait(PATIENCE).into_future());
        wait_for_waiters(&mut redis, "k", 1).await;
        guard.release().await.unwrap();
        guard = waiting.await.unwrap().unwrap();
        clock.set(ahead);
        wait_for_jump(&mut redis, ahead).await;
    }
    guard.release().await.unwrap();
    assert_eq!(count_keys(&mut redis).await, 0);
}

/// The lock cannot be exclusive all the time, but all waits end, and no fence is given twice.
#[tokio::test]
async fn serves_all_waiters_while_the_clock_jumps() {
    const TURNS: usize = 40;
    let (clock, server) = start().await;
    let locks = connect(server.url()).await;
    let mut redis = server.connection().await;
    let all = Mutex::new(Vec::new());
    let turns = join_all((0..4).map(async |_| {
        let mut own = Vec::new();
        while own.len() < TURNS {
            let guard = locks.lock("k").fenced().ttl(ms(600)).wait(PATIENCE).await.unwrap();
            own.push(guard.fence().unwrap());
            let _ = guard.run(sleep(ms(10))).await;
            if let Err(error) = guard.release().await {
                assert!(error.is_lost(), "{error}");
            }
        }
        assert_growing(&own);
        all.lock().unwrap().extend(own);
    }));
    let jumps = async {
        for ahead in [5, 0, HOUR, -HOUR].into_iter().cycle() {
            sleep(ms(70)).await;
            clock.set(ahead);
        }
    };
    tokio::select! {
        _ = turns => {}
        () = jumps => unreachable!("the jumps never end"),
    }

    let mut all = all.into_inner().unwrap();
    all.sort_unstable();
    assert_eq!(all.len(), 4 * TURNS);
    assert_growing(&all);
    wait_until_absent(&mut redis, "k", PATIENCE).await;
    clock.set(2 * HOUR); // clients that lost the lock may leave notes at the queue for a minute
    wait_until("nothing is left", async || count_keys(&mut redis).await == 0).await;
}

#[tokio::test]
async fn keeps_the_lock_when_the_clients_clock_jumps() {
    let clock = Clock::new();
    let server = Server::start().await;
    let log = server.log();
    let mut holder = Command::new(env!("CARGO_BIN_EXE_holder"));
    holder.args([&server.url(), "k", "ttl=4000", "hold=8000"]);
    clock.apply_to(&mut holder);
    let holder = Child::spawn(&holder);
    holder.line_matching("held", PATIENCE).await;
    for (nth, ahead) in [HOUR, -HOUR].into_iter().enumerate() {
        clock.set(ahead);
        log.settle().await;
        let renewals = log.count(|entry| entry.is("PEXPIRE"));
        assert!(renewals >= nth, "{renewals} renewals before jump {nth}");
        log.wait_for(|_| log.count(|entry| entry.is("PEXPIRE")) > renewals, PATIENCE).await;
    }
    holder.line_matching("released", PATIENCE).await;
    assert_eq!(holder.lines(), ["ready", "held", "released"]);
}
