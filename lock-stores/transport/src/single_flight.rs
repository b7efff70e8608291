//! [`SingleFlight`]: work that many callers need at once, such as connecting, is done once for all of them.
//!
//! The first caller starts an attempt, and later callers wait for the same outcome. The attempt runs in a task of its
//! own. Inside the first caller's future, it would stop for all callers when that future is dropped or not polled.
//!
//! Callers may be on other runtimes than the task. They cannot rely on its timeout, because its runtime may be blocked,
//! so they keep a timer of their own.

use std::sync::{Arc, Mutex};

use contract::StoreError;
use contract::internal::{StoreErrorExt as _, lock};
use tokio::runtime;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::current_runtime;
use super::latency::TimeLimit;
use super::reply_timer::timeout;

/// Runs one attempt at a time to produce a value, and keeps the last value.
#[derive(Debug)]
pub struct SingleFlight<T>(Arc<Mutex<FlightState<T>>>);

#[derive(Debug)]
struct FlightState<T> {
    /// The outcome of the last attempt that succeeded.
    value: Option<T>,
    attempt: Option<Attempt<T>>,
}

/// The last attempt, which may be in progress.
#[derive(Debug, Clone)]
struct Attempt<T> {
    outcome: watch::Receiver<Option<Result<T, StoreError>>>,
    runtime: runtime::Id,
    began: Instant,
    /// After how long callers on other runtimes give up, because its own may be blocked.
    limit: TimeLimit,
}

impl<T> Default for SingleFlight<T> {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(FlightState { value: None, attempt: None })))
    }
}

impl<T: Clone + Send + Sync + 'static> SingleFlight<T> {
    /// Returns the value of the last attempt that succeeded.
    pub fn value(&self) -> Option<T> {
        lock(&self.0).value.clone()
    }

    /// Returns the outcome of the attempt in progress, or else of a new one, which may take as long as
    /// `limit`.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: the attempt goes on.
    pub async fn run<F>(
        &self,
        limit: impl Into<TimeLimit>,
        attempt: impl FnOnce() -> F,
    ) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, StoreError>> + Send + 'static,
    {
        let mut attempt = self.join_or_start(limit, attempt)?;
        let is_local = attempt.is_local();
        let expired = async {
            // The limit may grow meanwhile.
            while attempt.began.elapsed() < attempt.limit.get() {
                sleep_until(attempt.began + attempt.limit.get()).await;
            }
        };
        let interrupted = || {
            let why = "its runtime has ended, or was built without `enable_all()`";
            StoreError::not_executed(format!("the attempt was interrupted: {why}"))
        };
        tokio::select! {
            biased;
            outcome = attempt.outcome.wait_for(Option::is_some) => {
                outcome.ok().and_then(|outcome| outcome.clone()).ok_or_else(interrupted)?
            }
            () = expired, if !is_local => {
                Err(StoreError::no_connection())
            }
        }
    }

    /// Starts an attempt unless there is one in progress.
    pub fn start<F>(&self, limit: impl Into<TimeLimit>, attempt: impl FnOnce() -> F)
    where
        F: Future<Output = Result<T, StoreError>> + Send + 'static,
    {
        let _ = self.join_or_start(limit, attempt);
    }

    /// Lets the next caller start a new attempt. The one in progress goes on for its callers.
    pub(super) fn detach(&self) {
        lock(&self.0).attempt = None;
    }

    fn join_or_start<F>(
        &self,
        limit: impl Into<TimeLimit>,
        attempt: impl FnOnce() -> F,
    ) -> Result<Attempt<T>, StoreError>
    where
        F: Future<Output = Result<T, StoreError>> + Send + 'static,
    {
        let runtime = current_runtime()?;
        let mut state = lock(&self.0);
        let in_progress = state.attempt.as_ref().filter(|attempt| attempt.is_in_progress());
        if let Some(attempt) = in_progress {
            return Ok(attempt.clone());
        }
        let (sender, outcome) = watch::channel(None);
        let limit = limit.into();
        let begun =
            Attempt { outcome, runtime: runtime.id(), began: Instant::now(), limit: limit.clone() };
        state.attempt = Some(begun.clone());
        let shared = Arc::clone(&self.0);
        let attempt = Box::pin(attempt());
        runtime.spawn(async move {
            let made = timeout(limit, attempt).await;
            let made = made.unwrap_or_else(|_| Err(StoreError::no_connection()));
            // Stored before the callers wake, or their next call could miss it and start another attempt.
            if let Ok(value) = &made {
                lock(&shared).value = Some(value.clone());
            }
            sender.send_replace(Some(made));
        });
        Ok(begun)
    }
}

impl<T> Attempt<T> {
    /// Whether a new caller should join this attempt. It should not if the attempt has finished, if its runtime has
    /// ended, or if it is past its limit on another runtime, which is then probably blocked.
    fn is_in_progress(&self) -> bool {
        // Fails when the sender is gone, which happens when the task ends or is dropped with its runtime.
        let is_running = self.outcome.has_changed().is_ok();
        let has_time = self.is_local() || self.began.elapsed() < self.limit.get();
        is_running && self.outcome.borrow().is_none() && has_time
    }

    fn is_local(&self) -> bool {
        runtime::Handle::try_current().is_ok_and(|current| current.id() == self.runtime)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::time::Duration;

    use futures_util::future::join_all;
    use tokio::task::yield_now;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn callers_share_an_attempt() {
        let (flight, attempts) = (SingleFlight::default(), Arc::new(AtomicU32::new(0)));
        for outcome in [Err(StoreError::refused("down")), Ok(7)] {
            let attempt = || {
                let (attempts, outcome) = (Arc::clone(&attempts), outcome.clone());
                async move {
                    attempts.fetch_add(1, Ordering::Relaxed);
                    yield_now().await;
                    outcome
                }
            };
            let outcomes = join_all((0..3).map(|_| flight.run(LIMIT, attempt))).await;
            assert!(outcomes.iter().all(|made| made.is_ok() == outcome.is_ok()));
        }
        assert_eq!((attempts.load(Ordering::Relaxed), flight.value()), (2, Some(7)));
    }

    #[tokio::test(start_paused = true)]
    async fn attempt_does_not_depend_on_its_first_caller() {
        let flight = SingleFlight::<i32>::default();
        let attempt = || async {
            yield_now().await;
            Ok(7)
        };
        let mut first = std::pin::pin!(flight.run(LIMIT, attempt));
        tokio::select! {
            biased;
            _ = &mut first => panic!("the attempt takes a while"),
            () = std::future::ready(()) => {}
        }
        assert_eq!(flight.run(LIMIT, attempt).await.ok(), Some(7)); // `first` is not polled again
    }

    #[tokio::test(start_paused = true)]
    async fn attempt_has_a_limit() {
        let flight = SingleFlight::<u32>::default();
        let error = flight.run(LIMIT, std::future::pending).await.unwrap_err();
        assert!(error.to_string().starts_with("no connection in time"), "{error}");
        assert_eq!(flight.run(LIMIT, || async { Ok(7) }).await.ok(), Some(7));
    }
}
