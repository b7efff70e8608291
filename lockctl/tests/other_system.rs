//! A `lockctl` that was built for another system, against native servers. `.ci/systems` runs these tests.

use std::env;
use std::process::Command;

use every_store::unprefixed;
use harness::{Child, PATIENCE, Postgres, Server, eventually};

/// Starts the check. `OTHER_LOCKCTL` has the emulator, its options and the program.
fn start_check(url: &str) -> Child {
    let line = env::var("OTHER_LOCKCTL").expect("`.ci/systems` sets it");
    let words: Vec<_> = line.split(' ').collect();
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).args(["check", "--prefix", "", "--timeout", "3s", "--url", url]);
    Child::spawn(&command)
}

async fn assert_passes(check: &Child) {
    assert_eq!(check.exited(PATIENCE * 6).await.code(), Some(0), "{:#?}", check.lines());
    let passed =
        check.lines().iter().filter(|line| line.split_whitespace().nth(1) == Some("ok")).count();
    assert_eq!(passed, 10, "{:#?}", check.lines());
}

/// Runs the check alone, and then while this process takes locks and competes for one that the check holds.
async fn passes_alone_and_with_a_rival(url: &str) {
    assert_passes(&start_check(url)).await;

    let locks = unprefixed().timeout(PATIENCE).connect(url).await.unwrap();
    let check = start_check(url);
    let load = async {
        loop {
            locks.lock("native").await.unwrap().release().await.unwrap();
        }
    };
    let rival = async {
        let mut key = None;
        eventually("the check renews a lock", PATIENCE * 3, async || {
            let held = locks.list("lockctl-check:").await.unwrap();
            key =
                held.into_iter().map(|(key, _)| key).find(|key| key.as_str().contains(":renewal:"));
            key.is_some()
        })
        .await;
        let key = key.unwrap();
        assert!(locks.lock(&key).await.unwrap_err().is_busy());
        // If this came before the check's release, the check would find its lock lost, and fail.
        locks.lock(&key).wait(PATIENCE * 3).await.unwrap().release().await.unwrap();
        assert_passes(&check).await;
    };
    tokio::select! {
        () = rival => {}
        () = load => {}
    }
}

#[tokio::test]
#[ignore = "needs a build for another system"]
async fn checks_redis_from_another_system() {
    let redis = Server::start().await;
    passes_alone_and_with_a_rival(&format!("{}?allow_no_persistence=true", redis.url())).await;
}

#[tokio::test]
#[ignore = "needs a build for another system"]
async fn checks_postgres_from_another_system() {
    passes_alone_and_with_a_rival(&Postgres::start().await.url()).await;
}
