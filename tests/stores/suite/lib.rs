//! The behaviour that every store has to show, whatever keeps the locks.
//!
//! To test a store, implement [`Backend`] for its servers, and call [`suite!`] in a module of its own:
//!
//! ```ignore
//! stores::suite!(stores::backends::Redis);
//! ```

#![allow(clippy::missing_panics_doc, reason = "a test that fails panics")]

pub mod backends;
mod cancellation;
mod connections;
mod exclusion;
mod holding;
mod keys;
mod load;
mod outage;
mod relay;
mod restricted;
mod sharing;
mod store;
mod waiting;

use std::future::Future;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use lock_runtime::{LockGuard, LockManager};
use tokio::runtime::Builder;

pub use cancellation::*;
pub use connections::*;
pub use exclusion::*;
pub use holding::*;
pub use keys::*;
pub use load::*;
pub use outage::*;
pub use relay::Relay;
pub use restricted::{Restrict, Restricted};
pub use sharing::*;
pub use store::Store;
pub use waiting::*;

/// The limit for what should happen soon, on a busy machine.
const SOON: Duration = Duration::from_secs(10);

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn token(guard: &LockGuard) -> String {
    guard.lease().token().expect("the lease has begun").to_string()
}

/// A store under test, with its servers.
pub trait Backend: Send + Sync + Sized + 'static {
    /// The scheme of its URL.
    const SCHEME: &'static str;

    /// What the store does not do: the name of a test, and what is true instead.
    const EXCEPTIONS: &'static [(&'static str, &'static str)] = &[];

    /// Starts the servers.
    fn start() -> impl Future<Output = Self>;

    /// Returns the URL of the store.
    fn url(&self) -> String;

    /// Returns a manager with connections of its own, as another process would have it.
    fn connect(&self) -> impl Future<Output = LockManager> {
        async { LockManager::connect(self.url()).await.unwrap() }
    }

    /// Returns the names of all keys, rows or nodes that the servers store for locks.
    fn stored(&self) -> impl Future<Output = Vec<String>>;

    /// Puts proxies in front of the servers.
    fn relay(&self) -> impl Future<Output = Relay> {
        async { Relay::start(&self.url()) }
    }

    /// Checks what has to be true after each test.
    fn check(&self) -> impl Future<Output = ()> {
        async {}
    }

    /// Stops the processes of all servers, so that nothing replies.
    fn pause(&self) {}

    /// Continues the processes.
    fn resume(&self) {}
}

/// What every store does, and the test that shows it.
pub const BEHAVIOUR: &[(&str, &str)] = &[
    ("excludes_other_holders", "one holder at a time"),
    ("names_the_holder_of_a_busy_lock", "a busy lock names its holder and the end of the lease"),
    ("lists_held_locks", "held locks can be listed"),
    ("gives_each_grant_a_token_of_its_own", "each grant has a token of its own"),
    ("grows_fences", "fences grow with each grant that has one"),
    ("counts_a_lease_from_before_the_request", "a lease counts from before the request"),
    ("renews_a_held_lock", "a held lock is renewed"),
    ("expires_without_renewal", "without renewal, the lock is free after its ttl"),
    ("reports_the_loss_of_a_lock", "a lost lock stops its holder before the lease ends"),
    ("stops_the_holder_at_max_hold", "`max_hold` stops the holder"),
    ("keeps_the_lock_for_min_hold", "`min_hold` keeps the lock after a quick body"),
    ("waits_as_long_as_requested", "a call waits not at all, up to a limit, or for ever"),
    ("serves_waiters_alike", "waiters take turns"),
    ("serves_waiters_in_order", "waiters are served in order of arrival"),
    ("hands_over_without_polling", "a release wakes the next waiter at once"),
    (
        "leaves_nothing_of_a_dropped_call",
        "a call that is dropped at any point leaves no lock behind",
    ),
    ("releases_all_locks_at_shutdown", "`shutdown` releases all locks"),
    ("survives_an_outage", "an outage ends in an error, stops holders, and needs no restart"),
    (
        "replaces_a_forgotten_connection",
        "calls succeed after a balancer has forgotten their connection",
    ),
    ("renews_the_first_lease_after_a_black_hole", "the first lease after an outage is renewed"),
    ("reports_a_loss_at_the_release", "the release of a lost lock is an error"),
    ("reports_a_loss_over_a_broken_connection", "… also if the connection breaks"),
    ("hands_over_a_kept_lock_by_force", "`force_release` passes a kept lock to the first waiter"),
    ("ends_min_hold_after_a_shutdown", "`min_hold` ends on time after `shutdown`"),
    ("takes_or_refuses_odd_keys", "any text is a key, or is `InvalidKey` at once"),
    ("stores_nothing_of_past_locks", "nothing stays in the store for a key that is no longer used"),
    ("serves_a_burst", "a burst fails no call and costs no lease"),
    (
        "survives_a_storm_of_dropped_calls",
        "a storm of dropped calls leaves the lock free and costs no lease",
    ),
];

/// Defines the tests of a [`Backend`], which share its servers.
///
/// `suite!(restricted: Backend)` defines those of its [second profile](Restricted).
#[macro_export]
macro_rules! suite {
    (restricted: $backend:ty) => {
        $crate::suite!(@common $crate::Restricted<$backend>);
        $crate::suite! { $crate::Restricted<$backend>, shared().await =>
            leaves_neighbouring_data_alone
            lists_no_neighbouring_data
            works_after_an_idle_time
        }
    };
    (@common $backend:ty) => {
        async fn shared() -> &'static $backend {
            static SHARED: tokio::sync::OnceCell<$backend> = tokio::sync::OnceCell::const_new();
            SHARED.get_or_init(<$backend as $crate::Backend>::start).await
        }

        $crate::suite! { $backend, shared().await =>
            excludes_other_holders
            names_the_holder_of_a_busy_lock
            lists_held_locks
            gives_each_grant_a_token_of_its_own
            grows_fences
            counts_a_lease_from_before_the_request
            renews_a_held_lock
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
            reports_a_loss_at_the_release
            hands_over_a_kept_lock_by_force
            ends_min_hold_after_a_shutdown
            stores_nothing_of_past_locks
            serves_a_burst
            #[ignore = "nightly: 10,000 calls"]
            nightly_serves_a_large_burst
        }
    };
    ($backend:ty) => {
        $crate::suite!(@common $backend);
        $crate::suite! { $backend, shared().await =>
            takes_or_refuses_odd_keys
            replaces_a_forgotten_connection
            renews_the_first_lease_after_a_black_hole
            reports_a_loss_over_a_broken_connection
            survives_a_storm_of_dropped_calls
            #[ignore = "nightly: 40,000 calls"]
            nightly_survives_a_long_storm
        }
        // With servers of its own, which it stops.
        $crate::suite! { $backend, &<$backend as $crate::Backend>::start().await =>
            survives_an_outage
        }
    };
    ($backend:ty, $start:expr => $($(#[$attribute:meta])* $test:ident)*) => {$(
        $(#[$attribute])*
        #[test]
        fn $test() {
            if !$crate::is_exception::<$backend>(stringify!($test)) {
                $crate::block_on(Box::pin(async {
                    let store: &dyn $crate::Store = $start;
                    $crate::$test(store).await;
                    store.check().await;
                }));
            }
        }
    )*};
}

/// Runs a test on a runtime of its own.
pub fn block_on(test: LocalBoxFuture<'_, ()>) {
    Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap().block_on(test);
}

/// Whether the store does not show this behaviour.
#[must_use]
pub fn is_exception<B: Backend>(test: &str) -> bool {
    B::EXCEPTIONS.iter().any(|(name, _)| *name == test)
}
