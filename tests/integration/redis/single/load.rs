//! Many locks, many calls and long runs. These tests count commands, tasks, keys and memory, to
//! find costs that grow where they should not.
//!
//! Other stores and topologies have a module `load` too, so the filter `::load::` runs them all.

mod dropped_calls;
mod dropped_guards;
mod hot_key;
mod leaks;
mod many_locks;
mod size;
mod soak;
