//! Commands, scripts and replies.

use std::collections::HashSet;

use futures_util::future::join_all;
use harness::{CommandLog, Entry, Server, run};
use lock_runtime::{LockManager, LossCause};
use redis::AsyncTypedCommands;
use tokio::time::sleep;
use tracing::Level;

use crate::support::{
    Capture, EXPIRING_TTL, LONG, RENEWED_TTL, SHORTLY, is_script, ms, plain_permissions, setup,
    unprefixed, wait_for_waiters, warm_up,
};

fn is_renewal(entry: &Entry) -> bool {
    entry.is("PEXPIRE") && entry.from_script()
}

/// Acquires, renews and releases.
async fn round(locks: &LockManager, key: &str, log: &CommandLog) {
    let guard = locks.lock(key).fenced().ttl(RENEWED_TTL).await.unwrap();
    log.wait_for(|entry| is_renewal(entry) && entry.has(key), LONG).await;
    guard.release().await.unwrap();
    log.settle().await;
}

#[tokio::test]
async fn resends_scripts_that_the_server_has_lost() {
    let Some(capture) = Capture::in_own_process().await else { return };
    let (server, locks, mut redis) = setup().await;
    let log = server.log();
    round(&locks, "warm", &log).await;

    let guard = locks.lock("k").fenced().ttl(RENEWED_TTL).await.unwrap();
    run(&mut redis, "SCRIPT FLUSH").await;
    log.wait_for(|entry| is_renewal(entry) && entry.has("k"), LONG).await;
    run(&mut redis, "SCRIPT FLUSH").await;
    guard.release().await.unwrap();

    assert!(!redis.exists("k").await.unwrap());
    let events = capture.with_key("k");
    assert!(events.iter().any(|event| event.message() == "released"), "{events:?}");
    let loud: Vec<_> = events.iter().filter(|event| event.level <= Level::WARN).collect();
    assert!(loud.is_empty(), "{loud:?}");
}

#[tokio::test]
async fn works_when_scripts_are_flushed_all_the_time() {
    let (server, locks, mut redis) = setup().await;
    redis.set_options("held", "x", redis::SetOptions::default()).await.unwrap();
    let log = server.log();
    for _ in 0..20 {
        let guard = locks.lock("k").fenced().await.unwrap();
        run(&mut redis, "SCRIPT FLUSH").await;
        assert!(locks.lock("held").fenced().await.unwrap_err().is_busy());
        run(&mut redis, "SCRIPT FLUSH").await;
        guard.release().await.unwrap();
    }
    log.settle().await;
    assert_eq!(log.count(|entry| entry.is("SCRIPT") && entry.has("LOAD")), 0);
}

/// The user has the permissions of the guide.
#[tokio::test]
async fn needs_no_permission_to_load_scripts() {
    let permissions = plain_permissions();
    let (server, _, mut redis) = setup().await;
    run(&mut redis, &format!("ACL SETUSER app on >pass -@all {permissions}")).await;
    let locks = unprefixed().connect(server.url_as("app", "pass")).await.unwrap();
    let log = server.log();
    run(&mut redis, "SCRIPT FLUSH").await;
    round(&locks, "order:1", &log).await;
    let held = locks.lock("order:1").fenced().await.unwrap();
    let error = locks.lock("order:1").fenced().await.unwrap_err();
    assert!(error.is_busy(), "{error}");
    let waiter = tokio::spawn(locks.lock("order:1").fenced().wait(SHORTLY).into_future());
    wait_for_waiters(&mut redis, "order:1", 1).await;
    held.release().await.unwrap();
    waiter.await.unwrap().unwrap().release().await.unwrap();
    assert_eq!(log.count(|entry| entry.is("SCRIPT") && entry.has("LOAD")), 0);
}

#[tokio::test]
async fn declares_the_keys_of_scripts() {
    /// The keys, each with its helper keys in the same slot of a cluster.
    const KEYS: [(&str, [&str; 3]); 3] = [
        ("order:42", ["{order:42}:queue", "{order:42}:waiting", "lock-runtime:fence:{633}"]),
        ("{order}:42", ["{order}:42:queue", "{order}:42:waiting", "lock-runtime:fence:{6392}"]),
        (
            "shop:{a}{b}:order",
            ["shop:{a}{b}:order:queue", "shop:{a}{b}:order:waiting", "lock-runtime:fence:{20200}"],
        ),
    ];
    let (server, _, redis) = setup().await;
    let log = server.log();
    for (key, helpers) in KEYS {
        let locks = unprefixed().connect(server.url()).await.unwrap();
        let guard = locks.lock(key).fenced().ttl(RENEWED_TTL).await.unwrap();
        let word = redis.clone().get(key).await.unwrap().unwrap();
        assert!(locks.lock(key).fenced().await.unwrap_err().is_busy());
        log.wait_for(|entry| is_renewal(entry) && entry.has(key), LONG).await;
        let waiting = tokio::spawn(locks.lock(key).wait(SHORTLY).into_future());
        log.wait_for(|entry| entry.is("APPEND") && entry.has(key), LONG).await;
        guard.release().await.unwrap();
        waiting.await.unwrap().unwrap().release().await.unwrap();
        log.settle().await;

        let mut scripts = log.commands_on(key);
        scripts.retain(is_script);
        for script in &scripts {
            assert!(!script.args[1].contains(key) && !script.args[1].contains(&word));
        }
        let with = |keys: &[&str], args: &[&str]| {
            let count = keys.len().to_string();
            let words = [&[&*count], keys, args].concat();
            scripts.iter().filter(|s| s.args[2..] == words).count()
        };
        let all = [&[key], &helpers[..]].concat();
        let acquires = with(&all, &[&word, "4000", "", "", "1", "0", "0"]);
        assert_eq!(acquires, 1, "no acquire among {scripts:#?}");
        assert!(with(&[key], &[&word, "4000"]) >= 1, "no renewal among {scripts:#?}");
        let inbox = &scripts.last().unwrap().args[10];
        let releases = with(&all, &[&word, "", "", inbox, "0", "0"]);
        assert_eq!(releases, 1, "no release among {scripts:#?}");
    }
    let declared: Vec<_> = KEYS
        .iter()
        .flat_map(|(key, helpers)| [key].into_iter().chain(helpers))
        .chain([&"lock-runtime:fence"])
        .collect();
    let inside = |entry: &Entry| {
        let has_no_key = ["TIME", "PUBSUB", "PUBLISH"].iter().any(|name| entry.is(name));
        let is_check = entry.has("lock-runtime:fence:{start}"); // of `connect`
        entry.from_script()
            && !has_no_key
            && !is_check
            && !declared.iter().any(|key| entry.has(key))
    };
    assert_eq!(log.count(inside), 0, "a script touches a key that it does not declare");
}

#[tokio::test]
async fn behaves_the_same_with_resp2_and_resp3() {
    let urls = [("", "3"), ("?protocol=resp2", "2"), ("?protocol=resp3", "3")];
    join_all(urls.map(async |(query, version)| {
        let server = Server::start().await;
        let (log, mut redis) = (server.log(), server.connection().await);
        let locks = unprefixed().connect(format!("{}/{query}", server.url())).await.unwrap();
        round(&locks, "k", &log).await;
        assert!(!redis.exists("k").await.unwrap());
        // `CLIENT LIST` would show the protocol only from Redis 7.2 on. Two connections count: the callers' and the watchdog's.
        let mut hellos = log.entries();
        hellos.retain(|entry| entry.is("HELLO") && entry.args[1] == "3");
        let with_resp3: HashSet<_> = hellos.iter().map(|entry| &entry.source).collect();
        assert_eq!(with_resp3.len(), if version == "3" { 2 } else { 0 }, "{:#?}", log.entries());

        let guard = locks.lock("k").fenced().await.unwrap();
        redis.set("k", "another holder's").await.unwrap();
        let error = guard.release().await.unwrap_err();
        assert!(error.is_lost(), "{error}");
        assert_eq!(redis.get("k").await.unwrap().as_deref(), Some("another holder's"));
        log.settle().await;
        let read = |entry: &Entry| entry.is("GET") && entry.has("k") && !entry.from_script();
        assert_eq!(log.count(read), 1, "only the test reads the key");
    }))
    .await;
}

/// Starts a server whose command `name` is replaced by `other`, so that its reply is unexpected.
async fn strange_server(name: &str, other: &str) -> (Server, LockManager) {
    let server = Server::builder()
        .config(&format!("rename-command {name} REAL{name}"))
        .config(&format!("rename-command {other} {name}"))
        .start()
        .await;
    let locks = unprefixed().connect(server.url()).await.unwrap();
    (server, locks)
}

#[tokio::test]
async fn reports_an_unexpected_reply_to_an_acquire() {
    let (_server, locks) = strange_server("EVALSHA", "MGET").await;
    warm_up(&locks).await; // with EVAL
    let error = locks.lock("k").fenced().await.unwrap_err();
    assert!(error.is_unavailable() && error.to_string().contains("unexpected reply"), "{error}");
}

#[tokio::test]
async fn ignores_an_unexpected_reply_to_a_renewal() {
    let (_server, locks) = strange_server("PEXPIRE", "LCS").await;
    let guard = locks.lock("k").fenced().ttl(EXPIRING_TTL).await.unwrap();
    assert_eq!(guard.lost().await, LossCause::Expired);
}

#[tokio::test]
async fn reports_an_unexpected_reply_to_a_release() {
    let (_server, locks) = strange_server("DEL", "ECHO").await;
    // With `min_hold`, a script releases the lock on every server.
    let guard = locks.lock("k").min_hold(ms(1)).await.unwrap();
    sleep(ms(5)).await;
    let error = guard.release().await.unwrap_err();
    assert!(error.is_unavailable(), "{error}");
}
