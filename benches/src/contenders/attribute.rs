//! This project's attribute.

use std::time::Duration;

use anyhow::Result;
use lock_runtime::{LockError, LockManager, redis_lock};

use super::lock::{Body, Call, Lock, Settings};

pub(super) struct Attribute {
    ttl: Duration,
    wait: Duration,
}

impl Attribute {
    pub(super) async fn connect(url: &str, settings: Settings) -> Result<Self> {
        LockManager::builder().key_prefix("").replicas(0).connect(url).await?.install();
        Ok(Self { ttl: settings.ttl, wait: settings.wait })
    }
}

impl Lock for Attribute {
    fn run<'a>(&'a self, key: &'a str, body: Body) -> Call<'a> {
        Box::pin(async move { Ok(locked(key, self.ttl, self.wait, body).await?) })
    }
}

#[redis_lock(key = "<key>", ttl = ttl, wait = wait)]
async fn locked(key: &str, ttl: Duration, wait: Duration, body: Body) -> Result<(), LockError> {
    body.await;
    Ok(())
}

pub(super) struct Hot(pub(super) Attribute);

impl Lock for Hot {
    fn run<'a>(&'a self, key: &'a str, body: Body) -> Call<'a> {
        Box::pin(async move { Ok(hot(key, self.0.ttl, self.0.wait, body).await?) })
    }
}

#[redis_lock(key = "<key>", ttl = ttl, wait = wait, hot)]
async fn hot(key: &str, ttl: Duration, wait: Duration, body: Body) -> Result<(), LockError> {
    body.await;
    Ok(())
}

pub(super) struct Finish(pub(super) Attribute);

impl Lock for Finish {
    fn run<'a>(&'a self, key: &'a str, body: Body) -> Call<'a> {
        Box::pin(async move { Ok(finish(key, self.0.ttl, self.0.wait, body).await?) })
    }
}

#[redis_lock(key = "<key>", ttl = ttl, wait = wait, on_cancel = "finish")]
async fn finish(key: &str, ttl: Duration, wait: Duration, body: Body) -> Result<(), LockError> {
    body.await;
    Ok(())
}
