//! Checks of the server when a manager connects.

use futures_util::future::try_join_all;
use harness::{Server, run};

use crate::support::{Capture, SHORTLY, is_refused, setup, unprefixed};

#[tokio::test]
async fn refuses_a_server_that_may_evict_locks() {
    let (server, _, mut redis) = setup().await;
    let settings = [
        ("0", "allkeys-lru", false), // no limit
        ("100mb", "noeviction", false),
        ("100mb", "allkeys-lru", true),
        ("100mb", "volatile-ttl", true),
    ];
    for (memory, policy, is_refused) in settings {
        run(&mut redis, &format!("CONFIG SET maxmemory {memory}")).await;
        run(&mut redis, &format!("CONFIG SET maxmemory-policy {policy}")).await;
        let error = unprefixed().connect(server.url()).await.err();
        let names_policy = error.map(|error| error.to_string().contains(policy));
        assert_eq!(names_policy, is_refused.then_some(true), "{memory} {policy}");
    }
}

#[tokio::test]
async fn refuses_a_server_that_hides_its_policy() {
    let (server, _, mut redis) = setup().await;
    run(&mut redis, "CONFIG SET maxmemory 100mb maxmemory-policy allkeys-lru").await;
    run(&mut redis, "ACL SETUSER app on >pass ~* &* +@all -info").await;
    let error = unprefixed().connect(server.url_as("app", "pass")).await.unwrap_err();
    assert!(matches!(error, lock_runtime::LockError::UnfitServer { .. }), "{error}");
    assert!(error.to_string().contains("repeat finished work; grant `+info`"), "{error}");
    unprefixed().allow_eviction(true).connect(server.url_as("app", "pass")).await.unwrap();
}

#[tokio::test]
async fn reports_a_server_without_scripts_at_start() {
    let server = Server::builder().config("rename-command EVAL \"\"").start().await;
    let error = unprefixed().connect(server.url()).await.unwrap_err();
    assert!(error.is_unavailable(), "{error}");
    assert!(error.to_string().contains("EVAL"), "{error}");
}

#[tokio::test]
async fn names_a_missing_permission_at_start() {
    let (server, _, mut redis) = setup().await;
    for command in ["set", "get", "del", "pexpire", "evalsha"] {
        run(&mut redis, &format!("ACL SETUSER app reset on >pass ~* &* +@all -{command}")).await;
        let error = unprefixed().connect(server.url_as("app", "pass")).await.expect_err(command);
        assert!(error.to_string().contains(&format!("'{command}' command")), "{error}");
    }
}

#[tokio::test]
async fn warns_once_when_a_lazy_manager_reaches_its_server() {
    let Some(capture) = Capture::in_own_process().await else { return };
    let (server, _, mut redis) = setup().await;
    run(&mut redis, "ACL SETUSER app on >pass ~* &* +@all -zadd").await;
    let lazy = unprefixed().connect_lazy(server.url_as("app", "pass")).unwrap();
    try_join_all((0..20).map(|n| lazy.lock(format!("k{n}")).into_future())).await.unwrap();
    assert_eq!(capture.containing("scripts may not run").len(), 1);
}

#[tokio::test]
async fn names_a_command_that_scripts_may_not_run() {
    let Some(capture) = Capture::in_own_process().await else { return };
    let warnings = || capture.containing("scripts may not run");
    let assert_named = async |url: String, command: &str| {
        let before = warnings().len();
        let locks = unprefixed().connect(url).await.unwrap();
        let warned = warnings().split_off(before);
        assert_eq!(warned.len(), 1, "{command}");
        assert_eq!(warned[0].fields["commands"], command);

        // Plain locks work, and a waiter needs the command.
        let _held = locks.lock(command).await.unwrap();
        let error = locks.lock(command).wait(SHORTLY).await.unwrap_err();
        assert!(is_refused(&error), "{error:?}");
        assert!(error.to_string().contains(&format!("scripts may not run {command}")), "{error}");
    };

    let (server, _, mut redis) = setup().await;
    assert_eq!(warnings().len(), 0);
    for command in ["TIME", "PTTL", "ZRANGE", "ZADD", "HSET", "APPEND"] {
        run(&mut redis, &format!("ACL SETUSER app reset on >pass ~* &* +@all -{command}")).await;
        assert_named(server.url_as("app", "pass"), command).await;
    }
    for command in ["TIME", "ZADD"] {
        let server =
            Server::builder().config(&format!("rename-command {command} \"\"")).start().await;
        assert_named(server.url(), command).await;
    }
}
