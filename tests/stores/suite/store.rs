//! A [`Backend`] as a trait object, so that each test is compiled once for all stores.

use futures_util::future::LocalBoxFuture;
use lock_runtime::LockManager;
use lock_store_tests::fixture::Fixture;

use crate::{Backend, Relay};

/// What the tests of this package use of a [`Backend`], beyond what the portable ones do.
#[expect(missing_docs, reason = "these are the methods of `Backend`")]
pub trait Store: Fixture {
    fn url(&self) -> String;
    fn relay(&self) -> LocalBoxFuture<'_, Relay>;
    fn check(&self) -> LocalBoxFuture<'_, ()>;
    fn pause(&self);
    fn resume(&self);
}

/// A backend as the tests receive it. `Fixture` belongs to another crate, so it cannot be implemented for every `B`.
#[derive(Debug)]
pub struct UnderTest<'a, B>(pub &'a B);

impl<B: Backend> Fixture for UnderTest<'_, B> {
    fn connect(&self) -> LocalBoxFuture<'_, LockManager> {
        Box::pin(self.0.connect())
    }

    fn connect_extended(&self) -> LocalBoxFuture<'_, LockManager> {
        Box::pin(self.0.connect_extended())
    }

    fn stored(&self) -> LocalBoxFuture<'_, Vec<String>> {
        Box::pin(self.0.stored())
    }
}

impl<B: Backend> Store for UnderTest<'_, B> {
    fn url(&self) -> String {
        self.0.url()
    }

    fn relay(&self) -> LocalBoxFuture<'_, Relay> {
        Box::pin(self.0.relay())
    }

    fn check(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(self.0.check())
    }

    fn pause(&self) {
        self.0.pause();
    }

    fn resume(&self) {
        self.0.resume();
    }
}
