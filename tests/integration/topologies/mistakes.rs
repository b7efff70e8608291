//! Permanent mistakes in a URL. Each is a refusal that names its cause, so that it is not retried like an outage.

use futures_util::future::join_all;
use harness::{
    Certificates, Cluster, Deployment, Layout, Mode, Sentinels, Server, redlock_url, run,
};
use lock_runtime::LockError;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use crate::support::{LONG, SHORTLY, assert_fails, is_refused, ms, unprefixed};

/// Checks each URL at `connect`, and after `connect_lazy` with each kind of request.
async fn assert_refused(mistakes: &[(String, &str)]) {
    let check = async |(url, cause): &(String, &str)| {
        let builder = unprefixed().timeout(ms(2_000));
        let lazy = builder.clone().connect_lazy(url).unwrap();
        let errors = [
            ("connect", builder.connect(url).await.err()),
            ("acquire", lazy.lock("k").await.err()),
            ("wait", lazy.lock("k").fenced().wait(SHORTLY).await.err()),
            ("look-up", lazy.holder("k").await.err()),
        ];
        let wrong = errors.into_iter().filter(|(_, error)| {
            !error.as_ref().is_some_and(|error| {
                let text = format!("{error} {error:?}");
                // A lazy manager makes the checks of `connect` before its first grant.
                let is_unfit = matches!(error, LockError::UnfitServer { .. });
                (is_refused(error) || is_unfit)
                    && text.contains(cause)
                    && !text.contains("sw0rdf1sh")
            })
        });
        wrong.map(|(step, error)| format!("{url}, {step}: {error:?}")).collect::<Vec<_>>()
    };
    let wrong = join_all(mistakes.iter().map(check)).await.concat();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

fn with_login(url: &str, login: &str) -> String {
    url.replacen("://", &format!("://{login}@"), 1)
}

/// Returns the mistakes that can be made with any servers, and adds the user that one of them needs.
async fn wrong_logins(url: &str, servers: &[Server]) -> Vec<(String, &'static str)> {
    for server in servers {
        run(&mut server.connection().await, "ACL SETUSER idle on >sw0rdf1sh -@all").await;
    }
    let wrong = with_login(url, "nobody:sw0rdf1sh");
    vec![
        (format!("{wrong}?protocol=resp2"), "WRONGPASS"),
        (wrong, "WRONGPASS"),
        (with_login(url, "idle:sw0rdf1sh"), "permissions"),
    ]
}

#[tokio::test]
async fn refuses_mistakes_with_one_server() {
    let servers = [Server::start().await];
    let (url, addr) = (servers[0].url(), servers[0].addr());
    let without_slots = Server::builder().config("cluster-enabled yes").start().await;
    assert_fails(unprefixed().connect(without_slots.url()).await, "use redis-cluster://");
    let protected = Server::builder().password("sw0rdf1sh").start().await;
    let encrypted = Server::builder().tls(&Certificates::generate()).start().await;
    let mut mistakes = wrong_logins(&url, &servers).await;
    mistakes.extend([
        (format!("redis://{}", protected.addr()), "NOAUTH"),
        (format!("{url}/99"), "DB index is out of range"),
        (format!("{url}/99?protocol=resp2"), "DB index is out of range"),
        (format!("redis-cluster://{addr}"), "use redis://"),
        (format!("redis-cluster://{addr}"), "cluster support disabled"),
        (format!("redis-sentinel://{addr}/orders"), "are not sentinels"),
        (format!("rediss://{addr}#insecure"), "use redis://"),
        (format!("redis://{}", encrypted.addr()), "use rediss://"),
        (format!("redis-cluster://{}", encrypted.addr()), "use rediss://"),
        (format!("redis-sentinel://{}/orders", encrypted.addr()), "use rediss://"),
    ]);
    assert_refused(&mistakes).await;
}

#[tokio::test]
async fn refuses_mistakes_with_sentinels() {
    let sentinels = Sentinels::start("orders").await;
    let url = sentinels.url();
    let mut mistakes = wrong_logins(&url, sentinels.servers()).await;
    mistakes.extend([
        (format!("{url}/99"), "DB index is out of range"),
        (url.replace("orders", "other"), "know no service `other`"),
        (format!("{url}?sentinel_username=nobody&sentinel_password=sw0rdf1sh"), "WRONGPASS"),
        (sentinels.sentinels()[0].url(), "use redis-sentinel://"),
    ]);
    assert_refused(&mistakes).await;
}

/// As in Docker, where the sentinels announce an address that only they can reach.
#[tokio::test]
async fn names_the_master_that_the_sentinels_have_given() {
    let servers = Deployment::quick(Layout::Sentinel).proxied().failover_after(LONG).start().await;
    let master = &servers.proxies()[servers.leader().await];
    let named = format!("the master at {}, whose address the sentinels have given", master.addr());
    let builder = unprefixed().timeout(ms(2_000)).connect_timeout(ms(2_000));

    assert_fails(builder.clone().connect(with_login(&servers.url(), "nobody:x")).await, &named);
    master.both_ways(Mode::Hold);
    assert_fails(builder.clone().connect(servers.url()).await, &named);
    master.refuse();
    assert_fails(builder.connect(servers.url()).await, &named);
}

#[tokio::test]
async fn refuses_mistakes_with_a_cluster() {
    let cluster = Cluster::start().await;
    let not_the_owner = &cluster.nodes()[(cluster.owner("k").await + 1) % 3];
    let mut mistakes = wrong_logins(&cluster.url(), cluster.nodes()).await;
    // The node that is down fails first, and must not hide the refusal of the other.
    let gone = Server::start().await;
    gone.kill();
    // Redis has no numbered databases in a cluster. Valkey 9 does, so it gives another reason.
    let mut node = not_the_owner.connection().await;
    let no_database = redis::cmd("SELECT").arg(1).exec_async(&mut node).await.unwrap_err();
    let seeds = format!("redis-cluster://{},{}", gone.addr(), not_the_owner.addr());
    mistakes.extend([
        (with_login(&seeds, "nobody:sw0rdf1sh"), "WRONGPASS"),
        (not_the_owner.url(), "use redis-cluster://"),
        (format!("{}/1", not_the_owner.url()), no_database.detail().unwrap()),
        (format!("{}/1", not_the_owner.url()), "redis-cluster://host:port, without a database"),
    ]);
    assert_refused(&mistakes).await;
}

#[tokio::test]
async fn refuses_mistakes_with_redlock() {
    let servers = join_all((0..3).map(|_| Server::builder().durable().start())).await;
    let url = redlock_url(servers.iter().map(Server::addr));
    let mut mistakes = wrong_logins(&url, &servers).await;
    mistakes.extend([
        (format!("{url}/99"), "DB index is out of range"),
        (format!("{}#insecure", url.replace("redlock:", "redlocks:")), "use redis://"),
    ]);
    assert_refused(&mistakes).await;
}

#[tokio::test]
async fn refuses_mistakes_with_other_kinds_of_servers() {
    let mut mistakes = Vec::new();
    for (reply, cause) in [
        ("HTTP/1.1 400 Bad Request\r\n\r\n", "does not speak the Redis protocol"),
        // The reply of Kvrocks to a wrong password, which has no code of its own.
        ("-ERR Invalid password\r\n", "Invalid password"),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                tokio::spawn(async move {
                    while stream.read(&mut [0; 4096]).await.is_ok_and(|length| length > 0) {
                        let _ = stream.write_all(reply.as_bytes()).await;
                    }
                });
            }
        });
        mistakes.push((format!("redis://:sw0rdf1sh@{addr}"), cause));
        mistakes.push((format!("redis://:sw0rdf1sh@{addr}?protocol=resp2"), cause));
        mistakes.push((format!("redis-sentinel://{addr}/m?sentinel_password=sw0rdf1sh"), cause));
    }
    assert_refused(&mistakes).await;
}
