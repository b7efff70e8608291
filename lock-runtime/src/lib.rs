#![cfg_attr(docsrs, feature(doc_cfg))]
#![doc = include_str!("../README.md")]
//!
//! ## Without the attribute
//!
//! ```
//! use std::time::Duration;
//! use lock_runtime::{LockError, LockManager};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), LockError> {
//! let locks = LockManager::in_memory();
//! let guard = locks.lock("stock:7").ttl(Duration::from_secs(10)).wait(Duration::from_secs(2)).await?;
//! let left = guard.run(async { 41 + 1 }).await?; // stopped if the lease is lost
//! guard.release().await?; // or drop it, to release in the background
//! # assert_eq!(left, 42);
//! # Ok(())
//! # }
//! ```

// Which helpers are used depends on the features that are on. A gate on each helper would bury the code, so
// only modules have gates, and the build with all features reports the code that is really dead.
#![cfg_attr(
    not(all(
        feature = "redis",
        feature = "postgres",
        feature = "etcd",
        feature = "zookeeper",
        feature = "axum",
        feature = "actix-web",
        feature = "serde",
        feature = "test-util"
    )),
    allow(dead_code, reason = "another feature uses it")
)]

mod attribute;
mod backend;
mod background;
mod backoff;
mod builder;
mod clock;
mod error;
pub mod fence;
mod guard;
mod jitter;
mod key;
mod lease;
mod manager;
mod meter;
#[cfg(feature = "postgres")]
pub mod postgres;
mod request;
#[cfg(any(feature = "tower", feature = "actix-web"))]
mod run_to_end;
#[cfg(any(test, feature = "internals"))]
mod simulated;
pub mod store;
mod sync;
pub mod tasks;
#[cfg(feature = "test-util")]
pub mod testing;
mod text;
mod token;
mod value;

#[doc(hidden)]
pub use attribute::private as __private;

/// What the model, the simulation and the fuzzers of this repository need. Not part of the public interface.
#[cfg(feature = "internals")]
#[doc(hidden)]
pub mod internals {
    pub use crate::backend::redis::reply::{Acquisition, NodeEpoch};
    #[cfg(any(feature = "etcd", feature = "zookeeper"))]
    pub use crate::backend::sessions::blockers::Blockers;
    pub use crate::jitter::Jitter;
    pub use crate::simulated::{seed_random_bits, set_wall_clock};

    /// Reads the reply of a script that acquires a lock.
    pub fn read_acquisition(reply: &redis::Value) -> Result<Acquisition, crate::store::StoreError> {
        Acquisition::read(reply)
    }

    /// Reads the reply of a script that releases or confirms a lock.
    pub fn read_owned(
        reply: &redis::Value,
    ) -> Result<crate::store::Owned, crate::store::StoreError> {
        crate::backend::redis::reply::owned(reply)
    }

    /// Fails if a value of the key's template was invalid.
    pub fn check_values(key: crate::Key) -> Result<crate::Key, String> {
        key.value_error().map_or(Ok(key), Err)
    }

    pub mod hot {
        pub use crate::manager::hot::line::{Line, MAX_RUN, MAX_UNPOLLED, Step, Ticket};
    }
    pub mod lease {
        pub use crate::lease::renewal::{Action, Event, LeaseState};
        pub use crate::lease::terms::{Terms, validity};
    }
    pub mod quorum {
        pub use crate::backend::redis::redlock::quorum::{Action, Event, Round, quorum};
    }
    pub mod scripts {
        pub use crate::backend::redis::leases::RENEW;
        pub use crate::backend::redis::queue::lua::{
            ACQUIRE, GROUP_ACQUIRE, GROUP_RELEASE, GROUP_RENEW, GROUP_UNLOCK, RELEASE, UNLOCK,
        };
    }
    pub mod waiter {
        pub use crate::backend::waiter::{Message, Queued, WaitTerms, Waiter};
    }
}

#[cfg(feature = "macros")]
pub use lock_macros::redis_lock;

pub use attribute::outcome::Outcome;
pub use builder::{Builder, Endpoint};
pub use error::{LockError, LossCause, Step};
pub use fence::Fence;
pub use guard::LockGuard;
pub use key::{Key, hide_keys};
pub use lease::Lease;
pub use manager::LockManager;
pub use manager::inspect::Inspection;
pub use meter::Stats;
pub use request::LockRequest;
#[cfg(any(feature = "tower", feature = "actix-web"))]
pub use run_to_end::{RunToEnd, RunToEndService};
pub use store::Holder;
pub use token::Token;
