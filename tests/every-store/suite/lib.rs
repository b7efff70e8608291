//! The tests that every built-in store has to pass, and the servers that they run on.
//!
//! Most of the tests are those of `lock-store-tests`, which custom stores run too. This package adds the ones that
//! need more than the trait: servers that stop, proxies that break connections, processes to kill, and users with
//! few permissions.
//!
//! To test a store, implement [`Backend`] for its servers, and give it a module in `main.rs`.

#![allow(clippy::missing_panics_doc, reason = "a test that fails panics")]

pub mod backends;
mod calls;
mod connections;
mod crashes;
mod fleet;
mod floods;
mod hand_over;
mod kills;
mod listing;
mod on_cancel;
mod on_loss;
mod outage;
mod refusals;
mod relay;
mod restricted;
mod routine;
mod runtimes;
mod sharing;
mod short_outage;
mod slow;
mod store;

use std::future::Future;

use harness::Deployment;
use lock_runtime::{Builder, LockManager};
use lock_store_tests::steps::{self, DAY, SHORT, SOON, TIMEOUT, ms, token};

pub use connections::*;
pub use crashes::*;
pub use fleet::*;
pub use floods::*;
pub use hand_over::*;
pub use kills::*;
pub use listing::*;
pub use lock_store_tests::cases::*;
pub use lock_store_tests::list_cases;
pub use on_cancel::*;
pub use on_loss::*;
pub use outage::*;
pub use refusals::*;
pub use relay::Relay;
pub use restricted::{Restrict, Restricted};
pub use routine::*;
pub use runtimes::*;
pub use sharing::*;
pub use short_outage::*;
pub use slow::*;
pub use store::{Store, UnderTest};

/// A store under test, with its servers.
pub trait Backend: Send + Sync + Sized + 'static {
    /// The scheme of its URL.
    const SCHEME: &'static str;

    /// Whether there are servers to disturb, and other processes see the locks.
    const HAS_SERVERS: bool = true;

    /// What the keys of its user have to begin with.
    const KEY_PREFIX: &'static str = "";

    /// What the store does not do: the name of a case, and what is true instead.
    const EXCEPTIONS: &'static [(&'static str, &'static str)] = &[];

    /// The options that the store refuses.
    const REFUSED: &'static [&'static str] = &[];

    /// Whether the store has this option.
    #[must_use]
    fn offers(option: &str) -> bool {
        !Self::REFUSED.contains(&option)
    }

    /// Starts the servers.
    fn start() -> impl Future<Output = Self>;

    /// Returns the servers. It is not called for a store without [any](Self::HAS_SERVERS).
    fn servers(&self) -> &Deployment;

    /// Returns the URL of the store.
    fn url(&self) -> String {
        self.servers().url()
    }

    /// Returns the URL for a user that also has the permissions for records and groups.
    fn extended_url(&self) -> String {
        self.url()
    }

    /// Returns the names of all keys, rows or nodes that the servers store for locks.
    fn stored(&self) -> impl Future<Output = Vec<String>>;

    /// Checks what has to be true at the end of a test.
    fn check(&self) -> impl Future<Output = ()> {
        async {}
    }
}

/// Whether the store does not show this behaviour.
#[must_use]
pub fn is_exception<B: Backend>(test: &str) -> bool {
    B::EXCEPTIONS.iter().any(|(name, _)| *name == test)
}

/// Returns a builder that has made the choices which Redis demands, and neither changes a key nor waits for a replica.
pub fn unprefixed() -> Builder {
    LockManager::builder().key_prefix("").allow_no_persistence(true).replicas(0)
}

/// Returns an [`unprefixed`] builder with the timeout of the tests.
pub fn builder() -> Builder {
    unprefixed().timeout(TIMEOUT)
}
