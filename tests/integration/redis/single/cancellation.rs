//! Calls that do not run to their end. A future can be dropped at any `await`, a task aborted, a
//! body can panic and a process be killed. The lock has to become free in each case: at once while
//! the process lives, and after the ttl otherwise.

mod at_every_await;
mod dropped_acquire;
mod dropped_holder;
mod panics;
