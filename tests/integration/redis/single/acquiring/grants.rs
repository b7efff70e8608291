//! A grant sets the key together with its expiry, and does not count if its reply arrives after the
//! lease has ended.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use harness::{Mode, eventually, run};
use lock_runtime::LockError;
use tokio::time::sleep;

use crate::support::{
    LONG, RENEWED_TTL, SHORTLY, is_grant, is_release, is_script, locked, ms, next_renewal, pttl,
    setup, setup_with_proxy, spawn_holder, words,
};

/// A gap between the key and its expiry would show in the log of every round. The kills look for it from outside.
#[tokio::test]
async fn sets_key_and_expiry_at_once() {
    kill_holders(3).await;
}

#[tokio::test]
#[ignore = "nightly: fifty processes"]
async fn nightly_sets_key_and_expiry_at_once() {
    kill_holders(50).await;
}

async fn kill_holders(kills: u32) {
    let (server, _, mut redis) = setup().await;
    let log = server.log();
    let current = Arc::new(AtomicU32::new(0));
    let poll = tokio::spawn({
        let (mut redis, current) = (redis.clone(), Arc::clone(&current));
        async move {
            loop {
                let key = format!("new-key:{}", current.load(Ordering::Relaxed));
                let left = pttl(&mut redis, &key).await;
                assert!(left >= 0 || left == -2, "PTTL is {left}"); // 0 in the last millisecond
            }
        }
    });
    let options = ["rounds=1000000".to_owned()];
    for round in 0..kills {
        current.store(round, Ordering::Relaxed);
        let holder = spawn_holder(&server.url(), &format!("new-key:{round}"), &options);
        let rounds = async || holder.lines().iter().filter(|line| *line == "released").count();
        eventually("ten rounds are done", LONG, async || rounds().await >= 10).await;
        sleep(Duration::from_micros(200) * (round * 37 % 50)).await; // up to 10 ms, shuffled
        holder.kill();
        let left = pttl(&mut redis, &format!("new-key:{round}")).await;
        assert!((0..=30_000).contains(&left) || left == -2, "PTTL is {left} after the kill");
    }
    poll.abort();
    assert!(poll.await.unwrap_err().is_cancelled());
    log.settle().await;

    let entries = log.entries();
    let mut rounds = 0;
    let harmless = ["get", "exists", "pexpire", "del", "pttl"];
    for entry in entries.iter().filter(|e| e.args[1..].iter().any(|arg| arg.contains("new-key"))) {
        match &entry.args[..] {
            [set, key, _, rest @ ..] if set == "SET" => {
                assert!(key.starts_with("new-key:"));
                assert_eq!(rest, ["NX", "PX", "30000"]);
                rounds += 1;
            }
            [name, ..] if entry.from_script() || name == "PTTL" => {
                assert!(harmless.contains(&&*name.to_lowercase()), "{entry:?}");
            }
            _ => assert!(is_script(entry), "{entry:?}"),
        }
    }
    assert!(rounds >= 10 * kills, "{rounds} rounds");
}

#[tokio::test]
async fn restores_a_lost_expiry_with_the_next_renewal() {
    let (_server, locks, mut redis) = setup().await;
    let guard = locks.lock("k").ttl(RENEWED_TTL).await.unwrap();
    run(&mut redis, "PERSIST k").await;
    assert_eq!(pttl(&mut redis, "k").await, -1);

    next_renewal(&guard.lease()).await;
    assert!((1..=4_000).contains(&pttl(&mut redis, "k").await));
    guard.release().await.unwrap();
}

/// The reply arrives in time, but the client reads it after the lease has expired.
#[tokio::test(flavor = "current_thread")]
async fn rejects_a_grant_older_than_its_lease() {
    let (server, proxy, locks, _) = setup_with_proxy(LONG).await;
    let log = server.log();
    proxy.to_client(Mode::Hold);
    let call = locked(&locks, "f20", ms(300), async { panic!("the body runs") });
    let stall = async {
        log.wait_for(|entry| is_grant(entry, "f20"), SHORTLY).await;
        proxy.to_client(Mode::Pass);
        std::thread::sleep(ms(400)); // blocks the whole runtime
    };
    let (end, ()): (Result<(), _>, _) = tokio::join!(call, stall);

    assert!(matches!(end, Err(LockError::Unavailable { .. })), "{end:?}");

    let token = &words(&log, "f20")[0];
    log.wait_for(|entry| is_release(entry, "f20") && entry.has(token), SHORTLY).await;
}
