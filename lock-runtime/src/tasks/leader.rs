//! [`LockManager::lead`]: waits for a lock, works while it is held, and stands for election again after a failure.

#[cfg(all(test, feature = "test-util"))]
mod tests;

use std::fmt::{self, Display};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use contract::Key;
use contract::internal::{KeyExt as _, OnDrop, Throttle, lock};
use tokio::time::sleep;

use super::{BACKOFF, End, Failure, catch_failure, end_at_mistake, run_loop, unless_stopping};
use crate::error::LockError;
use crate::lease::Lease;
use crate::manager::LockManager;

/// The future of [`LockManager::lead`]. Set its options, and then spawn or await it.
///
/// ```
/// # use std::time::Duration;
/// # use lock_runtime::{LockError, LockManager};
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), LockError> {
/// # let locks = LockManager::in_memory();
/// let mut terms = 0;
/// let leader = locks.lead("migration", async |_| {
///     terms += 1;
///     if terms == 1 { Err("the database is down") } else { Ok(()) }
/// });
/// leader.ttl(Duration::from_secs(5)).await?;
/// assert_eq!(terms, 2); // after the failure, the instance was elected again
/// # Ok(())
/// # }
/// ```
#[must_use = "the instance stands for election only when this is spawned or awaited"]
pub struct Lead<F> {
    /// Shared with `future`, which exists before the options are set. Creating it later would take a boxed `dyn
    /// Future`, and so rule out either `tokio::spawn` or work that is not `Send`.
    options: Arc<Mutex<Options>>,
    future: Pin<Box<F>>,
}

#[derive(Debug, Clone, Copy)]
struct Options {
    ttl: Duration,
    template: &'static str,
}

/// One term of a leader, from the grant of its lock until its work ends.
///
/// ```
/// # use std::time::Duration;
/// # use lock_runtime::{LockError, LockManager};
/// use lock_runtime::tasks::Term;
///
/// async fn process_queue(term: Term) -> std::io::Result<()> {
///     println!("leading, with fence {}", term.lease().fence());
///     term.stopping().await;
///     Ok(())
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), LockError> {
/// # let locks = LockManager::in_memory();
/// let leader = tokio::spawn(locks.lead("leader", process_queue));
/// locks.shutdown_within(Duration::from_secs(9)).await;
/// assert!(leader.await.unwrap().is_ok());
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Term {
    lease: Lease,
    locks: LockManager,
}

impl LockManager {
    /// Runs `work` on one instance at a time: on the one that holds the lock `key`. Spawn this on every instance.
    ///
    /// If the work fails or panics, if the lock is lost, or if the store is down, the instance logs a warning, and
    /// stands for election again about a second later. The future returns `Ok` when the work has returned `Ok`, or when
    /// a shutdown has begun and no work is running.
    ///
    /// Only one leader works for each key, even across different services. If services share a store, give each its
    /// own [`key_prefix`](crate::Builder::key_prefix).
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use lock_runtime::{LockError, LockManager};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), LockError> {
    /// # let locks = LockManager::in_memory();
    /// let leader = locks.lead("leader", async |term| {
    ///     println!("leading, with fence {}", term.lease().fence());
    ///     term.stopping().await;
    ///     Ok::<_, LockError>(())
    /// });
    /// let leader = tokio::spawn(leader.ttl(Duration::from_secs(5)));
    ///
    /// locks.shutdown_within(Duration::from_secs(9)).await;
    /// leader.await.unwrap()
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// A mistake in the program, such as an invalid key or ttl. Whatever an operator can fix in the store, such as a
    /// missing permission, counts as an outage.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops the work, and then releases the lock.
    pub fn lead<K, W, E>(
        &self,
        key: K,
        work: W,
    ) -> Lead<impl Future<Output = Result<(), LockError>> + use<K, W, E>>
    where
        K: Into<Key>,
        W: AsyncFnMut(Term) -> Result<(), E>,
        E: Display,
    {
        let options = Options { ttl: Duration::from_secs(10), template: "<leader>" };
        let options = Arc::new(Mutex::new(options));
        let locks = self.clone();
        let key = Key::as_written(key);
        let shared = Arc::clone(&options);
        let future = async move {
            let options = *lock(&shared);
            run_loop(&locks, &key, stand_for_election(&locks, &key, options, work)).await
        };
        Lead { options, future: Box::pin(future) }
    }
}

impl<F> Lead<F> {
    /// Sets for how long a leader that has crashed keeps its lock: ten seconds by default. See
    /// [`LockRequest::ttl`](crate::LockRequest::ttl).
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use lock_runtime::{LockError, LockManager};
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), LockError> {
    /// # let locks = LockManager::in_memory();
    /// let mut left = Duration::MAX;
    /// let leader = locks.lead("leader", async |term| {
    ///     left = term.lease().remaining();
    ///     Ok::<_, LockError>(())
    /// });
    /// // After a crash, another instance takes over within three seconds.
    /// leader.ttl(Duration::from_secs(3)).await?;
    /// assert!(left < Duration::from_secs(3));
    /// # Ok(())
    /// # }
    /// ```
    pub fn ttl(self, ttl: Duration) -> Self {
        lock(&self.options).ttl = ttl;
        self
    }

    /// Names the lock in metrics and log events: `<leader>` by default.
    ///
    /// ```
    /// # use lock_runtime::{LockError, LockManager};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), LockError> {
    /// # let locks = LockManager::in_memory();
    /// # async fn relay_outbox(_: lock_runtime::tasks::Term) -> std::io::Result<()> { Ok(()) }
    /// // Metrics show this leader apart from the others, with the label `lock="outbox"`.
    /// tokio::spawn(locks.lead("outbox", relay_outbox).template("outbox"));
    /// # Ok(())
    /// # }
    /// ```
    pub fn template(self, template: &'static str) -> Self {
        lock(&self.options).template = template;
        self
    }
}

impl<F: Future> Future for Lead<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        self.future.as_mut().poll(cx)
    }
}

impl<F> fmt::Debug for Lead<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lead").field("options", &self.options).finish_non_exhaustive()
    }
}

impl Term {
    /// Returns the lease of the leader's lock. Its [fence](Lease::fence) is greater than that of each earlier term.
    ///
    /// ```
    /// # use lock_runtime::{LockError, LockManager};
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), LockError> {
    /// # let locks = LockManager::in_memory();
    /// let mut fences = Vec::new();
    /// locks.lead("leader", async |term| {
    ///     fences.push(term.lease().fence());
    ///     if fences.len() == 1 { Err("the first term fails") } else { Ok(()) }
    /// }).await?;
    /// assert!(fences[0] < fences[1]);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn lease(&self) -> &Lease {
        &self.lease
    }

    /// Returns a future that completes when a shutdown has begun, as [`LockManager::stopping`] does. The work should
    /// await it between two tasks, and return.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use lock_runtime::{LockError, LockManager};
    /// # use tokio::time::sleep;
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), LockError> {
    /// # let locks = LockManager::in_memory();
    /// let leader = tokio::spawn(locks.lead("leader", async |term| loop {
    ///     tokio::select! {
    ///         () = term.stopping() => return Ok::<_, LockError>(()),
    ///         () = sleep(Duration::from_secs(1)) => { /* the next task */ }
    ///     }
    /// }));
    /// # sleep(Duration::from_secs(5)).await;
    ///
    /// locks.shutdown_within(Duration::from_secs(9)).await;
    /// assert!(leader.await.unwrap().is_ok());
    /// assert_eq!(locks.stats().lost, 0); // the work has ended by itself
    /// # Ok(())
    /// # }
    /// ```
    pub fn stopping(&self) -> impl Future<Output = ()> + Send + use<> {
        self.locks.stopping()
    }
}

async fn stand_for_election<E: Display>(
    locks: &LockManager,
    key: &Key,
    Options { ttl, template }: Options,
    mut work: impl AsyncFnMut(Term) -> Result<(), E>,
) -> Result<(), End> {
    let _candidate = locks.meter().candidate(template);
    let mut warnings = Throttle::default();
    loop {
        let request = locks.lock(key).ttl(ttl).template(template).fenced().wait_forever().quiet();
        let error = match unless_stopping(locks, request.without_span()).await? {
            Ok(guard) => {
                // Reset, so that a failed term always gets its warning. Only the retries in an outage are throttled.
                warnings = Throttle::default();
                let term = Term { lease: guard.lease(), locks: locks.clone() };
                tracing::info!(key = %key.logged(), template, "this instance has become the leader");
                // A guard, so that the end of the term is logged even if this future is dropped.
                let logged = OnDrop(|| {
                    tracing::info!(key = %key.logged(), template, "this instance has stepped down");
                });
                let outcome = guard.run(catch_failure(locks, async { work(term).await })).await;
                drop(logged);
                // The work has ended, so a failure of the release changes nothing. The guard logs it.
                let _ = guard.release().await;
                match outcome {
                    Ok(Ok(())) => break,
                    Ok(Err(failure)) => failure,
                    Err(lost) => Failure::Lock(lost),
                }
            }
            Err(error) => Failure::Lock(end_at_mistake(error)?),
        };
        if warnings.allows() {
            tracing::warn!(key = %key.logged(), template, %error, "this instance does not lead");
        }
        unless_stopping(locks, sleep(BACKOFF.jittered(0))).await?;
    }
    // Work that lacks its loop returns after one task on each instance, and the service is then left without a leader.
    if locks.activity().check_serving().is_ok() {
        tracing::warn!(
            key = %key.logged(), template,
            "the leader's work has returned before a shutdown, so this instance no longer stands for election"
        );
    }
    Ok(())
}
