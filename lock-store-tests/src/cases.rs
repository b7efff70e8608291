//! The tests, by subject. Each is an async function that panics if the store misbehaves.
//!
//! A test runs only if it is in a list of `list_cases!`, which both `suite!` and the tests of the built-in stores
//! read. The exceptions are those in `direct.rs`, which `suite!` names, and the `nightly_` variants at full size,
//! which only the built-in stores run.

mod cancellation;
mod check;
mod direct;
mod exclusion;
mod groups;
mod hanging;
mod holding;
mod hot;
mod keys;
mod load;
mod once;
mod replay;
mod several;
mod waiting;

pub use self::cancellation::*;
pub use self::check::*;
pub use self::direct::*;
pub use self::exclusion::*;
pub use self::groups::*;
pub use self::hanging::*;
pub use self::holding::*;
pub use self::hot::*;
pub use self::keys::*;
pub use self::load::*;
pub use self::once::*;
pub use self::replay::*;
pub use self::several::*;
pub use self::waiting::*;

/// Calls the macro `$define` with `$arguments`, followed by the names of the tests that need the same of a store.
#[doc(hidden)]
#[macro_export]
macro_rules! list_cases {
    (plain => $($define:ident)::+ { $($arguments:tt)* }) => {
        $($define)::+! { $($arguments)*
            excludes_other_holders
            names_the_holder_of_a_busy_lock
            lists_held_locks
            gives_each_grant_a_token_of_its_own
            grows_fences
            counts_a_lease_from_before_the_request
            renews_a_held_lock
            expires_without_renewal
            reports_the_loss_of_a_lock
            reports_a_loss_at_the_release
            stops_the_holder_at_max_hold
            keeps_the_lock_for_min_hold
            ends_min_hold_after_a_shutdown
            waits_as_long_as_requested
            leaves_nothing_of_a_dropped_call
            leaves_no_key_of_a_dropped_call
            frees_the_locks_of_a_call_that_hangs
            serves_calls_beside_a_look_up_that_hangs
            releases_all_locks_at_shutdown
            passes_checks_and_keeps_nothing_of_them
            takes_all_keys_or_none
            holds_no_later_key_while_it_waits
            transfers_without_a_deadlock
            keeps_and_loses_keys_together
            takes_or_refuses_odd_keys
            stores_nothing_of_past_locks
            serves_a_run_beside_a_dropped_call
            serves_a_run_beside_a_call_that_hangs
            serves_a_burst
            survives_a_storm_of_dropped_calls
        }
    };
    (queue => $($define:ident)::+ { $($arguments:tt)* }) => {
        $($define)::+! { $($arguments)*
            serves_waiters_alike
            serves_waiters_in_order
            serves_a_plain_call_during_a_rush
            skips_a_queue_of_waiters_that_hang
            hands_over_a_kept_lock_by_force
        }
    };
    (records => $($define:ident)::+ { $($arguments:tt)* }) => {
        $($define)::+! { $($arguments)*
            runs_one_of_many_deliveries
            shows_and_forgets_a_record
            records_a_success_after_a_loss
            records_a_dropped_call_only_after_a_success
            frees_the_lock_of_a_delivery_that_hangs
            expires_a_record
            answers_a_duplicate_without_the_lock
        }
    };
    (records_with_queue => $($define:ident)::+ { $($arguments:tt)* }) => {
        $($define)::+! { $($arguments)*
            records_only_a_success
        }
    };
    (values => $($define:ident)::+ { $($arguments:tt)* }) => {
        $($define)::+! { $($arguments)*
            replays_one_result_to_many_waiters
            replays_any_value_up_to_the_limit
            never_replays_the_value_of_an_earlier_record
            records_the_value_of_a_dropped_guard
        }
    };
    (groups => $($define:ident)::+ { $($arguments:tt)* }) => {
        $($define)::+! { $($arguments)*
            gives_no_holder_more_company_than_allowed
            gives_each_member_a_lease_of_its_own
            admits_readers_after_min_hold
            leaves_nothing_of_a_dropped_member
            frees_the_permit_of_a_member_that_hangs
        }
    };
    (groups_with_queue => $($define:ident)::+ { $($arguments:tt)* }) => {
        $($define)::+! { $($arguments)*
            hands_over_the_permit_of_any_holder
            obeys_the_smallest_limit
            alternates_readers_and_writers
            admits_a_reader_when_the_writer_gives_up
            shows_and_revokes_a_group
        }
    };
}
