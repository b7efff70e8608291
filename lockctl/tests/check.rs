//! `lockctl check`, on stores that are fit and on those that are not.

#[path = "support/balancer.rs"]
mod balancer;
#[path = "support/choices.rs"]
mod choices;
#[path = "support/service.rs"]
mod service;

use std::collections::BTreeMap;

use every_store::{Backend, Restricted, backends, unprefixed};
use futures_util::future::join_all;
use harness::{
    Child, Cluster, Deployment, Layout, Mode, PATIENCE, Proxy, Server, Signal, ZooKeeper, run,
};
use redis::AsyncTypedCommands as _;
use serde_json::Value;

use self::balancer::balancer;
use self::service::Service;
use choices::with_choices;

const ROWS: [&str; 10] = [
    "lock",
    "exclusion",
    "renewal",
    "hand-over",
    "fences",
    "once",
    "replay",
    "permits",
    "shared",
    "list",
];

/// What a check has printed.
#[derive(Debug)]
struct Report {
    code: i32,
    /// The result and the detail of each row.
    rows: BTreeMap<String, (String, String)>,
    messages: Vec<String>,
}

impl Report {
    /// Returns the names of the rows with this result, in the order of the check.
    fn with(&self, result: &str) -> Vec<&'static str> {
        let has_result = |name: &&str| self.rows.get(*name).is_some_and(|row| row.0 == result);
        ROWS.into_iter().filter(has_result).collect()
    }

    fn detail(&self, name: &str) -> &str {
        &self.rows[name].1
    }

    fn count_messages(&self, text: &str) -> usize {
        self.messages.iter().filter(|message| message.contains(text)).count()
    }

    #[track_caller]
    fn assert_failed(&self, code: i32, rows: &[&str]) {
        assert_eq!((self.code, &*self.with("failed")), (code, rows), "{self:#?}");
    }
}

fn start(url: &str, args: &[&str]) -> Child {
    // Without `--default-signal`, a test that runs in the background of a shell could not send Ctrl-C.
    let mut command = with_choices("env");
    command.args(["--default-signal", env!("CARGO_BIN_EXE_lockctl"), "check"]).args(args);
    // A busy machine needs more than the default.
    Child::spawn(command.env("LOCK_URL", url).env("LOCKCTL_TIMEOUT", "2s"))
}

async fn check(url: &str, prefix: &str) -> Report {
    check_with(url, &["--prefix", prefix]).await
}

async fn check_with(url: &str, args: &[&str]) -> Report {
    let process = start(url, &[args, &["--json"]].concat());
    let code = process.exited(PATIENCE * 4).await.code().unwrap();
    let (rows, messages): (Vec<_>, _) =
        process.lines().into_iter().partition(|line| line.starts_with('{'));
    let row = |line: &String| {
        let row: Value = serde_json::from_str(line).unwrap();
        let [name, result, detail] =
            ["check", "result", "detail"].map(|field| row[field].as_str().unwrap().to_owned());
        (name, (result, detail))
    };
    Report { code, rows: rows.iter().map(row).collect(), messages }
}

/// Two checks run at once, as a user with the least privileges, next to the data of an application.
async fn passes<B: Backend>(unsupported: &[&str]) {
    let store = B::start().await;
    let url = store.extended_url();

    let reports = join_all([(); 2].map(|()| check(&url, B::KEY_PREFIX))).await;

    for report in reports {
        report.assert_failed(0, &[]);
        assert_eq!(report.with("unsupported"), unsupported, "{report:#?}");
        assert_eq!(report.with("ok").len(), ROWS.len() - unsupported.len(), "{report:#?}");
        // A crash is either named as unchecked, or has a row.
        let rows = usize::from(report.rows.contains_key("crash"));
        assert_eq!(report.count_messages("survive a crash") + rows, 1, "{report:#?}");
    }
    store.check().await;
    let locks = unprefixed().timeout(PATIENCE).key_prefix(B::KEY_PREFIX);
    let locks = locks.connect(&url).await.unwrap();
    assert_eq!(locks.list("lockctl-check").await.unwrap(), []);
    if !unsupported.contains(&"once") {
        assert_eq!(locks.records("lockctl-check").await.unwrap(), []);
    }
}

#[tokio::test]
async fn passes_on_redis() {
    passes::<Restricted<backends::Redis>>(&[]).await;
}

#[tokio::test]
async fn passes_with_sentinels() {
    passes::<Restricted<backends::Sentinel>>(&[]).await;
}

#[tokio::test]
async fn passes_on_a_cluster() {
    passes::<Restricted<backends::Cluster>>(&[]).await;
}

#[tokio::test]
async fn passes_with_redlock() {
    passes::<Restricted<backends::Redlock>>(&["once", "replay", "permits", "shared"]).await;
}

#[tokio::test]
async fn passes_on_postgres() {
    passes::<Restricted<backends::Postgres>>(&[]).await;
}

#[tokio::test]
async fn passes_on_etcd() {
    passes::<Restricted<backends::Etcd>>(&[]).await;
}

#[tokio::test]
async fn passes_on_zookeeper() {
    passes::<Restricted<backends::ZooKeeper>>(&["once", "replay"]).await;
}

#[tokio::test]
async fn says_that_waiters_poll_behind_pgbouncer() {
    let servers = Deployment::quick(Layout::PgBouncer).start().await;
    let (pooled, direct) = (servers.url(), servers.postgres()[0].url());

    let (pooled, direct) = tokio::join!(check(&pooled, ""), check(&direct, ""));

    pooled.assert_failed(0, &[]);
    assert!(pooled.detail("hand-over").ends_with("waiters have to poll"), "{pooled:#?}");
    assert_eq!(pooled.count_messages("`Builder::notifications`"), 1, "{pooled:#?}");
    assert!(!direct.detail("hand-over").contains("poll"), "{direct:#?}");
}

#[tokio::test]
async fn prints_the_rows_of_the_readme_and_each_warning_once() {
    let redis = Server::builder().durable().start().await;
    run(&mut redis.connection().await, "ACL SETUSER app on >pass ~* resetchannels +@all").await;
    let (_, shown) = include_str!("../README.md").split_once("$ lockctl check").unwrap();
    let shown: Vec<_> = shown.lines().skip(1).take(ROWS.len()).collect();

    let process = start(&redis.url_as("app", "pass"), &[]);

    assert_eq!(process.exited(PATIENCE * 4).await.code(), Some(0), "{:#?}", process.lines());
    let (warnings, lines): (Vec<_>, Vec<_>) =
        process.lines().into_iter().partition(|line| line.contains("waiters poll"));
    assert_eq!((warnings.len(), lines.len()), (1, ROWS.len() + 1), "{:#?}", process.lines());
    for (line, shown) in lines.iter().zip(shown) {
        assert_eq!(line.split(' ').next(), shown.split(' ').next());
    }
    let left = redis.connection().await.keys("*").await.unwrap();
    assert!(left.iter().all(|key| key.starts_with("lock-runtime:fence:")), "{left:?}");
}

#[tokio::test]
async fn says_what_a_crash_or_a_failover_would_lose() {
    let (plain, durable) = (Server::start().await, Server::builder().durable().start().await);
    let replica_of = format!("replicaof {} {}", durable.addr().ip(), durable.port());
    let _replica = Server::builder().config(&replica_of).start().await;
    durable.wait_for_replicas(1).await;
    let cases =
        [(&plain, "0", &["crash"][..]), (&durable, "0", &["failover"]), (&durable, "1", &[])];

    join_all(cases.map(async |(server, replicas, expected)| {
        let report = check_with(&server.url(), &["--replicas", replicas]).await;
        let warned = report.rows.iter().filter(|(_, (result, _))| result == "warning");
        assert!(report.code == 0 && warned.map(|(name, _)| name).eq(expected), "{report:#?}");
        assert!(expected.iter().all(|row| report.count_messages(row) == 0), "{report:#?}");
    }))
    .await;
}

#[tokio::test]
async fn passes_without_persistence_and_says_what_is_refused() {
    let redis = Server::start().await;
    let report = check_with(&redis.url(), &["--allow-no-persistence=false"]).await;
    report.assert_failed(0, &[]);
    assert_eq!(report.with("warning"), ["once", "replay"], "{report:#?}");
    assert!(report.detail("once").contains("calls with `once` are refused"), "{report:#?}");
    assert!(report.detail("crash").contains("managed.md"), "{report:#?}");
}

/// Returns all permissions that the page on Redis lists for one server.
fn documented_permissions() -> Vec<String> {
    let page = include_str!("../../docs/reference/redis.md");
    let (_, rest) = page.split_once("ACL SETUSER app on '>secret'").unwrap();
    let plain = rest.split("```").next().unwrap().replace(['\'', '\\'], "");
    let further = "~lock-runtime:done:* ~lock-runtime:value:* ~lock-runtime:members:* \
                   ~lock-runtime:limits:* +scan +getrange";
    plain.split_whitespace().chain(further.split(' ')).map(str::to_owned).collect()
}

/// Adds a user with the password `pw`, and with those of the documented permissions that `is_granted` accepts.
async fn add_user(redis: &Server, user: &str, is_granted: impl Fn(&str) -> bool) {
    let mut permissions = documented_permissions();
    permissions.retain(|permission| is_granted(permission));
    let add = format!("ACL SETUSER {user} on >pw resetchannels {}", permissions.join(" "));
    run(&mut redis.connection().await, &add).await;
}

#[tokio::test]
async fn fails_the_rows_whose_permissions_are_missing_in_redis() {
    let redis = &Server::start().await;
    let cases: [(&str, i32, &[&str]); 12] = [
        ("nothing", 0, &[]),
        ("subscribe", 0, &[]),
        ("lock-runtime:done", 1, &["once", "replay"]),
        ("lock-runtime:value", 1, &["replay"]),
        ("lock-runtime:members", 1, &["permits", "shared"]),
        ("scan", 1, &["list"]),
        ("+time", 1, &["hand-over", "fences", "permits", "shared"]),
        ("+zcard", 1, &["hand-over", "permits", "shared"]),
        ("+hmget", 0, &[]),
        ("~{lock:*}", 69, &["exclusion"]),
        ("~lock:*", 69, &["lock"]),
        ("pexpire", 69, &["lock"]),
    ];
    join_all(cases.into_iter().enumerate().map(async |(number, (missing, code, failed))| {
        let user = format!("user{number}");
        add_user(redis, &user, |permission| !permission.contains(missing)).await;

        let report = check(&redis.url_as(&user, "pw"), "lock:").await;

        assert_eq!(
            (report.code, &*report.with("failed")),
            (code, failed),
            "{missing}: {report:#?}"
        );
        if code != 69 {
            assert_eq!(report.detail("hand-over").contains("poll"), missing == "subscribe");
            let unknown: &[&str] =
                if missing == "+hmget" { &["hand-over", "permits", "shared"] } else { &[] };
            assert_eq!(report.with("unknown"), unknown, "{missing}: {report:#?}");
            assert!(report.detail("fences").contains("jobs, leaders and `lockctl run` need"));
        }
    }))
    .await;
}

#[tokio::test]
#[ignore = "takes minutes"]
async fn nightly_passes_only_what_works_without_a_permission() {
    let mut wrong = Vec::new();
    for missing in documented_permissions().into_iter().chain(["nothing".to_owned()]) {
        let redis = Server::start().await;
        add_user(&redis, "app", |permission| permission != missing).await;
        let url = redis.url_as("app", "pw");

        let report = check(&url, "lock:").await;

        println!("without {missing}: {:?} failed", report.with("failed"));
        assert!(missing != "nothing" || report.with("ok") == ROWS, "{report:#?}");
        // With this code, the check has said that the store is unfit, whatever the rows before the failure say.
        if report.code == 69 {
            continue;
        }
        let service = Service::connect(&url, "lock:").await.unwrap();
        // If no row has failed, those that are `unknown` have to work too.
        let passed = if report.code == 0 { ROWS.to_vec() } else { report.with("ok") };
        let mut results =
            join_all(passed.iter().map(async |&row| (row, service.work(row).await))).await;
        if ["hand-over", "fences", "once", "replay"].iter().all(|row| passed.contains(row)) {
            results.push(("a job", service.run_job().await));
        }
        for (row, result) in results {
            wrong.extend(result.err().map(|error| format!("without {missing}, {row}: {error}")));
        }
    }
    assert_eq!(wrong, [""; 0]);
}

/// Each node of a cluster has its own users.
#[tokio::test]
async fn fails_a_row_that_only_some_nodes_of_a_cluster_refuse() {
    let cluster = Cluster::start().await;
    let fit = cluster.owner("k").await;
    for node in (0..cluster.nodes().len()).filter(|node| *node != fit) {
        cluster.run(node, "ACL SETUSER default -time").await;
    }

    let report = check(&cluster.url(), "").await;

    report.assert_failed(1, &["hand-over", "fences", "permits", "shared"]);
}

#[tokio::test]
async fn takes_the_ttl_of_the_service_in_zookeeper() {
    let zookeeper = ZooKeeper::start_with(1, "tickTime=1000\nmaxSessionTimeout=20000").await;
    let url = zookeeper.url();

    check_with(&url, &["--ttl", "10s"]).await.assert_failed(0, &[]);

    let report = check(&url, "").await;
    report.assert_failed(69, &["lock"]);
    assert!(report.detail("lock").contains("a ttl of 30s is too long"), "{report:#?}");
}

#[tokio::test]
async fn fails_replay_without_the_permission_for_values_in_etcd() {
    let store = Restricted::<backends::Etcd>::start().await;
    check(&store.url(), "").await.assert_failed(1, &["replay"]);
}

#[tokio::test]
async fn fails_the_rows_whose_functions_are_forbidden_in_postgres() {
    let store = backends::Postgres::start().await;
    unprefixed().timeout(PATIENCE).connect(store.url()).await.unwrap();
    let url = store.add_user().await;
    let functions = "lock_runtime.write_values, lock_runtime.acquire_members, lock_runtime.keys";
    store.query(&format!("REVOKE EXECUTE ON FUNCTION {functions} FROM PUBLIC")).await;
    check(&url, "").await.assert_failed(1, &["replay", "permits", "shared", "list"]);

    store.query("REVOKE USAGE ON SCHEMA lock_runtime FROM app").await;
    check(&url, "").await.assert_failed(69, &["lock"]);
}

/// With two servers, all callers' connections would reach the same one if the clients connected one at a time.
#[tokio::test]
async fn finds_unrelated_servers_behind_a_balancer() {
    let servers = join_all((0..4).map(|_| Server::start())).await;
    for count in 2..=4 {
        let address = balancer(servers[..count].iter().map(Server::addr).collect(), str::to_owned);
        let url = format!("redis://{}", address.await);
        for _ in 0..3 {
            let report = check(&url, "").await;

            report.assert_failed(69, &["exclusion"]);
            assert!(
                report.detail("exclusion").contains("several unrelated servers"),
                "{report:#?}"
            );
        }
    }
}

#[tokio::test]
async fn finds_a_store_that_grants_a_held_lock() {
    let redis = Server::start().await;
    let without_nx = |request: &str| {
        request.replace("*6\r\n$3\r\nSET\r\n", "*5\r\n$3\r\nSET\r\n").replace("$2\r\nNX\r\n", "")
    };
    let url = format!("redis://{}", balancer(vec![redis.addr()], without_nx).await);

    let report = check(&url, "").await;

    report.assert_failed(69, &["exclusion"]);
    assert!(report.detail("exclusion").starts_with("another client got the lock"), "{report:#?}");
}

#[tokio::test]
async fn ends_when_the_store_falls_silent() {
    let redis = Server::start().await;
    let proxy = Proxy::start(redis.addr());
    for last_row in ["exclusion", "renewal"] {
        proxy.both_ways(Mode::Pass);
        let process = start(&proxy.url(), &[]);
        process.line_matching(last_row, PATIENCE * 2).await;

        proxy.both_ways(Mode::Hold);

        assert_eq!(process.exited(PATIENCE * 6).await.code(), Some(69), "{:#?}", process.lines());
    }
    let process = start(&proxy.url(), &["--connect-timeout", "2s"]);
    process.line_matching("gave up at the `connect_timeout` of 2.0s", PATIENCE).await;
    assert_eq!(process.exited(PATIENCE).await.code(), Some(69));
}

#[tokio::test]
async fn releases_its_locks_at_ctrl_c() {
    let redis = Server::start().await;
    let mut connection = redis.connection().await;
    let process = start(&redis.url(), &[]);
    harness::eventually("a client waits for a held lock", PATIENCE * 2, async || {
        !connection.keys("*:hand-over:*}:queue").await.unwrap().is_empty()
    })
    .await;

    process.send(Signal::INT);

    assert_eq!(process.exited(PATIENCE).await.code(), Some(130), "{:#?}", process.lines());
    assert_eq!(connection.keys("*lockctl-check*").await.unwrap(), [""; 0]);
}

#[tokio::test]
async fn blames_no_store_for_wrong_arguments() {
    let redis = Server::start().await;
    for (url, prefix) in
        [("memory://", ""), ("redis://a,b", ""), (&redis.url(), &"x".repeat(5_000))]
    {
        let report = check(url, prefix).await;
        assert_eq!((report.code, report.rows.len()), (64, 0), "{report:#?}");
    }
    for ttl in ["0s", "100ms", "25h", "10"] {
        let report = check_with(&redis.url(), &["--ttl", ttl]).await;
        assert_eq!((report.code, report.rows.len()), (64, 0), "{report:#?}");
    }
}
