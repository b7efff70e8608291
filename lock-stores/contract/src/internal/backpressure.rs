//! [`Backpressure`]: tells calls with `once` that their connection cannot keep up with writing records.
//!
//! Each finished body whose record still waits in the process runs again after a crash. A sender limits their number by
//! sending fewer reads, but it cannot stop the calls that have made theirs. There may be any number of those: one
//! task that polls a whole burst, as `join_all` does, asks for all locks before it looks at the first reply. So a call
//! checks this flag just before its body begins; see `request/once.rs`.
//!
//! The flag alone would not do either. A whole burst would take its locks, and then repeat its reads at full speed, on
//! the connection that the records need.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A flag that the sender of a connection shares with the calls that it serves.
#[derive(Debug, Clone, Default)]
pub struct Backpressure(Arc<AtomicBool>);

impl Backpressure {
    /// Whether so many records wait to be sent that no further body with `once` may begin.
    pub fn is_on(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    pub fn set(&self, is_on: bool) {
        self.0.store(is_on, Ordering::Relaxed);
    }
}
