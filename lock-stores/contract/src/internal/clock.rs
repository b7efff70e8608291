//! The clock of Tokio's timers, which a runtime may lack and a test may pause.
//!
//! The core and the store in memory use [`now`] of this module rather than `Instant::now`, so that their waits and
//! timeouts follow a paused clock. The backends use both. The two agree unless the clock is paused, and a backend
//! cannot work then anyway: Tokio would skip ahead to each timeout while a reply is still on its way.
//!
//! Leases have a clock of their own, in [`lease`], and jobs follow the wall clock.

pub(crate) mod lease;

use std::cell::Cell;
use std::panic;
use std::pin::pin;
use std::time::{Duration, Instant};

use tokio::runtime;
use tokio::time::timeout;

/// The current time on the clock of Tokio's timers: the monotonic clock, unless a test has paused it.
pub fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// Whether a test has paused the clock of the current runtime, or has set it forward.
pub fn is_paused() -> bool {
    let before = Instant::now();
    let timer = now();
    // Tokio's clock is the system's unless it is paused, so it normally lies between two readings of the latter.
    timer < before || timer > Instant::now()
}

/// A message about a timeout. While a test has paused the clock, every timeout ends at once.
pub fn timed_out(what: &str) -> String {
    let cause = if is_paused() { ", because Tokio's clock is paused" } else { "" };
    format!("{what} in time{cause}")
}

/// Awaits `future`, and calls `note_poll` at the start and after each `interval`, for as long as it is polled.
///
/// That is how other threads can tell a call that waits quietly from one that hangs: the timer wakes both, but only the
/// first is then polled.
pub async fn noting_polls<F: Future>(
    interval: Duration,
    mut note_poll: impl FnMut(),
    future: F,
) -> F::Output {
    let mut future = pin!(future);
    loop {
        note_poll();
        // A guard may be released on a runtime without timers. That works only in memory, where no step has to wait.
        if runtime_with_timers().is_err() {
            return future.await;
        }
        if let Ok(output) = timeout(interval, future.as_mut()).await {
            return output;
        }
    }
}

/// Returns the current runtime, or the reason why Tokio's timers would panic here.
pub fn runtime_with_timers() -> Result<runtime::Handle, &'static str> {
    thread_local! {
        /// The runtime that was checked last, and whether it has timers.
        static CHECKED: Cell<Option<(runtime::Id, bool)>> = const { Cell::new(None) };
    }
    let runtime = runtime::Handle::try_current()
        .map_err(|_| "this needs a Tokio runtime, and none is running here")?;
    let has_timers = match CHECKED.get() {
        Some((id, has_timers)) if id == runtime.id() => has_timers,
        // Tokio has no method that says whether timers are enabled, so provoke its panic. The result is cached for the
        // thread.
        _ => panic::catch_unwind(|| drop(tokio::time::sleep(Duration::ZERO))).is_ok(),
    };
    CHECKED.set(Some((runtime.id(), has_timers)));
    has_timers
        .then_some(runtime)
        .ok_or("this Tokio runtime has no timers; build it with `enable_all()`")
}
