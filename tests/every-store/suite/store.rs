//! A [`Backend`] as a trait object, so that each test is compiled once for all stores.

use futures_util::future::LocalBoxFuture;
use lock_runtime::{Builder, LockManager};
use lock_store_tests::fixture::Fixture;

use crate::{Backend, Relay};

/// What the tests of this package use of a [`Backend`], beyond what the portable ones do.
#[expect(missing_docs, reason = "the others are methods of `Backend`")]
pub trait Store: Fixture {
    fn offers(&self, option: &str) -> bool;
    fn url(&self) -> String;
    /// Puts proxies in front of the servers.
    fn relay(&self) -> LocalBoxFuture<'_, Relay>;
    fn check(&self) -> LocalBoxFuture<'_, ()>;
    /// Stops the processes of all servers, so that nothing replies.
    fn pause(&self);
    /// Continues them.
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
        Box::pin(Relay::start(self.backend.servers()))
    }

    fn check(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(self.backend.check())
    }

    fn pause(&self) {
        let servers = self.backend.servers();
        servers.all().for_each(|server| servers.pause(server));
    }

    fn resume(&self) {
        let servers = self.backend.servers();
        servers.all().for_each(|server| servers.resume(server));
    }
}
