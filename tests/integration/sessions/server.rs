//! One server of either store, for tests that apply to both.

use std::net::SocketAddr;
use std::time::Duration;

use harness::{Etcd, Proxy, ZooKeeper};
use lock_runtime::LockManager;

use crate::support::{connect, ms};

pub(super) enum Server {
    Etcd(Etcd),
    ZooKeeper(ZooKeeper),
}

impl Server {
    pub(super) async fn connect(&self) -> LockManager {
        connect(self.url(self.addr())).await
    }

    pub(super) async fn connect_by_proxy(&self) -> (Proxy, LockManager) {
        self.connect_by_proxy_with_timeout(ms(2_500)).await
    }

    pub(super) async fn connect_by_proxy_with_timeout(
        &self,
        timeout: Duration,
    ) -> (Proxy, LockManager) {
        let proxy = Proxy::start(self.addr());
        let builder = LockManager::builder().timeout(timeout);
        let locks = builder.connect(self.url(proxy.addr())).await.unwrap();
        (proxy, locks)
    }

    /// Returns how many requests the server has received.
    pub(super) async fn requests(&self) -> u64 {
        match self {
            Self::Etcd(etcd) => etcd.load().await.0,
            Self::ZooKeeper(zookeeper) => zookeeper.load().await.0,
        }
    }

    fn addr(&self) -> SocketAddr {
        match self {
            Self::Etcd(etcd) => etcd.addr(0),
            Self::ZooKeeper(zookeeper) => zookeeper.addr(0),
        }
    }

    fn url(&self, addr: SocketAddr) -> String {
        let scheme = if matches!(self, Self::Etcd(_)) { "etcd" } else { "zookeeper" };
        format!("{scheme}://{addr}")
    }
}

/// Makes a test for each store from functions that take a [`Server`].
macro_rules! on_both {
    ($($(#[$attribute:meta])* $test:ident),* $(,)?) => {$(
        mod $test {
            use super::Server;

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            $(#[$attribute])*
            async fn etcd() {
                super::$test(&Server::Etcd(harness::Etcd::start_alone(&[]).await)).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            $(#[$attribute])*
            async fn zookeeper() {
                super::$test(&Server::ZooKeeper(harness::ZooKeeper::start(1).await)).await;
            }
        }
    )*};
}
pub(super) use on_both;
