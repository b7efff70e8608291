//! A [`Backend`] as a trait object, so that each test is compiled once for all stores.

use futures_util::future::LocalBoxFuture;
use lock_runtime::LockManager;

use crate::{Backend, Relay};

/// What a test uses of a [`Backend`].
#[expect(missing_docs, reason = "these are the methods of `Backend`")]
pub trait Store {
    fn url(&self) -> String;
    fn connect(&self) -> LocalBoxFuture<'_, LockManager>;
    fn connect_extended(&self) -> LocalBoxFuture<'_, LockManager>;
    fn stored(&self) -> LocalBoxFuture<'_, Vec<String>>;
    fn relay(&self) -> LocalBoxFuture<'_, Relay>;
    fn check(&self) -> LocalBoxFuture<'_, ()>;
    fn pause(&self);
    fn resume(&self);
}

impl<B: Backend> Store for B {
    fn url(&self) -> String {
        Backend::url(self)
    }

    fn connect(&self) -> LocalBoxFuture<'_, LockManager> {
        Box::pin(Backend::connect(self))
    }

    fn connect_extended(&self) -> LocalBoxFuture<'_, LockManager> {
        Box::pin(Backend::connect_extended(self))
    }

    fn stored(&self) -> LocalBoxFuture<'_, Vec<String>> {
        Box::pin(Backend::stored(self))
    }

    fn relay(&self) -> LocalBoxFuture<'_, Relay> {
        Box::pin(Backend::relay(self))
    }

    fn check(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(Backend::check(self))
    }

    fn pause(&self) {
        Backend::pause(self);
    }

    fn resume(&self) {
        Backend::resume(self);
    }
}
