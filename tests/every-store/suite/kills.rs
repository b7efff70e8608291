//! Processes that are killed. `victim` is the path of their program.

use std::convert::identity;
use std::process::Command;

use harness::{Child, Signal};
use lock_runtime::LockRequest;

use crate::steps::{assert_busy, await_census, enqueue, granted};
use crate::{DAY, SOON, Store};

/// The next delivery runs, and later ones do not. The work that the process had finished stays done.
pub async fn runs_again_after_a_killed_delivery(store: &dyn Store, victim: &str) {
    let (key, locks) = ("killed:delivery", store.connect().await);
    let claims = ["done=killed:finished", "once=killed:delivery"];
    let victim = Child::spawn(Command::new(victim).arg(store.url()).args(claims));
    await_census(&locks, key, (1, 0)).await;
    victim.send(Signal::KILL);
    locks.lock(key).once(DAY).wait(SOON * 2).await.unwrap().mark_done();
    for key in [key, "killed:finished"] {
        assert!(locks.lock(key).once(DAY).wait(SOON).await.unwrap_err().is_done(), "{key}");
    }
}

/// The process holds one of its keys, and waits for the other.
pub async fn frees_the_keys_of_a_killed_waiter(store: &dyn Store, victim: &str) {
    let (keys, locks) = (["killed:a", "killed:b"], store.connect().await);
    let held = locks.lock(keys[1]).await.unwrap();
    let victim = Child::spawn(Command::new(victim).args([&store.url(), "plain=killed:b,killed:a"]));
    await_census(&locks, keys[0], (1, 0)).await;
    victim.send(Signal::KILL);
    held.release().await.unwrap();
    locks.lock_all(keys).wait(SOON * 3).await.unwrap().release().await.unwrap();
}

/// The process has one of three permits, reads beside a live reader, and waits to write between two readers.
pub async fn serves_a_group_after_a_kill(store: &dyn Store, victim: &str) {
    let locks = store.connect().await;
    let [permit, read, write] = ["killed:permit", "killed:reader", "killed:writer"];
    let three = || locks.lock(permit).permits(3);
    let _permits = (three().await.unwrap(), three().await.unwrap());
    let live_reader = locks.lock(read).shared().await.unwrap();
    let _first_reader = locks.lock(write).shared().await.unwrap();
    let claims = [format!("3={permit}"), format!("shared={read}"), format!("plain={write}")];
    let victim = Child::spawn(Command::new(victim).arg(store.url()).args(claims));
    for (key, expected) in [(permit, (3, 0)), (read, (2, 0)), (write, (1, 1))] {
        await_census(&locks, key, expected).await;
    }
    let third = enqueue(&locks, permit, |request| request.permits(3)).await;
    let writer = enqueue(&locks, read, identity).await;
    let second_reader = enqueue(&locks, write, LockRequest::shared).await;

    victim.send(Signal::KILL);

    let _third = granted(third).await;
    assert_busy(three()).await;
    await_census(&locks, read, (1, 1)).await;
    assert!(!writer.is_finished());
    live_reader.release().await.unwrap();
    granted(writer).await.release().await.unwrap();
    granted(second_reader).await.release().await.unwrap();
}
