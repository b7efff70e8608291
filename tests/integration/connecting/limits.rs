//! How long connecting may take, and how long calls wait for it.

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use harness::{Etcd, Mode, Postgres, Proxy, Sentinels, Server, ZooKeeper};
use lock_runtime::{Builder, LockManager};
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::support::{PATIENCE, connect, ms, unprefixed, wait_until};

/// A limit that a test does not outlast.
const LONG: Duration = ms(600_000);

fn builder() -> Builder {
    unprefixed().connect_timeout(LONG)
}

async fn until_it_locks(locks: &LockManager) {
    let take = async || locks.lock(fastrand::u64(..).to_string()).await.is_ok();
    wait_until("a lock is granted", take).await;
}

/// Connects to a server that is silent for four timeouts.
async fn wake_up(scheme: &str, server: SocketAddr) {
    let proxy = Proxy::start(server);
    proxy.both_ways(Mode::Hold);
    let mut connecting = Box::pin(builder().connect(format!("{scheme}{}", proxy.addr())));
    let early = timeout(ms(4_000), &mut connecting).await;
    assert!(early.is_err(), "{early:?}");
    proxy.both_ways(Mode::Pass);
    until_it_locks(&connecting.await.unwrap()).await;
}

/// Calls neither wait for the limit of connecting, nor for an attempt from the time of an outage.
async fn recover(scheme: &str, server: SocketAddr) {
    let proxy = Proxy::start(server);
    proxy.both_ways(Mode::Hold);
    let locks = builder().connect_lazy(format!("{scheme}{}", proxy.addr())).unwrap();
    let error = timeout(PATIENCE, locks.lock("k")).await.unwrap().unwrap_err().to_string();
    let limit = "gave up at the `timeout` of 1.0s, because the call has no `wait`";
    assert!(error.contains("no connection in time") && error.contains(limit), "{error}");
    proxy.forget_connections();
    proxy.both_ways(Mode::Pass);
    until_it_locks(&locks).await;
}

/// The look-up of a name ends behind all tasks that wait.
async fn burst(scheme: &str, server: SocketAddr) {
    burst_at(format!("{scheme}localhost:{}", server.port())).await;
}

/// Makes the first calls in tasks that keep the runtime busy for longer than a timeout.
async fn burst_at(url: String) {
    until_it_locks(&connect(&url).await).await; // a cold server is slow
    let locks = unprefixed().connect_lazy(url).unwrap();
    let workers = Handle::current().metrics().num_workers().try_into().unwrap();
    let (began, step) = (Instant::now(), Duration::from_micros(400).checked_div(workers).unwrap());
    let mut calls = JoinSet::new();
    for n in 0..10_000 {
        // The first call comes when all tasks are queued.
        let request = (n >= 1_000 && n % 100 == 0).then(|| locks.lock(format!("k{n}")));
        calls.spawn(async move {
            // By the clock, so that the burst is as long on a busy machine.
            thread::sleep((step * n).saturating_sub(began.elapsed()));
            let Some(request) = request else { return Ok(()) };
            request.await.map(drop)
        });
    }
    calls.join_all().await.into_iter().for_each(Result::unwrap);
}

macro_rules! on_each_store {
    ($($name:ident: $test:ident($($runtime:tt)*);)*) => {$(
        mod $name {
            use super::*;

            #[tokio::test($($runtime)*)]
            async fn redis() {
                $test("redis://", Server::start().await.addr()).await;
            }

            #[tokio::test($($runtime)*)]
            async fn postgres() {
                $test("postgres://postgres@", Postgres::start().await.addr()).await;
            }

            #[tokio::test($($runtime)*)]
            async fn etcd() {
                $test("etcd://", Etcd::start_alone(&[]).await.addr(0)).await;
            }

            #[tokio::test($($runtime)*)]
            async fn zookeeper() {
                $test("zookeeper://", ZooKeeper::start(1).await.addr(0)).await;
            }
        }
    )*};
}

on_each_store! {
    waits_for_a_server_that_wakes_up: wake_up();
    fails_and_recovers_within_the_limit: recover();
    connects_behind_a_burst: burst(flavor = "multi_thread", worker_threads = 2);
}

#[tokio::test]
async fn connects_behind_a_burst_on_one_thread() {
    burst("redis://", Server::start().await.addr()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn finds_the_master_behind_a_burst() {
    let sentinels = Sentinels::start("orders").await;
    burst_at(sentinels.url().replace("127.0.0.1", "localhost")).await;
}

#[tokio::test]
async fn connects_when_each_login_outlasts_the_timeout() {
    let server = Postgres::start_with(&["pre_auth_delay=2"]).await;
    let locks = timeout(PATIENCE, builder().connect(server.url())).await.unwrap().unwrap();
    until_it_locks(&locks).await;
    // The manager's own thread connects as well.
    let guard = locks.lock("k").ttl(ms(8_000)).await.unwrap();
    assert!(timeout(ms(8_000), guard.lost()).await.is_err());
    guard.release().await.unwrap();
}

#[tokio::test]
async fn names_a_refusal_that_outlasts_the_timeout() {
    let server = Postgres::start_with(&["pre_auth_delay=2"]).await;
    let locks = builder().connect_lazy(server.url() + "_missing").unwrap();
    let is_named =
        async || locks.lock("k").await.unwrap_err().to_string().contains("does not exist");
    wait_until("the error names the cause", is_named).await;
}

#[tokio::test]
async fn takes_the_limit_from_a_postgres_url() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("postgres://app@{}?connect_timeout=2", silent.local_addr().unwrap());
    let began = Instant::now();
    let connecting = unprefixed().timeout(ms(50)).connect(url);
    let error = timeout(PATIENCE, connecting).await.unwrap().unwrap_err();
    assert!(began.elapsed() >= ms(2_000), "{error}");
}
