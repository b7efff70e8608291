//! The size of this process, for the tests of leaks.
//!
//! Memory is counted in the allocator. What the system reports also contains freed memory and
//! pages of code, and moves by a megabyte without any leak.

use std::alloc::System;
use std::fs;

use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use crate::support::{SHORTLY, ms};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

#[derive(Debug, Clone, Copy)]
pub(super) struct Size {
    /// Allocated and not freed, in the whole process.
    pub(super) bytes: usize,
    /// `None` on systems other than Linux.
    threads: Option<usize>,
    /// The tasks of the current runtime.
    tasks: usize,
}

impl Size {
    pub(super) fn now() -> Self {
        let count_threads = || fs::read_dir("/proc/self/task").unwrap().count();
        let stats = ALLOCATOR.stats();
        Self {
            bytes: stats.bytes_allocated.saturating_sub(stats.bytes_deallocated),
            threads: cfg!(target_os = "linux").then(count_threads),
            tasks: Handle::current().metrics().num_alive_tasks(),
        }
    }

    /// Fails if the process has grown by more than `bytes`, or by a thread or a task. Work in the
    /// background gets some seconds to end.
    pub(super) async fn assert_no_growth(self, bytes: usize) {
        let began = Instant::now();
        loop {
            let now = Self::now();
            if now.bytes <= self.bytes + bytes
                && now.threads <= self.threads
                && now.tasks <= self.tasks
            {
                return println!("{self:?}, then {now:?}");
            }
            assert!(began.elapsed() < SHORTLY * 2, "the process has grown: {self:?}, then {now:?}");
            sleep(ms(20)).await;
        }
    }
}
