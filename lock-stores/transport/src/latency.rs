//! [`Latency`]: how late a server replies, and the time limits that follow from that.
//!
//! This file shares the measurements among all connections to the server. [`slow_period`] turns them into an allowance,
//! and [`limits`] has the limit for each purpose. [`outage`] logs the first success after a failure to connect.

mod limits;
mod outage;
mod slow_period;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use contract::internal::{lock, now};
use tokio_util::task::AbortOnDropHandle;

pub use self::limits::{Limits, Purpose};
use self::outage::Outage;
use self::slow_period::SlowPeriod;

/// The reply times of a server. All connections to it share them through clones.
#[derive(Debug, Clone)]
pub struct Latency {
    /// The name of the server, for the log.
    server: Arc<str>,
    shard: Option<Arc<str>>,
    shared: Arc<Measurements>,
}

/// A time limit, which may grow while it is awaited, if its server turns out to be slow.
#[derive(Debug, Clone)]
pub struct TimeLimit {
    usual: Duration,
    grows_with: Option<Latency>,
}

#[derive(Debug)]
struct Measurements {
    usual: Limits,
    /// Whether `slow` has a value. It spares the replies of a healthy server the mutex, which all runtimes share.
    is_slow: AtomicBool,
    slow: Mutex<Option<SlowPeriod>>,
    /// See [`Latency::keep_measuring`].
    overdue: Mutex<Option<AbortOnDropHandle<()>>>,
    outage: Outage,
}

impl Latency {
    pub fn new(server: &str, usual: Limits) -> Self {
        let (is_slow, slow, overdue, outage) = Default::default();
        let shared = Measurements { usual, is_slow, slow, overdue, outage };
        Self { server: server.into(), shard: None, shared: Arc::new(shared) }
    }

    /// Returns the same measurements under the name of one member, for servers that can take each other's place.
    pub fn of_member(&self, member: &str) -> Self {
        Self { server: member.into(), ..self.clone() }
    }

    /// Returns the same measurements for one of several servers that are in use at the same time.
    pub fn of_shard(&self, address: &Arc<str>) -> Self {
        Self { shard: Some(Arc::clone(address)), ..self.of_member(address) }
    }

    /// Returns the name of the server, for the log.
    pub(super) fn server(&self) -> &str {
        &self.server
    }

    /// Returns the manager's `timeout`.
    pub fn timeout(&self) -> Duration {
        self.shared.usual.timeout
    }

    /// Returns the limits as they are now.
    pub fn limits(&self) -> Limits {
        let usual = self.shared.usual;
        if !self.shared.is_slow.load(Ordering::Relaxed) {
            return usual;
        }
        let slow = lock(&self.shared.slow);
        // An idle manager gets no quick replies, and would keep its long limits for ever.
        slow.as_ref().filter(|slow| !slow.is_over(now())).map_or(usual, |slow| slow.raise(usual))
    }

    pub fn limit(&self, purpose: Purpose) -> Duration {
        self.limits().of(purpose)
    }

    pub fn allowance(&self) -> Duration {
        self.limits().allowance
    }

    /// Like [`limit`](Self::limit), for a wait during which the first late reply may arrive.
    pub fn growing(&self, purpose: Purpose) -> TimeLimit {
        self.scale(self.shared.usual.of(purpose))
    }

    /// Returns a limit that is `usual` for a healthy server, and grows by the same factor as the limit for one reply.
    pub fn scale(&self, usual: Duration) -> TimeLimit {
        TimeLimit { usual, grows_with: Some(self.clone()) }
    }

    /// Records the reply to a request that left at `sent`. `delay` leaves out the time in which our runtime was
    /// stalled, so it can make a slow server look quick. A reply therefore lowers the limit only if less than one
    /// timeout has passed since `sent`.
    pub(super) fn record_reply(&self, sent: Instant, delay: Duration) {
        // A healthy server has no limit to lower, so its replies need not read the clock.
        let ends_slowness =
            || self.shared.is_slow.load(Ordering::Relaxed) && now() - sent < self.timeout();
        if delay >= self.timeout() || ends_slowness() {
            self.record(delay);
        }
    }

    /// Records how long a reply has taken, and logs the beginning and the end of a slow period.
    pub(super) fn record(&self, delay: Duration) {
        let (now, shard) = (now(), self.shard.as_ref());
        let mut state = lock(&self.shared.slow);
        if delay >= self.timeout() {
            let slow = state.get_or_insert_with(|| SlowPeriod::begin(self.timeout(), now));
            slow.record_late(shard, delay, now);
        } else if let Some(slow) = &mut *state {
            slow.record_quick(shard, now);
        }
        state.take_if(|slow| slow.is_over(now));
        let is_slow = state.is_some();
        let was_slow = self.shared.is_slow.swap(is_slow, Ordering::Relaxed);
        // Outside the mutex, because logging runs the application's `tracing` subscriber.
        drop(state);
        let server = &*self.server;
        if is_slow && !was_slow {
            tracing::warn!(server, ?delay, "the server is slow");
        } else if was_slow && !is_slow {
            tracing::info!(server, "the server is no longer slow");
        }
    }

    /// Records that a wait for a connection has failed, for any reason. `began` is the start of that wait.
    pub fn record_unreachable(&self, began: Instant) {
        self.shared.outage.record_failure(began);
    }

    /// Records that a new connection works, or that a silent one has had a reply.
    pub fn record_reached(&self) {
        self.shared.outage.record_success(&self.server);
    }

    /// Lets an attempt to connect go on after its caller has gone, where there is no pool to do that. If each were
    /// cancelled at the limit, no late reply would ever raise the limit. Only one attempt is kept, because the server
    /// may be silent.
    pub fn keep_measuring(&self, attempt: impl Future + Send + 'static) {
        let mut overdue = lock(&self.shared.overdue);
        if overdue.as_ref().is_none_or(AbortOnDropHandle::is_finished) {
            let attempt = tokio::time::timeout(self.limit(Purpose::KeepConnection), attempt);
            *overdue = Some(AbortOnDropHandle::new(tokio::spawn(async { drop(attempt.await) })));
        }
    }
}

impl TimeLimit {
    /// Returns the length of the limit now.
    pub fn get(&self) -> Duration {
        let Some(latency) = &self.grows_with else { return self.usual };
        self.usual.mul_f64(latency.limit(Purpose::Reply).div_duration_f64(latency.timeout()))
    }
}

impl From<Duration> for TimeLimit {
    fn from(fixed: Duration) -> Self {
        Self { usual: fixed, grows_with: None }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn follows_late_replies_and_falls_back() {
        let latency = Latency::new("server", Limits::new(SECOND, SECOND));
        let steps = latency.growing(Purpose::RoundTrips(3));
        // The pause before a reply, its delay in milliseconds, and the limit after it.
        for (pause, delay, limit) in [
            (0, 900, 1),
            (0, 3_000, 6),
            (0, 1, 1),
            (3, 3_000, 6),
            (9, 1, 6),
            (0, 2_000, 6),
            (1, 1_000, 4),
            (10, 1, 1),
            (0, 8_000, 10),
        ] {
            advance(SECOND * pause).await;
            latency.record(Duration::from_millis(delay));
            assert_eq!(
                (latency.limit(Purpose::Reply), steps.get()),
                (SECOND * limit, SECOND * limit * 3)
            );
        }
        advance(SECOND * 30).await;
        assert_eq!(latency.limit(Purpose::Reply), SECOND, "the limit has outlasted an idle time");
    }

    #[tokio::test(start_paused = true)]
    async fn keeps_the_limit_until_the_slow_shard_is_quick() {
        let slow = Latency::new("cluster", Limits::new(SECOND, SECOND)).of_shard(&"slow".into());
        slow.record(SECOND * 3);
        slow.of_shard(&"other".into()).record(Duration::ZERO);
        assert_eq!(slow.limit(Purpose::Reply), SECOND * 6);
        slow.record(Duration::ZERO);
        assert_eq!(slow.limit(Purpose::Reply), SECOND);
    }
}
