//! The stores of `lock-runtime`, with their servers.

#[cfg(feature = "all")]
mod etcd;
mod postgres;
mod redis;
#[cfg(feature = "all")]
mod zookeeper;

use std::sync::atomic::{AtomicU32, Ordering};

use harness::Deployment;

#[cfg(feature = "all")]
pub use self::etcd::Etcd;
pub use self::postgres::Postgres;
pub use self::redis::{Cluster, Redis, Redlock, Sentinel};
#[cfg(feature = "all")]
pub use self::zookeeper::ZooKeeper;
use crate::{Backend, builder};

/// Locks of this process.
#[derive(Debug)]
pub struct Memory(String);

impl Backend for Memory {
    const SCHEME: &'static str = "memory";
    const HAS_SERVERS: bool = false;

    async fn start() -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        Self(format!("memory://{}", NEXT.fetch_add(1, Ordering::Relaxed)))
    }

    fn servers(&self) -> &Deployment {
        unreachable!("the store in memory has no servers")
    }

    fn url(&self) -> String {
        self.0.clone()
    }

    async fn stored(&self) -> Vec<String> {
        let held = builder().connect(&self.0).await.unwrap().list("").await.unwrap();
        held.iter().map(|(key, _)| key.as_str().to_owned()).collect()
    }
}

/// Adds the login of the restricted user to a URL.
fn as_app(url: &str) -> String {
    url.replacen("://", "://app:pw@", 1)
}
