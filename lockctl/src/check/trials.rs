//! [`Trials`]: the things that `lockctl check` does with a store. Each returns the detail for its row, or why it has
//! failed.
//!
//! One key and one waiter would miss failures that a service meets, and the row would wrongly be `ok`. So each trial
//! uses many keys, and `hand-over`, `permits` and `shared` queue two waiters for each.
//!
//! A guard that is dropped after a failure is released by the shutdown at the end.

use std::convert::identity;
use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Error, bail, ensure};
use contract::internal::events;
use futures_util::future::{join_all, try_join_all};
use lock_runtime::{LockError, LockGuard, LockManager, LockRequest, LossCause, Token};
use tokio::join;
use tokio::time::{sleep, timeout};

use crate::log::has_logged;
use crate::store::Store;

/// How many keys a trial uses. A cluster or a proxy spreads them over its servers, whose permissions may differ.
const KEYS: usize = 32;
/// How many keys a trial with waiters uses. Fewer, because all waiters poll, and the store may be a busy one.
const QUEUES: usize = 16;
/// How many pairs of fresh clients ask for a held lock. A balancer that picks one of two servers at random sends all
/// eight clients to the holder's server only once in 256 runs.
const PAIRS: usize = 4;
/// For how long a record is kept if the check cannot delete it.
const KEEP: Duration = Duration::from_secs(30);
/// The result that `replay` records.
const RESULT: &str = "a result";

/// Two clients of a store, which stand for two instances of an application.
pub(super) struct Trials<'a> {
    store: &'a Store,
    first: LockManager,
    second: LockManager,
    /// The beginning of the keys of this run. It is random, so that several checks can run at once.
    stem: String,
    /// The unit of the times in the trials, so that `--timeout` adapts them to a slow store.
    pace: Duration,
    /// The ttl of the application. ZooKeeper and Redlock grant a lock or refuse it depending on its ttl.
    ttl: Duration,
}

impl<'a> Trials<'a> {
    /// Connects the first client. The second is lazy, so that fewer connections are open during `exclusion`, in case the
    /// server has few left.
    pub(super) async fn connect(store: &'a Store, ttl: Duration) -> Result<Self, Error> {
        let stem = format!("lockctl-check:{}:", Token::random()?);
        // At most ten seconds, or the check would take many minutes.
        let pace = store.timeout().clamp(Duration::from_secs(1), Duration::from_secs(10));
        let first = connect(store).await?;
        let second = store.builder()?.allow_no_persistence(true).connect_lazy(store.url()?)?;
        Ok(Self { store, first, second, stem, pace, ttl })
    }

    pub(super) async fn shut_down(&self) {
        let limit = self.store.shutdown_limit();
        join!(self.first.shutdown_within(limit), self.second.shutdown_within(limit));
    }

    pub(super) async fn lock(&self) -> Result<String, Error> {
        let take_and_release =
            async |key: &str| Ok(self.request(&self.first, key).await?.release().await?);
        self.with_keys(KEYS, "lock", &take_and_release).await?;
        // Timed alone, now that the connection and its scripts or session are there.
        let began = Instant::now();
        take_and_release(&self.key("timed")).await?;
        Ok(format!("taken and released in {:.1?}", began.elapsed()))
    }

    /// The clients connect in pairs. Each opens several connections, so if they came one at a time, a round-robin
    /// balancer could send the same connection of each to the same server. All at once, they could use up the
    /// connections that a production server has left.
    pub(super) async fn exclusion(&self) -> Result<String, Error> {
        let held = self.hold_each_key("exclusion").await?;
        let ask = async || {
            let client = connect(self.store).await?;
            let ask_for = async |key: &str| is_granted(self.request(&client, key)).await;
            let granted = self.with_keys(KEYS, "exclusion", ask_for).await;
            client.shutdown_within(self.store.shutdown_limit()).await;
            granted.map(|granted| granted.contains(&true))
        };
        for _ in 0..PAIRS {
            let (one, other) = join!(ask(), ask());
            if one? || other? {
                return Err(match release_all(held).await {
                    // The grant was right if the lease had run out.
                    Err(lost @ LockError::Lost { cause: LossCause::Expired, .. }) => lost.into(),
                    _ => SecondHolder.into(),
                });
            }
        }
        release_all(held).await?;
        Ok(format!("{} other clients were refused", PAIRS * 2))
    }

    pub(super) async fn renewal(&self) -> Result<String, Error> {
        self.with_keys(KEYS, "renewal", async |key| {
            let held = self.first.lock(key).ttl(self.short_ttl()).await?;
            self.outlast_ttl(&held).await?;
            // This fails unless the store still has the lock.
            Ok(held.release().await?)
        })
        .await?;
        Ok(format!("held beyond a ttl of {:?}", self.short_ttl()))
    }

    pub(super) async fn hand_over(&self) -> Result<String, Error> {
        let times = self.with_keys(QUEUES, "hand-over", async |key| {
            let held = self.first.lock(key).ttl(self.short_ttl()).await?;
            let took = self.serve_queue(vec![held], || self.request(&self.second, key)).await?;
            Ok(took.ok_or(SecondHolder)?)
        });
        let mut times = times.await?;
        require_all_permissions()?;
        // The median, so that one key that has met a stall does not make the store look slow.
        times.sort();
        let took = times[QUEUES / 2];
        let polls = has_logged(events::ALWAYS_POLLING) || has_logged(events::POLLING_FOR_NOW);
        let polling = if polls { "; waiters have to poll" } else { "" };
        Ok(format!("a waiter got the lock in {took:.1?}{polling}"))
    }

    /// Keeps a lock while two `waiter`s queue for it, and then releases it. Returns how long the hand-over took, or
    /// `None` if a waiter got the lock before its release.
    ///
    /// A single waiter would miss most of what a queue needs from the store. Here, one waiter joins behind the other,
    /// both poll, one gives up, and the holders are renewed meanwhile.
    async fn serve_queue(
        &self,
        holders: Vec<LockGuard>,
        waiter: impl Fn() -> LockRequest,
    ) -> Result<Option<Duration>, Error> {
        let keep_and_release = async {
            try_join_all(holders.iter().map(|held| self.outlast_ttl(held))).await?;
            let released_at = Instant::now();
            release_all(holders).await.map(|()| released_at)
        };
        let take_turn = async |wait: Duration| {
            let held = waiter().wait(wait).await?;
            let granted_at = Instant::now();
            held.release().await.map(|()| granted_at)
        };
        // The holders keep the lock for a little over three paces. The short wait ends before that, and the long one
        // leaves a slow store plenty of time for the hand-over.
        let (long, short) = (self.pace * 20, self.pace);
        let (released_at, patient, impatient) =
            join!(keep_and_release, take_turn(long), take_turn(short));
        // The holders' error comes first, because an early grant was right if their lease had run out.
        let released_at = released_at?;
        let granted_at = match impatient {
            Err(error) if error.is_busy() => patient?,
            // On a slow store, its request may run only after the release.
            impatient => impatient?.min(patient?),
        };
        Ok(granted_at.checked_duration_since(released_at))
    }

    pub(super) async fn fences(&self) -> Result<String, Error> {
        self.with_keys(KEYS, "fences", async |key| {
            let draw = async |client: &LockManager| {
                // With a wait, because a release may still be on its way to a minority of the servers.
                let held = self.request(client, key).fenced().wait(self.pace * 5).await?;
                let fence = held.lease().fence();
                held.release().await.map(|()| fence)
            };
            let (earlier, later) = (draw(&self.first).await?, draw(&self.second).await?);
            ensure!(earlier < later, "the fence {later} has followed the fence {earlier}");
            Ok(())
        })
        .await?;
        Ok("the next holder got a higher one".to_owned())
    }

    pub(super) async fn once(&self) -> Result<String, Error> {
        self.with_keys(KEYS, "once", async |key| {
            let request = |client: &LockManager| self.request(client, key).once(KEEP);
            let held = request(&self.first).await?;
            held.mark_done();
            self.record_and_repeat(held, request(&self.second)).await
        })
        .await?;
        Ok("a duplicate was skipped".to_owned())
    }

    /// A job stores its notes in the same way. A real job is not tried, because it would leave its note for an hour.
    pub(super) async fn replay(&self) -> Result<String, Error> {
        self.with_keys(KEYS, "replay", async |key| {
            let request = |client: &LockManager| self.request(client, key).once(KEEP).replay();
            let held = request(&self.first).await?;
            held.mark_done_with(RESULT);
            let done = self.record_and_repeat(held, request(&self.second)).await?;
            let result = done.replayed::<String>();
            ensure!(result.as_deref() == Some(RESULT), "the store has not kept the result");
            Ok(())
        })
        .await?;
        Ok("a duplicate got the first result".to_owned())
    }

    /// Releases a lock whose work is done, and returns the [`LockError::Done`] of its duplicate. Deletes the record.
    async fn record_and_repeat(
        &self,
        held: LockGuard,
        duplicate: LockRequest,
    ) -> Result<LockError, Error> {
        let key = held.key().clone();
        held.release().await?;
        let repeated = duplicate.await;
        self.first.forget(key).await?;
        match repeated {
            Err(done) if done.is_done() => Ok(done),
            Err(error) => Err(error.into()),
            Ok(_) => bail!("the store has not kept the record, so a duplicate would run again"),
        }
    }

    pub(super) async fn permits(&self) -> Result<String, Error> {
        let member = |request: LockRequest| request.permits(2);
        self.with_keys(QUEUES, "permits", async |key| self.admit_two(key, member, member).await)
            .await?;
        require_all_permissions()?;
        Ok("two holders were admitted, and a third was refused".to_owned())
    }

    pub(super) async fn shared(&self) -> Result<String, Error> {
        let (reader, writer) = (LockRequest::shared, identity);
        self.with_keys(QUEUES, "shared", async |key| self.admit_two(key, reader, writer).await)
            .await?;
        require_all_permissions()?;
        Ok("two readers were admitted, and a writer was refused".to_owned())
    }

    /// Checks that both clients get the lock as a `member`, and that a `third` is refused, or waits for its turn.
    async fn admit_two(
        &self,
        key: &str,
        member: impl Fn(LockRequest) -> LockRequest,
        third: impl Fn(LockRequest) -> LockRequest,
    ) -> Result<(), Error> {
        let member = |client: &LockManager| member(client.lock(key).ttl(self.short_ttl()));
        let third = || third(self.request(&self.second, key));
        let holders = vec![member(&self.first).await?, member(&self.second).await?];
        let is_kept_out =
            !is_granted(third()).await? && self.serve_queue(holders, third).await?.is_some();
        ensure!(is_kept_out, "the store has admitted a third holder");
        Ok(())
    }

    pub(super) async fn list(&self) -> Result<String, Error> {
        let held = self.hold_each_key("list").await?;
        // Some stores scan all their keys for a list, which can take minutes in a large cache. The check
        // gives up instead, after about as long as all its other trials take.
        let limit = self.pace * 5;
        let listed = timeout(limit, self.second.list(&self.key("list:"))).await;
        release_all(held).await?;
        let listed = listed.map_err(|_| Unknown::Unfinished(limit))??;
        ensure!(listed.len() == KEYS, "a held lock is not listed");
        Ok("a held lock was found".to_owned())
    }

    /// Runs a trial with `count` keys at once. Returns all results, or the first error.
    async fn with_keys<T>(
        &self,
        count: usize,
        name: &str,
        trial: impl AsyncFn(&str) -> Result<T, Error>,
    ) -> Result<Vec<T>, Error> {
        let keys: Vec<String> =
            (0..count).map(|number| self.key(&format!("{name}:{number}"))).collect();
        // After an error, the others still run to their end, so that they delete their records.
        join_all(keys.iter().map(|key| trial(key))).await.into_iter().collect()
    }

    async fn hold_each_key(&self, name: &str) -> Result<Vec<LockGuard>, Error> {
        self.with_keys(KEYS, name, async |key| Ok(self.request(&self.first, key).await?)).await
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.stem)
    }

    /// Returns a request with the ttl of the application.
    fn request(&self, client: &LockManager, key: &str) -> LockRequest {
        client.lock(key).ttl(self.ttl)
    }

    /// Returns the ttl of a lock that has to be renewed. With the application's, the check could take minutes.
    fn short_ttl(&self) -> Duration {
        self.ttl.min(self.pace * 3)
    }

    /// Holds a lock for longer than the [`short_ttl`](Self::short_ttl), and fails if it is lost.
    async fn outlast_ttl(&self, held: &LockGuard) -> Result<(), LockError> {
        // A tenth longer than the longest such ttl, so that the lock would have expired without a renewal.
        held.run(sleep(self.pace * 33 / 10)).await
    }
}

/// Keeps a queue from being `ok` if the library has warned of a missing permission. Which commands a queue uses depends
/// on the timing of its calls, so no trial is sure to meet them all.
fn require_all_permissions() -> Result<(), Unknown> {
    if has_logged(events::PARTLY_FORBIDDEN) {
        return Err(Unknown::PartlyForbidden);
    }
    Ok(())
}

async fn release_all(held: Vec<LockGuard>) -> Result<(), LockError> {
    join_all(held.into_iter().map(LockGuard::release)).await.into_iter().collect()
}

async fn connect(store: &Store) -> Result<LockManager, Error> {
    Ok(store.builder()?.allow_no_persistence(true).connect(store.url()?).await?)
}

/// Returns whether the store grants a lock that it should refuse.
async fn is_granted(request: LockRequest) -> Result<bool, Error> {
    match request.await {
        Ok(_) => Ok(true),
        Err(error) if error.is_busy() => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// The store has granted a plain lock that was held.
#[derive(Debug)]
pub(super) struct SecondHolder;

impl fmt::Display for SecondHolder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("another client got the lock while it was held")
    }
}

impl std::error::Error for SecondHolder {}

/// Why a trial without an error of the store still does not show that its feature works.
#[derive(Debug)]
pub(super) enum Unknown {
    /// A list was given up after this time.
    Unfinished(Duration),
    /// The user lacks a permission that the trial did not need.
    PartlyForbidden,
}

impl fmt::Display for Unknown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unfinished(limit) => {
                write!(f, "no result after {limit:?}; the store may have many keys to scan")
            }
            Self::PartlyForbidden => f.write_str(
                "it worked this time, but other calls may need a permission that is missing; see the warning",
            ),
        }
    }
}

impl std::error::Error for Unknown {}
