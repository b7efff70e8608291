//! [`Clock`]: the clock on which leases count.
//!
//! On Linux, `Instant` stands still while the machine is suspended, but the server goes on counting. A holder would
//! wake up after an hour and believe that its lease has twenty seconds left. So leases use `CLOCK_BOOTTIME`, which
//! includes suspensions. Its readings are expressed as `Instant`s, but must not be compared with those of another
//! clock.

use std::time::Instant;

use crate::internal::clock as timers;

/// The clock of a manager's leases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Clock {
    /// That of the machine, which also counts while the machine is suspended.
    Machine,
    /// That of the timers of a runtime, which a test has paused.
    Timers,
}

impl Clock {
    /// Returns the clock for a manager that is created on the current runtime.
    pub fn of_runtime() -> Self {
        if timers::is_paused() { Self::Timers } else { Self::Machine }
    }

    /// The current time, comparable with instants of this clock only.
    pub fn now(self) -> Instant {
        match self {
            Self::Machine => machine_now(),
            Self::Timers => timers::now(),
        }
    }
}

/// One instant on two clocks: the clock of leases, and that of timers.
#[derive(Debug, Clone, Copy)]
pub struct Moment {
    lease: Instant,
    timer: Instant,
}

impl Moment {
    pub fn now(clock: Clock) -> Self {
        Self { lease: clock.now(), timer: timers::now() }
    }

    /// Converts an instant of the timers to the clock of leases. If the machine was suspended since this moment,
    /// the result is too early, and a lease that counts from it ends too early, which is safe.
    pub fn convert(self, timer: Instant) -> Instant {
        match self.timer.checked_duration_since(timer) {
            Some(earlier) => self.lease.checked_sub(earlier).unwrap_or(self.lease),
            None => self.lease + (timer - self.timer),
        }
    }
}

/// The current time, comparable with instants of this clock only.
#[cfg(any(target_os = "linux", target_os = "android"))]
fn machine_now() -> Instant {
    use std::sync::LazyLock;
    use std::time::Duration;

    use rustix::time::{ClockId, clock_gettime};

    /// The time since the machine started, including suspensions.
    fn uptime() -> Duration {
        clock_gettime(ClockId::Boottime).try_into().unwrap_or_default()
    }

    static START: LazyLock<(Instant, Duration)> = LazyLock::new(|| (Instant::now(), uptime()));
    let (start, before) = *START;
    start + uptime().saturating_sub(before)
}

#[cfg(not(any(target_os = "linux", target_os = "android")))]
fn machine_now() -> Instant {
    Instant::now()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn converts_instants_on_both_sides() {
        let earlier = Instant::now();
        let begun = Moment { lease: earlier + SECOND * 9, timer: earlier + SECOND };
        assert_eq!(begun.convert(earlier), earlier + SECOND * 8);
        assert_eq!(begun.convert(earlier + SECOND * 2), earlier + SECOND * 10);
    }

    #[test]
    fn both_clocks_advance_alike_without_suspension() {
        let (begun, mut apart) = (Moment::now(Clock::Machine), Duration::MAX);
        // The thread may have been preempted before the second reading.
        for _ in 0..1_000 {
            let later = Moment::now(Clock::Machine);
            apart = apart.min(begun.convert(later.timer).max(later.lease) - later.lease);
        }
        assert!(apart < SECOND / 100, "{apart:?}");
    }
}
