//! A wall clock that a test of this repository controls.
//!
//! On a paused clock, this and random bits are all that the core still takes from the machine. With both replaced, a
//! run depends on its seed alone, which `tests/simulation` needs to repeat a failure. They are replaced for one thread,
//! because a paused runtime has only one.

#![allow(unreachable_pub, reason = "public for the simulation only")]

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::SystemTime;

use tokio::sync::Notify;

thread_local! {
    static WALL_CLOCK: Cell<Option<fn() -> SystemTime>> = const { Cell::new(None) };
    static JUMPS: RefCell<Arc<Notify>> = RefCell::default();
}

/// Makes the jobs of this thread read the time from `now`, and wakes those that sleep. Call it again after each jump.
pub fn set_wall_clock(now: fn() -> SystemTime) {
    WALL_CLOCK.set(Some(now));
    jumps().notify_waiters();
}

pub(crate) fn wall_clock() -> Option<SystemTime> {
    WALL_CLOCK.get().map(|now| now())
}

/// Returns what is notified when the wall clock is set.
pub(crate) fn jumps() -> Arc<Notify> {
    JUMPS.with_borrow(Arc::clone)
}
