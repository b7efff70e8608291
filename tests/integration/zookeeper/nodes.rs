//! Which nodes are created and deleted.

use std::time::Instant;

use zookeeper_client::{Acls, Client, CreateMode};

use super::{DIRECTORY, nodes, setup};
use crate::support::{LONG_TTL, PATIENCE, RENEWED_TTL, connect, ms, take_turn, wait_until};

/// Returns the names below the root, without those of sessions.
async fn directories(client: &Client) -> Vec<String> {
    let mut names = client.list_children("/lock-runtime").await.unwrap();
    names.retain(|name| !name.starts_with('.'));
    names.sort();
    names
}

#[tokio::test]
async fn takes_a_new_lock_with_two_writes() {
    let (zookeeper, locks, _) = setup().await;
    // The end of a session is a write as well.
    wait_until("no session is left", async || zookeeper.load().await.1 == 0).await;
    let take = async |key| locks.lock(key).ttl(LONG_TTL).fenced().await.unwrap();
    let (first, second) = (take("first").await, take("second").await);
    // Each write has a number, also one that fails.
    assert_eq!(u64::from(second.fence().unwrap()) - u64::from(first.fence().unwrap()), 2);
}

#[tokio::test]
async fn deletes_the_directories_of_free_locks() {
    let (_zookeeper, locks, client) = setup().await;
    let held = locks.lock("held").await.unwrap();
    for number in 0..20 {
        take_turn(locks.lock(format!("k{number}"))).await;
    }
    wait_until("one is left", async || directories(&client).await == ["held"]).await;
    held.release().await.unwrap();
    wait_until("none is left", async || directories(&client).await.is_empty()).await;
}

#[tokio::test]
async fn creates_a_deleted_directory_and_root_again() {
    let (_zookeeper, locks, client) = setup().await;
    take_turn(locks.lock("k")).await;
    let _ = client.delete(DIRECTORY, None).await; // unless the manager was first
    take_turn(locks.lock("k")).await;
    for name in client.list_children("/lock-runtime").await.unwrap() {
        let _ = client.delete(&format!("/lock-runtime/{name}"), None).await;
    }
    client.delete("/lock-runtime", None).await.unwrap();
    take_turn(locks.lock("k")).await;
}

#[tokio::test]
async fn neither_shows_nor_changes_other_data() {
    let (_zookeeper, locks, client) = setup().await;
    let persistent = CreateMode::Persistent.with_acls(Acls::anyone_all());
    let paths = ["config", "jobs", "jobs/job-0000000001"].map(|at| format!("/lock-runtime/{at}"));
    for path in &paths {
        client.create(path, b"private", &persistent).await.unwrap();
    }
    assert_eq!(locks.list("").await.unwrap(), []);
    for key in ["config", "k"] {
        take_turn(locks.lock(key)).await;
    }
    let is_tidy = async || directories(&client).await == ["config", "jobs"];
    wait_until("the lock's own directory is deleted", is_tidy).await;
    for path in &paths {
        assert_eq!(client.get_data(path).await.unwrap().0, b"private");
    }
}

#[tokio::test]
async fn ends_min_hold_in_time_after_the_holder_has_gone() {
    let (zookeeper, locks, _) = setup().await;
    let (holder, began) = (connect(zookeeper.url()).await, Instant::now());
    for key in ["tried", "awaited"] {
        take_turn(holder.lock(key).min_hold(RENEWED_TTL)).await;
    }
    drop(holder);
    assert!(locks.lock("tried").await.unwrap_err().is_busy());
    take_turn(locks.lock("awaited").wait(PATIENCE * 2)).await;
    assert!((ms(3_990)..PATIENCE).contains(&began.elapsed()), "{:?}", began.elapsed());
    wait_until("it shows as free", async || locks.list("").await.unwrap().is_empty()).await;
    take_turn(locks.lock("tried")).await;
}

#[tokio::test]
async fn reports_a_loss_at_a_release_with_min_hold() {
    let (_zookeeper, locks, client) = setup().await;
    let guard = locks.lock("k").min_hold(PATIENCE).await.unwrap();
    client.delete(&format!("{DIRECTORY}/{}", nodes(&client).await[0]), None).await.unwrap();
    assert!(guard.release().await.unwrap_err().is_lost());
}

/// Such nodes would keep the lock busy for each other after its release.
#[tokio::test]
async fn creates_no_nodes_for_repeated_tries_of_a_busy_lock() {
    let (_zookeeper, locks, client) = setup().await;
    let guard = locks.lock("k").await.unwrap();
    for _ in 0..20 {
        assert!(locks.lock("k").await.unwrap_err().is_busy());
    }
    let changes = client.check_stat(DIRECTORY).await.unwrap().unwrap().cversion;
    assert!(changes < 10, "{changes} nodes were created or deleted");
    guard.release().await.unwrap();
    take_turn(locks.lock("k")).await;
}
