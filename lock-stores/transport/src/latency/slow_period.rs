//! [`SlowPeriod`]: how much time a server gets after late replies. This reads no clock.
//!
//! A reply that takes longer than the timeout proves that the server is slow, and not silent. Its next replies may then
//! take twice as long, so that they neither fail nor cause new connections. A silent server sends no late replies, so
//! it gets no more time.
//!
//! After a quick reply, the timeout applies again, or a single stall would delay a failover that follows it. But on a
//! slow disk, late writes alternate with quick reads. So if a late reply follows a quick one, the limit stays raised
//! until no reply has been late for ten timeouts.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::limits::Limits;

/// The largest allowance, in timeouts. It bounds the wait for a server that is slow at first, and then falls silent.
const MAX_ALLOWANCE: u32 = 10;
/// For how many timeouts a delay counts as recent, although quicker replies follow it.
const RECENT: u32 = 10;
/// After how many timeouts without a late reply a server has recovered. That is longer than the interval of the usual
/// renewals, which may be the only late requests. Each of them would otherwise log a warning and a recovery.
const RECOVERY: u32 = 30;

/// The time from a server's first late reply until it has recovered.
#[derive(Debug)]
pub(super) struct SlowPeriod {
    timeout: Duration,
    /// The shard that has sent the last late reply. Quick replies of the others do not show that it has recovered.
    shard: Option<Arc<str>>,
    /// The longest recent delay; zero once replies are in time again.
    peak: Duration,
    peak_at: Instant,
    /// The longest delay since the peak, which becomes the next peak. If the latest delay were used instead, one
    /// slightly late reply would lower the allowance below the usual delay.
    next_peak: Duration,
    last_late_reply: Instant,
    first_quick_reply: Option<Instant>,
    is_last_reply_late: bool,
    /// Whether a request that was sent after the first quick reply has been late too.
    alternates: bool,
}

impl SlowPeriod {
    pub(super) fn begin(timeout: Duration, now: Instant) -> Self {
        Self {
            timeout,
            shard: None,
            peak: Duration::ZERO,
            peak_at: now,
            next_peak: Duration::ZERO,
            last_late_reply: now,
            first_quick_reply: None,
            is_last_reply_late: true,
            alternates: false,
        }
    }

    pub(super) fn record_late(&mut self, shard: Option<&Arc<str>>, delay: Duration, now: Instant) {
        self.shard = shard.cloned();
        self.last_late_reply = now;
        self.is_last_reply_late = true;
        // The request left `delay` ago, so this asks whether it left after the first quick reply.
        self.alternates |= self.first_quick_reply.is_some_and(|quick| now - quick >= delay);
        self.next_peak = self.next_peak.max(delay);
        if delay >= self.peak || now - self.peak_at >= self.timeout * RECENT {
            (self.peak, self.peak_at, self.next_peak) = (self.next_peak, now, Duration::ZERO);
        }
    }

    pub(super) fn record_quick(&mut self, shard: Option<&Arc<str>>, now: Instant) {
        if self.shard.as_ref() == shard {
            self.is_last_reply_late = false;
            self.first_quick_reply.get_or_insert(now);
        }
        if now - self.last_late_reply >= self.timeout * RECENT {
            (self.peak, self.next_peak) = (Duration::ZERO, Duration::ZERO);
        }
    }

    pub(super) fn is_over(&self, now: Instant) -> bool {
        now - self.last_late_reply >= self.timeout * RECOVERY
    }

    /// Returns the limits that apply in place of the `usual` ones.
    pub(super) fn raise(&self, usual: Limits) -> Limits {
        let allowance = (self.peak * 2).min(self.timeout * MAX_ALLOWANCE);
        let expects_delay = self.is_last_reply_late || self.alternates;
        let reply = if expects_delay { allowance.max(usual.reply) } else { usual.reply };
        Limits { allowance, reply, ..usual }
    }
}
