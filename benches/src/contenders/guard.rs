//! This project's guard API, `locks.lock(…)`.

use anyhow::Result;
use lock_runtime::LockManager;

use super::lock::{Body, Call, Lock, Settings};

pub(super) struct Guard {
    locks: LockManager,
    settings: Settings,
}

impl Guard {
    pub(super) async fn connect(url: &str, settings: Settings) -> Result<Self> {
        let locks = LockManager::builder().key_prefix("").replicas(0).connect(url).await?;
        Ok(Self { locks, settings })
    }
}

impl Lock for Guard {
    fn run<'a>(&'a self, key: &'a str, body: Body) -> Call<'a> {
        Box::pin(async move {
            let guard =
                self.locks.lock(key).ttl(self.settings.ttl).wait(self.settings.wait).await?;
            body.await;
            Ok(guard.release().await?)
        })
    }
}
