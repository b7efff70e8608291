//! After an election, locks move to a lease that the former leader does not know.
//!
//! Whether a leader that has hung revokes the leases it knows is a matter of chance, so these tests revoke them.

use std::time::Duration;

use futures_util::future::join_all;
use harness::{Etcd, Mode, Proxy};
use lock_runtime::LossCause;
use tokio::time::{sleep, timeout};

use super::{describe_lease, keys, leases, setup};
use crate::support::{Capture, LONG_TTL, PATIENCE, connect, ms, take_turn, wait_until};

/// Long enough for a lock to outlast the restart of its server on a busy machine.
const TTL: Duration = Duration::from_secs(15);

/// A member that restarts elects itself.
async fn elect(etcd: &mut Etcd) {
    etcd.kill(0);
    etcd.restart(0).await;
}

fn has_keys(etcd: &Etcd, lease: &str) -> bool {
    describe_lease(etcd, lease).contains("lock-runtime/")
}

async fn revoke_when_empty(etcd: &Etcd, leases: &[String]) {
    assert!(!leases.is_empty());
    for lease in leases {
        wait_until("the keys have left the lease", async || !has_keys(etcd, lease)).await;
        etcd.ctl(&["lease", "revoke", lease]);
    }
}

#[tokio::test]
async fn keeps_holders_and_waiters_when_a_former_leader_revokes_its_leases() {
    let (mut etcd, locks, others) = setup().await;
    let guard = locks.lock("k").ttl(TTL).await.unwrap();
    let waiting = tokio::spawn(others.lock("k").ttl(TTL).wait(LONG_TTL).into_future());
    wait_until("it waits", async || keys(&etcd, "k").len() == 2).await;
    let entries = |etcd: &Etcd| {
        let fields = etcd.ctl(&["get", "lock-runtime/k/", "--prefix", "-w", "fields"]);
        let stays = |line: &&str| line.contains("CreateRevision") || line.contains("Value");
        fields.lines().filter(stays).map(str::to_owned).collect::<Vec<_>>()
    };
    let before = entries(&etcd);
    assert_eq!(before.len(), 4);

    for _ in 0..2 {
        let mut old = leases(&etcd);
        old.retain(|lease| has_keys(&etcd, lease));
        elect(&mut etcd).await;
        revoke_when_empty(&etcd, &old).await;
    }

    assert_eq!(entries(&etcd), before);
    take_turn(locks.lock("other").ttl(TTL)).await;
    guard.run(sleep(TTL)).await.unwrap();
    assert!(!waiting.is_finished());
    guard.release().await.unwrap();
    let next = waiting.await.unwrap().unwrap();
    super::revoke_lease_of(&etcd, "lock-runtime/k/");
    assert_eq!(timeout(PATIENCE, next.lost()).await.unwrap(), LossCause::Taken);
}

#[tokio::test]
async fn lets_the_old_lease_expire_and_keeps_the_new_one() {
    let (mut etcd, locks, _) = setup().await;
    take_turn(locks.lock("k").ttl(ms(6_000))).await;
    let old = leases(&etcd).remove(0);
    elect(&mut etcd).await;
    wait_until("the marker has moved", async || !has_keys(&etcd, &old)).await;
    let mut new = leases(&etcd);
    new.retain(|lease| has_keys(&etcd, lease));
    assert_eq!(new.len(), 1);
    wait_until("only the new lease is left", async || leases(&etcd) == new).await;
}

#[tokio::test]
async fn continues_a_move_whose_reply_is_lost() {
    let mut etcd = Etcd::start_alone(&[]).await;
    let proxy = Proxy::start(etcd.addr(0));
    let locks = connect(format!("etcd://{}", proxy.addr())).await;
    let take = async |number| locks.lock(format!("k{number}")).ttl(TTL).await.unwrap();
    let guards = join_all((0..200).map(take)).await;
    let old = leases(&etcd);
    proxy.refuse();
    elect(&mut etcd).await;

    let moving = proxy.until_sent("lock-runtime/k");
    proxy.lose_reply_to("lock-runtime/k");
    proxy.accept();
    moving.await;
    proxy.cut();

    revoke_when_empty(&etcd, &old).await;
    guards[0].run(sleep(TTL)).await.unwrap();
    for guard in guards {
        guard.release().await.unwrap();
    }
}

#[tokio::test]
async fn keeps_a_lock_that_cannot_move_while_the_database_is_full() {
    let Some(capture) = Capture::in_own_process().await else { return };
    let mut etcd = Etcd::start_alone(&["--quota-backend-bytes=100000"]).await;
    let guard = connect(etcd.url()).await.lock("k").ttl(TTL).await.unwrap();
    let old = leases(&etcd);
    let large = etcd.ctl_command().args(["put", "large", &"x".repeat(100_000)]).output();
    assert!(!large.unwrap().status.success(), "the value exceeds the quota");
    wait_until("the alarm is raised", async || etcd.ctl(&["alarm", "list"]).contains("NOSPACE"))
        .await;
    elect(&mut etcd).await;

    guard.run(sleep(TTL)).await.unwrap();
    assert!(has_keys(&etcd, &old[0]));
    assert_eq!(capture.containing("a session was not moved").len(), 1);

    etcd.ctl(&["alarm", "disarm"]);
    revoke_when_empty(&etcd, &old).await;
    guard.release().await.unwrap();
}

#[tokio::test]
async fn limits_its_leases_while_moves_fail() {
    let mut etcd = Etcd::start_alone(&[]).await;
    let guard = connect(etcd.enable_logins()).await.lock("k").ttl(TTL).await.unwrap();
    let as_root = |etcd: &Etcd, command: &str| {
        etcd.ctl(&format!("--user=root:secret {command}").split(' ').collect::<Vec<_>>())
    };
    let count = |etcd: &Etcd| as_root(etcd, "lease list").lines().count() - 1;
    as_root(&etcd, "role grant-permission app --prefix=true read lock-runtime/");

    for leases in [2, 3] {
        elect(&mut etcd).await;
        wait_until("the session has a new lease", async || count(&etcd) == leases).await;
    }
    elect(&mut etcd).await;
    guard.run(sleep(TTL)).await.unwrap();
    assert_eq!(count(&etcd), 3);

    as_root(&etcd, "role grant-permission app --prefix=true readwrite lock-runtime/");
    wait_until("the move goes on", async || count(&etcd) == 4).await;
    guard.release().await.unwrap();
}

/// The renewal comes so late that a leader that had hung since the grant would soon consider the lease expired.
#[tokio::test]
async fn moves_a_lock_before_it_confirms_a_renewal_after_a_long_silence() {
    let ttl = TTL * 2;
    let mut etcd = Etcd::start_alone(&[]).await;
    let proxy = Proxy::start(etcd.addr(0));
    let locks = connect(format!("etcd://{}", proxy.addr())).await;
    let guard = locks.lock("k").ttl(ttl).await.unwrap();
    let old = leases(&etcd).remove(0);
    proxy.refuse();
    elect(&mut etcd).await;
    sleep(guard.remaining().saturating_sub(ttl / 4)).await;

    // Without the delay, the move would end before the check below even if the renewal had not waited for it.
    proxy.to_server(Mode::Delay(ms(200)));
    proxy.accept();
    wait_until("the lock is renewed", async || guard.remaining() > ttl / 2).await;
    proxy.to_server(Mode::Hold);

    assert!(!has_keys(&etcd, &old));
}
