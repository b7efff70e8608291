//! Servers that were restarted, replaced or listed twice.

use harness::{Proxy, Server, redlock_url, run};
use redis::AsyncTypedCommands as _;
use tokio::time::timeout;

use crate::support::{
    Group, LONG_TTL, PATIENCE, RENEWED_TTL, assert_fails, connect, ms, outlast_ttl, take_turn,
    unprefixed, wait_until,
};

#[tokio::test]
async fn grants_no_lease_from_a_server_that_lost_its_data() {
    let mut group = Group::start_with((0..5).map(|_| Server::builder())).await;
    let reached = |nodes: [usize; 3], proxies: &[Proxy]| {
        let proxies: Vec<_> = proxies.iter().map(Proxy::addr).collect();
        redlock_url((0..5).map(|node| {
            if nodes.contains(&node) { group.servers[node].addr() } else { proxies[node] }
        }))
    };
    let [a, b] = [[0, 1, 2], [2, 3, 4]].map(|nodes| reached(nodes, &group.proxies));
    for proxy in &group.proxies {
        proxy.refuse();
    }
    let (a, b) = (connect(a).await, connect(b).await);
    let guard = a.lock("f85").ttl(RENEWED_TTL).wait(PATIENCE).await.unwrap();
    let token = group.values("f85").await[0].clone();

    group.servers[2].restart().await;
    let young = format!("redis://{}/0: started", group.servers[2].addr());
    wait_until("the error names the server", async || {
        let error = b.lock("f85").ttl(RENEWED_TTL).await.expect_err("no majority").to_string();
        error.contains("2 of 5 servers granted it") && error.contains(&young)
    })
    .await;
    let lease = guard.lease();
    let next = async || {
        let Ok(guard) = b.lock("f85").ttl(RENEWED_TTL).await else { return false };
        assert!(lease.is_lost(), "two holders");
        std::mem::forget(guard);
        true
    };
    wait_until("the next acquire succeeds", next).await;
    let next = group.redis[3].get("f85").await.unwrap();
    assert!(next.is_some() && next != token, "{next:?}");
}

#[tokio::test]
async fn counts_the_vote_of_a_restarted_persistent_server() {
    let mut group = Group::start(3).await;
    let locks = group.connect().await;
    let guard = locks.lock("f85").ttl(RENEWED_TTL).await.unwrap();
    group.wait_until_held_on("f85", 3).await;
    group.servers[2].kill();
    group.servers[1].restart().await;
    outlast_ttl(&guard).await;
    guard.release().await.unwrap();
    let guard = locks.lock("f85").ttl(LONG_TTL).await.unwrap();
    guard.release().await.unwrap();
}

/// Its earlier votes were not persisted.
#[tokio::test]
async fn ignores_the_vote_of_a_server_that_persists_since_its_restart() {
    let mut group = Group::start_with((0..3).map(|_| Server::builder())).await;
    let locks = connect(group.url()).await;
    let guard = locks.lock("f85").ttl(RENEWED_TTL).wait(PATIENCE).await.unwrap();
    for server in &mut group.servers {
        server.restart().await;
        let mut redis = server.connection().await;
        run(&mut redis, "CONFIG SET appendonly yes appendfsync always").await;
    }
    let others = connect(group.url()).await;
    assert_fails(others.lock("f85").ttl(RENEWED_TTL).await, "may have lost locks");
    let next = others.lock("f85").ttl(RENEWED_TTL).wait(PATIENCE).await.unwrap();
    assert!(guard.is_lost());
    next.release().await.unwrap();
}

/// The new server is older than the ttl and persistent, but has never had the locks.
#[tokio::test]
async fn ignores_the_vote_of_a_new_server_behind_a_name() {
    let mut group = Group::start(4).await;
    wait_until("the new server is older than any pause", async || {
        let info: String = redis::cmd("INFO").query_async(&mut group.redis[3]).await.unwrap();
        (3..30).any(|seconds| info.contains(&format!("uptime_in_seconds:{seconds}\r\n")))
    })
    .await;
    let [one, two, other] = [0, 1, 3].map(|server| group.servers[server].addr());
    let name = &group.proxies[2];
    let locks = unprefixed().connect(redlock_url([one, two, name.addr()])).await.unwrap();
    take_turn(locks.lock("f85")).await;
    name.redirect_to(other);
    name.cut();
    group.servers[1].kill();
    wait_until("the error names the reason", async || {
        let error = locks.lock("f85").ttl(LONG_TTL).await.expect_err("one vote of three");
        error.to_string().contains("replaced another server")
    })
    .await;
    take_turn(locks.lock("f85").ttl(ms(2_000)).wait(PATIENCE)).await;
}

#[tokio::test]
async fn reports_when_votes_of_new_servers_count() {
    let group = Group::start_with((0..3).map(|_| Server::builder())).await;
    let locks = connect(group.url()).await;
    let error = locks.lock("k").ttl(ms(68_000)).await.unwrap_err();
    assert!(error.is_unavailable() && error.to_string().contains("it can vote in 6"), "{error}");
    take_turn(locks.lock("k").ttl(ms(2_000)).wait(PATIENCE)).await;
}

#[tokio::test]
async fn reports_two_names_of_one_server() {
    let group = Group::start(2).await;
    let [one, other] = [&group.servers[0], &group.servers[1]].map(Server::addr);
    let error =
        unprefixed().connect(redlock_url([one, other, group.proxies[0].addr()])).await.unwrap_err();
    assert!(error.to_string().contains("is the same server as redis://"), "{error}");
    assert!(error.to_string().contains(&one.to_string()), "{error}");
}

#[tokio::test]
async fn gives_no_second_vote_to_a_server_behind_two_names() {
    let group = Group::start(2).await;
    group.proxies[0].refuse();
    let [one, other] = [&group.servers[0], &group.servers[1]].map(Server::addr);
    let locks =
        unprefixed().connect(redlock_url([one, group.proxies[0].addr(), other])).await.unwrap();
    take_turn(locks.lock("f86")).await;
    group.proxies[0].accept();
    take_turn(locks.lock("f86")).await;
    let guard = locks.lock("f86").ttl(RENEWED_TTL).await.unwrap();
    group.servers[1].kill();
    timeout(PATIENCE, guard.lost()).await.expect("one server is no majority");
    assert_fails(locks.lock("f86").await, "is the same server as");
    assert!(group.proxies[0].connections() > 0);
}
