//! The classic mistakes of hand-made locks.

use std::cell::Cell;
use std::future::pending;

use harness::eventually;
use lock_runtime::{LockError, LockManager, LossCause, redis_lock};
use redis::{AsyncTypedCommands as _, Script};
use tokio::time::{sleep, timeout};

use crate::support::{
    FENCES, LONG, RENEWED_TTL, SHORTLY, drop_at, is_renewal, is_script, locked, ms, next_renewal,
    pttl, setup, words,
};

/// With SETNX and then EXPIRE, a holder that dies in between locks for ever.
#[tokio::test]
async fn acquires_in_one_command() {
    let (server, locks, _) = setup().await;
    let log = server.log();
    let renewal = log.wait_for(|entry| entry.is("PEXPIRE"), LONG);
    locked(&locks, "k", RENEWED_TTL, renewal).await.unwrap();
    log.settle().await;

    let commands = log.commands_on("k");
    let word = &words(&log, "k")[0];
    assert_eq!(commands[0].args, ["SET", "k", word, "NX", "PX", "4000"]);
    for entry in &commands[1..] {
        let harmless = ["get", "pexpire", "del"].contains(&&*entry.name().to_lowercase());
        let is_request = is_script(entry);
        assert!(is_request || (harmless && entry.from_script()), "{entry:?}");
    }
}

/// A bare DEL would free the lock of the current holder.
#[tokio::test]
async fn compares_the_token_before_the_delete() {
    let (server, locks, mut redis) = setup().await;
    let log = server.log().without_renewals();
    locked(&locks, "k", LONG, async {}).await.unwrap();
    let guard = locks.lock("classic:foreign").ttl(ms(10_000)).await.unwrap();
    redis.set_ex("classic:foreign", "another holder", 60).await.unwrap();
    let released = guard.release().await;
    locks.shutdown_within(SHORTLY * 4).await;
    log.settle().await;

    let commands = log.commands_on("k");
    let token = &words(&log, "k")[0];
    for entry in commands[1..].iter().filter(|entry| !entry.from_script()) {
        assert!(is_script(entry) && entry.has(token), "{entry:?}");
    }
    let last = commands.last().unwrap();
    assert!(last.is("DEL"), "{commands:#?}");

    assert!(matches!(released, Err(LockError::Lost { .. })), "{released:?}");
    assert_eq!(redis.get("classic:foreign").await.unwrap().unwrap(), "another holder");
    assert_eq!(log.count(|entry| entry.is("DEL") && entry.has("classic:foreign")), 0);
}

/// Without an expiry, a holder that dies locks for ever. (`compile-fail` tests that this does not compile.)
#[tokio::test]
async fn never_leaves_a_key_without_ttl() {
    #[redis_lock(key = "classic:kept", ttl = "30s", min_hold = "300ms", manager = manager)]
    async fn keep(manager: &LockManager) -> Result<(), LockError> {
        Ok(())
    }
    #[redis_lock(key = "classic:bare", ttl = "30s", renew = false, manager = manager)]
    async fn bare(manager: &LockManager) -> Result<(), LockError> {
        sleep(ms(100)).await;
        Ok(())
    }
    #[redis_lock(key = "classic:queue", ttl = "30s", wait = "10s", manager = manager)]
    async fn queue(manager: &LockManager) -> Result<(), LockError> {
        sleep(ms(50)).await;
        Ok(())
    }

    let (_server, locks, mut redis) = setup().await;
    // Reads all keys at one instant.
    let script = Script::new(
        "local keys = redis.call('KEYS', '*')
         for _, key in ipairs(keys) do
           if redis.call('PTTL', key) == -1 and string.find(key, ARGV[1], 1, true) ~= 1 then return {#keys, key} end
         end
         return {#keys}",
    );
    let seen = Cell::new(0);
    let calls = async {
        tokio::try_join!(keep(&locks), bare(&locks), queue(&locks), queue(&locks), queue(&locks))
            .unwrap();
        let guard = locks.lock("classic:renewed").ttl(RENEWED_TTL).await.unwrap();
        next_renewal(&guard.lease()).await;
        eventually("a hundred looks have found a key", LONG, async || seen.get() > 100).await;
        guard.release().await.unwrap();
        let dropped = locked(&locks, "k", LONG, pending::<()>());
        timeout(ms(100), dropped).await.unwrap_err();
        locks.lock("classic:plain").await.unwrap().release().await.unwrap();
    };
    let look = async {
        loop {
            let found: Vec<String> = script.arg(FENCES).invoke_async(&mut redis).await.unwrap();
            assert_eq!(found.get(1), None, "a key without an expiry");
            seen.set(seen.get() + usize::from(found[0] != "1"));
            sleep(ms(1)).await;
        }
    };
    drop_at(look, calls).await;
}

/// If the reply to a renewal were ignored, two bodies would run and the first would never notice.
#[tokio::test]
async fn reports_a_refused_renewal_as_a_loss() {
    let (server, locks, mut redis) = setup().await;
    let log = server.log();
    let body = async {
        redis.set_ex("k", "another holder", 60).await.unwrap();
        sleep(LONG).await;
    };
    let end = locked(&locks, "k", RENEWED_TTL, body).await;

    assert!(matches!(end, Err(LockError::Lost { cause: LossCause::Taken, .. })), "{end:?}");
    log.settle().await;
    let token = &words(&log, "k")[0];
    assert!(log.count(|entry| is_renewal(entry, "4000") && entry.has(token)) > 0);
    assert_eq!(redis.get("k").await.unwrap().unwrap(), "another holder");
    assert!(pttl(&mut redis, "k").await > 10_000, "the renewal has changed a foreign key");
}
