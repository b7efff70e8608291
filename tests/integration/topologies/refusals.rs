//! The set-ups of Redis that would lose work, and are refused.

use std::fmt::Debug;
use std::time::SystemTime;

use harness::{Cluster, Proxy, Sentinels, Server, redlock_url, run_on_all};
use lock_runtime::{LockError, LockManager};
use tokio::sync::mpsc;
use tokio::time::sleep;
use tracing::Level;

use crate::support::{
    Capture, LONG_TTL, PATIENCE, RENEWED_TTL, acquire_after_failover, kill_clients, ms,
    outlast_ttl, patient, take_turn, wait_until,
};

const EVICT: &str = "CONFIG SET maxmemory 1gb maxmemory-policy volatile-lru";
const KEEP: &str = "CONFIG SET maxmemory-policy noeviction";

/// Returns the message of an `UnfitServer`.
#[track_caller]
fn refusal(result: Result<impl Debug, LockError>) -> String {
    let error = result.unwrap_err();
    assert!(matches!(error, LockError::UnfitServer { .. }), "{error}");
    error.to_string()
}

/// Returns the message of a `NotConfigured`.
#[track_caller]
fn mistake(result: Result<impl Debug, LockError>) -> String {
    let error = result.unwrap_err();
    assert!(matches!(error, LockError::NotConfigured { .. }), "{error}");
    error.to_string()
}

#[track_caller]
fn assert_evicts(result: Result<impl Debug, LockError>) {
    let message = refusal(result);
    assert!(message.contains("`maxmemory-policy volatile-lru`"), "{message}");
    assert!(message.contains("`.allow_eviction(true)`"), "{message}");
}

#[tokio::test]
async fn lists_each_missing_choice() {
    for (url, has_failover) in [
        ("redis://localhost", false),
        ("redlock://localhost:1,localhost:2,localhost:3", false),
        ("redis-sentinel://localhost/orders", true),
        ("redis-cluster://localhost", true),
    ] {
        let builder = LockManager::builder;
        let message = mistake(LockManager::connect(url).await);
        assert_eq!(mistake(builder().connect_lazy(url)), message);
        // A running service that took the other advice would have two holders.
        let position = |line| message.find(line).expect(&message);
        assert!(position(r#"`.key_prefix("")`"#) < position(r#"`.key_prefix("lock:")`"#));
        assert_eq!(message.contains("`.replicas(0)`"), has_failover, "{message}");

        let with_prefix = builder().key_prefix("").connect_lazy(url);
        assert_eq!(with_prefix.is_err(), has_failover, "{url}");
        assert!(!mistake(builder().replicas(0).connect_lazy(url)).contains("replicas"));
        builder().key_prefix("").replicas(0).connect_lazy(url).unwrap();
        assert!(message.contains("`?key_prefix=lock:`"), "{message}");
        builder().connect_lazy(format!("{url}?key_prefix=&replicas=0")).unwrap();
    }
    let client = redis::Client::open("redis://localhost").unwrap();
    assert!(mistake(LockManager::connect(client).await).contains("key prefix"));
}

#[tokio::test]
async fn takes_choices_from_the_url() {
    let server = Server::builder().config("unixsocket redis.sock").start().await;
    run_on_all([&server], EVICT).await;
    let socket = format!("redis+unix://{}/redis.sock?db=1&", server.dir().display());
    for address in ["memory://?".to_owned(), server.url() + "?", socket] {
        for prefix in ["", "lock:"] {
            let url = format!("{address}key_prefix={prefix}&allow_eviction=true");
            let builder = || LockManager::builder().timeout(PATIENCE);
            let locks = builder().key_prefix(prefix).connect(&url).await.unwrap();
            locks.lock("k").once(LONG_TTL).await.unwrap().release().await.unwrap();
            let guard = builder().connect(&url).await.unwrap().lock("k").await.unwrap();
            assert_eq!(guard.key().as_str(), format!("{prefix}k"));

            for other in [builder().key_prefix("other:"), builder().allow_eviction(false)] {
                assert!(mistake(other.connect_lazy(&url)).contains("a different value"));
            }
        }
    }
    assert!(
        mistake(LockManager::connect("memory://?key_prefx=a").await).contains("unknown option")
    );
}

/// Connects without accepting any risk.
async fn connect_with_defaults(url: &str) -> LockManager {
    LockManager::builder().timeout(PATIENCE).key_prefix("").replicas(0).connect(url).await.unwrap()
}

#[tokio::test]
async fn refuses_only_once_until_the_server_persists() {
    let server = Server::start().await;
    let locks = connect_with_defaults(&server.url()).await;
    let lazy =
        LockManager::builder().timeout(PATIENCE).key_prefix("").connect_lazy(server.url()).unwrap();
    for locks in [&locks, &lazy] {
        let message = refusal(locks.lock("k").once(LONG_TTL).wait(PATIENCE).await);
        for part in
            ["`appendonly yes`", "`.allow_no_persistence(true)`", "`?allow_no_persistence=true`"]
        {
            assert!(message.contains(part), "{message}");
        }
        take_turn(locks.lock("k")).await;
    }
    let job = locks.job("sync").catch_up(LONG_TTL);
    job.at([SystemTime::now()], async |_| Ok::<_, &str>(())).await.unwrap();
    assert_eq!(locks.records("sync:").await.unwrap().len(), 1);
    let accepting = connect_with_defaults(&(server.url() + "?allow_no_persistence=true")).await;
    take_turn(accepting.lock("k").once(LONG_TTL)).await;

    run_on_all([&server], "CONFIG SET appendonly yes").await;
    take_turn(locks.lock("k").once(LONG_TTL)).await;
}

#[tokio::test]
async fn refuses_once_on_a_master_with_only_a_replica() {
    let master = Server::start().await;
    let replica_of = format!("replicaof {} {}", master.addr().ip(), master.port());
    let _replica = Server::builder().config(&replica_of).start().await;
    master.wait_for_replicas(1).await;
    let message =
        refusal(connect_with_defaults(&master.url()).await.lock("a").once(LONG_TTL).await);
    assert!(
        message.contains("a replica is not enough") && message.contains("provider"),
        "{message}"
    );
}

#[tokio::test]
async fn refuses_once_if_only_eviction_is_allowed_and_info_is_hidden() {
    let server = Server::builder().config("appendonly yes").start().await;
    run_on_all([&server], HIDE_INFO).await;
    let url = server.url_as("app", "pass") + "?allow_eviction=true";
    take_turn(connect_with_defaults(&url).await.lock("k").once(LONG_TTL)).await;
    let strict = connect_with_defaults(&(url + "&allow_no_persistence=false")).await;
    assert!(refusal(strict.lock("k").once(LONG_TTL).await).contains("no append-only file"));
}

#[tokio::test]
async fn warns_once_that_once_will_be_refused() {
    let Some(capture) = Capture::in_own_process().await else { return };
    let (cluster, durable) = (Cluster::start().await, Server::builder().durable().start().await);
    let warnings = || capture.containing("`once` will be refused").len();
    connect_with_defaults(&durable.url()).await;
    connect_with_defaults(&(cluster.url() + "?allow_no_persistence=true")).await;
    assert_eq!(warnings(), 0);
    let locks = connect_with_defaults(&cluster.url()).await;
    take_turn(locks.lock("k")).await;
    assert_eq!(warnings(), 1);
}

const HIDE_INFO: &str = "ACL SETUSER app on >pass ~* &* +@all -info";
const MEND: [&str; 2] = ["ACL SETUSER app +info", "CONFIG SET appendonly yes"];

fn as_app(url: &str) -> String {
    url.replacen("://", "://app:pass@", 1)
}

/// Waits until `once` works for `key`. An outage is expected meanwhile, but not a refusal.
async fn await_once(locks: &LockManager, key: &str) {
    wait_until("`once` works", async || match locks.lock(key).once(LONG_TTL).await {
        Ok(guard) => guard.release().await.is_ok(),
        Err(error) => {
            assert!(error.is_unavailable() || error.is_busy(), "{error}");
            false
        }
    })
    .await;
}

/// Only the first master shows its policy, and has an append-only file.
#[tokio::test]
async fn goes_on_with_once_after_a_failover_by_the_sentinels() {
    let Some(capture) = Capture::in_own_process().await else { return };
    let sentinels = Sentinels::start("orders").await;
    run_on_all(sentinels.servers(), HIDE_INFO).await;
    for command in MEND {
        run_on_all([sentinels.master().await], command).await;
    }
    let url = as_app(&sentinels.url());
    let locks = connect_with_defaults(&url).await;
    let done = locks.lock("before").once(LONG_TTL).await.unwrap();
    done.mark_done();
    done.release().await.unwrap();
    sentinels.master().await.wait_for_replicas(sentinels.servers().len() - 1).await;

    sentinels.fail_over().await;

    wait_until("the manager follows the failover", async || {
        await_once(&locks, "after").await;
        capture.containing("the new master").len() == 2
    })
    .await;
    assert!(locks.lock("before").once(LONG_TTL).await.unwrap_err().is_done());
    assert!(refusal(patient().connect(&url).await).contains("grant `+info`"));
    for error in capture.containing("the new master") {
        assert!(error.level == Level::ERROR && error.message().contains("refused"), "{error:?}");
    }
}

/// One master of the cluster is in order. That helps the node that takes its slot, and no other.
#[tokio::test]
async fn judges_each_node_of_a_cluster_unless_it_replaces_one() {
    let cluster = Cluster::start().await;
    run_on_all(cluster.nodes(), HIDE_INFO).await;
    let [good, hidden, volatile] =
        [cluster.owner("a").await, cluster.owner("b").await, cluster.owner("c").await];
    for (node, command) in [(good, MEND[0]), (good, MEND[1]), (volatile, MEND[0])] {
        cluster.run(node, command).await;
    }
    let (url, name) =
        (as_app(&cluster.url()), |node: usize| cluster.nodes()[node].addr().to_string());
    assert!(refusal(patient().connect(&url).await).contains(&name(hidden)));
    let builder = LockManager::builder().timeout(PATIENCE).key_prefix("").replicas(0);
    let lazy = builder.connect_lazy(&url).unwrap();
    take_turn(lazy.lock("a").once(LONG_TTL)).await;
    assert!(refusal(lazy.lock("b").await).contains(&name(hidden)));
    assert!(refusal(lazy.lock("c").once(LONG_TTL).await).contains(&name(volatile)));

    cluster.fail_over(good + 3, "").await;
    cluster.wait_until_healthy().await;

    assert_ne!(cluster.owner("a").await, good);
    await_once(&lazy, "a").await;
    refusal(lazy.lock("b").await);
}

/// Checks a store whose `servers` may all evict, until the setting is mended.
async fn assert_refused_until_mended(url: &str, servers: &[Server]) {
    run_on_all(servers, EVICT).await;
    assert_evicts(patient().connect(url).await);
    let accepting = patient().allow_eviction(true).connect(url).await.unwrap();
    let _held = accepting.lock("held").await.unwrap();

    let lazy = patient().connect_lazy(url).unwrap();
    assert_evicts(lazy.lock("k").await);
    assert_evicts(lazy.lock("k").fenced().wait(PATIENCE).await);
    assert_evicts(lazy.check().await);
    assert_eq!(lazy.holder("k").await.unwrap(), None);
    let holder = lazy.holder("held").await.unwrap().unwrap();
    assert!(lazy.force_release("held", &holder.token).await.unwrap());
    assert!(!lazy.forget("held").await.unwrap());

    run_on_all(servers, KEEP).await;
    take_turn(lazy.lock("k")).await;
}

#[tokio::test]
async fn refuses_a_server_until_it_no_longer_evicts() {
    let servers = [Server::start().await];
    assert_refused_until_mended(&servers[0].url(), &servers).await;
}

#[tokio::test]
async fn refuses_a_cluster_until_it_no_longer_evicts() {
    let cluster = Cluster::start().await;
    assert_refused_until_mended(&cluster.url(), cluster.nodes()).await;
}

#[tokio::test]
async fn refuses_redlock_until_it_no_longer_evicts() {
    let start = async || Server::builder().durable().start().await;
    let servers = [start().await, start().await, start().await];
    let url = redlock_url(servers.iter().map(Server::addr));
    assert_refused_until_mended(&url, &servers).await;

    // The other two could grant locks, but none of them could fail.
    run_on_all(&servers[..1], EVICT).await;
    assert_evicts(patient().connect(url).await);
}

#[tokio::test]
async fn goes_on_with_a_server_that_has_passed_once() {
    let server = Server::start().await;
    let locks = patient().connect(server.url()).await.unwrap();
    run_on_all([&server], EVICT).await;
    kill_clients(&mut server.connection().await).await;
    take_turn(locks.lock("k").wait(PATIENCE)).await;
}

#[tokio::test]
async fn renews_and_releases_on_a_refused_replica() {
    let sentinels = Sentinels::start("orders").await;
    let master = sentinels.master().await;
    let replicas = || sentinels.servers().iter().filter(|it| it.port() != master.port());
    run_on_all(replicas(), EVICT).await;
    let locks = patient().connect(sentinels.url()).await.unwrap();
    let held = locks.lock("held").ttl(RENEWED_TTL * 3).await.unwrap();
    master.wait_for_replicas(replicas().count()).await;

    sentinels.fail_over().await;
    wait_until("the new master is refused", async || {
        matches!(locks.lock("k").await, Err(LockError::UnfitServer { .. }))
    })
    .await;
    for _ in 0..3 {
        outlast_ttl(&held).await;
    }
    held.release().await.unwrap();

    run_on_all(replicas(), KEEP).await;
    acquire_after_failover(&locks, "held", LONG_TTL).await.release().await.unwrap();
}

#[tokio::test]
async fn leaves_a_refused_node_that_no_longer_owns_the_slot() {
    let cluster = Cluster::start().await;
    let (evicting, other) = (cluster.owner("a").await, cluster.owner("b").await);
    cluster.run(evicting, EVICT).await;
    let lazy = patient().connect_lazy(cluster.url()).unwrap();
    assert_evicts(lazy.lock("a").await);

    cluster.begin_move("a", evicting, other).await;
    cluster.end_move("a", evicting, other).await;

    wait_until("the new owner grants the lock", async || lazy.lock("a").await.is_ok()).await;
}

/// A provider's host name leads to another server after a failover, and the old connections stay open.
#[tokio::test]
async fn leaves_a_refused_server_when_its_address_leads_to_another() {
    let (evicting, other) = (Server::start().await, Server::start().await);
    run_on_all([&evicting], EVICT).await;
    let proxy = Proxy::start(evicting.addr());
    let lazy = patient().connect_lazy(proxy.url()).unwrap();
    assert_evicts(lazy.lock("k").await);

    proxy.redirect_to(other.addr());

    wait_until("the other server grants the lock", async || lazy.lock("k").await.is_ok()).await;
}

/// A look-up opens a connection without checking its server, which is a replica by the time of the first lock.
#[tokio::test]
async fn grants_the_first_lock_of_a_lazy_manager_after_a_failover() {
    let (old, new) = (Server::start().await, Server::start().await);
    let proxy = Proxy::start(old.addr());
    let [plain, fenced] = [(); 2].map(|()| patient().connect_lazy(proxy.url()).unwrap());
    for lazy in [&plain, &fenced] {
        assert_eq!(lazy.holder("k").await.unwrap(), None);
    }
    sleep(ms(1_100)).await; // a connection is replaced only once it is a second old
    run_on_all([&old], &format!("REPLICAOF 127.0.0.1 {}", new.port())).await;
    proxy.redirect_to(new.addr());

    take_turn(plain.lock("k")).await;
    take_turn(fenced.lock("k").fenced().wait(PATIENCE)).await;
}

#[tokio::test]
async fn grants_on_the_healthy_masters_of_a_cluster() {
    let cluster = Cluster::start_with(|node| node.config("cluster-node-timeout 600000")).await;
    let (dead, evicting) = (cluster.owner("a").await, cluster.owner("b").await);
    let healthy = cluster.owner("c").await;
    assert!(dead != evicting && ![dead, evicting].contains(&healthy));
    cluster.run(evicting, EVICT).await;
    cluster.nodes()[dead].kill();

    let lazy = patient().connect_lazy(cluster.url()).unwrap();
    take_turn(lazy.lock("c")).await;
    assert_evicts(lazy.lock("b").await);
    assert!(lazy.lock("a").await.unwrap_err().is_unavailable());
}

#[tokio::test]
async fn refuses_a_wrong_role_and_a_missing_command_lazily() {
    let node = Server::builder().config("cluster-enabled yes").start().await;
    let lazy = patient().connect_lazy(node.url()).unwrap();
    assert!(refusal(lazy.lock("k").await).contains("use redis-cluster://"));

    // This user could take a lock, but never release it.
    let server = Server::start().await;
    run_on_all([&server], "ACL SETUSER app on >pass ~* &* +@all -del").await;
    let lazy = patient().connect_lazy(server.url_as("app", "pass")).unwrap();
    assert!(refusal(lazy.lock("k").await).contains("'del' command"));
}

#[tokio::test]
async fn elects_a_leader_once_the_setting_is_mended() {
    let server = Server::start().await;
    run_on_all([&server], EVICT).await;
    let log = server.log();
    let lazy = patient().connect_lazy(server.url()).unwrap();
    let (terms, mut begun) = mpsc::unbounded_channel();
    tokio::spawn(lazy.lead("leader", async move |_| terms.send(())));
    wait_until("it is refused twice", async || log.count(|entry| entry.is("INFO")) >= 2).await;
    assert!(begun.is_empty());

    run_on_all([&server], KEEP).await;
    begun.recv().await.expect("the leader has not given up");
}
