//! A manager follows its sentinels in unusual set-ups, or says that it cannot.

use std::fs;
use std::process::Command;

use harness::{Certificates, Sentinels, Server, eventually, run};
use lock_runtime::LockManager;
use redis::AsyncTypedCommands as _;

use crate::support::{Capture, SHORTLY, ms, unprefixed, warm_up};

/// Starts sentinels that begin no failover of their own when the machine is busy, and abort none.
async fn start() -> Sentinels {
    let sentinels = Sentinels::start("orders").await;
    run_on_sentinels(&sentinels, "SENTINEL SET orders down-after-milliseconds 60000").await;
    run_on_sentinels(&sentinels, "SENTINEL SET orders failover-timeout 60000").await;
    sentinels
}

async fn run_on_sentinels(sentinels: &Sentinels, command: &str) {
    for sentinel in sentinels.sentinels() {
        run(&mut sentinel.connection().await, command).await;
    }
}

async fn connect(url: &str) -> LockManager {
    let locks = unprefixed().timeout(SHORTLY).connect(url).await.unwrap();
    warm_up(&locks).await;
    locks
}

/// Kills all sentinels, and starts the first `count` again. They monitor this server, and have counted this many
/// failovers. The servers and their connections stay.
async fn recreate(sentinels: &mut Sentinels, count: usize, server: usize, epoch: u64) {
    sentinels.sentinels().iter().for_each(Server::kill);
    let port = sentinels.servers()[server].port();
    for index in 0..count {
        let file = sentinels.sentinels()[index].dir().join("redis.conf");
        let old = fs::read_to_string(&file).unwrap();
        let kept: Vec<_> = old.lines().filter(|line| !line.starts_with("sentinel ")).collect();
        let config = format!(
            "{}\nsentinel monitor orders 127.0.0.1 {port} 2\nsentinel down-after-milliseconds orders 60000\n\
             sentinel config-epoch orders {epoch}\nsentinel current-epoch {epoch}\n",
            kept.join("\n")
        );
        fs::write(file, config).unwrap();
        sentinels.restart_sentinel(index).await;
    }
}

/// Has a new process take the lock at the new master, and checks that the running one does not get it as well.
async fn assert_excludes_a_new_process(sentinels: &Sentinels, running: &LockManager) {
    let new = connect(&sentinels.url()).await;
    let _held = new.lock("k").await.unwrap();
    running.lock("k").await.expect_err("two processes hold the lock");
    let has_followed = async || running.lock("k").await.unwrap_err().is_busy();
    eventually("the running process uses the new master", SHORTLY * 6, has_followed).await;
}

/// The manager knows `epoch` when `count` sentinels are set up anew. Their first failover has the epoch 1.
async fn assert_follows_anew(epoch: u64, count: usize) {
    let mut sentinels = start().await;
    recreate(&mut sentinels, 3, 0, epoch).await;
    let running = connect(&sentinels.url()).await;

    recreate(&mut sentinels, count, 0, 0).await;
    sentinels.fail_over().await;

    assert_excludes_a_new_process(&sentinels, &running).await;
}

#[tokio::test]
async fn follows_new_sentinels_that_reach_the_same_epoch() {
    assert_follows_anew(1, 3).await;
}

#[tokio::test]
async fn follows_new_sentinels_that_stay_below_the_epoch() {
    assert_follows_anew(5, 3).await;
}

/// The missing sentinel might know better, so the manager believes the others only after ten seconds.
#[tokio::test]
async fn leaves_a_master_that_a_new_majority_has_replaced() {
    assert_follows_anew(5, 2).await;
}

#[tokio::test]
async fn follows_another_master_under_the_same_epoch() {
    let mut sentinels = start().await;
    let running = connect(&sentinels.url()).await;
    let mut new = sentinels.servers()[1].connection().await;

    run(&mut new, "REPLICAOF NO ONE").await;
    recreate(&mut sentinels, 3, 1, 0).await;

    eventually("the new master grants locks", SHORTLY * 2, async || {
        let guard = running.lock("k").await;
        guard.is_ok() && new.exists("k").await.unwrap()
    })
    .await;
}

#[tokio::test]
async fn polls_sentinels_that_refuse_a_subscription() {
    let Some(capture) = Capture::in_own_process().await else { return };
    let sentinels = start().await;
    // The manual of Redis proposes a user without `SUBSCRIBE`. In Redis 7, a user has no channels by default.
    let queries = "+sentinel|get-master-addr-by-name +sentinel|master";
    let mut managers = Vec::new();
    for (user, permissions) in [("manual", "allchannels"), ("default7", "resetchannels +subscribe")]
    {
        let create = format!("ACL SETUSER {user} on >secret -@all {queries} {permissions}");
        run_on_sentinels(&sentinels, &create).await;
        let login = format!("sentinel_username={user}&sentinel_password=secret");
        managers.push(connect(&format!("{}?{login}", sentinels.url())).await);
    }

    sentinels.fail_over().await;

    let _held = connect(&sentinels.url()).await.lock("k").await.unwrap();
    for running in managers {
        let error = running.lock("k").await.expect_err("two processes hold the lock");
        assert!(error.is_busy(), "{error}");
    }
    let warnings = capture.containing("a planned failover may lose locks");
    assert_eq!(warnings.len(), 2, "one for each manager: {warnings:?}");
    assert!(warnings.iter().all(|warning| warning.message().contains("&+switch-master")));
}

#[tokio::test]
async fn warns_of_each_sentinel_that_it_cannot_follow() {
    let Some(capture) = Capture::in_own_process().await else { return };
    let sentinels = start().await;
    let create = "ACL SETUSER app on >sw0rdf1sh allchannels +@all";
    run_on_sentinels(&sentinels, create).await;
    let url = format!("{}?sentinel_username=app&sentinel_password=sw0rdf1sh", sentinels.url());
    let _locks = connect(&url).await;
    let [dead, locked, ignorant] = sentinels.sentinels() else { unreachable!() };

    dead.kill();
    run(&mut locked.connection().await, "ACL DELUSER app").await;
    let mut redis = ignorant.connection().await;
    run(&mut redis, "SENTINEL REMOVE orders").await;
    run(&mut redis, "CLIENT KILL USER app").await;

    let warnings = || capture.containing("a sentinel cannot be followed");
    eventually("three warnings are logged", SHORTLY * 2, async || warnings().len() >= 3).await;
    // The second refused login from now shows that the manager has tried again since its warning.
    let mut redis = locked.connection().await;
    run(&mut redis, "ACL LOG RESET").await;
    eventually("the manager tries again", SHORTLY * 2, async || {
        let log = redis::cmd("ACL").arg("LOG").query_async(&mut redis).await.unwrap();
        let log: Vec<std::collections::BTreeMap<String, redis::Value>> = log;
        log.iter().any(|entry| matches!(entry["count"], redis::Value::Int(2..)))
    })
    .await;
    assert_eq!(warnings().len(), 3, "{:?}", warnings());
    for (sentinel, cause) in [(dead, "refused"), (locked, "WRONGPASS"), (ignorant, "no service")] {
        let address = sentinel.addr().to_string();
        let warning = warnings().into_iter().find(|it| it.fields["sentinel"] == address).unwrap();
        assert!(warning.fields["error"].contains(cause), "{warning:?}");
        assert!(!format!("{warning:?}").contains("sw0rdf1sh"), "{warning:?}");
    }
}

/// Returns a URL without the first sentinel, which is the one that gets the order of `fail_over`.
fn url_without_the_leader(sentinels: &Sentinels) -> String {
    sentinels.url().replace(&format!("{},", sentinels.sentinels()[0].addr()), "")
}

#[tokio::test]
async fn warns_once_of_sentinels_that_the_url_does_not_name() {
    let Some(capture) = Capture::in_own_process().await else { return };
    let sentinels = start().await;
    let _complete = connect(&sentinels.url()).await;
    let _partial = connect(&url_without_the_leader(&sentinels)).await;

    let warnings = || capture.containing("name all sentinels in the URL");
    eventually("the warning is logged", SHORTLY, async || !warnings().is_empty()).await;
    let counts: Vec<_> = warnings()
        .iter()
        .map(|it| [&it.fields["named"], &it.fields["known"]].map(String::clone))
        .collect();
    assert_eq!(counts, [["2", "3"]]);
}

/// The procedure of `docs/reference/redis.md`. The manager gets no announcement, and so does not pause.
#[tokio::test]
async fn loses_no_write_while_the_master_pauses_its_clients() {
    let sentinels = start().await;
    let locks = connect(&url_without_the_leader(&sentinels)).await;
    let paid = locks.lock("paid").once(ms(600_000)).ttl(ms(60_000)).await.unwrap();
    paid.mark_done();
    let old = &sentinels.servers()[0];
    old.wait_for_replicas(2).await;

    // Longer than an operator would, because the machine may be busy.
    run(&mut old.connection().await, "CLIENT PAUSE 60000 WRITE").await;
    let writes = async {
        // For a second after the promotion, the sentinels still name the old master.
        let mut operator = old.connection().await;
        eventually("a replica has left the old master", SHORTLY * 6, async || {
            let info = redis::cmd("INFO").arg("replication").query_async(&mut operator).await;
            info.is_ok_and(|info: String| !info.contains("connected_slaves:2"))
        })
        .await;
        let taken = locks.lock("taken").ttl(ms(60_000)).wait(SHORTLY * 4).into_future();
        tokio::join!(taken, paid.release()).0
    };
    let (taken, ()) = tokio::join!(writes, sentinels.fail_over());

    let _taken = taken.unwrap();
    let new = connect(&sentinels.url()).await;
    assert!(new.lock("taken").await.unwrap_err().is_busy());
    assert!(new.lock("paid").once(SHORTLY).wait(SHORTLY * 4).await.unwrap_err().is_done());
}

/// The servers are announced by their IP address, and each has a certificate for the name of its machine only.
#[tokio::test]
async fn follows_with_a_certificate_for_each_machine() {
    // Both are names of this machine. The second need not lead to its sentinel, because the other two are a majority.
    let own_name = Command::new("uname").arg("-n").output().unwrap().stdout;
    let (first, second) = ("localhost", str::from_utf8(&own_name).unwrap().trim());
    assert_ne!(first, second, "the test needs a machine with a name of its own");
    let certificates = Certificates::generate();
    certificates.limit_to(&format!("DNS:{first},DNS:{second},IP:127.0.0.1"));
    let sentinels = Sentinels::start_with("orders", |server| server.tls(&certificates)).await;
    run_on_sentinels(&sentinels, "SENTINEL SET orders down-after-milliseconds 60000").await;
    for (server, name) in sentinels.servers().iter().zip([first, second, second]) {
        let mut redis = server.connection().await;
        certificates.limit_to(&format!("DNS:{name}"));
        let file = certificates.authority().with_file_name("server.pem");
        run(&mut redis, &format!("CONFIG SET tls-cert-file {}", file.display())).await;
    }
    let connect = async |url: String| {
        let (certificate, key) = certificates.client();
        let builder = unprefixed().timeout(SHORTLY).root_certificates(certificates.root());
        builder.client_certificate(certificate, key).connect(url).await
    };
    let one_name = sentinels.url().replacen("127.0.0.1", first, 1);
    let locks = connect(one_name.replacen("127.0.0.1", second, 1)).await.unwrap();
    warm_up(&locks).await;

    sentinels.fail_over().await;

    locks.lock("k").wait(SHORTLY).await.unwrap().release().await.unwrap();
    let error = connect(one_name).await.expect_err("the URL lacks the name of the new master");
    assert!(error.to_string().contains("not valid for name"), "{error}");
}
