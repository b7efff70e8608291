//! Requests that are in flight or queued when their connection ends. The server may execute an acquire even after the
//! release of its token.

use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt as _;
use harness::{CommandLog, Entry, Mode, Proxy, Server, redlock_url, run};
use lock_runtime::{LockError, LockGuard, LockManager, LockRequest};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::support::{
    Group, LONG_TTL, PATIENCE, connect, connect_with_timeout, drop_at, is_grant, is_native_release,
    is_script, ms, wait_for_waiters, wait_until, warm_up,
};

const KEY: &str = "orphan";
const FILLERS: u64 = 2_100;
/// Long enough for the first two repetitions of a release.
const TWO_REPETITIONS: Duration = Duration::from_millis(2_500);

/// A manager that reaches each server through two proxies. The first closes the connection, and the second keeps its
/// last request.
struct Setup {
    group: Group,
    entrances: Vec<Proxy>,
    locks: LockManager,
}

impl Setup {
    async fn new(servers: usize) -> Self {
        let group = Group::start(servers).await;
        let entrances: Vec<_> =
            group.proxies.iter().map(|slow| Proxy::start(slow.addr())).collect();
        let url = match &entrances[..] {
            [only] => only.url(),
            all => redlock_url(all.iter().map(Proxy::addr)),
        };
        let locks = connect_with_timeout(&url, PATIENCE).await;
        warm_up(&locks).await;
        Self { group, entrances, locks }
    }

    fn lock(&self) -> LockRequest {
        self.locks.lock(KEY).ttl(LONG_TTL)
    }

    /// Holds back the next request to the first `servers`. The future waits for it, and closes their connections.
    fn strand_request(&self, servers: usize) -> impl Future<Output = ()> {
        self.group.proxies[..servers].iter().for_each(|slow| slow.to_server(Mode::Hold));
        let sent = self.group.proxies[0].until_sent(KEY);
        async move {
            sent.await;
            for (entrance, server) in self.entrances.iter().zip(&self.group.servers[..servers]) {
                entrance.redirect_to(server.addr());
                entrance.cut();
            }
        }
    }

    /// Holds back all requests, and starts more calls than fit into the window of 2,048 requests in flight. Any further
    /// request then waits in the manager's queue.
    async fn fill_window(&self) -> JoinSet<Result<LockGuard, LockError>> {
        self.entrances.iter().for_each(|entrance| entrance.to_server(Mode::Hold));
        let lock = |number| self.locks.lock(format!("k{number}")).ttl(LONG_TTL).wait_forever();
        let calls = (0..FILLERS).map(|number| lock(number).into_future()).collect();
        wait_until("all calls have begun", async || self.locks.stats().waiting == FILLERS).await;
        calls
    }

    /// Waits until the first server has answered the warm-up, which needs only a majority. A late reply would let a
    /// queued request out. The second server is held back here, so that each majority needs the first.
    async fn wait_for_first_server(&self) {
        self.entrances[1].to_server(Mode::Hold);
        // A late reply to the warm-up can trigger a release during the first iteration. The second waits behind it.
        for _ in 0..2 {
            self.locks.lock("barrier").await.unwrap().release().await.unwrap();
        }
        self.entrances[1].to_server(Mode::Pass);
    }

    /// Fills the first server's window with look-ups. Acquires would leave releases to repeat, and the rate limit could
    /// then delay an unwanted repetition for `KEY` until the test has passed.
    async fn fill_first_window_with_look_ups(&self) -> JoinSet<()> {
        self.entrances[0].to_server(Mode::Hold);
        // `filler:0:` is sent by itself, and `filler:1:` with all others that fit. So the window is full by then.
        let is_full = self.entrances[0].until_sent("filler:1:");
        let look_up = |number| {
            let locks = self.locks.clone();
            async move { drop(locks.holder(format!("filler:{number}:")).await) }
        };
        let look_ups = (0..FILLERS).map(look_up).collect();
        is_full.await;
        look_ups
    }

    /// Sends look-ups until one appears in `log`. They are not awaited, because the other servers may be silent.
    async fn wait_until_reconnected(&self, log: &CommandLog) {
        let mut look_ups = JoinSet::new();
        wait_until("the manager has reconnected", async || {
            let locks = self.locks.clone();
            look_ups.spawn(async move { locks.holder("probe").await });
            !log.commands_on("probe").is_empty()
        })
        .await;
    }

    async fn assert_late_grant_is_freed(mut self) {
        self.group.wait_until_held_on(KEY, 0).await;
        let log = self.group.servers[0].log();
        self.group.proxies[0].to_server(Mode::Pass);
        log.wait_for(|entry| is_grant(entry, KEY), PATIENCE).await;
        self.group.wait_until_empty(PATIENCE).await;
    }
}

/// Breaks the open connections, and lets new ones through.
fn cut(entrance: &Proxy) {
    entrance.cut();
    entrance.to_server(Mode::Pass);
}

/// Matches a release's `GET` of `KEY`, because a release that finds nothing runs no `DEL`. Acquires and renewals can
/// match too, so use this only while none of them reaches the server.
fn is_release(entry: &Entry) -> bool {
    entry.is("GET") && entry.has(KEY)
}

async fn check_dropped_call(servers: usize) {
    let setup = Setup::new(servers).await;
    let log = setup.group.servers[0].log();
    drop_at(setup.lock(), setup.strand_request(servers)).await;
    wait_until("two releases have found nothing", async || log.count(is_release) >= 2).await;
    setup.assert_late_grant_is_freed().await;
}

#[tokio::test]
async fn frees_a_lock_that_is_granted_after_its_clean_up() {
    check_dropped_call(1).await;
}

#[tokio::test]
async fn frees_a_vote_that_is_granted_after_its_clean_up() {
    check_dropped_call(3).await;
}

/// Cuts the connections while the acquire of `KEY` waits behind a full window. Checks how many releases of that key
/// the first server has had by the time that the call holds its lock.
async fn check_unsent_acquire(servers: usize, expected_releases: usize) {
    let setup = Setup::new(servers).await;
    let log = setup.group.servers[0].log();
    let mut calls = setup.fill_window().await;
    calls.spawn(setup.lock().wait_forever().into_future());
    wait_until("the last call has begun", async || setup.locks.stats().waiting > FILLERS).await;

    // Cut the first server's connection before the others. Otherwise, Redlock could lose the round while the acquire is
    // still queued for that server, and would send more releases. `check_vote_queued_at_release` covers that case.
    cut(&setup.entrances[0]);
    setup.wait_until_reconnected(&log).await;
    setup.entrances[1..].iter().for_each(cut);

    let _guards: Vec<_> = calls.join_all().await.into_iter().map(Result::unwrap).collect();
    log.settle().await;
    let ttl = LONG_TTL.as_millis().to_string(); // which only an acquire has
    let may_release = |entry: &Entry| is_script(entry) || is_native_release(entry);
    let releases = log.count(|entry| may_release(entry) && entry.has(KEY) && !entry.has(&ttl));
    assert_eq!(releases, expected_releases, "{:?}", log.commands_on(KEY));
}

#[tokio::test]
async fn sends_no_release_for_an_acquire_that_was_never_sent() {
    check_unsent_acquire(1, 0).await;
}

/// The core does not know the requests to each server, so it releases the token of a lost round once.
#[tokio::test]
async fn repeats_no_release_for_a_vote_that_was_never_requested() {
    check_unsent_acquire(3, 1).await;
}

/// Lets two servers decide a round while the acquire for the first one is queued. That server's connection is cut only
/// after the release has begun.
async fn check_vote_queued_at_release(is_won: bool) {
    let mut setup = Setup::new(3).await;
    setup.wait_for_first_server().await;
    let log = setup.group.servers[0].log();
    let _look_ups = setup.fill_first_window_with_look_ups().await;
    if is_won {
        setup.lock().await.unwrap().release().await.unwrap();
    } else {
        for redis in &mut setup.group.redis[1..] {
            run(redis, &format!("SET {KEY} other PX 100000")).await;
        }
        setup.lock().await.unwrap_err();
    }
    cut(&setup.entrances[0]);

    // The cut fails the first release, so `release_after` sends it twice on a new connection. `release_late_votes`
    // sends a third when the acquire fails. Any further release would be a repetition.
    let releases = || log.count(is_release);
    wait_until("three releases have found nothing", async || releases() >= 3).await;
    sleep(TWO_REPETITIONS).await;
    log.settle().await;
    assert_eq!(releases(), 3, "{:?}", log.commands_on(KEY));
}

#[tokio::test]
async fn repeats_no_release_for_an_unsent_vote_of_a_won_round() {
    check_vote_queued_at_release(true).await;
}

#[tokio::test]
async fn repeats_no_release_for_an_unsent_vote_of_a_lost_round() {
    check_vote_queued_at_release(false).await;
}

/// The cut fails both the acquire and the release behind it. Only one of them may start repetitions.
#[tokio::test]
async fn repeats_the_release_of_a_sent_vote_at_most_three_times() {
    let setup = Setup::new(3).await;
    setup.wait_for_first_server().await;
    let log = setup.group.servers[0].log();
    setup.entrances[0].to_server(Mode::Hold);
    let sent = setup.entrances[0].until_sent(KEY);
    setup.lock().await.unwrap().release().await.unwrap();
    sent.await;
    cut(&setup.entrances[0]);

    // `release_after` sends two releases at once, and `release_late_votes` a third. Those are not repetitions.
    let repetitions = || log.count(is_release).saturating_sub(3);
    wait_until("the repetitions have begun", async || repetitions() > 0).await;
    sleep(TWO_REPETITIONS).await;
    log.settle().await;
    assert!(repetitions() <= 3, "{:?}", log.commands_on(KEY));
}

#[tokio::test]
async fn repeats_no_release_for_a_poll_that_was_never_sent() {
    let mut setup = Setup::new(1).await;
    let holder = connect(setup.group.servers[0].url()).await.lock(KEY).await.unwrap();
    // The waiter is not spawned, so that it cannot send a poll while the window is being filled.
    let mut waiter = pin!(setup.lock().wait_forever().into_future());
    drop_at(waiter.as_mut(), wait_for_waiters(&mut setup.group.redis[0], KEY, 1)).await;
    setup.locks.holder(KEY).await.unwrap(); // after this reply, no earlier poll is in flight
    let _look_ups = setup.fill_first_window_with_look_ups().await;
    timeout(ms(2_000), waiter.as_mut()).await.unwrap_err(); // it polls about once a second
    cut(&setup.entrances[0]);
    holder.release().await.unwrap();
    waiter.await.unwrap().release().await.unwrap();

    let log = setup.group.servers[0].log();
    sleep(TWO_REPETITIONS).await;
    log.settle().await;
    assert!(log.commands_on(KEY).is_empty(), "{:?}", log.commands_on(KEY));
}

/// `READONLY` retires a connection that is still open. A release that failed unsent there would count as a disconnect,
/// and its second try could not tell whether the lock was lost.
#[tokio::test]
async fn reports_a_loss_to_a_release_that_was_queued_at_a_demotion() {
    let mut setup = Setup::new(1).await;
    let next_master = Server::start().await;
    let guard = setup.lock().await.unwrap();
    let _calls = setup.fill_window().await;
    let mut release = pin!(guard.release());
    assert!(release.as_mut().now_or_never().is_none());

    let demote = format!("REPLICAOF 127.0.0.1 {}", next_master.port());
    run(&mut setup.group.redis[0], &demote).await;
    setup.entrances[0].redirect_to(next_master.addr());
    setup.entrances[0].to_server(Mode::Pass);

    let error = release.await.unwrap_err();
    assert!(error.is_lost(), "{error}");
}

#[tokio::test]
async fn frees_a_vote_that_is_granted_after_a_won_round() {
    let mut setup = Setup::new(3).await;
    let (guard, ()) = tokio::join!(setup.lock(), setup.strand_request(1));
    setup.group.wait_until_held_on(KEY, 3).await; // by a refill
    guard.unwrap().release().await.unwrap();
    setup.assert_late_grant_is_freed().await;
}

#[tokio::test]
async fn frees_the_late_poll_of_a_waiter_only_after_its_turn() {
    let mut setup = Setup::new(1).await;
    let holder = connect(setup.group.servers[0].url()).await.lock(KEY).await.unwrap();
    let waiter = tokio::spawn(setup.lock().wait_forever().into_future());
    wait_for_waiters(&mut setup.group.redis[0], KEY, 1).await;
    setup.strand_request(1).await;
    holder.release().await.unwrap();

    let guard = waiter.await.unwrap().unwrap();
    sleep(TWO_REPETITIONS).await; // a repetition that began too early would free the lock here
    guard.release().await.unwrap();
    setup.assert_late_grant_is_freed().await;
}

#[tokio::test]
async fn frees_the_late_poll_of_a_waiter_that_gave_up() {
    let mut setup = Setup::new(1).await;
    let holder = connect(setup.group.servers[0].url()).await.lock(KEY).await.unwrap();
    let waiter = tokio::spawn(setup.lock().wait(ms(8_000)).into_future());
    wait_for_waiters(&mut setup.group.redis[0], KEY, 1).await;
    setup.strand_request(1).await;

    assert!(waiter.await.unwrap().unwrap_err().is_busy());
    holder.release().await.unwrap();
    setup.assert_late_grant_is_freed().await;
}
