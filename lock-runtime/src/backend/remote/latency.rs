//! [`Latency`]: how late a server replies, and the time limits that follow from that.
//!
//! A reply that takes longer than the timeout proves that the server is slow, and not silent. From then on, its *limit*
//! is twice that delay, so that the next requests neither fail nor cause new connections. A silent server sends no late
//! replies, so its limit stays at the timeout.
//!
//! The next quick reply resets the limit to the timeout, or a single stall would delay a failover that follows it. But
//! on a slow disk, late writes alternate with quick reads. So if replies are late a second time, the limit stays up for
//! a while.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio_util::task::AbortOnDropHandle;

use crate::clock::now;
use crate::sync::lock;

/// The longest limit, in timeouts. It bounds the wait for a server that is slow at first, and then falls silent.
const MAX_LIMIT: u32 = 10;
/// For how many timeouts a delay counts as recent, although quicker replies follow it.
const FALL_BACK_AFTER: u32 = 10;
/// After how many timeouts without a late reply a server has recovered. That is longer than the interval of the usual
/// renewals, which may be the only late requests. Each of them would otherwise log a warning and a recovery.
const RECOVERY_TIMEOUTS: u32 = 30;

/// The reply times of a server. All connections to it share them through clones.
#[derive(Debug, Clone)]
pub(crate) struct Latency {
    /// The name of the server, for the log.
    server: Arc<str>,
    shard: Option<Arc<str>>,
    shared: Arc<Measurements>,
}

/// A time limit, which may grow with the [limit](Latency::limit) of a server while it is awaited.
#[derive(Debug, Clone)]
pub(crate) struct TimeLimit(Duration, Option<Latency>);

#[derive(Debug)]
struct Measurements {
    timeout: Duration,
    connect_limit: Duration,
    /// Whether `slow` has a value. It spares the replies of a healthy server the mutex, which all runtimes share.
    is_slow: AtomicBool,
    slow: Mutex<Option<SlowPeriod>>,
    /// See [`Latency::keep_measuring`].
    overdue: Mutex<Option<AbortOnDropHandle<()>>>,
}

#[derive(Debug, Clone)]
struct SlowPeriod {
    /// The shard that has sent the last late reply. Quick replies of the others do not show that it has recovered.
    shard: Option<Arc<str>>,
    /// The longest recent delay; zero once replies are in time again.
    peak: Duration,
    peak_at: Instant,
    /// The longest delay since the peak, which becomes the next peak. If the latest delay were used instead, one
    /// slightly late reply would lower the limit below the usual delay.
    next_peak: Duration,
    last_late_reply: Instant,
    /// When the first quick reply of this period arrived.
    first_quick_reply: Option<Instant>,
    is_last_reply_late: bool,
    /// Whether a request that was sent after that quick reply has been late too.
    has_relapsed: bool,
}

impl Latency {
    pub(crate) fn new(server: &str, timeout: Duration, connect_limit: Duration) -> Self {
        let (is_slow, slow, overdue) = Default::default();
        let shared = Measurements { timeout, connect_limit, is_slow, slow, overdue };
        Self { server: server.into(), shard: None, shared: Arc::new(shared) }
    }

    /// Returns the same measurements under the name of one member, for servers that can take each other's place.
    pub(crate) fn of_member(&self, member: &str) -> Self {
        Self { server: member.into(), ..self.clone() }
    }

    /// Returns the same measurements for one of several servers that are in use at the same time.
    pub(crate) fn of_shard(&self, address: &Arc<str>) -> Self {
        Self { shard: Some(Arc::clone(address)), ..self.of_member(address) }
    }

    /// Returns the name of the server, for the log.
    pub(super) fn server(&self) -> &str {
        &self.server
    }

    /// Returns the manager's `timeout`.
    pub(crate) fn timeout(&self) -> Duration {
        self.shared.timeout
    }

    /// Returns how long an attempt to connect goes on without a reply.
    pub(crate) fn connect_limit(&self) -> Duration {
        self.shared.connect_limit
    }

    /// Returns how long an open connection is kept without a reply. A short `connect_timeout` is common in the URLs of
    /// PostgreSQL, and must not end a connection just before its late reply.
    pub(crate) fn max_silence(&self) -> Duration {
        self.connect_limit().max(self.timeout() * MAX_LIMIT)
    }

    /// Returns how long a reply may take before the server counts as silent.
    pub(crate) fn limit(&self) -> Duration {
        let slow = self.period().filter(|slow| slow.is_last_reply_late || slow.has_relapsed);
        self.allowance_in(slow).max(self.timeout())
    }

    /// Returns twice the longest recent delay; zero if no recent reply was late.
    pub(crate) fn allowance(&self) -> Duration {
        self.allowance_in(self.period())
    }

    /// Returns how long a renewal waits for its reply before it tries another connection. A slow server gets up to
    /// twice the `usual` time. A longer wait would leave too little of the lease for a try on that other connection.
    pub(crate) fn renewal_patience(&self, usual: Duration) -> Duration {
        self.allowance().clamp(usual, usual.saturating_mul(2))
    }

    /// Returns a limit that is `usual` for a healthy server, and grows in proportion to [`limit`](Self::limit).
    pub(crate) fn scale(&self, usual: Duration) -> TimeLimit {
        TimeLimit(usual, Some(self.clone()))
    }

    /// Returns a limit for this many round trips.
    pub(crate) fn round_trips(&self, count: u32) -> TimeLimit {
        self.scale(self.timeout() * count)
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
        let is_late = delay >= self.timeout();
        if !is_late && !self.shared.is_slow.load(Ordering::Relaxed) {
            return;
        }
        let (now, peak) = (now(), if is_late { delay } else { Duration::ZERO });
        let mut state = lock(&self.shared.slow);
        if is_late {
            let begun = SlowPeriod {
                shard: self.shard.clone(),
                peak,
                peak_at: now,
                next_peak: Duration::ZERO,
                last_late_reply: now,
                first_quick_reply: None,
                is_last_reply_late: true,
                has_relapsed: false,
            };
            state.get_or_insert(begun).last_late_reply = now;
        }
        state.take_if(|slow| self.is_over(slow));
        if let Some(slow) = &mut *state {
            if is_late {
                (slow.is_last_reply_late, slow.shard) = (true, self.shard.clone());
                slow.has_relapsed |=
                    slow.first_quick_reply.is_some_and(|quick| now - quick >= delay);
            } else if slow.shard == self.shard {
                slow.is_last_reply_late = false;
                slow.first_quick_reply.get_or_insert(now);
            }
            let quiet_since = if is_late { slow.peak_at } else { slow.last_late_reply };
            slow.next_peak = slow.next_peak.max(peak);
            if peak >= slow.peak || now - quiet_since >= self.timeout() * FALL_BACK_AFTER {
                let peak = if is_late { slow.next_peak } else { Duration::ZERO };
                (slow.peak, slow.peak_at, slow.next_peak) = (peak, now, Duration::ZERO);
            }
        }
        let is_slow = state.is_some();
        let was_slow = self.shared.is_slow.swap(is_slow, Ordering::Relaxed);
        // Outside the mutex, because a subscriber is the application's code.
        drop(state);
        let server = &*self.server;
        if is_slow && !was_slow {
            tracing::warn!(server, ?delay, "the server is slow");
        } else if was_slow && !is_slow {
            tracing::info!(server, "the server is no longer slow");
        }
    }

    /// Lets an attempt to connect go on after its caller has gone, where there is no pool to do that. If each were
    /// cancelled at the limit, no late reply would ever raise the limit. Only one attempt is kept, because the server
    /// may be silent.
    pub(crate) fn keep_measuring(&self, attempt: impl Future + Send + 'static) {
        let mut overdue = lock(&self.shared.overdue);
        if overdue.as_ref().is_none_or(AbortOnDropHandle::is_finished) {
            let attempt = tokio::time::timeout(self.max_silence(), attempt);
            *overdue = Some(AbortOnDropHandle::new(tokio::spawn(async { drop(attempt.await) })));
        }
    }

    fn period(&self) -> Option<SlowPeriod> {
        if !self.shared.is_slow.load(Ordering::Relaxed) {
            return None;
        }
        // An idle manager gets no quick replies, and would keep a long limit for ever.
        lock(&self.shared.slow).clone().filter(|slow| !self.is_over(slow))
    }

    fn allowance_in(&self, period: Option<SlowPeriod>) -> Duration {
        period.map_or(Duration::ZERO, |slow| (slow.peak * 2).min(self.timeout() * MAX_LIMIT))
    }

    fn is_over(&self, slow: &SlowPeriod) -> bool {
        now() - slow.last_late_reply >= self.timeout() * RECOVERY_TIMEOUTS
    }
}

impl TimeLimit {
    /// Returns the length of the limit now.
    pub(crate) fn get(&self) -> Duration {
        let Self(usual, Some(latency)) = self else { return self.0 };
        usual.mul_f64(latency.limit().div_duration_f64(latency.timeout()))
    }
}

impl From<Duration> for TimeLimit {
    fn from(fixed: Duration) -> Self {
        Self(fixed, None)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn follows_late_replies_and_falls_back() {
        let latency = Latency::new("server", SECOND, SECOND);
        let steps = latency.round_trips(3);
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
            assert_eq!((latency.limit(), steps.get()), (SECOND * limit, SECOND * limit * 3));
        }
        advance(SECOND * 30).await;
        assert_eq!(latency.limit(), SECOND, "the limit has outlasted an idle time");
    }

    #[tokio::test(start_paused = true)]
    async fn keeps_the_limit_until_the_slow_shard_is_quick() {
        let slow = Latency::new("cluster", SECOND, SECOND).of_shard(&"slow".into());
        slow.record(SECOND * 3);
        slow.of_shard(&"other".into()).record(Duration::ZERO);
        assert_eq!(slow.limit(), SECOND * 6);
        slow.record(Duration::ZERO);
        assert_eq!(slow.limit(), SECOND);
    }
}
