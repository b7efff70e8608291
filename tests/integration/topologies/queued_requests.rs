//! Requests that are in flight or queued when their connection ends.

use std::pin::pin;

use futures_util::FutureExt as _;
use harness::{CommandLog, Entry, Mode, Proxy, Server, redlock_url, run};
use lock_runtime::{LockError, LockGuard, LockManager, LockRequest};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::support::{
    Group, LONG_TTL, PATIENCE, connect_with_timeout, is_script, ms, wait_until, warm_up,
};

const KEY: &str = "orphan";
const FILLERS: u64 = 2_100;

/// A manager that reaches each server through a proxy, which holds requests back and cuts connections.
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

    /// Fills the first server's window with look-ups, which need no clean-up after a cut.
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
    let releases = log.count(|entry| is_script(entry) && entry.has(KEY) && !entry.has(&ttl));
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
    // sends a third when the acquire fails.
    let releases = || log.count(is_release);
    wait_until("three releases have found nothing", async || releases() >= 3).await;
    sleep(ms(2_500)).await;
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
