//! A [`Backend`] as a trait object, so that each test is compiled once for all stores.

use futures_util::future::LocalBoxFuture;
use lock_runtime::{Builder, LockManager};
use lock_store_tests::fixture::Fixture;

use crate::{Backend, Relay};

/// What the tests of this package use of a [`Backend`], beyond what the portable ones do.
#[expect(missing_docs, reason = "these are the methods of `Backend`")]
pub trait Store: Fixture {
    fn offers(&self, option: &str) -> bool;
    fn url(&self) -> String;
    fn relay(&self) -> LocalBoxFuture<'_, Relay>;
    fn check(&self) -> LocalBoxFuture<'_, ()>;
    fn pause(&self);
    fn resume(&self);
}

/// A backend as the tests receive it. `Fixture` belongs to another crate, so it cannot be implemented for every `B`.
#[derive(Debug)]
pub struct UnderTest<B> {
    /// The servers.
    pub backend: B,
    /// The settings of the managers.
    pub builder: Builder,
}

impl<B: Backend> UnderTest<B> {
    async fn connect_to(&self, url: String) -> LockManager {
        self.builder.clone().key_prefix(B::KEY_PREFIX).connect(url).await.unwrap()
    }
}

impl<B: Backend> Fixture for UnderTest<B> {
    fn connect(&self) -> LocalBoxFuture<'_, LockManager> {
        Box::pin(self.connect_to(self.url()))
    }

    fn connect_extended(&self) -> LocalBoxFuture<'_, LockManager> {
        Box::pin(self.connect_to(self.backend.extended_url()))
    }

    fn stored(&self) -> LocalBoxFuture<'_, Vec<String>> {
        Box::pin(self.backend.stored())
    }
}

impl<B: Backend> Store for UnderTest<B> {
    fn offers(&self, option: &str) -> bool {
        B::offers(option)
    }

    fn url(&self) -> String {
        self.backend.url()
    }

    fn relay(&self) -> LocalBoxFuture<'_, Relay> {
        Box::pin(self.backend.relay())
    }

    fn check(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(self.backend.check())
    }

    fn pause(&self) {
        self.backend.set_paused(true);
    }

    fn resume(&self) {
        self.backend.set_paused(false);
    }
}
