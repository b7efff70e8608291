//! Routine renewals on a paused clock.

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use contract::internal::{StoreErrorExt as _, lock};
use contract::{
    Acquired, BoxFuture, Claim, Holder, Key, Owned, Release, Renewal, Report, Store, StoreError,
};
use futures_util::FutureExt as _;
use futures_util::future::try_join_all;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::store::memory::MemoryStore;
use crate::{LockGuard, LockManager, LossCause};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, Default, PartialEq)]
enum Trouble {
    #[default]
    None,
    Fails,
    TimesOut,
    /// Renewals wait until the trouble is over.
    Hangs,
}

/// Two servers in memory. That of the keys which begin with `a` can be in trouble.
#[derive(Debug, Clone, Default)]
struct Servers {
    locks: Arc<MemoryStore>,
    trouble: watch::Sender<Trouble>,
    /// The number of leases in each request.
    requests: Arc<Mutex<Vec<usize>>>,
}

impl Servers {
    fn start() -> (Self, LockManager) {
        let servers = Self::default();
        (servers.clone(), LockManager::builder().store(servers))
    }

    /// Returns the requests of the next `seconds`.
    async fn requests_in(&self, seconds: u32) -> Vec<usize> {
        lock(&self.requests).clear();
        sleep(SECOND * seconds).await;
        lock(&self.requests).clone()
    }
}

impl Store for Servers {
    fn name(&self) -> &'static str {
        "servers://"
    }

    fn shard(&self, key: &Key) -> u64 {
        key.as_str().starts_with('a').into()
    }

    fn acquire<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Acquired, StoreError>> {
        self.locks.acquire(claim)
    }

    fn renew<'a>(&'a self, leases: &'a [Renewal], report: &'a Report<'a>) -> BoxFuture<'a, ()> {
        lock(&self.requests).push(leases.len());
        Box::pin(async {
            if self.shard(&leases[0].key) == 1 {
                let mut trouble = self.trouble.subscribe();
                let trouble = *trouble.wait_for(|it| *it != Trouble::Hangs).await.unwrap();
                if trouble != Trouble::None {
                    let error = StoreError::disconnected("down");
                    let error = error.timeout_if(trouble == Trouble::TimesOut);
                    return (0..leases.len()).for_each(|index| report(index, Err(error.clone())));
                }
            }
            self.locks.renew(leases, report).await;
        })
    }

    fn release<'a>(&'a self, release: &'a Release) -> BoxFuture<'a, Result<Owned, StoreError>> {
        self.locks.release(release)
    }

    fn holder<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Option<Holder>, StoreError>> {
        self.locks.holder(key)
    }

    fn keys<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<Key>, StoreError>> {
        self.locks.keys(prefix)
    }
}

async fn hold(locks: &LockManager, prefix: &str, count: usize, ttl: u32) -> Vec<LockGuard> {
    let request = |number| locks.lock(format!("{prefix}{number}")).ttl(SECOND * ttl).into_future();
    try_join_all((0..count).map(request)).await.unwrap()
}

async fn assert_loss_is_noticed(locks: &LockManager, guard: &LockGuard) {
    let token = guard.lease().token().unwrap().to_string();
    assert!(locks.force_release(guard.key(), &token).await.unwrap());
    assert_eq!(timeout(SECOND * 11 / 10, guard.lost()).await, Ok(LossCause::Taken));
}

#[tokio::test(start_paused = true)]
async fn renews_each_second_or_thirtieth_of_the_ttl() {
    for (ttl, requests) in [(5, 60), (30, 60), (300, 6)] {
        let (servers, locks) = Servers::start();
        let guards = hold(&locks, "k", 3, ttl).await;
        sleep(SECOND * 2).await;
        let sent = servers.requests_in(60).await;
        assert!(
            sent.len().abs_diff(requests) <= 1 && sent.iter().all(|leases| *leases == 3),
            "{ttl}: {sent:?}"
        );
        drop(guards);
        assert_eq!(servers.requests_in(600).await, [0; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn renews_no_short_body_and_no_lease_without_renewal() {
    let (servers, locks) = Servers::start();
    let _unrenewed = locks.lock("unrenewed").renew(false).await.unwrap();
    for _ in 0..20 {
        let guard = locks.lock("short").await.unwrap();
        sleep(SECOND * 8 / 10).await;
        guard.release().await.unwrap();
    }
    assert_eq!(*lock(&servers.requests), [0; 0]);
}

#[tokio::test(start_paused = true)]
async fn notices_a_loss_within_a_second_also_after_a_pause() {
    let (_servers, locks) = Servers::start();
    for _ in 0..3 {
        let guard = locks.lock("k").await.unwrap();
        sleep(SECOND * 3).await;
        assert_loss_is_noticed(&locks, &guard).await;
        drop(guard);
        sleep(SECOND * 5).await;
    }
}

#[tokio::test(start_paused = true)]
async fn outlasts_an_outage_of_three_quarters_of_the_ttl() {
    for (trouble, ttl) in [(Trouble::Fails, 30), (Trouble::Hangs, 30), (Trouble::Fails, 300)] {
        for tenths in (0..400).step_by(7) {
            let (servers, locks) = Servers::start();
            let guards = hold(&locks, "a", 100, ttl).await;
            sleep(SECOND * tenths / 10).await;
            servers.trouble.send_replace(trouble);
            sleep(SECOND * ttl * 3 / 4).await;
            servers.trouble.send_replace(Trouble::None);
            sleep(SECOND * ttl / 4).await;
            assert!(!guards.iter().any(LockGuard::is_lost), "{trouble:?} {ttl} {tenths}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn renews_a_hundred_leases_a_second_in_turn() {
    let (servers, locks) = Servers::start();
    let guards = hold(&locks, "k", 500, 30).await;
    sleep(SECOND * 2).await;
    assert_eq!(servers.requests_in(30).await, [100; 30]);
    assert!(guards.iter().all(|guard| guard.remaining() > SECOND * 23));
}

#[tokio::test(start_paused = true)]
async fn sends_a_silent_server_one_batch_and_goes_on_with_the_other() {
    let (servers, locks) = Servers::start();
    servers.trouble.send_replace(Trouble::Hangs);
    let _silent = hold(&locks, "a", 300, 30).await;
    let healthy = locks.lock("b").await.unwrap();
    let requests = servers.requests_in(15).await;
    assert_eq!(requests.iter().filter(|leases| **leases > 1).count(), 1, "{requests:?}");
    assert_loss_is_noticed(&locks, &healthy).await;
    assert!(servers.requests_in(5).await.iter().sum::<usize>() >= 300, "the backstop");
}

#[tokio::test(start_paused = true)]
async fn keeps_the_limits_of_a_hold() {
    let (_servers, locks) = Servers::start();
    let began = Instant::now();
    let limited = locks.lock("limited").max_hold(SECOND * 5).await.unwrap();
    let unrenewed = locks.lock_all(["one", "two"]).ttl(SECOND * 10).renew(false).await.unwrap();
    limited.run(pending::<()>()).await.unwrap_err();
    assert_eq!(began.elapsed().as_secs(), 5);
    locks.lock("two").wait_forever().await.unwrap().release().await.unwrap();
    assert!(unrenewed.is_lost() && began.elapsed() <= SECOND * 11, "{:?}", began.elapsed());
}

/// The renewal must neither prolong `min_hold` nor revive the lock. The release waits for it, but only for a second.
#[tokio::test(start_paused = true)]
async fn releases_beside_a_renewal_that_hangs() {
    let (late, too_late) = (SECOND / 2, SECOND * 2);
    for (min_hold, is_hot, delay, next_at) in [
        (0, false, late, 3),
        (0, false, too_late, 4),
        (10, false, late, 10),
        (0, true, late, 3),
        (0, true, too_late, 4),
    ] {
        let (servers, locks) = Servers::start();
        let request = || {
            let request = locks.lock("a").wait(SECOND * 60);
            if is_hot { request.hot() } else { request }
        };
        let began = Instant::now();
        let guard = request().min_hold(SECOND * min_hold).await.unwrap();
        let next = tokio::spawn(request().into_future());
        servers.trouble.send_replace(Trouble::Hangs);
        assert_eq!(servers.requests_in(3).await, [1]);

        let trouble = servers.trouble.clone();
        tokio::spawn(sleep(delay).map(move |()| trouble.send_replace(Trouble::None)));
        guard.release().await.unwrap();
        let next = next.await.unwrap().unwrap();
        assert_eq!(began.elapsed().as_secs(), next_at, "{min_hold} {is_hot} {delay:?}");
        next.run(sleep(SECOND * 60)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn pauses_after_a_timeout() {
    let (servers, locks) = Servers::start();
    let guards = hold(&locks, "a", 1, 30).await;
    servers.trouble.send_replace(Trouble::TimesOut);
    assert_eq!(servers.requests_in(10).await, [1]);

    servers.trouble.send_replace(Trouble::None);
    sleep(SECOND * 5).await;
    assert_loss_is_noticed(&locks, &guards[0]).await;
}

#[tokio::test(start_paused = true)]
async fn renews_a_short_ttl_beside_a_crowd_of_long_ones() {
    let (_servers, locks) = Servers::start();
    let _crowd = hold(&locks, "k", 1_000, 30).await;
    let leader = locks.lock("leader").ttl(SECOND * 10).await.unwrap();
    for _ in 0..600 {
        sleep(SECOND / 10).await;
        // The backstop alone would let this fall below four seconds.
        assert!(leader.remaining() > SECOND * 5, "{:?}", leader.remaining());
    }
}

#[tokio::test(start_paused = true)]
async fn skips_the_ticks_that_no_lease_needs_on_a_paused_clock() {
    const DAY: u32 = 24 * 60 * 60;
    let (servers, locks) = Servers::start();
    let _long = hold(&locks, "k", 1, DAY).await;
    let wake_ups = || Handle::current().metrics().worker_park_count(0);
    let before = wake_ups();
    assert_eq!(servers.requests_in(7 * DAY).await.len(), 7 * 30 - 1);
    assert!(wake_ups() - before < 5_000, "{}", wake_ups() - before);

    let short = locks.lock("short").await.unwrap();
    sleep(SECOND * 2).await;
    assert_loss_is_noticed(&locks, &short).await;
}
