//! Which cases run on which store.
//!
//! A case is an async function of the [suite](every_store) that takes `&dyn Store`. To add one, put its name into one
//! list here. If it needs nothing but managers, it belongs in `lock-store-tests` and its `list_cases!` instead. Cases
//! share their servers, so each uses keys of its own.

use every_store::{Backend, Store, is_exception, list_cases};
use futures_util::future::LocalBoxFuture;

/// Turns names into an array of [`Case`]s. `name(argument)` passes a second argument.
macro_rules! cases {
    ($($case:ident $(($argument:expr))?)*) => {
        [$(crate::cases::Case {
            name: stringify!($case),
            run: |store| Box::pin(every_store::$case(store $(, $argument)?)),
        }),*]
    };
}

const VICTIM: &str = env!("CARGO_BIN_EXE_victim");

#[derive(Clone, Copy)]
pub(crate) struct Case {
    pub(crate) name: &'static str,
    pub(crate) run: fn(&dyn Store) -> LocalBoxFuture<'_, ()>,
}

/// The cases of one set-up, in the order in which they start.
pub(crate) struct Cases {
    pub(crate) side_by_side: Vec<Case>,
    /// These run at the end, one at a time, because they stop the servers or check what the others have left.
    pub(crate) last: Vec<Case>,
}

/// The cases that need several threads. On the store in memory, all others run on one thread with a paused clock.
pub(crate) const ON_THREADS: &[Case] = &cases! {
    excludes_other_holders
    transfers_without_a_deadlock
    frees_the_locks_of_a_call_that_hangs
    frees_the_lock_of_a_delivery_that_hangs
    frees_the_permit_of_a_member_that_hangs
    hands_over_without_polling
    names_a_missing_runtime
    passes_a_hot_lock_on_from_a_busy_thread
};

/// Returns the cases for servers with their usual settings. The slow ones come first.
pub(crate) fn standard<B: Backend>() -> Cases {
    let (mut all, mut last) = (Vec::new(), Vec::new());
    if B::HAS_SERVERS && B::offers("once") {
        all.extend(cases! {
            records_a_run_before_it_is_repeated
            stands_by_again_after_an_outage
            finishes_the_steps_of_a_run_after_an_outage
            repeats_a_run_after_a_deployment
            limits_the_tries_of_a_run_over_deployments
            keeps_runs_in_order_after_a_loss
            reports_the_times_behind_a_run_that_hangs
        });
    }
    if B::HAS_SERVERS {
        all.extend(cases! {
            renews_the_first_lease_after_a_black_hole
            renews_while_new_connections_are_refused
            replaces_a_forgotten_connection
            reports_a_loss_over_a_broken_connection
            frees_the_keys_of_a_killed_waiter(VICTIM)
        });
        last.extend(cases! {
            survives_an_outage
        });
    }
    all.extend(list_cases!(plain => cases {}));
    all.extend(list_cases!(queue => cases {}));
    all.extend(cases! {
        hands_over_without_polling
        finishes_a_body_after_its_loss
        keeps_an_outer_lock_for_a_body
        notices_a_loss_long_before_the_backstop
        releases_beside_routine_renewals
        refuses_only_what_it_cannot_do
        names_a_missing_runtime
        passes_a_hot_lock_on_from_a_busy_thread
    });
    if !is_exception::<B>("serves_waiters_in_order") {
        all.extend(cases! { keeps_the_position_of_a_hot_line });
    }
    if B::offers("permits") {
        all.extend(
            cases! { serves_a_group_after_a_kill(VICTIM) }.iter().filter(|_| B::HAS_SERVERS),
        );
        all.extend(list_cases!(groups => cases {}));
        all.extend(list_cases!(groups_with_queue => cases {}));
    }
    if B::offers("once") {
        let kills = cases! { runs_again_after_a_killed_delivery(VICTIM) };
        all.extend(kills.iter().filter(|_| B::HAS_SERVERS));
        all.extend(list_cases!(records => cases {}));
        all.extend(list_cases!(records_with_queue => cases {}));
        all.extend(list_cases!(values => cases {}));
        all.extend(cases! {
            lists_records
        });
    }
    Cases { side_by_side: all, last }
}

/// Returns the cases for the [second profile](every_store::Restricted): its own, and a selection of the others.
#[cfg(feature = "all")]
pub(crate) fn restricted<B: Backend>() -> Cases {
    let mut all = Vec::from(cases! {
        lists_no_neighbouring_data
        works_after_an_idle_time
        renews_a_held_lock
        excludes_other_holders
        names_the_holder_of_a_busy_lock
        lists_held_locks
        gives_each_grant_a_token_of_its_own
        grows_fences
        counts_a_lease_from_before_the_request
        expires_without_renewal
        reports_the_loss_of_a_lock
        stops_the_holder_at_max_hold
        keeps_the_lock_for_min_hold
        waits_as_long_as_requested
        serves_waiters_alike
        serves_waiters_in_order
        hands_over_without_polling
        leaves_nothing_of_a_dropped_call
        releases_all_locks_at_shutdown
        passes_checks_and_keeps_nothing_of_them
        reports_a_loss_at_the_release
        hands_over_a_kept_lock_by_force
        ends_min_hold_after_a_shutdown
        stores_nothing_of_past_locks
        takes_all_keys_or_none
    });
    if B::offers("permits") {
        all.extend(cases! {
            gives_each_member_a_lease_of_its_own
            hands_over_the_permit_of_any_holder
            obeys_the_smallest_limit
            alternates_readers_and_writers
            admits_a_reader_when_the_writer_gives_up
            shows_and_revokes_a_group
        });
    }
    if B::offers("once") {
        all.extend(cases! {
            repeats_a_run_after_a_deployment
            records_only_a_success
            shows_and_forgets_a_record
            lists_records
            records_a_success_after_a_loss
            never_replays_the_value_of_an_earlier_record
        });
    }
    // Logins and idle connections last two seconds here. Beside the other cases, a burst could take longer than that.
    Cases { side_by_side: all, last: cases![serves_a_burst leaves_neighbouring_data_alone].into() }
}
