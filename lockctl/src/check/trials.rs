//! [`Trials`]: the things that `lockctl check` does with a store. Each returns the detail for its row, or why it has
//! failed.
//!
//! A guard that is dropped after a failure is released by the shutdown at the end.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Error, bail, ensure};
use contract::internal::events;
use futures_util::future::join_all;
use lock_runtime::{LockError, LockGuard, LockManager, LockRequest, LossCause, Token};
use tokio::time::{sleep, timeout};
use tokio::{join, select};

use crate::log::has_logged;
use crate::store::Store;

/// How many keys a plain lock is tried with. A cluster or a proxy spreads them over its servers.
const KEYS: usize = 32;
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
}

impl<'a> Trials<'a> {
    pub(super) async fn connect(store: &'a Store) -> Result<Self, Error> {
        let stem = format!("lockctl-check:{}:", Token::random()?);
        // With at most ten seconds, no lease lasts longer than with the default ttl.
        let pace = store.timeout().clamp(Duration::from_secs(1), Duration::from_secs(10));
        let first = connect(store).await?;
        // Lazy, so that fewer connections are open during `exclusion`, in case the server has few left.
        let second = store.builder()?.connect_lazy(store.url()?)?;
        Ok(Self { store, first, second, stem, pace })
    }

    pub(super) async fn shut_down(&self) {
        let limit = self.store.shutdown_limit();
        join!(self.first.shutdown_within(limit), self.second.shutdown_within(limit));
    }

    pub(super) async fn lock(&self) -> Result<String, Error> {
        let take_and_release = async |number: usize| {
            self.first.lock(self.key(&format!("lock:{number}"))).await?.release().await
        };
        join_all((0..KEYS).map(take_and_release)).await.into_iter().collect::<Result<(), _>>()?;
        // Timed alone, now that the connection and its scripts or session are there.
        let began = Instant::now();
        take_and_release(KEYS).await?;
        Ok(format!("taken and released in {:.1?}", began.elapsed()))
    }

    /// The clients connect in pairs. Each opens several connections, so if they came one at a time, a round-robin
    /// balancer could send the same connection of each to the same server. All at once, they could use up the
    /// connections that a production server has left.
    pub(super) async fn exclusion(&self) -> Result<String, Error> {
        let key = self.key("exclusion");
        let held = self.first.lock(&key).await?;
        let ask = async || {
            let client = connect(self.store).await?;
            let is_granted = is_granted(client.lock(&key)).await;
            client.shutdown_within(self.store.shutdown_limit()).await;
            is_granted
        };
        for _ in 0..PAIRS {
            let (one, other) = join!(ask(), ask());
            if one? || other? {
                return Err(match held.release().await {
                    // The grant was right if the lease had run out.
                    Err(lost @ LockError::Lost { cause: LossCause::Expired, .. }) => lost.into(),
                    _ => SecondHolder.into(),
                });
            }
        }
        held.release().await?;
        Ok(format!("{} other clients were refused", PAIRS * 2))
    }

    pub(super) async fn renewal(&self) -> Result<String, Error> {
        let ttl = self.pace * 3;
        let held = self.first.lock(self.key("renewal")).ttl(ttl).await?;
        held.run(sleep(ttl + ttl / 10)).await?;
        // This fails unless the store still has the lock.
        held.release().await?;
        Ok(format!("held beyond a ttl of {ttl:?}"))
    }

    pub(super) async fn hand_over(&self) -> Result<String, Error> {
        let key = self.key("hand-over");
        let held = self.first.lock(&key).await?;
        let mut waiter = self.second.lock(&key).wait(self.pace * 10).into_future();
        // Longer than a timeout, in which the waiter joins the queue and finds out whether notifications reach it.
        select! {
            granted = &mut waiter => {
                drop(granted?);
                bail!(SecondHolder);
            }
            () = sleep(self.pace * 3 / 2) => {}
        }
        let began = Instant::now();
        held.release().await?;
        let next = waiter.await?;
        let took = began.elapsed();
        next.release().await?;
        let polling = if has_logged(events::ALWAYS_POLLING) || has_logged(events::POLLING_FOR_NOW) {
            "; waiters have to poll"
        } else {
            ""
        };
        Ok(format!("a waiter got the lock in {took:.1?}{polling}"))
    }

    pub(super) async fn fences(&self) -> Result<String, Error> {
        let draw = async |client: &LockManager| {
            // With a wait, because a release may still be on its way to a minority of the servers.
            let held = client.lock(self.key("fences")).fenced().wait(self.pace).await?;
            let fence = held.lease().fence();
            held.release().await.map(|()| fence)
        };
        let (earlier, later) = (draw(&self.first).await?, draw(&self.second).await?);
        ensure!(earlier < later, "the fence {later} has followed the fence {earlier}");
        Ok("the next holder got a higher one".to_owned())
    }

    pub(super) async fn once(&self) -> Result<String, Error> {
        let key = self.key("once");
        let request = |client: &LockManager| client.lock(&key).once(KEEP);
        let held = request(&self.first).await?;
        held.mark_done();
        self.record_and_repeat(held, request(&self.second)).await?;
        Ok("a duplicate was skipped".to_owned())
    }

    /// This covers jobs too, which need the same permissions. A real job would leave its note for an hour.
    pub(super) async fn replay(&self) -> Result<String, Error> {
        let key = self.key("replay");
        let request = |client: &LockManager| client.lock(&key).once(KEEP).replay();
        let held = request(&self.first).await?;
        held.mark_done_with(RESULT);
        let done = self.record_and_repeat(held, request(&self.second)).await?;
        let result = done.replayed::<String>();
        ensure!(result.as_deref() == Some(RESULT), "the store has not kept the result");
        Ok("a duplicate got the first result; jobs can keep their notes".to_owned())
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
        let request = |client: &LockManager| client.lock(self.key("permits")).permits(2);
        self.admit_two(request, request(&self.second)).await?;
        Ok("two holders were admitted, and a third was refused".to_owned())
    }

    pub(super) async fn shared(&self) -> Result<String, Error> {
        let writer = |client: &LockManager| client.lock(self.key("shared"));
        self.admit_two(|client| writer(client).shared(), writer(&self.second)).await?;
        Ok("two readers were admitted, and a writer was refused".to_owned())
    }

    /// Checks that both clients get the lock with the request of a `member`, and that `third` is then refused.
    async fn admit_two(
        &self,
        member: impl Fn(&LockManager) -> LockRequest,
        third: LockRequest,
    ) -> Result<(), Error> {
        let (one, other) = (member(&self.first).await?, member(&self.second).await?);
        ensure!(!is_granted(third).await?, "the store has admitted a third holder");
        one.release().await?;
        Ok(other.release().await?)
    }

    pub(super) async fn list(&self) -> Result<String, Error> {
        let key = self.key("list");
        let held = self.first.lock(&key).await?;
        // Some stores scan all their keys for a list, which can take minutes in a large cache.
        let limit = self.pace * 5;
        let listed = timeout(limit, self.second.list(&key)).await;
        held.release().await?;
        let listed = listed.map_err(|_| Unfinished(limit))??;
        ensure!(listed.iter().any(|(name, _)| name.as_str() == key), "a held lock is not listed");
        Ok("a held lock was found".to_owned())
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.stem)
    }
}

async fn connect(store: &Store) -> Result<LockManager, Error> {
    Ok(store.builder()?.connect(store.url()?).await?)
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

/// A list was given up after this time, without an error of the store.
#[derive(Debug)]
pub(super) struct Unfinished(Duration);

impl fmt::Display for Unfinished {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "no result after {:?}; the store may have many keys to scan", self.0)
    }
}

impl std::error::Error for Unfinished {}
