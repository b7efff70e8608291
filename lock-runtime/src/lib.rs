#![cfg_attr(docsrs, feature(doc_cfg))]
#![doc = include_str!("../README.md")]
//!
//! ## Without the attribute
//!
//! ```
//! use std::time::Duration;
//! use lock_runtime::{LockError, LockManager};
//!
//! async fn count_stock(locks: &LockManager) -> Result<u32, LockError> {
//!     let guard = locks.lock("stock:7").ttl(Duration::from_secs(10)).wait(Duration::from_secs(2)).await?;
//!     let result = guard.run(async { 41 + 1 }).await; // stopped if the lease is lost
//!     // Also after a failure, because a drop only begins the release.
//!     match guard.release().await {
//!         Err(error) if error.is_lost() => Err(error),
//!         _ => result, // if the store is down, the release is retried in the background
//!     }
//! }
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() {
//! # assert_eq!(count_stock(&LockManager::in_memory()).await.unwrap(), 42);
//! # }
//! ```

// Which helpers are used depends on the features that are on. A gate on each helper would bury the code, so
// only modules have gates, and the build with all features reports the code that is really dead.
#![cfg_attr(
    not(all(
        feature = "redis",
        feature = "postgres",
        feature = "axum",
        feature = "actix-web",
        feature = "serde",
        feature = "test-util"
    )),
    allow(dead_code, reason = "another feature uses it")
)]

mod attribute;
mod builder;
mod error;
pub mod fence;
mod guard;
#[cfg(feature = "serde")]
mod json;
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
pub mod tasks;
#[cfg(feature = "test-util")]
pub mod testing;
mod url;
mod wall_clock;

#[doc(hidden)]
pub use attribute::private as __private;

/// What the model, the simulation and the fuzzers of this repository need. Not part of the public interface.
#[cfg(feature = "internals")]
#[doc(hidden)]
pub mod internals {
    pub use crate::simulated::set_wall_clock;
    pub use contract::internal::Jitter;
    pub use contract::internal::seed_random_bits;
    pub use lock_runtime_redis::internals::{Acquisition, NodeEpoch, owned as read_owned};
    #[cfg(any(feature = "etcd", feature = "zookeeper"))]
    pub use transport::sessions::Blockers;

    /// Fails if a value of the key's template was invalid.
    pub fn check_values(key: crate::Key) -> Result<crate::Key, String> {
        contract::internal::KeyExt::look_up_error(&key).map_or(Ok(key), Err)
    }

    pub mod hot {
        pub use crate::manager::hot::line::{Line, MAX_RUN, MAX_UNPOLLED, Step, Ticket};
    }
    pub mod lease {
        pub use crate::lease::renewal::{Action, Event, LeaseState};
        pub use crate::lease::terms::{Terms, validity};
    }
    pub mod quorum {
        pub use lock_runtime_redis::internals::{Action, Event, Round, quorum};
    }
    pub mod scripts {
        pub use lock_runtime_redis::internals::RENEW;
        pub use lock_runtime_redis::internals::{
            ACQUIRE, GROUP_ACQUIRE, GROUP_RELEASE, GROUP_RENEW, GROUP_UNLOCK, RELEASE, UNLOCK,
        };
    }
    pub mod waiter {
        pub use transport::waiter::{Message, Queued, WaitTerms, Waiter};
    }
}

#[cfg(feature = "macros")]
pub use lock_macros::redis_lock;

pub use attribute::outcome::Outcome;
pub use builder::{Builder, Endpoint};
pub use contract::{Key, Token, hide_keys, show_keys};
pub use error::{LockError, LossCause, Step};
#[doc(no_inline)]
pub use fence::Fence;
pub use guard::LockGuard;
pub use lease::Lease;
pub use manager::LockManager;
pub use manager::inspect::Inspection;
pub use meter::Stats;
pub use request::LockRequest;
#[cfg(any(feature = "tower", feature = "actix-web"))]
pub use run_to_end::{RunToEnd, RunToEndService};
#[doc(no_inline)]
pub use store::Holder;
