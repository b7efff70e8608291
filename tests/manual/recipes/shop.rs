//! [`Shop`]: the application of the recipes. It logs each step, and holds it up until the test opens the shop.

use std::io;

use axum::response::{IntoResponse, Response};
use futures_util::{Stream, stream};
use harness::{PATIENCE, eventually};
use lock_runtime::LockError;
use tokio::sync::watch::Sender;
use tokio::task::yield_now;

#[derive(Clone, Default)]
pub(super) struct Shop {
    steps: Sender<Vec<String>>,
    is_open: Sender<bool>,
}

impl Shop {
    pub(super) fn open(&self) {
        self.is_open.send_replace(true);
    }

    pub(super) fn steps(&self) -> Vec<String> {
        self.steps.borrow().clone()
    }

    pub(super) async fn wait_for_steps(&self, count: usize) {
        eventually("the steps have begun", PATIENCE, async || self.steps().len() == count).await;
    }

    pub(super) async fn is_paid(&self, id: u64) -> Result<bool, Error> {
        yield_now().await;
        Ok(self.steps().contains(&format!("paid {id}")))
    }

    pub(super) async fn charge(&self, idempotency_key: String) -> Result<(), Error> {
        self.step(idempotency_key).await
    }

    pub(super) async fn mark_paid(&self, id: u64) -> Result<(), Error> {
        self.step(format!("paid {id}")).await
    }

    pub(super) async fn move_money(&self, from: u64, to: u64) -> Result<(), Error> {
        self.step(format!("{from} to {to}")).await
    }

    pub(super) async fn reserve(&self, cart: &[String]) -> Result<(), Error> {
        self.step(cart.join(" ")).await
    }

    pub(super) async fn apply_event(&self, id: u64) -> Result<(), Error> {
        self.step(format!("event {id}")).await
    }

    pub(super) async fn export(&self, tenant: &str) -> Result<(), Error> {
        self.step(tenant.into()).await
    }

    pub(super) async fn read_catalogue(&self) -> Result<(), Error> {
        self.step("read".into()).await
    }

    pub(super) async fn write_catalogue(&self) -> Result<(), Error> {
        self.step("write".into()).await
    }

    pub(super) fn into_rows(self) -> impl Stream<Item = io::Result<&'static str>> {
        stream::once(async move {
            self.step("row".into()).await.unwrap();
            Ok("row")
        })
    }

    async fn step(&self, name: String) -> Result<(), Error> {
        self.steps.send_modify(|steps| steps.push(name));
        self.is_open.subscribe().wait_for(|is_open| *is_open).await.unwrap();
        Ok(())
    }
}

#[derive(Debug)]
pub(super) enum Error {
    Lock(LockError),
}

impl From<LockError> for Error {
    fn from(error: LockError) -> Self {
        Self::Lock(error)
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        match self {
            Self::Lock(error) => error.into_response(),
        }
    }
}
