//! Users with exactly the permissions of the guide, and changes of their passwords.

use std::time::SystemTime;

use harness::{Cluster, Sentinels, Server, redlock_url, run};
use lock_runtime::{Builder, LockManager};

use crate::support::{
    LONG_TTL, PATIENCE, RENEWED_TTL, assert_expires, next_renewal, patient, permissions,
    permissions_of_prefix, plain_permissions, take_turn, unprefixed, wait_until,
};

/// Runs a command on each of the servers.
async fn run_on_all(servers: &[Server], command: &str) {
    for server in servers {
        run(&mut server.connection().await, command).await;
    }
}

/// Adds a user `app` with the password `old` and exactly these permissions.
async fn add_user(servers: &[Server], permissions: &[&str]) {
    let permissions = permissions.join(" ");
    run_on_all(servers, &format!("ACL SETUSER app on >old resetchannels -@all {permissions}"))
        .await;
}

fn login(url: &str, password: &str) -> String {
    url.replacen("://", &format!("://app:{password}@"), 1)
}

/// Acquires a lock, finds it busy, hands it over, renews and releases it.
async fn exercise(locks: &LockManager) {
    let guard = locks.lock("order:1").wait(PATIENCE).await.unwrap();
    assert!(locks.lock("order:1").await.unwrap_err().is_busy());
    let waiter = locks.lock("order:1").ttl(RENEWED_TTL).wait(PATIENCE).into_future();
    let (handed_over, released) = tokio::join!(waiter, guard.release());
    released.unwrap();
    let guard = handed_over.unwrap();
    next_renewal(&guard.lease()).await;
    guard.release().await.unwrap();
}

/// Changes the password: a process with the old one works as long as it is connected.
async fn rotate_password(builder: &Builder, url: &str, servers: &[Server], locks: LockManager) {
    let guard = locks.lock("order:2").ttl(RENEWED_TTL).wait(PATIENCE).await.unwrap();
    run_on_all(servers, "ACL SETUSER app >new").await;
    let next = builder.clone().connect(login(url, "new")).await.unwrap();
    run_on_all(servers, "ACL SETUSER app <old").await;
    let lease = guard.lease();
    tokio::join!(next_renewal(&lease), exercise(&next));
    guard.release().await.unwrap();

    let guard = locks.lock("order:2").ttl(RENEWED_TTL).wait(PATIENCE).await.unwrap();
    run_on_all(servers, "CLIENT KILL USER app").await;
    let error = locks.lock("order:1").wait(LONG_TTL).await.unwrap_err();
    assert!(error.is_unavailable(), "{error}");
    assert!(error.to_string().contains("WRONGPASS"), "{error}");
    tokio::join!(assert_expires(&guard, RENEWED_TTL), exercise(&next));
}

#[tokio::test]
async fn works_with_minimal_permissions_on_one_server() {
    let servers = [Server::start().await];
    add_user(&servers, &[&plain_permissions()]).await;
    let (builder, url) = (patient(), servers[0].url());
    let locks = builder.clone().connect(login(&url, "old")).await.unwrap();
    exercise(&locks).await;
    rotate_password(&builder, &url, &servers, locks).await;
}

#[tokio::test]
async fn covers_all_templates_and_jobs_with_the_permissions_of_a_prefix() {
    let servers = [Server::start().await];
    let records = [permissions("or forget records:"), permissions("their values:")].join(" ");
    add_user(&servers, &[&permissions_of_prefix(), &records]).await;
    let locks = patient().key_prefix("lock:").connect(login(&servers[0].url(), "old")).await;
    let locks = locks.unwrap();

    for key in ["stock:chair", "{tenant:7}:stock"] {
        let guard = locks.lock(key).await.unwrap();
        let waiter = tokio::spawn(locks.lock(key).fenced().wait(PATIENCE).into_future());
        let waiters = async || locks.inspect(key).await.unwrap().unwrap().waiters.len();
        wait_until("the call waits", async || waiters().await == 1).await;
        guard.release().await.unwrap();
        waiter.await.unwrap().unwrap().release().await.unwrap();
    }
    let job = locks.job("sync").catch_up(LONG_TTL);
    job.at([SystemTime::now()], async |_| Ok::<_, &str>(())).await.unwrap();
    assert!(locks.record("sync#begun").await.unwrap().is_some());
}

#[tokio::test]
async fn works_with_minimal_permissions_and_sentinels() {
    let sentinels = Sentinels::start("orders").await;
    let (servers, builder) = (sentinels.servers(), patient().replicas(2));
    add_user(servers, &[&plain_permissions(), &permissions("with `Builder::replicas`:")]).await;
    add_user(sentinels.sentinels(), &[&permissions("a user of the sentinels:")]).await;
    let url = format!("{}?sentinel_username=app&sentinel_password=old", sentinels.url());
    let locks = builder.clone().connect(login(&url, "old")).await.unwrap();
    exercise(&locks).await;
    let wrong = login(&url.replace("sentinel_password=old", "sentinel_password=new"), "old");
    let error = unprefixed().connect(wrong).await.unwrap_err().to_string();
    assert!(error.contains("WRONGPASS") && error.contains("`sentinel_password`"), "{error}");
    sentinels.fail_over().await;
    sentinels.wait_until_healthy().await;
    take_turn(locks.lock("order:1").wait(PATIENCE)).await;
    exercise(&locks).await; // renewals use their own connection
    rotate_password(&builder, &url, servers, locks).await;
}

#[tokio::test]
async fn works_with_minimal_permissions_in_a_cluster() {
    let cluster = Cluster::start().await;
    add_user(cluster.nodes(), &[&plain_permissions(), &permissions("in a cluster:")]).await;
    let (builder, url) = (patient(), cluster.url());
    let locks = builder.clone().connect(login(&url, "old")).await.unwrap();
    exercise(&locks).await;
    let from = cluster.owner("order:1").await;
    let to = (from + 1) % 3;
    let guard = locks.lock("order:1").ttl(RENEWED_TTL).await.unwrap();
    cluster.begin_move("order:1", from, to).await;
    cluster.move_keys("order:1", from, to).await;
    next_renewal(&guard.lease()).await;
    cluster.end_move("order:1", from, to).await;
    guard.release().await.unwrap();
    rotate_password(&builder, &url, cluster.nodes(), locks).await;
}

#[tokio::test]
async fn works_with_minimal_permissions_and_redlock() {
    let mut servers = Vec::new();
    for _ in 0..3 {
        servers.push(Server::builder().durable().start().await);
    }
    add_user(&servers, &[&plain_permissions(), &permissions("with Redlock:")]).await;
    let (builder, url) = (patient(), redlock_url(servers.iter().map(Server::addr)));
    let locks = builder.clone().connect(login(&url, "old")).await.unwrap();
    exercise(&locks).await;
    rotate_password(&builder, &url, &servers, locks).await;
}
