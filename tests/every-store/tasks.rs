//! Jobs and leaders that start while their store refuses them something.

use std::time::Duration;

use every_store::backends::{Etcd, Postgres};
use every_store::{Backend as _, Restricted, builder};
use harness::{Server, run};
use lock_runtime::LockManager;
use tokio::spawn;
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::timeout;

const SECOND: Duration = Duration::from_secs(1);
const LIMIT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn begin_when_postgres_is_writable_again() {
    let database = Postgres::start().await;
    builder().connect(database.url()).await.unwrap(); // creates the schema
    database.query("ALTER ROLE postgres SET default_transaction_read_only = on").await;
    let locks = builder().connect(database.url()).await.unwrap();
    check_repair(&locks, "read-only", async {
        database.query("BEGIN READ WRITE; ALTER ROLE postgres RESET ALL; COMMIT").await;
        let others = "backend_type = 'client backend' AND pid <> pg_backend_pid()";
        database
            .query(&format!(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE {others}"
            ))
            .await;
    })
    .await;
}

#[tokio::test]
async fn begin_when_etcd_has_space_again() {
    let etcd =
        harness::Etcd::start_alone(&["--quota-backend-bytes=200000", "--backend-batch-limit=1"])
            .await;
    let locks = builder().connect(etcd.url()).await.unwrap();
    for n in 0.. {
        let Ok(guard) = locks.lock(format!("{n:01000}")).await else { break };
        let _ = guard.release().await;
    }
    check_repair(&locks, "etcdctl alarm list", async {
        let fields = etcd.ctl(&["get", "k", "-w", "fields"]);
        let revision =
            fields.lines().find_map(|line| line.strip_prefix("\"Revision\" : ")).unwrap();
        etcd.ctl(&["compact", "--physical", revision]);
        etcd.ctl(&["defrag"]);
        etcd.ctl(&["alarm", "disarm"]);
    })
    .await;
}

#[tokio::test]
async fn begin_when_redis_is_mended() {
    for (mistake, error, repair) in [
        (
            "ACL SETUSER app resetkeys ~sync:* ~lock-runtime:*",
            "lock \"sync\"",
            "ACL SETUSER app ~*",
        ),
        ("ACL SETUSER app resetpass >other", "failed at redis://", "ACL SETUSER app >pass"),
        ("CONFIG SET maxmemory 1", "failed at redis://", "CONFIG SET maxmemory 0"),
        ("HSET sync field value", "it holds a hash", "DEL sync"),
    ] {
        let server = Server::start().await;
        let mut redis = server.connection().await;
        run(&mut redis, "ACL SETUSER app on >pass ~* &* +@all").await;
        run(&mut redis, mistake).await;
        let locks = builder().connect_lazy(server.url_as("app", "pass")).unwrap();
        check_repair(&locks, error, run(&mut redis, repair)).await;
    }
}

#[tokio::test]
async fn do_no_run_without_the_permission_for_values() {
    let (redis, etcd) = tokio::join!(Server::start(), Restricted::<Etcd>::start());
    let keys = "~sync* ~{sync* ~lock-runtime:fence:* ~lock-runtime:done:*";
    run(&mut redis.connection().await, &format!("ACL SETUSER app on >pass {keys} &* +@all")).await;
    for url in [redis.url_as("app", "pass"), etcd.url()] {
        let locks = builder().connect(url).await.unwrap();
        assert!(locks.record_value("sync#begun").await.is_err());
        let (report, mut events) = unbounded_channel();
        let fail = report.clone();
        let job = locks.job("sync").on_failure(move |_, _| fail.send("failed").unwrap());
        spawn(job.every(SECOND, async move |_| report.send("ran")));
        for _ in 0..2 {
            assert_eq!(timeout(LIMIT, events.recv()).await.unwrap(), Some("failed"));
        }
    }
}

/// Starts a job and a leader, and waits until the job has reported `error`. Both have to work after the `repair`.
async fn check_repair(locks: &LockManager, error: &str, repair: impl Future) {
    let (fail, mut failures) = unbounded_channel();
    let ((run, mut runs), (lead, mut terms)) = (unbounded_channel(), unbounded_channel());
    spawn(locks.lead("leader", async move |_| lead.send(())));
    let job = locks.job("sync").on_failure(move |_, failure| drop(fail.send(failure.to_string())));
    spawn(job.every(SECOND, async move |_| run.send(())));
    let is_reported =
        async { while !failures.recv().await.expect("the job goes on").contains(error) {} };
    timeout(LIMIT, is_reported).await.expect(error);

    repair.await;

    timeout(LIMIT, runs.recv()).await.expect("the job runs").expect("the job goes on");
    timeout(LIMIT, terms.recv()).await.expect("the instance leads").expect("the leader goes on");
}
