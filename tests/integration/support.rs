//! Helpers of the tests of this package.

mod calls;
mod capture;
mod commands;
mod group;
mod hot_key;
mod keys;
mod process;
mod rewriting;
mod setup;
mod steps;
mod time;

pub(crate) use calls::{assert_stopped_at_deadline, drop_at, fails_at_once, locked};
pub(crate) use capture::{Capture, Event};
pub(crate) use commands::{
    grants_in_order, hold_times, is_acquire, is_grant, is_release, is_renewal, is_script, requests,
    words,
};
pub(crate) use group::Group;
pub(crate) use harness::{LONG_TTL, PATIENCE, wait_until_watched};
pub(crate) use hot_key::assert_polling_waiter_is_served;
pub(crate) use keys::{
    FENCE_KEY, FENCES, LIMITS, MEMBERS, QUEUE, WAITING, add_dead_waiters, count_keys,
    last_poll_interval, occupy, pttl, queued_words, shorten, wait_for_waiters, wait_until_absent,
    wait_until_renewed, wait_until_renewed_early,
};
pub(crate) use process::spawn_holder;
pub(crate) use rewriting::{rewriting, rewriting_both};
pub(crate) use setup::{
    acquire_after_failover, clients, connect, connect_restricted, connect_with_timeout, is_refused,
    patient, permissions, permissions_of_prefix, plain_permissions, setup, setup_with_proxy,
    unprefixed, warm_up, warmed,
};
pub(crate) use steps::{
    assert_expires, assert_fails, draw_fence, kill_clients, outlast_ttl, succeed_holder, take_turn,
    wait_until,
};
pub(crate) use time::{
    AT_ONCE, EXPIRING_TTL, LONG, RENEWED_TTL, SHORTLY, TIMEOUT, millis, ms, next_renewal,
    poll_once, woken_within,
};
