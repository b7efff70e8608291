//! Ownership: tokens, and locks of other holders.

use std::collections::HashSet;
use std::sync::mpsc;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use harness::Entry;
use lock_runtime::{LockError, LockManager, LossCause, redis_lock};
use redis::AsyncTypedCommands as _;
use tokio::runtime::Builder;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::support::{
    EXPIRING_TTL, FENCES, LONG, RENEWED_TTL, SHORTLY, is_grant, is_renewal, is_script, locked, ms,
    pttl, setup, spawn_holder, unprefixed, wait_until_absent,
};

#[tokio::test]
async fn leaves_a_foreign_lock_alone_on_release() {
    let (server, a, mut redis) = setup().await;
    let b = unprefixed().connect(server.url()).await.unwrap();

    let stale = a.lock("stale-key").ttl(EXPIRING_TTL).renew(false).await.unwrap();
    wait_until_absent(&mut redis, "stale-key", SHORTLY).await;
    let began = Instant::now();
    let guard = b.lock("stale-key").ttl(LONG).renew(false).await.unwrap();
    let token = redis.get("stale-key").await.unwrap();
    sleep(ms(150)).await;
    let released = stale.release().await;
    a.shutdown_within(SHORTLY * 4).await; // releases in the background are done, too

    assert!(matches!(released, Err(LockError::Lost { .. })), "{released:?}");
    assert_eq!(redis.get("stale-key").await.unwrap(), token);
    let left = pttl(&mut redis, "stale-key").await;
    assert!((1..=59_850).contains(&left), "{left} ms left {:?} after the grant", began.elapsed());
    guard.release().await.unwrap();
}

/// This body cannot be stopped, because it never awaits.
#[tokio::test]
async fn leaves_a_foreign_lock_alone_at_the_end_of_a_call() {
    #[redis_lock(key = "blocked-key", ttl = EXPIRING_TTL, renew = false, manager = manager)]
    async fn block(manager: LockManager, until: mpsc::Receiver<()>) -> Result<(), LockError> {
        until.recv().unwrap();
        Ok(())
    }

    let (server, a, mut redis) = setup().await;
    let b = unprefixed().connect(server.url()).await.unwrap();
    let log = server.log();
    let (unblock, until) = mpsc::channel();
    // On a runtime of its own, because even one blocked worker can stop all sockets and timers of a runtime.
    let (runtime, call) =
        (Builder::new_current_thread().enable_all().build(), block(a.clone(), until));
    let call = spawn_blocking(|| runtime.unwrap().block_on(call));
    log.wait_for(|entry| is_grant(entry, "blocked-key"), SHORTLY).await;
    let guard = b.lock("blocked-key").wait(LONG).await.unwrap();
    let token = redis.get("blocked-key").await.unwrap();
    unblock.send(()).unwrap();
    let end = call.await.unwrap();
    a.shutdown_within(SHORTLY * 4).await;

    assert!(matches!(end, Err(LockError::Lost { .. })), "{end:?}");
    assert_eq!(redis.get("blocked-key").await.unwrap(), token);
    guard.release().await.unwrap();
}

/// With 400 tokens, a bit that never changes is twenty standard deviations from one half.
#[tokio::test]
async fn draws_a_random_uuid_per_acquire() {
    draw_tokens(400).await;
}

#[tokio::test]
#[ignore = "nightly: 20,000 tokens"]
async fn nightly_draws_a_random_uuid_per_acquire() {
    draw_tokens(20_000).await;
}

async fn draw_tokens(count: usize) {
    let (server, _, _) = setup().await;
    let log = server.log();
    let started = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let start = started + ms(500);
    let options =
        ["tasks=8".into(), format!("rounds={}", count / 16), format!("at={}", start.as_millis())];
    let holders = ["random-token:a:#", "random-token:b:#"]
        .map(|key| spawn_holder(&server.url(), key, &options));
    for holder in &holders {
        assert!(holder.exited(LONG * 5).await.success());
        assert_eq!(holder.lines().iter().filter(|line| *line == "released").count(), count / 2);
    }
    log.settle().await;

    let entries = log.entries();
    let is_lock = |entry: &&Entry| entry.is("SET") && !entry.args[1].starts_with(FENCES);
    let parts = entries.iter().filter(is_lock).map(|set| set.args[2].split_once('-').unwrap());
    let (processes, tokens): (HashSet<&str>, HashSet<u128>) =
        parts.map(|(process, bits)| (process, u128::from_str_radix(bits, 16).unwrap())).unzip();
    assert_eq!(processes.len(), 2, "{processes:?}");
    assert_eq!(tokens.len(), count, "tokens are repeated");
    // The version, the bit for named connections, and the variant. The time stands in front of them.
    let (fixed, version_7) = (0xf << 76 | 1 << 75 | 0x3 << 62, 0x7 << 76 | 1 << 75 | 0x2 << 62);
    assert!(tokens.iter().all(|token| token & fixed == version_7));
    let times =
        started.as_millis()..=SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis();
    assert!(tokens.iter().all(|token| times.contains(&(token >> 80))));
    for bit in (0..80).filter(|bit| fixed >> bit & 1 == 0) {
        let ones = tokens.iter().filter(|token| *token >> bit & 1 == 1).count();
        // Ten standard deviations around one half.
        assert!(
            ones.abs_diff(count / 2) < 5 * count.isqrt(),
            "bit {bit} is set in {ones} of {count} tokens"
        );
    }
}

/// A generator copied by a fork would draw the same tokens twice.
#[tokio::test]
async fn draws_different_tokens_in_each_process() {
    const PROCESSES: usize = 20;
    const ROUNDS: usize = 10;
    let (server, _, _) = setup().await;
    let log = server.log();
    let options = [format!("rounds={ROUNDS}")];
    let holders =
        (0..PROCESSES).map(|n| spawn_holder(&server.url(), &format!("f67:{n}"), &options));
    for holder in holders.collect::<Vec<_>>() {
        assert!(holder.exited(LONG).await.success());
    }
    log.settle().await;
    let entries = log.entries();
    let grants = entries.iter().filter(|entry| entry.is("SET") && entry.args[1].starts_with("f67"));
    let (processes, bits): (HashSet<_>, HashSet<_>) =
        grants.map(|set| set.args[2].split_once('-').unwrap()).unzip();
    assert_eq!((processes.len(), bits.len()), (PROCESSES, PROCESSES * ROUNDS));
}

#[tokio::test]
async fn does_not_restore_a_deleted_key() {
    let (server, locks, mut redis) = setup().await;
    let log = server.log();
    let body = async {
        assert_eq!(redis.del("deleted-key").await.unwrap(), 1);
        sleep(LONG).await;
    };
    let end = locked(&locks, "deleted-key", RENEWED_TTL, body).await;

    // The loss is reported by the reply to the renewal, not at the deadline.
    assert!(matches!(end, Err(LockError::Lost { cause: LossCause::Taken, .. })), "{end:?}");
    assert!(!redis.exists("deleted-key").await.unwrap());
    log.settle().await;
    let commands = log.commands_on("deleted-key");
    let granted = commands.iter().position(|entry| is_grant(entry, "deleted-key")).unwrap();
    let creates = |name: &str| !["get", "pttl", "pexpire", "del", "exists"].contains(&name);
    let later = commands[granted + 1..].iter().filter(|entry| !is_script(entry));
    let creating: Vec<_> = later.filter(|e| creates(&e.name().to_lowercase())).collect();
    assert!(creating.is_empty(), "{creating:#?}");
    let renewal = |entry: &Entry| is_renewal(entry, "4000");
    assert!(commands.iter().any(renewal), "no renewal was requested");
}
