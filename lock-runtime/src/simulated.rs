//! Random bits and a wall clock that a test of this repository controls.
//!
//! On a paused clock, these two are all that the core still takes from the machine. With both replaced, a run depends
//! on its seed alone, which `tests/simulation` needs to repeat a failure. They are replaced for one thread, because a
//! paused runtime has only one.

#![allow(unreachable_pub, reason = "public for the simulation only")]

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::SystemTime;

use tokio::sync::Notify;

thread_local! {
    static RANDOM: Cell<Option<u64>> = const { Cell::new(None) };
    static WALL_CLOCK: Cell<Option<fn() -> SystemTime>> = const { Cell::new(None) };
    static JUMPS: RefCell<Arc<Notify>> = RefCell::default();
}

/// Makes the tokens and the jitter of this thread depend on `seed` alone.
pub fn seed_random_bits(seed: u64) {
    RANDOM.set(Some(seed));
}

/// Makes the jobs of this thread read the time from `now`, and wakes those that sleep. Call it again after each jump.
pub fn set_wall_clock(now: fn() -> SystemTime) {
    WALL_CLOCK.set(Some(now));
    jumps().notify_waiters();
}

/// Returns the next bits of the seed (splitmix64), or `None` if this thread has none.
pub(crate) fn random_bits() -> Option<u64> {
    let state = RANDOM.get()?.wrapping_add(0x9e37_79b9_7f4a_7c15);
    RANDOM.set(Some(state));
    let bits = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    Some(bits ^ (bits >> 31))
}

pub(crate) fn wall_clock() -> Option<SystemTime> {
    WALL_CLOCK.get().map(|now| now())
}

/// Returns what is notified when the wall clock is set.
pub(crate) fn jumps() -> Arc<Notify> {
    JUMPS.with_borrow(Arc::clone)
}
