//! Local servers that are set up as managed services are.

use std::convert::Infallible;
use std::pin::pin;

use futures_util::future::join_all;
use harness::{
    Certificates, Cluster, Etcd, Mode, Postgres, Proxy, Sentinels, Server, ServerBuilder,
    ZooKeeper, redlock_url, run,
};
use redis::AsyncTypedCommands;
use tokio::time::sleep;

use crate::redis::cluster::start_with_tls;
use crate::support::{
    Capture, LONG_TTL, PATIENCE, SHORTLY, WAITING, assert_fails, connect, drop_at, ms, occupy,
    patient, queued_words, rewriting_both, setup, unprefixed, wait_for_waiters, wait_until_absent,
    warm_up,
};

/// Checks that servers that are announced by address are accepted with a certificate for `localhost`, but only if the
/// URL has that name.
async fn assert_accepts_the_name(certificates: &Certificates, url: &str) {
    let (certificate, key) = certificates.client();
    let builder = patient().root_certificates(certificates.root());
    let builder = builder.client_certificate(certificate, key);
    let locks = builder.clone().connect(url.replace("127.0.0.1", "localhost")).await.unwrap();
    // These keys are on different nodes of a cluster.
    for key in ["a", "b", "c"] {
        let guard = locks.lock(key).await.unwrap();
        assert!(locks.lock(key).await.unwrap_err().is_busy());
        guard.release().await.unwrap();
    }
    assert_fails(builder.connect(url).await, "not valid for name");
}

/// Makes running servers load a certificate that has no IP address. The harness needs the address to set them up.
async fn drop_the_address(
    certificates: &Certificates,
    servers: impl Iterator<Item = &Server>,
    names: &str,
) {
    let mut connections = join_all(servers.map(Server::connection)).await;
    certificates.limit_to(names);
    for redis in &mut connections {
        // Setting any option of TLS reads the files again.
        run(redis, "CONFIG SET tls-session-cache-timeout 299").await;
    }
}

#[tokio::test]
async fn accepts_the_name_of_the_url_for_the_nodes_of_a_cluster() {
    let certificates = Certificates::generate();
    let cluster = start_with_tls(&certificates).await;
    drop_the_address(&certificates, cluster.nodes().iter(), "DNS:localhost").await;
    assert_accepts_the_name(&certificates, &cluster.url()).await;
}

#[tokio::test]
async fn accepts_only_the_name_of_the_url_for_a_master() {
    for (names, is_accepted) in [("DNS:localhost", true), ("DNS:other.invalid", false)] {
        let certificates = Certificates::generate();
        let sentinels = Sentinels::start_with("orders", |server| server.tls(&certificates)).await;
        drop_the_address(&certificates, sentinels.servers().iter(), names).await;
        if is_accepted {
            assert_accepts_the_name(&certificates, &sentinels.url()).await;
            continue;
        }
        let (certificate, key) = certificates.client();
        let builder = patient().root_certificates(certificates.root());
        let url = sentinels.url().replace("127.0.0.1", "localhost");
        assert_fails(
            builder.client_certificate(certificate, key).connect(url).await,
            "not valid for name",
        );
    }
}

#[tokio::test]
async fn serves_plain_locks_if_scripts_may_not_read_the_clock() {
    let (server, _, mut redis) = setup().await;
    run(&mut redis, "ACL SETUSER app on >pass ~* &* +@all -time").await;
    let proxy = Proxy::start(server.addr());
    let locks = unprefixed().connect(proxy.url_as("app", "pass")).await.unwrap();
    let guard = locks.lock("k").await.unwrap();
    occupy(&mut redis, "foreign", LONG_TTL).await;
    for key in ["k", "foreign"] {
        let error = locks.lock(key).await.unwrap_err();
        assert!(error.is_busy(), "{error}");
    }
    guard.release().await.unwrap();

    // A call is cancelled after the server has granted its lock.
    let log = server.log();
    proxy.to_client(Mode::Hold);
    tokio::select! {
        _ = locks.lock("cancelled").ttl(LONG_TTL).into_future() => panic!("the reply is held back"),
        _ = log.wait_for(|entry| entry.is("SET") && entry.has("cancelled"), PATIENCE) => {}
    }
    proxy.to_client(Mode::Pass);
    wait_until_absent(&mut redis, "cancelled", PATIENCE).await;
}

#[tokio::test]
async fn refuses_redlock_if_scripts_may_not_read_the_clock() {
    let without_clock = || Server::builder().durable().config("rename-command TIME \"\"").start();
    let servers = join_all((0..3).map(|_| without_clock())).await;
    let url = redlock_url(servers.iter().map(Server::addr));
    assert_fails(unprefixed().connect(url).await, "'time' command");
}

/// Checks that a manager connects although each fetch of its login takes longer than its timeout.
async fn assert_waits_for_credentials(url: String, user: &'static str, password: &'static str) {
    let fetch = move || async move {
        sleep(ms(1_500)).await;
        Ok::<_, Infallible>((user.to_owned(), password.to_owned()))
    };
    let builder = unprefixed().connect_timeout(SHORTLY * 12).credentials(fetch);
    let locks = builder.connect(&url).await.expect(&url);
    let guard = locks.lock("k").wait(PATIENCE).await.expect(&url);
    guard.release().await.expect(&url);
}

#[tokio::test]
async fn waits_for_slow_credentials_of_redis() {
    let secure = |server: ServerBuilder| server.config("user app on >pass ~* &* +@all");
    let servers = join_all((0..4).map(|_| secure(Server::builder().durable()).start())).await;
    let cluster = Cluster::start_with(secure).await;
    let urls =
        [servers[0].url(), redlock_url(servers[1..].iter().map(Server::addr)), cluster.url()];
    join_all(urls.map(|url| assert_waits_for_credentials(url, "app", "pass"))).await;
}

#[tokio::test]
async fn waits_for_slow_credentials_of_sentinels() {
    let sentinels = Sentinels::start("orders").await;
    run(&mut sentinels.master().await.connection().await, "ACL SETUSER app on >pass ~* &* +@all")
        .await;
    assert_waits_for_credentials(sentinels.url(), "app", "pass").await;
}

#[tokio::test]
async fn waits_for_slow_credentials_of_postgres() {
    let server = Postgres::start().await;
    assert_waits_for_credentials(server.url(), "postgres", "unused").await;
}

#[tokio::test]
async fn waits_for_slow_credentials_of_etcd() {
    let etcd = Etcd::start_alone(&[]).await;
    assert_waits_for_credentials(etcd.enable_logins(), "app", "pw").await;
}

#[tokio::test]
async fn waits_for_slow_credentials_of_zookeeper() {
    let zookeeper = ZooKeeper::start(1).await;
    assert_waits_for_credentials(zookeeper.url(), "app", "pw").await;
}

/// Returns a word as the protocol writes it.
fn word(name: &str) -> String {
    format!("${}\r\n{name}\r\n", name.len())
}

/// The client's commands for channels become their sharded forms. Those inside scripts stay as they are.
#[tokio::test]
async fn queues_in_order_and_warns_if_channels_are_sharded() {
    if !harness::in_own_process().await {
        return;
    }
    let shard = |requests: &str| {
        let names = ["SUBSCRIBE", "UNSUBSCRIBE", "PUBLISH"].into_iter();
        names.fold(requests.to_owned(), |text, name| {
            text.replace(&word(name), &word(&format!("S{name}")))
        })
    };
    let unshard = |replies: &str| {
        let names = ["subscribe", "unsubscribe", "message"].into_iter();
        names.fold(replies.to_owned(), |text, name| {
            text.replace(&word(&format!("s{name}")), &word(name))
        })
    };
    let capture = Capture::install();
    let (server, others, mut redis) = setup().await;
    let url = format!("redis://{}", rewriting_both(&server, shard, unshard).await);
    let locks = connect(url).await;
    warm_up(&locks).await;

    let guard = others.lock("k").await.unwrap();
    let mut waiter = pin!(locks.lock("k").wait(PATIENCE).into_future());
    drop_at(&mut waiter, wait_for_waiters(&mut redis, "k", 1)).await;
    let queued = queued_words(&mut redis, "k").await;
    // A polling waiter counts as dead after 300 ms without a poll, which a stall of this process could cause. So extend
    // the time in its entry, and keep the other fields. The waiter is not spawned, or its next poll would undo that.
    let entry = redis.hget(WAITING, &queued[0]).await.unwrap().unwrap();
    let (_, fields) = entry.split_once(' ').unwrap();
    redis.hset(WAITING, &queued[0], format!("9999999999999 {fields}")).await.unwrap();
    guard.release().await.unwrap();
    // A waiter that seems to have no subscriber would have been dropped from the queue.
    let holder: Option<String> = redis::cmd("GET").arg("k").query_async(&mut redis).await.unwrap();
    assert_eq!(holder.as_ref(), queued.first());
    waiter.await.unwrap().release().await.unwrap();
    assert_eq!(capture.containing("scripts do not see the subscribers").len(), 1);
}

#[tokio::test]
async fn notifies_waiters_if_scripts_need_a_key() {
    // Turns a script without keys into an invalid request.
    let demand_key =
        |requests: &str| requests.replace("reply\n\r\n$1\r\n0\r\n", "reply\n\r\n$1\r\n9\r\n");
    let (server, others, mut redis) = setup().await;
    let log = server.log();
    let url = format!("redis://{}", rewriting_both(&server, demand_key, str::to_owned).await);
    let locks = connect(url).await;
    log.wait_for(|entry| entry.is("EVAL") && entry.args[2] == "9", PATIENCE).await;
    let guard = others.lock("k").await.unwrap();
    let waiter = tokio::spawn(locks.lock("k").wait(PATIENCE).into_future());
    wait_for_waiters(&mut redis, "k", 1).await;
    guard.release().await.unwrap();
    log.wait_for(|entry| entry.is("PUBLISH") && entry.args[2].contains(" held "), PATIENCE).await;
    waiter.await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test]
async fn declares_the_key_of_a_value_that_it_deletes() {
    let (server, locks, _) = setup().await;
    let guard = locks.lock("k").once(LONG_TTL * 5).replay().await.unwrap();
    guard.mark_done_with("receipt");
    guard.release().await.unwrap();
    let log = server.log();
    assert!(locks.forget("k").await.unwrap());
    log.settle().await;
    let mut declared = &[][..];
    let mut deleted = Vec::new();
    let entries = log.entries();
    for entry in &entries {
        if entry.is("EVAL") || entry.is("EVALSHA") {
            declared = &entry.args[3..][..entry.args[2].parse().unwrap()];
        } else if entry.from_script() && entry.is("DEL") {
            assert!(declared.contains(&entry.args[1]), "{entry:?}");
            deleted.push(&entry.args[1]);
        }
    }
    assert!(deleted.iter().any(|key| key.starts_with("lock-runtime:value:")), "{deleted:?}");
}
