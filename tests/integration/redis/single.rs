//! Locks in one Redis server, and in memory. Most behaviour of the lock is tested here, because one
//! server is the quickest to start and the easiest to break on purpose.
//!
//! Four folders follow the life of a call: `acquiring`, `waiting`, `holding` and `cancellation`.
//! Each folder opens with what it tests.

mod acquiring;
mod cancellation;
mod connecting;
mod faults;
mod fences;
mod holding;
mod keys;
mod load;
mod manager;
mod observability;
mod protocol;
mod waiting;
