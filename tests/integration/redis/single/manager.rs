//! The `LockManager` in its process: its options, its check, its shutdown, the store in memory, and one
//! manager shared by several runtimes, by callers that stall, or with a forked child.

mod check;
mod fork;
mod in_memory;
mod options;
mod runtimes;
mod shutdown;
mod stalled_callers;
