//! The stores of `lock-runtime`, each with the whole [suite](every_store), and their servers in both profiles.
//!
//! Each test is a process of its own, and servers take seconds to start. So the test `passes_the_cases` of a set-up
//! starts them once, and [runs](runner) all [`cases`] on them. Sweeps, floods and large sizes are tests of their own.
//!
//! Without the `all` feature, only `passes_the_cases` is left, in memory, on Redis and on PostgreSQL.

#[macro_use]
mod cases;
#[cfg(feature = "all")]
mod foreign_replies;
mod runner;
#[cfg(feature = "all")]
mod table;
#[cfg(feature = "all")]
mod tasks;

/// Defines tests that each run one case, on servers of their own.
macro_rules! alone {
    ($backend:ty: $($(#[$attribute:meta])* $case:ident)*) => {$(
        #[cfg(feature = "all")]
        $(#[$attribute])*
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $case() {
            crate::runner::run_alone::<$backend>(cases![$case][0]).await;
        }
    )*};
}

/// Defines the tests that need no servers.
macro_rules! any_store {
    ($backend:ty) => {
        #[tokio::test]
        async fn passes_the_cases() {
            crate::runner::run_all::<$backend>(crate::cases::standard::<$backend>()).await;
        }

        alone! { $backend:
            #[ignore = "nightly: 10,000 calls"]
            nightly_serves_a_large_burst
            #[ignore = "nightly: 10,000 calls"]
            nightly_transfers_in_a_large_burst
            #[ignore = "nightly: 40,000 calls"]
            nightly_survives_a_long_storm
        }
    };
}

/// Defines the tests of a store whose records outlive a process.
macro_rules! with_records {
    ($backend:ty) => {
        alone! { $backend:
            grants_plain_locks_while_records_wait
            bounds_the_bodies_that_a_crash_repeats
            #[ignore = "nightly: bursts of 100,000 calls"]
            nightly_bounds_the_bodies_that_a_crash_repeats
        }
    };
}

/// Defines the tests of a store with servers, in both profiles.
macro_rules! with_servers {
    ($backend:ty) => {
        any_store!($backend);
        alone! { $backend:
            outlasts_an_outage_at_each_request
            outlasts_a_runtime_that_ends_at_each_point
            passes_checks_while_replies_are_late
            serves_all_calls_in_a_flood
            serves_calls_while_replies_are_late
            #[ignore = "nightly: 20,000 tasks"]
            nightly_serves_all_calls_in_a_large_flood
        }

        #[cfg(feature = "all")]
        mod restricted {
            type Restricted = every_store::Restricted<$backend>;

            #[tokio::test]
            async fn passes_the_cases() {
                crate::runner::run_all::<Restricted>(crate::cases::restricted::<Restricted>())
                    .await;
            }

            alone! { Restricted:
                #[ignore = "nightly: 10,000 calls"]
                nightly_serves_a_large_burst
            }
        }
    };
}

mod memory {
    any_store!(every_store::backends::Memory);
}
mod redis {
    with_servers!(every_store::backends::Redis);
    with_records!(every_store::backends::Redis);
}
#[cfg(feature = "all")]
mod sentinel {
    with_servers!(every_store::backends::Sentinel);
    with_records!(every_store::backends::Sentinel);
}
#[cfg(feature = "all")]
mod cluster {
    with_servers!(every_store::backends::Cluster);
    with_records!(every_store::backends::Cluster);
}
#[cfg(feature = "all")]
mod etcd {
    with_servers!(every_store::backends::Etcd);
    with_records!(every_store::backends::Etcd);
}
mod postgres {
    with_servers!(every_store::backends::Postgres);
    with_records!(every_store::backends::Postgres);
}
#[cfg(feature = "all")]
mod redlock {
    with_servers!(every_store::backends::Redlock);
}
#[cfg(feature = "all")]
mod zookeeper {
    mod look_ups;

    with_servers!(every_store::backends::ZooKeeper);
}
