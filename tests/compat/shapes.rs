//! A process of a release against current ones that share a key, hold several, or use `once`.

use std::time::Duration;

use every_store::Backend;
use lock_runtime::LockManager;

use crate::jobs::{share_a_job, share_a_note};
use crate::process::Peer;
use crate::process::Version::{Released, ReleasedShapes, Shapes};

/// Checks all that the store can do.
pub(crate) async fn check_shapes<B: Backend>(old_url: &str, new_url: &str) {
    let mut old = Released.connect(old_url).await;
    let mut new = Shapes.connect_many(new_url).await;
    exclude_on_each_key(&mut old, &mut new[0]).await;
    take_turns_with_a_run(&mut old, new_url).await;
    if B::offers("once") {
        ignore_a_record(&mut old, &mut new[0]).await;
        share_a_job(new_url).await;
        share_a_note(new_url).await;
    }
    if B::offers("permits") {
        take_turns_with_a_group(&mut old, &mut new, "shared").await;
        take_turns_with_a_group(&mut old, &mut new, "permits=3").await;
    }
    let ([mut new, ..], mut old) = (new, ReleasedShapes.connect(new_url).await);
    share_shapes::<B>(&mut old, &mut new).await;
    if B::offers("once") {
        share_records_with_values(&mut old, new_url).await;
        replay_each_other(&mut old, &mut new).await;
    }
}

/// A run of two calls with `hot` waits for the old process, and then keeps it out until the second call has ended.
async fn take_turns_with_a_run(old: &mut Peer, url: &str) {
    let new = LockManager::builder().key_prefix("order:").timeout(Duration::from_secs(4));
    let new = new.replicas(0).connect(url).await.unwrap();
    let request = || new.lock("rush").wait_forever().hot();
    old.check("wait rush", "granted").await;
    let (first, second, ()) = tokio::join!(
        biased;
        async { request().await?.release().await },
        request(),
        old.check("release rush", "released")
    );
    first.unwrap();
    assert_eq!(new.stats().passed_on, 1);
    old.check("try rush", "busy").await;
    old.send("wait rush").await;
    old.expect_waiting().await;
    second.unwrap().release().await.unwrap();
    old.expect("granted").await;
    old.check("release rush", "released").await;
}

/// Each version returns the result that the other one has recorded, and not its own.
async fn replay_each_other(old: &mut Peer, new: &mut Peer) {
    old.check("replay invoice-1 old", "recorded").await;
    new.check("replay invoice-1 new", "old").await;
    new.check("replay invoice-2 new", "recorded").await;
    old.check("replay invoice-2 old", "new").await;
}

/// Without `replay`, the release sees a record with a value as any other, and its own records have no value.
async fn share_records_with_values(old: &mut Peer, url: &str) {
    let new = LockManager::builder().key_prefix("order:").timeout(Duration::from_secs(4));
    let new = new.replicas(0).connect(url).await.unwrap();
    let request = || new.lock("charge").once(Duration::from_secs(3_600)).replay();
    let guard = request().await.unwrap();
    old.check("try charge once", "busy").await;
    guard.mark_done_with("receipt");
    guard.release().await.unwrap();
    old.check("try charge once", "done").await;
    assert_eq!(request().await.unwrap_err().replayed(), Some("receipt".to_owned()));

    old.check("forget charge", "true").await;
    old.check("try charge once", "granted").await;
    old.check("succeed", "released").await;
    let error = request().await.unwrap_err();
    assert!(error.is_done() && error.replayed::<String>().is_none(), "{error}");
}

/// Both versions read each other's records, and join each other's groups.
pub(crate) async fn share_shapes<B: Backend>(old: &mut Peer, new: &mut Peer) {
    let (mut first, mut second) = (old, new);
    for round in ["old-first", "new-first"] {
        if B::offers("once") {
            first.check(&format!("try job-{round} once"), "granted").await;
            second.check(&format!("try job-{round} once"), "busy").await;
            first.check("succeed", "released").await;
            second.check(&format!("try job-{round} once"), "done").await;
        }
        if B::offers("permits") {
            first.check(&format!("try {round} permits=2"), "granted").await;
            second.check(&format!("try {round}"), "busy").await;
            second.check(&format!("try {round} shared"), "granted").await;
            first.check("release", "released").await;
            first.send(&format!("wait {round}")).await;
            second.until_queued(round, 1).await;
            second.check("release", "released").await;
            first.expect("granted").await;
            first.check("release", "released").await;
        }
        (first, second) = (second, first);
    }
}

pub(crate) async fn exclude_on_each_key(old: &mut Peer, new: &mut Peer) {
    old.check("wait-fenced b", "granted").await;
    let mut fences = vec![old.fence("b").await];
    new.check("try b,a", "busy").await;
    old.check("wait a", "granted").await;
    new.send("wait b,a fenced").await;
    old.check("release a", "released").await;
    old.check("release b", "released").await;
    new.expect("granted").await;
    fences.push(new.fence("b").await);
    old.check("try a", "busy").await;
    old.check("try b", "busy").await;
    new.check("release", "released").await;
    old.check("wait-fenced b", "granted").await;
    fences.push(old.fence("b").await);
    old.check("release b", "released").await;
    assert!(fences.is_sorted_by(|a, b| a < b), "{fences:?}");
}

async fn ignore_a_record(old: &mut Peer, new: &mut Peer) {
    old.check("try job", "granted").await;
    new.check("try job once", "busy").await;
    old.check("release job", "released").await;
    new.check("try job once", "granted").await;
    old.check("try job", "busy").await;
    new.check("succeed", "released").await;
    old.check("list job", "").await;
    old.check("try job", "granted").await;
    new.check("try job once", "done").await;
    old.check("release job", "released").await;
    new.check("try job once", "done").await;
}

/// Two members hold, the old process waits, and two more wait behind it although the group has room.
async fn take_turns_with_a_group(old: &mut Peer, [a, b, c]: &mut [Peer; 3], limit: &str) {
    let join = format!("wait group {limit}");
    a.check(&join, "granted").await;
    b.check(&join, "granted").await;
    old.check("try group", "busy").await;
    old.check("list group", "group").await;
    old.send("wait group").await;
    b.until_queued("group", 1).await;
    c.send(&join).await;
    b.until_queued("group", 2).await;
    a.check("release", "released").await;
    a.send(&join).await;
    b.until_queued("group", 3).await;
    b.check("outlast-ttl", "held").await;
    old.expect_waiting().await;
    b.check("release", "released").await;

    old.expect("granted").await;
    b.check(&format!("try group {limit}"), "busy").await;
    a.expect_waiting().await;
    c.expect_waiting().await;
    old.check("release group", "released").await;

    c.expect("granted").await;
    a.expect("granted").await;
    for member in [a, c] {
        old.check("try group", "busy").await;
        member.check("release", "released").await;
    }
    old.check("try group", "granted").await;
    old.check("release group", "released").await;
}
