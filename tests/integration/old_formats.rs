//! Data that versions before the last release have left in a store, written here by hand as those versions wrote it.
//!
//! `.ci/compat` covers the formats that the last release still writes, and `postgres::upgrades` the earlier schemas.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use harness::{Etcd, Server, ZooKeeper, run};
use lock_runtime::LockManager;
use redis::AsyncTypedCommands as _;
use zookeeper_client::{Acls, Client, CreateMode};

use crate::support::{PATIENCE, ms, patient, take_turn};

/// A token of the prototype (a111771) and of the first release (4d2649d). It ends with random bits, not with a UUID.
const TOKEN: &str = "5be0c1f2a9d4-e3b7916c40d2f58a1c6e07b9d4a3f285";

async fn connect(url: String) -> LockManager {
    patient().key_prefix("").replicas(0).connect(url).await.unwrap()
}

/// Checks that [`TOKEN`] holds the lock `k`, and keeps out a call that waits for it.
async fn assert_held(locks: &LockManager) {
    let error = locks.lock("k").wait(ms(200)).await.unwrap_err();
    assert!(error.is_busy(), "{error}");
    assert_eq!(&*locks.holder("k").await.unwrap().unwrap().token, TOKEN);
}

/// The prototype compares the whole value when it renews or releases, so a waiter must not mark it.
#[tokio::test]
async fn leaves_a_bare_token_in_redis_unmarked() {
    let server = Server::start().await;
    let (locks, mut redis) = (connect(server.url()).await, server.connection().await);
    run(&mut redis, &format!("SET k {TOKEN} PX 600000")).await;

    assert_held(&locks).await;
    assert_eq!(redis.get("k").await.unwrap().unwrap(), TOKEN);
    run(&mut redis, "DEL k").await;
    take_turn(locks.lock("k").fenced().wait(PATIENCE)).await;
}

#[tokio::test]
async fn marks_a_value_of_the_first_release_in_redis() {
    let server = Server::start().await;
    let (locks, mut redis) = (connect(server.url()).await, server.connection().await);
    run(&mut redis, &format!("SET k w1{TOKEN} PX 600000")).await;

    assert_held(&locks).await;
    assert_eq!(redis.get("k").await.unwrap().unwrap(), format!("w1{TOKEN}!"));
}

#[tokio::test]
async fn waits_for_an_entry_of_the_first_release_in_etcd() {
    let etcd = Etcd::start_alone(&[]).await;
    let granted = etcd.ctl(&["lease", "grant", "600"]);
    let lease = granted.split(' ').nth(1).unwrap();
    let marker = format!("lock-runtime/.leases/{}", lease.trim_start_matches('0'));
    etcd.ctl(&["put", "--lease", lease, &marker, ""]);
    etcd.ctl(&["put", "--lease", lease, "lock-runtime/k/7c1d0e5a92b3f648-0-0", TOKEN]);
    let locks = connect(etcd.url()).await;

    assert_held(&locks).await;
    etcd.ctl(&["lease", "revoke", lease]);
    take_turn(locks.lock("k").wait(PATIENCE)).await;
}

/// That release made the directory of a lock a container without content.
#[tokio::test]
async fn waits_for_a_node_of_the_first_release_in_zookeeper() {
    let zookeeper = ZooKeeper::start(1).await;
    let old = Client::connect(&zookeeper.addr(0).to_string()).await.unwrap();
    let entry = format!("/lock-runtime/k/_c_{TOKEN}-lock-");
    for (path, content, mode) in [
        ("/lock-runtime", "", CreateMode::Persistent),
        ("/lock-runtime/k", "", CreateMode::Container),
        (&entry, "30000", CreateMode::EphemeralSequential),
    ] {
        old.create(path, content.as_bytes(), &mode.with_acls(Acls::anyone_all())).await.unwrap();
    }
    let locks = connect(zookeeper.url()).await;

    assert_held(&locks).await;
    old.delete(&format!("{entry}0000000000"), None).await.unwrap();
    take_turn(locks.lock("k").wait(PATIENCE)).await;
}

/// Version 0.1.2 (d85a34c) wrote no note, so only the record of a run shows its success.
#[tokio::test]
async fn skips_a_run_with_a_record_and_no_note_in_redis() {
    let server = Server::start().await;
    let (locks, mut redis) = (connect(server.url()).await, server.connection().await);
    let due = unix_seconds() - 60;
    run(&mut redis, &format!("SET {RECORDS}{JOB}:{due} done PX 600000")).await;

    assert!(!begins_run(&locks, due, CATCH_UP).await);
    assert!(begins_run(&locks, due + 1, CATCH_UP).await);
}

#[tokio::test]
async fn follows_the_notes_of_earlier_versions_in_redis() {
    let server = Server::start().await;
    let (locks, mut redis) = (connect(server.url()).await, server.connection().await);
    // The fields after `next`, the age of the run in seconds, and whether it has to be repeated.
    for (fields, age, is_repeated) in [
        // 0.1.3 (fc416f52): a run that has succeeded, and one that was stopped.
        (r#""owed":null,"crashes":1"#, 600, false),
        (r#""owed":DUE,"crashes":0"#, 600, true),
        // 0.1.4 (cbeb0875): a failure counts from the time of its run, and is retried for five minutes.
        (r#""owed":null,"tries":1,"crashes":1,"outcome":"succeeded""#, 600, false),
        (r#""owed":DUE,"tries":1,"crashes":0,"outcome":"failed""#, 60, true),
        // 0.1.5 (eed3b1d6): it counts from `failed_at`.
        (r#""owed":DUE,"tries":1,"crashes":0,"outcome":"failed","failed_at":NOW"#, 600, true),
    ] {
        let (now, nanos) = (unix_seconds(), |seconds| format!("{seconds}000000000"));
        let note = format!(r#"{{"due":DUE,"next":null,{fields}}}"#);
        let note = note.replace("DUE", &nanos(now - age)).replace("NOW", &nanos(now));
        run(&mut redis, &format!("DEL {RECORDS}{JOB}:{}", now - age)).await;
        run(&mut redis, &format!("SET {VALUES}{JOB}#begun {note} PX 601000")).await;
        run(&mut redis, &format!("SET {RECORDS}{JOB}#begun value PX 600000")).await;

        // Chosen so that a job that ignores the note does the opposite.
        let catch_up = if is_repeated { Duration::ZERO } else { CATCH_UP };
        assert_eq!(begins_run(&locks, now - age, catch_up).await, is_repeated, "{note}");
    }
}

/// The braces put all keys of this job into the slot of `k`, whose tag is part of the next two names.
const JOB: &str = "{k}";
const RECORDS: &str = "lock-runtime:done:{25578}:";
const VALUES: &str = "lock-runtime:value:{25578}:";
const CATCH_UP: Duration = Duration::from_secs(3_600);

/// Starts [`JOB`] with one time in the past, and returns whether its work has run.
async fn begins_run(locks: &LockManager, due: u64, catch_up: Duration) -> bool {
    let mut has_run = false;
    let work = async |_| {
        has_run = true;
        Ok::<_, String>(())
    };
    let job = locks.job(JOB).repeat_failed_runs().catch_up(catch_up);
    job.at([UNIX_EPOCH + Duration::from_secs(due)], work).await.unwrap();
    has_run
}

fn unix_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}
