//! Locks in etcd: what operators and broken members do.

mod batches;
mod elections;
mod logins;
mod records;
mod setups;
mod versions;

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Instant;

use futures_util::future::join_all;
use harness::{Certificates, Child, Etcd, Mode, Proxy, Signal};
use lock_runtime::{LockError, LockManager, LossCause};
use tokio::time::{sleep, timeout};

use crate::support::{
    LONG_TTL, PATIENCE, RENEWED_TTL, assert_fails, connect, ms, outlast_ttl, patient,
    succeed_holder, take_turn, wait_until,
};

async fn setup() -> (Etcd, LockManager, LockManager) {
    let etcd = Etcd::start_alone(&[]).await;
    let (locks, others) = (connect(etcd.url()).await, connect(etcd.url()).await);
    (etcd, locks, others)
}

/// Returns the ids of all leases.
fn leases(etcd: &Etcd) -> Vec<String> {
    etcd.ctl(&["lease", "list"]).lines().skip(1).map(str::to_owned).collect()
}

/// Returns a text that lists the keys of a lease.
fn describe_lease(etcd: &Etcd, lease: &str) -> String {
    etcd.ctl(&["lease", "timetolive", lease, "--keys"])
}

/// Revokes the lease of etcd that keeps a key.
fn revoke_lease_of(etcd: &Etcd, key: &str) {
    for lease in &leases(etcd) {
        if describe_lease(etcd, lease).contains(key) {
            etcd.ctl(&["lease", "revoke", lease]);
            return;
        }
    }
    panic!("no lease keeps {key}");
}

/// Discards all revisions but the current one.
fn compact(etcd: &Etcd) {
    let fields = etcd.ctl(&["get", "k", "-w", "fields"]);
    let revision = fields.lines().find_map(|line| line.strip_prefix("\"Revision\" : ")).unwrap();
    etcd.ctl(&["compact", "--physical", revision]);
}

/// Returns the keys of a lock, the oldest first.
fn keys(etcd: &Etcd, lock: &str) -> Vec<String> {
    let prefix = format!("lock-runtime/{lock}/");
    let keys = etcd.ctl(&["get", &prefix, "--prefix", "--keys-only", "--sort-by", "CREATE"]);
    keys.lines().filter(|line| !line.is_empty()).map(str::to_owned).collect()
}

#[tokio::test]
async fn loses_a_lock_at_once_when_its_lease_is_revoked() {
    let (etcd, locks, others) = setup().await;
    let guard = locks.lock("k").ttl(LONG_TTL).await.unwrap();
    let is_watched = async || etcd.metric("etcd_debugging_mvcc_watcher_total").await > 0;
    wait_until("the lease is watched", is_watched).await;
    revoke_lease_of(&etcd, "lock-runtime/k/");
    // The next refresh of the lease would show the loss after twenty seconds.
    assert_eq!(timeout(PATIENCE / 2, guard.lost()).await.unwrap(), LossCause::Taken);
    take_turn(others.lock("k")).await;
    take_turn(locks.lock("k").ttl(LONG_TTL)).await;
}

#[tokio::test]
async fn serves_a_waiter_whose_lease_was_revoked() {
    let (etcd, locks, others) = setup().await;
    let guard = locks.lock("k").await.unwrap();
    let waiting = tokio::spawn(others.lock("k").ttl(ms(10_000)).wait(LONG_TTL).into_future());
    wait_until("it waits", async || keys(&etcd, "k").len() == 2).await;
    let waiter = keys(&etcd, "k").remove(1);
    let created = || {
        let fields = etcd.ctl(&["get", &waiter, "-w", "fields"]);
        fields.lines().find(|line| line.contains("CreateRevision")).map(str::to_owned)
    };
    let first = created();
    revoke_lease_of(&etcd, &waiter);
    let waits_again = async || created().is_some_and(|revision| Some(revision) != first);
    wait_until("it waits again", waits_again).await;
    assert!(!waiting.is_finished());
    guard.release().await.unwrap();
    waiting.await.unwrap().unwrap().release().await.unwrap();
}

/// The reply to the first release is lost, so it is repeated when the same process holds the lock again.
#[tokio::test]
async fn repeated_release_spares_the_next_holder() {
    let etcd = Etcd::start_alone(&[]).await;
    let proxy = Proxy::start(etcd.addr(0));
    let locks = LockManager::connect(format!("etcd://{}", proxy.addr())).await.unwrap();
    let first = locks.lock("k").ttl(RENEWED_TTL).await.unwrap();
    proxy.lose_reply_to("lock-runtime/k/");
    assert!(first.release().await.unwrap_err().is_unavailable());
    proxy.cut();
    let second = locks.lock("k").ttl(RENEWED_TTL).wait(PATIENCE).await.unwrap();
    take_turn(locks.lock("other")).await;
    assert!(timeout(RENEWED_TTL, second.lost()).await.is_err(), "its key was deleted");
    second.release().await.unwrap();
}

/// An outage counts from its beginning, not from the last reply to the waiter.
#[tokio::test]
async fn serves_a_waiter_after_a_long_wait_and_a_short_outage() {
    let etcd = Etcd::start_alone(&[]).await;
    let proxy = Proxy::start(etcd.addr(0));
    let url = format!("etcd://{}", proxy.addr());
    let far = LockManager::connect(url).await.unwrap();
    let locks = connect(etcd.url()).await;
    let guard = locks.lock("k").await.unwrap();
    let waiting = tokio::spawn(far.lock("k").wait(LONG_TTL).into_future());
    wait_until("it waits", async || keys(&etcd, "k").len() == 2).await;
    sleep(ms(5_500)).await; // longer than the five timeouts of an outage
    proxy.refuse();
    proxy.cut();
    sleep(ms(500)).await;
    proxy.accept();
    guard.release().await.unwrap();
    waiting.await.unwrap().unwrap().release().await.unwrap();
}

/// The waiter begins to watch either before the compaction, or after it and from a revision that is gone.
#[tokio::test]
async fn serves_a_waiter_after_a_compaction() {
    let (etcd, locks, _) = setup().await;
    let proxy = Proxy::start(etcd.addr(0));
    let builder = LockManager::builder().timeout(PATIENCE);
    let far = builder.connect(format!("etcd://{}", proxy.addr())).await.unwrap();
    take_turn(far.lock("has a lease")).await;
    for replies in [Mode::Pass, Mode::Hold] {
        let guard = locks.lock("k").await.unwrap();
        proxy.to_client(replies);
        let waiting = tokio::spawn(take_turn(far.lock("k").wait(LONG_TTL)));
        wait_until("it waits", async || keys(&etcd, "k").len() == 2).await;
        for key in ["a", "b", "c"] {
            etcd.ctl(&["put", key, "x"]);
            sleep(ms(50)).await; // `etcdctl` blocks the waiter's runtime
        }
        compact(&etcd);
        proxy.to_client(Mode::Pass);
        guard.release().await.unwrap();
        // A regular poll would come after 20 seconds.
        timeout(PATIENCE / 2, waiting).await.expect("the waiter is woken").unwrap();
    }
}

/// A leader that hands over drops the writes that followers forward to it. The follower waits seven seconds for them.
#[tokio::test]
#[ignore = "nightly: depends on timing"]
async fn nightly_repeats_requests_that_a_moving_leader_drops() {
    let etcd = Etcd::start().await;
    let leader = etcd.leader().await;
    let locks = LockManager::connect(etcd.url_of([(leader + 1) % 3])).await.unwrap();
    let members = etcd.ctl(&["member", "list"]);
    let id = |member: usize| {
        let line = members.lines().find(|line| line.contains(&format!(", m{member},"))).unwrap();
        line.split(',').next().unwrap().to_owned()
    };
    let targets = [id((leader + 2) % 3), id(leader)];
    let moves = tokio::task::spawn_blocking(move || {
        for target in targets.iter().cycle().take(10) {
            std::thread::sleep(ms(1_200));
            etcd.ctl(&["move-leader", target]);
        }
        etcd
    });
    let take_locks = async |task| {
        let mut longest = ms(0);
        while !moves.is_finished() {
            let began = Instant::now();
            let key = format!("{task}-{}", fastrand::u64(..));
            if let Ok(guard) = locks.lock(key).wait(ms(2_000)).await {
                let _ = guard.release().await;
            }
            longest = longest.max(began.elapsed());
        }
        longest
    };
    let longest = join_all((0..24).map(take_locks)).await.into_iter().max().unwrap();
    moves.await.unwrap();
    println!("the longest call took {longest:?}");
    assert!(longest < ms(6_000));
}

#[tokio::test]
async fn holder_keeps_its_lock_over_the_death_of_a_leader() {
    let mut etcd = Etcd::start().await;
    let (locks, others) =
        (LockManager::connect(etcd.url()).await.unwrap(), connect(etcd.url()).await);
    let guard = locks.lock("k").ttl(ms(10_000)).await.unwrap();
    for _ in 0..2 {
        let leader = etcd.leader().await;
        etcd.kill(leader);
        guard.run(sleep(ms(5_000))).await.unwrap();
        etcd.leader().await; // after a split vote, the election may still be going on
        assert!(others.lock("k").wait(ms(500)).await.unwrap_err().is_busy());
        etcd.restart(leader).await;
    }
    guard.release().await.unwrap();
    let late = LockManager::connect(etcd.url()).await.unwrap();
    take_turn(late.lock("k").wait(PATIENCE)).await;
}

/// The holder reaches only the old leader, which is paused.
#[tokio::test]
async fn holder_stops_before_the_next_one_when_its_member_stands_still() {
    let etcd = Etcd::start().await;
    let leader = etcd.leader().await;
    let locks = LockManager::connect(etcd.url_of([leader])).await.unwrap();
    let others = connect(etcd.url_of((0..3).filter(|n| *n != leader))).await;
    let guard = locks.lock("k").ttl(ms(3_000)).await.unwrap();
    etcd.pause(leader);
    let next = succeed_holder(&guard, others.lock("k")).await;
    etcd.resume(leader);
    assert!(guard.release().await.unwrap_err().is_lost());
    next.release().await.unwrap();
}

/// The lease of etcd that keeps the lock was last renewed before the lock was taken.
#[tokio::test]
async fn holder_with_an_old_lease_stops_before_the_next_one() {
    let etcd = Etcd::start().await;
    let own = (etcd.leader().await + 1) % 3; // a new leader would prolong the lease
    let locks = LockManager::connect(etcd.url_of([own])).await.unwrap();
    let others = LockManager::connect(etcd.url_of((0..3).filter(|n| *n != own))).await.unwrap();
    let ttl = ms(9_000);
    take_turn(locks.lock("first").ttl(ttl)).await;
    sleep(ms(2_900)).await;
    let guard = locks.lock("k").ttl(ttl).await.unwrap();
    etcd.pause(own);
    let next = succeed_holder(&guard, others.lock("k")).await;
    etcd.resume(own);
    next.release().await.unwrap();
}

#[tokio::test]
async fn holder_stops_when_its_member_has_no_leader() {
    let mut etcd = Etcd::start().await;
    let leader = etcd.leader().await;
    let (own, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let locks = LockManager::connect(etcd.url_of([own])).await.unwrap();
    let guard = locks.lock("k").ttl(ms(3_000)).await.unwrap();
    etcd.kill(leader);
    etcd.kill(other);
    assert_eq!(guard.lost().await, LossCause::Expired);
    assert!(locks.lock("k").await.unwrap_err().is_unavailable());
    etcd.restart(leader).await;
    take_turn(locks.lock("k").wait(PATIENCE)).await;
}

#[tokio::test]
async fn holder_keeps_its_lock_when_the_space_is_used_up() {
    let etcd = Etcd::start_alone(&["--quota-backend-bytes=100000"]).await;
    let locks = connect(etcd.url()).await;
    let guard = locks.lock("k").ttl(RENEWED_TTL).await.unwrap();
    let large = etcd.ctl_command().args(["put", "large", &"x".repeat(100_000)]).output();
    assert!(!large.unwrap().status.success(), "the value exceeds the quota");
    let error = locks.lock("other").await.unwrap_err();
    assert!(error.is_unavailable() && error.to_string().contains("etcdctl alarm list"), "{error}");
    outlast_ttl(&guard).await;
    guard.release().await.unwrap();
}

#[tokio::test]
async fn works_without_one_of_three_members() {
    let etcd = Etcd::start().await;
    etcd.kill(0);
    for _ in 0..5 {
        take_turn(connect(etcd.url()).await.lock("k").wait(PATIENCE)).await;
    }
    etcd.kill(1);
    let began = Instant::now();
    let error = LockManager::connect(etcd.url()).await.unwrap_err();
    assert!(error.is_unavailable() && began.elapsed() < ms(8_000), "{error}");
}

#[tokio::test]
async fn reports_a_key_without_a_lease_as_the_holder() {
    let (etcd, locks, _) = setup().await;
    etcd.ctl(&["put", "lock-runtime/k/stray", "x"]);
    let error = locks.lock("k").wait(ms(300)).await.unwrap_err();
    let LockError::Busy { holder, retry_after, .. } = &error else { panic!("{error}") };
    assert_eq!((holder.as_deref(), *retry_after), (Some("stray"), None));
    etcd.ctl(&["del", "lock-runtime/k/stray"]);
    take_turn(locks.lock("k")).await;
}

/// `etcdctl lock` is the lock of the reference library.
#[tokio::test]
async fn excludes_the_lock_of_the_reference_library() {
    let (etcd, locks, _) = setup().await;
    let mut command = etcd.ctl_command();
    command.args(["lock", "lock-runtime/k"]);
    let other = Child::spawn(&command);
    other.line_matching("lock-runtime/k/", PATIENCE).await;
    assert!(locks.lock("k").await.unwrap_err().is_busy());
    let listed = locks.list("").await.unwrap();
    assert_eq!(listed.iter().map(|(key, _)| key.as_str()).collect::<Vec<_>>(), ["k"]);
    let waiting = tokio::spawn(locks.lock("k").wait(LONG_TTL).into_future());
    wait_until("it waits", async || keys(&etcd, "k").len() == 2).await;
    assert!(!waiting.is_finished());
    other.send(Signal::INT);
    let guard = waiting.await.unwrap().unwrap();

    let other = Child::spawn(&command);
    wait_until("the other waits", async || keys(&etcd, "k").len() == 2).await;
    assert!(other.lines().is_empty(), "two hold the lock");
    guard.release().await.unwrap();
    other.line_matching("lock-runtime/k/", PATIENCE).await;
}

/// The names in the store are part of what the guide describes.
#[tokio::test]
async fn transaction_relies_on_a_lease() {
    let (etcd, locks, others) = setup().await;
    let guard = locks.lock("order:42").fenced().await.unwrap();
    let (key, fence) = (keys(&etcd, "order:42").remove(0), guard.fence().unwrap());
    let write = |value: &str| {
        let compare = format!(r#"create("{key}") = "{}""#, u64::from(fence));
        let hosts = etcd.url().replace("etcd://", "");
        let script = format!("echo '{compare}\n\nput state {value}\n\n\n' | etcdctl txn");
        let mut shell = Command::new("sh");
        shell.env("ETCDCTL_API", "3").env("ETCDCTL_ENDPOINTS", hosts).args(["-c", &script]);
        let output = String::from_utf8(shell.output().unwrap().stdout).unwrap();
        output.starts_with("SUCCESS")
    };
    assert!(write("paid"), "the holder may write");
    let token = guard.lease().token().unwrap().to_string();
    others.force_release("order:42", &token).await.unwrap();
    assert!(!write("late"), "a late holder may write");
    assert_eq!(etcd.ctl(&["get", "state", "--print-value-only"]).trim(), "paid");
}

/// Each key that was ever used slows down the next request, until etcd is compacted.
#[tokio::test]
async fn uses_the_keys_of_earlier_requests_again() {
    let (etcd, locks, _) = setup().await;
    let mut used = BTreeSet::new();
    for _ in 0..5 {
        let guard = locks.lock("k").await.unwrap();
        used.extend(keys(&etcd, "k"));
        guard.release().await.unwrap();
    }
    assert_eq!(used.len(), 1, "{used:?}");
}

#[tokio::test]
async fn logs_in_again_after_a_change_of_users() {
    let etcd = Etcd::start_alone(&[]).await;
    let url = etcd.enable_logins();
    let locks = connect(&url).await;
    let guard = locks.lock("k").ttl(RENEWED_TTL).await.unwrap();
    let _ = etcd.ctl(&["--user", "root:secret", "user", "add", "other:pw"]); // all tokens are void
    take_turn(locks.lock("other")).await;
    outlast_ttl(&guard).await;
    guard.release().await.unwrap();
}

#[tokio::test]
async fn connects_over_tls() {
    let certificates = Certificates::generate();
    let etcd = Etcd::start_with_tls(&certificates).await;
    let builder = patient().root_certificates(certificates.root());
    let locks = builder.connect(etcd.url()).await.unwrap();
    take_turn(locks.lock("k")).await;
    assert_fails(LockManager::connect(etcd.url()).await, "certificate");
}
