//! One of three servers is silent, and the other two disagree, so only the silent one could decide.

use futures_util::future::join_all;
use harness::{Mode, Proxy, Server, eventually, redlock_url, run};
use lock_runtime::LockManager;
use redis::AsyncTypedCommands as _;

use super::{OtherRuntime, call};
use crate::support::{LONG_TTL, PATIENCE, ms, unprefixed};

const REQUESTS: u64 = 20;

struct Setup {
    servers: Vec<Server>,
    /// In front of the last server.
    proxy: Proxy,
    locks: LockManager,
}

impl Setup {
    async fn start() -> Self {
        let servers = join_all((0..3).map(|_| Server::builder().durable().start())).await;
        let proxy = Proxy::start(servers[2].addr());
        let url = redlock_url([servers[0].addr(), servers[1].addr(), proxy.addr()]);
        let locks = unprefixed().connect(url).await.unwrap();
        call(&locks, "warm").await.unwrap();
        // The first server votes for another holder.
        run(&mut servers[0].connection().await, "SET split other").await;
        Self { servers, proxy, locks }
    }

    /// Silences the last server, and lets the manager find that out.
    async fn silence(&self) {
        self.proxy.both_ways(Mode::Hold);
        self.locks.holder("split").await.unwrap();
    }

    /// Makes requests one after another. If each waited for the silent server, it would sit out an attempt to connect.
    async fn assert_none_waits(&self, mut request: impl AsyncFnMut()) {
        self.silence().await;
        let before = self.proxy.connections();
        for _ in 0..REQUESTS {
            request().await;
        }
        let attempts = self.proxy.connections() - before;
        assert!(attempts < REQUESTS * 3 / 4, "{attempts} attempts to connect");
    }
}

#[tokio::test]
async fn ends_a_split_vote_without_the_silent_server() {
    let setup = Setup::start().await;
    let call =
        async || assert!(setup.locks.lock("split").ttl(LONG_TTL).await.unwrap_err().is_busy());
    setup.assert_none_waits(call).await;
}

#[tokio::test]
async fn reports_a_holder_without_the_silent_server() {
    let setup = Setup::start().await;
    let holder = async || assert!(setup.locks.holder("split").await.unwrap().is_some());
    setup.assert_none_waits(holder).await;
}

#[tokio::test]
async fn ends_a_split_release_without_the_silent_server() {
    let setup = Setup::start().await;
    let (mut guards, mut redis) = (Vec::new(), setup.servers[0].connection().await);
    for number in 0..REQUESTS {
        let key = format!("k{number}");
        guards.push(setup.locks.lock(&*key).ttl(LONG_TTL).await.unwrap());
        // Another holder's token, so that the manager cannot take the vote again.
        redis.set(key, "other").await.unwrap();
    }
    // Only the silent server knows whether a majority still held the lock, so the outcome is unknown.
    let release =
        async || assert!(guards.pop().unwrap().release().await.unwrap_err().is_unavailable());
    setup.assert_none_waits(release).await;
}

#[tokio::test]
async fn subscribes_again_without_the_silent_server() {
    let setup = Setup::start().await;
    let held = setup.locks.lock("held").ttl(LONG_TTL).await.unwrap();
    setup.silence().await;
    let log = setup.servers[0].log();
    let wait = |limit| setup.locks.lock("held").ttl(LONG_TTL).wait(limit);
    assert!(wait(ms(1_000)).await.unwrap_err().is_busy());
    log.wait_for(|entry| entry.name() == "UNSUBSCRIBE", PATIENCE).await;

    // This waiter comes while the subscription ends. It must not poll until the silent server has confirmed that end.
    let log = setup.servers[0].log();
    let waiter = tokio::spawn(wait(PATIENCE).into_future());
    log.wait_for(|entry| entry.name() == "SUBSCRIBE", PATIENCE).await;
    let entries = log.entries();
    let before = entries.iter().take_while(|entry| entry.name() != "SUBSCRIBE");
    let rounds = before.filter(|entry| entry.name().starts_with("EVAL") && entry.has("80000"));
    let rounds = rounds.count();
    assert!(rounds <= 3, "{rounds} rounds without a subscription");
    held.release().await.unwrap();
    waiter.await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test]
async fn waits_for_a_server_again_once_it_replies() {
    let setup = Setup::start().await;
    setup.silence().await;
    // Slower than the others, so its vote counts only if a round waits for it.
    setup.proxy.both_ways(Mode::Delay(ms(20)));
    let is_granted = async || setup.locks.lock("split").ttl(LONG_TTL).await.is_ok();
    eventually("the server decides a split vote", PATIENCE, is_granted).await;
}

/// A balancer forgets the connections to two servers, and a routine renewal finds that out first.
#[tokio::test]
async fn waits_for_a_server_whose_connection_was_replaced() {
    let servers = join_all((0..3).map(|_| Server::builder().durable().start())).await;
    let proxies = [1, 2].map(|number| Proxy::start(servers[number].addr()));
    let url = redlock_url([servers[0].addr(), proxies[0].addr(), proxies[1].addr()]);
    let logs: Vec<_> = servers.iter().map(Server::log).collect();
    let locks = unprefixed().connect(url).await.unwrap();
    let guard = locks.lock("k").ttl(ms(100_000)).await.unwrap(); // renewed every three seconds
    for log in &logs {
        log.wait_for(|entry| entry.is("PEXPIRE") && entry.has("k"), PATIENCE).await;
    }
    let before = proxies.each_ref().map(Proxy::connections);
    proxies.iter().for_each(Proxy::forget_connections);
    run(&mut servers[0].connection().await, "SET k other").await;
    let has_reconnected = async || (0..2).all(|it| proxies[it].connections() > before[it]);
    eventually("the watchdog has new connections", PATIENCE, has_reconnected).await;

    // The first two servers disagree, so the release needs the reply of the last one.
    proxies[1].to_client(Mode::Delay(ms(100)));
    guard.release().await.unwrap();
}

#[tokio::test]
async fn waits_for_a_silent_server_that_a_majority_needs() {
    let setup = Setup::start().await;
    setup.silence().await;
    setup.servers[0].kill();
    let (guard, ()) = tokio::join!(setup.locks.lock("k").ttl(LONG_TTL).wait(PATIENCE), async {
        setup.proxy.both_ways(Mode::Delay(ms(20)));
    });
    guard.unwrap().release().await.unwrap();
}

/// A connection is reset when it is closed, which must not take back what the server's kernel has already received.
#[tokio::test]
async fn delivers_the_last_release_to_a_server_that_is_behind() {
    let servers = join_all((0..3).map(|_| Server::builder().durable().start())).await;
    let (url, mut redis) =
        (redlock_url(servers.iter().map(Server::addr)), servers[2].connection().await);
    let locks = unprefixed().timeout(LONG_TTL).connect(url).await.unwrap();
    let guard = locks.lock("k").ttl(LONG_TTL).await.unwrap();
    eventually("the server has voted", PATIENCE, async || redis.exists("k").await.unwrap()).await;
    // The end of this runtime closes its connections, as the end of a process does.
    let (runtime, log) = (OtherRuntime::new(), servers[2].log());
    runtime.call(&locks, "ready").await;
    log.wait_for(|entry| entry.has("lock-runtime:free:ready"), PATIENCE).await;
    // The server has to write its last reply before the pause. Afterwards, that write would meet the reset, and the
    // server would close the connection without reading the release.
    redis.ping().await.unwrap();
    servers[2].pause();
    runtime.0.as_ref().unwrap().spawn(guard.release()).await.unwrap().unwrap();
    locks.shutdown_within(PATIENCE).await;
    runtime.end().await;
    servers[2].resume();
    eventually("the vote is released", PATIENCE, async || !redis.exists("k").await.unwrap()).await;
}
