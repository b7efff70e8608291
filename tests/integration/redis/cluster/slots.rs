//! Moves of slots between nodes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Instant;

use futures_util::future::join_all;
use harness::{Cluster, run};
use lock_runtime::LockError;
use tokio::sync::Mutex;

use super::setup;
use crate::support::{
    LONG_TTL, PATIENCE, RENEWED_TTL, assert_fails, connect, draw_fence, next_renewal, pttl,
    take_turn, unprefixed, wait_until,
};

#[tokio::test]
async fn follows_a_slot_to_another_node() {
    let (cluster, locks, from) = setup().await;
    let to = (from + 1) % 3;
    let guard = locks.lock("k").fenced().ttl(RENEWED_TTL).await.unwrap();
    let fence = guard.fence().unwrap();
    let waiter = tokio::spawn(locks.lock("k").fenced().wait(PATIENCE).into_future());
    cluster.begin_move("k", from, to).await;
    cluster.move_keys("k", from, to).await;
    // The move is incomplete: the lock is redirected to the other node and renewed there.
    let mut target = cluster.nodes()[to].connection().await;
    next_renewal(&guard.lease()).await;
    run(&mut target, "ASKING").await;
    assert!(pttl(&mut target, "k").await > 1_700, "the lock is not renewed on the other node");
    cluster.end_move("k", from, to).await;
    assert!(!guard.is_lost());
    guard.release().await.unwrap();
    let next = waiter.await.unwrap().unwrap();
    assert!(next.fence().unwrap() > fence);
    next.release().await.unwrap();
}

/// The first lock is taken on the other node, the second one moves there while it is held.
#[tokio::test]
async fn releases_locks_while_a_slot_moves() {
    let (cluster, locks, from) = setup().await;
    let to = (from + 1) % 3;
    let second = locks.lock("{k}2").await.unwrap();
    cluster.begin_move("{k}", from, to).await;
    let first = locks.lock("{k}1").await.unwrap();
    cluster.move_keys("{k}", from, to).await;
    for guard in [first, second] {
        guard.release().await.unwrap();
    }
    cluster.end_move("{k}", from, to).await;
    for key in ["{k}1", "{k}2"] {
        assert!(locks.holder(key).await.unwrap().is_none(), "{key}");
    }
}

/// The value is lost, because it needs a second key. The work must not run again.
#[tokio::test]
async fn records_work_while_a_slot_moves() {
    let (cluster, locks, from) = setup().await;
    let request = |key| locks.lock(key).once(LONG_TTL * 5);
    let with_value = request("{k}1").replay().await.unwrap();
    cluster.begin_move("{k}", from, (from + 1) % 3).await;
    let plain = request("{k}2").await.unwrap();
    with_value.mark_done_with(&7);
    plain.mark_done();
    // Only the records matter here. A release may have to wait for the end of the move.
    let _ = tokio::join!(with_value.release(), plain.release());
    for key in ["{k}1", "{k}2"] {
        assert!(request(key).await.unwrap_err().is_done(), "{key}");
    }
}

/// Scripts are refused while their keys are spread over two nodes.
#[tokio::test]
async fn retries_requests_while_a_slot_moves() {
    let (cluster, _, from) = setup().await;
    // `connect` raises the timeout, so the call with a `wait` tolerates an outage of 25 s instead of 5 s. It has to
    // outlast the move, which ends only when the call without a `wait` has used up its 50 redirections. On a busy
    // machine, that can take more than 5 s.
    let locks = connect(cluster.url()).await;
    let to = (from + 1) % 3;
    take_turn(locks.lock("k").fenced()).await; // creates the counter
    cluster.begin_move("k", from, to).await;
    let request = locks.lock("k").fenced().wait(PATIENCE).into_future();
    let ends = async {
        let error = locks.lock("k").fenced().await.unwrap_err();
        assert!(matches!(error, LockError::Unavailable { .. }), "{error}");
        assert!(error.to_string().contains("is being moved"), "{error}");
        cluster.move_keys("k", from, to).await;
        cluster.end_move("k", from, to).await;
        Instant::now()
    };
    let (guard, moved) = tokio::join!(request, ends);
    guard.unwrap().release().await.unwrap();
    assert!(moved.elapsed() < PATIENCE / 4, "the call was not served soon after the move");
}

/// Fences grow wherever the slot is.
#[tokio::test]
async fn grants_one_holder_at_a_time_while_a_slot_moves() {
    const HOLDERS: usize = 8;
    let (cluster, locks, _) = setup().await;
    let (is_over, last, turns) = (AtomicBool::new(false), Mutex::new(None), AtomicUsize::new(0));
    let hold = async |key: &str| {
        while !is_over.load(Ordering::Relaxed) {
            let guard = locks.lock(key).fenced().wait(PATIENCE * 2).await.unwrap();
            if key == "k" {
                let mut last = last.try_lock().expect("there is one holder");
                assert!(*last < guard.fence(), "{last:?}, {:?}", guard.fence());
                *last = guard.fence();
                turns.fetch_add(1, Ordering::Relaxed);
                tokio::task::yield_now().await;
                drop(last);
            }
            guard.release().await.unwrap();
        }
    };
    let moves = async {
        for _ in 0..6 {
            let (from, before) = (cluster.owner("k").await, turns.load(Ordering::Relaxed));
            let to = (from + 1) % 3;
            cluster.begin_move("k", from, to).await;
            cluster.move_keys("k", from, to).await;
            cluster.end_move("k", from, to).await;
            wait_until("all tasks have turns", async || {
                turns.load(Ordering::Relaxed) > before + HOLDERS
            })
            .await;
        }
        is_over.store(true, Ordering::Relaxed);
    };
    let others = (0..4).map(|n| format!("other:{n}"));
    let keys: Vec<_> = (0..HOLDERS).map(|_| "k".to_owned()).chain(others).collect();
    tokio::join!(join_all(keys.iter().map(|key| hold(key))), moves);
}

/// The slot comes from a node with a greater epoch, whose counter has lost some increments.
#[tokio::test]
async fn grows_fences_when_a_slot_moves_to_an_older_epoch() {
    let (cluster, locks, _) = setup().await;
    // The nodes by epoch, each with a key of its slots.
    let mut nodes = BTreeMap::new();
    for n in 0.. {
        let key = format!("order:{n}");
        let node = cluster.owner(&key).await;
        let info: String = cluster.query(node, "CLUSTER INFO").await;
        let epoch = info.lines().find_map(|line| line.strip_prefix("cluster_my_epoch:"));
        nodes.insert(epoch.unwrap().parse::<u64>().unwrap(), (node, key));
        if nodes.len() == 3 {
            break;
        }
    }
    let (_, (to, other)) = nodes.pop_first().unwrap();
    let (_, (from, key)) = nodes.pop_last().unwrap();
    let fence = draw_fence(locks.lock(&key)).await;
    let keys: Vec<String> = cluster.query(from, "KEYS lock-runtime:fence:*").await;
    cluster.run(from, &format!("DECRBY {} 5", keys[0])).await;
    cluster.begin_move(&key, from, to).await;
    cluster.move_keys(&key, from, to).await;
    // The client learns the epoch right before the node gets a greater one.
    take_turn(locks.lock(&other).fenced()).await;
    cluster.end_move(&key, from, to).await;

    assert!(draw_fence(locks.lock(&key)).await > fence);
}

#[tokio::test]
async fn reports_a_slot_without_a_node_at_start() {
    let cluster = Cluster::start().await;
    for node in 0..6 {
        cluster.run(node, "CLUSTER DELSLOTS 7").await;
    }
    assert_fails(unprefixed().connect(cluster.url()).await, "no node of the cluster owns slot 7");
}
