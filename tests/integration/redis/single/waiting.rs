//! Calls with `wait`. Waiters join a queue in Redis and get the lock in order of arrival, woken by
//! a push message or by polling. A waiter that dies or gives up must not hold up the others.

mod dead_waiters;
mod faults;
mod order;
mod polling;
mod races;
mod wait;
