//! A proxy that finds a server by the keys of a command, and refuses all commands without keys.

mod stand_in;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::join_all;
use harness::{Server, Twemproxy, eventually};
use tokio::time::sleep;

use self::stand_in::RoutingProxy;
use crate::support::{
    LONG, RENEWED_TTL, SHORTLY, count_keys, fails_at_once, ms, next_renewal, queued_words,
    unprefixed,
};

/// The reply to `HELLO` of a server without shards.
const STANDALONE: &str = "%3\r\n+server\r\n+redis\r\n+id\r\n:7\r\n+mode\r\n+standalone";

/// Such a proxy does not forward `INFO`, so it hides the eviction policy.
fn behind_proxy() -> lock_runtime::Builder {
    unprefixed().allow_eviction(true)
}

#[tokio::test]
async fn works_behind_a_proxy_that_routes_by_key() {
    let (server, proxy) = (Server::start().await, Arc::<RoutingProxy>::default());
    let locks = behind_proxy().connect(proxy.start(&[&server]).await).await.unwrap();
    let guard = locks.lock("k").ttl(RENEWED_TTL).fenced().await.unwrap();
    assert!(locks.lock("k").await.unwrap_err().is_busy());
    let waiter = tokio::spawn(locks.lock("k").wait(LONG).into_future());
    next_renewal(&guard.lease()).await;
    guard.release().await.unwrap();
    waiter.await.unwrap().unwrap().release().await.unwrap();
    let refused = proxy.refused.lock().unwrap();
    assert!(refused.contains(&"HELLO".into()) && refused.contains(&"CLIENT".into()), "{refused:?}");
}

#[tokio::test]
async fn reports_a_proxy_without_scripts_at_start() {
    let (server, proxy) = (Server::start().await, Arc::<RoutingProxy>::default());
    proxy.refuses_scripts.store(true, Ordering::Relaxed);
    let error = behind_proxy().connect(proxy.start(&[&server]).await).await.unwrap_err();
    assert!(error.to_string().contains("unsupported command 'EVAL'"), "{error}");
}

/// A refused script was not executed, so there is nothing to repeat, and nothing to release.
#[tokio::test]
async fn repeats_no_script_that_a_proxy_refuses() {
    let (server, proxy) = (Server::start().await, Arc::<RoutingProxy>::default());
    let locks = behind_proxy().connect(proxy.start(&[&server]).await).await.unwrap();
    proxy.refuses_scripts.store(true, Ordering::Relaxed);
    let before = proxy.scripts.load(Ordering::Relaxed);
    let calls = (0..5).map(|n| fails_at_once(locks.lock(format!("k{n}")).fenced()));
    for error in join_all(calls).await {
        assert!(error.to_string().contains("unsupported command"), "{error}");
    }

    sleep(ms(1_000)).await; // releases would follow in the background
    assert_eq!(proxy.scripts.load(Ordering::Relaxed) - before, 5);
}

/// Holds locks on two shards beyond their ttl, and releases them together.
async fn assert_keeps_leases(proxy: RoutingProxy) {
    let (one, other) = tokio::join!(Server::start(), Server::start());
    let locks = behind_proxy()
        .timeout(SHORTLY)
        .connect(Arc::new(proxy).start(&[&one, &other]).await)
        .await
        .unwrap();
    // The proxy forwards one request at a time, so twenty renewals need more time to spare than one.
    let ttl = RENEWED_TTL * 2;
    let take = async |n| locks.lock(format!("k{n}")).ttl(ttl).await.unwrap();
    let guards = join_all((0..20).map(take)).await;
    assert_eq!(count_keys(&mut one.connection().await).await, 10);
    join_all(guards.iter().map(async |guard| guard.run(sleep(ttl)).await.unwrap())).await;
    join_all(guards.into_iter().map(async |guard| guard.release().await.unwrap())).await;
    for server in [one, other] {
        assert_eq!(count_keys(&mut server.connection().await).await, 0);
    }
}

#[tokio::test]
async fn keeps_leases_on_several_shards() {
    let proxy = |checks_keys| RoutingProxy { checks_keys, ..RoutingProxy::default() };
    join_all([false, true].map(proxy).map(assert_keeps_leases)).await;
}

#[tokio::test]
async fn keeps_leases_behind_a_proxy_that_denies_its_shards() {
    let imitates = Some(("HELLO", STANDALONE));
    let proxy = |checks_keys| RoutingProxy { checks_keys, imitates, ..RoutingProxy::default() };
    join_all([false, true].map(proxy).map(assert_keeps_leases)).await;
}

/// Each duplicate has read no record when the first call ends, and has to find it on another shard than its lock.
#[tokio::test]
async fn finds_records_behind_a_proxy_that_denies_its_shards() {
    let (one, other) = tokio::join!(Server::start(), Server::start());
    let proxy = RoutingProxy { imitates: Some(("HELLO", STANDALONE)), ..RoutingProxy::default() };
    let url = Arc::new(proxy).start(&[&one, &other]).await;
    let locks = behind_proxy().timeout(SHORTLY).connect(url).await.unwrap();
    let mut shards = [one.connection().await, other.connection().await];
    for number in 0..12 {
        let key = format!("k{number}");
        let first = locks.lock(&key).once(SHORTLY * 100).await.unwrap();
        let duplicate =
            tokio::spawn(locks.lock(&key).once(SHORTLY * 100).wait_forever().into_future());
        let waits = async || {
            !queued_words(&mut shards[0], &key).await.is_empty()
                || !queued_words(&mut shards[1], &key).await.is_empty()
        };
        eventually("the duplicate waits", SHORTLY, waits).await;
        first.mark_done();
        first.release().await.unwrap();
        assert!(duplicate.await.unwrap().expect_err("the work runs twice").is_done());
    }
}

/// Envoy reports this, whatever its servers are.
#[tokio::test]
async fn connects_to_a_proxy_that_calls_itself_a_cluster() {
    let imitates = Some(("INFO", "$37\r\nredis_mode:cluster\r\ncluster_enabled:1"));
    let proxy = Arc::new(RoutingProxy { imitates, ..RoutingProxy::default() });
    let server = Server::start().await;
    let locks = behind_proxy().connect(proxy.start(&[&server]).await).await.unwrap();
    let guard = locks.lock("k").await.unwrap();
    assert!(locks.holder("k").await.unwrap().is_some());
    guard.release().await.unwrap();
}

#[tokio::test]
async fn reports_a_proxy_that_needs_literal_keys_at_start() {
    let proxy = Arc::new(RoutingProxy { needs_literal_keys: true, ..RoutingProxy::default() });
    let server = Server::start().await;
    let url = proxy.start(&[&server]).await;
    let error = behind_proxy().connect(&*url).await.unwrap_err();
    assert!(error.to_string().contains("bad lua script"), "{error}");
}

#[tokio::test]
async fn names_the_command_at_which_twemproxy_disconnects() {
    let server = Server::start().await;
    let proxy = Twemproxy::start(&server).await;
    for (options, command) in [("", "`HELLO`"), ("?protocol=resp2", "`CLIENT`")] {
        let error = behind_proxy().connect(proxy.url() + options).await.unwrap_err().to_string();
        assert!(error.contains(command) && error.contains("twemproxy"), "{error}");
    }
}
