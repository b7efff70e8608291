//! The wall clock, by which jobs are scheduled. Unlike the other clocks, it can jump.

use std::time::{Duration, Instant, SystemTime};

use contract::internal;
use tokio::sync::watch;
use tokio::time::sleep;

/// How often a job that sleeps reads the wall clock. Timers notice neither a jump of it nor a suspension of the
/// machine.
const CHECK: Duration = Duration::from_secs(1);
/// The largest change of the clock that is no jump.
pub(crate) const MAX_STEP: Duration = Duration::from_secs(10);
/// How many checks in a row have to show a jump before it is believed.
const CHECKS_OF_A_JUMP: u32 = 10;

/// The wall clock, without the jumps that last only a few seconds.
///
/// A job that believed a clock which is a day ahead for a moment would do tomorrow's run. Its record would then make
/// all instances skip that run tomorrow.
#[derive(Debug)]
pub(crate) struct WallClock {
    first: Reading,
    /// The last reading that was believed.
    last: watch::Sender<Reading>,
}

/// The time that a [`WallClock`] believes, for code that cannot wait until a jump has ended.
#[derive(Debug)]
pub(crate) struct BelievedTime(watch::Receiver<Reading>);

#[derive(Debug, Clone, Copy)]
struct Reading {
    shown: SystemTime,
    at: Instant,
}

impl WallClock {
    pub(crate) fn new() -> Self {
        let first = Reading::take();
        Self { first, last: watch::Sender::new(first) }
    }

    /// Returns the time. After a jump, this waits until the clock has returned, or has stayed for ten seconds. It
    /// cannot go on with the old time instead, because a suspension of the machine looks the same.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub(crate) async fn now(&mut self) -> SystemTime {
        let mut checks = 0..CHECKS_OF_A_JUMP;
        let believed = loop {
            let reading = Reading::take();
            let ahead = reading.shown.duration_since(self.last.borrow().expected_at(reading.at));
            let is_forward = ahead.is_ok();
            let jump = ahead.unwrap_or_else(|behind| behind.duration());
            if jump <= MAX_STEP {
                break reading;
            }
            if checks.next().is_none() {
                tracing::warn!(
                    ?jump,
                    is_forward,
                    "the wall clock has jumped, and a job follows it"
                );
                break reading;
            }
            sleep(CHECK).await;
        };
        self.last.send_replace(believed);
        believed.shown
    }

    /// Returns the last result of [`now`](Self::now).
    pub(crate) fn last(&self) -> SystemTime {
        self.last.borrow().shown
    }

    /// Returns a handle that follows this clock, and can be read without waiting.
    pub(crate) fn believed(&self) -> BelievedTime {
        BelievedTime(self.last.subscribe())
    }

    /// Returns what the clock would show if it had never jumped.
    pub(crate) fn steady(&self) -> SystemTime {
        self.first.expected_at(internal::now())
    }
}

impl BelievedTime {
    /// Returns the last reading that was believed, plus the time since then.
    pub(crate) fn now(&self) -> SystemTime {
        self.0.borrow().expected_at(internal::now())
    }
}

impl Reading {
    fn take() -> Self {
        Self { shown: now(), at: internal::now() }
    }

    fn expected_at(self, instant: Instant) -> SystemTime {
        self.shown + instant.saturating_duration_since(self.at)
    }
}

/// Returns the time of the wall clock, moved by as much as a test has moved Tokio's clock. Otherwise, a job on a paused
/// clock would spin until its time has really come.
pub(crate) fn now() -> SystemTime {
    #[cfg(any(test, feature = "internals"))]
    if let Some(now) = crate::simulated::wall_clock() {
        return now;
    }
    // In this order, a delay between the readings makes the result too early, and so never starts a run early.
    let wall = SystemTime::now();
    let timers = internal::now();
    let real = Instant::now();
    wall + timers.saturating_duration_since(real) - real.saturating_duration_since(timers)
}

/// Sleeps for `limit`, or until it is time to check whether the wall clock has jumped.
pub(crate) async fn sleep_at_most(limit: Duration) {
    // On a paused clock, the checks would make a test of a week take seconds.
    let sleep = sleep(if internal::is_paused() { limit } else { limit.min(CHECK) });
    #[cfg(any(test, feature = "internals"))]
    let sleep = async {
        let jumps = crate::simulated::jumps();
        tokio::select! {
            biased;
            () = sleep => {}
            () = jumps.notified() => {}
        }
    };
    sleep.await;
}
