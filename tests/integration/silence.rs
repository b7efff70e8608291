//! One of several servers is silent: it keeps its connections open, and sends nothing. A manager finds that out by a
//! timeout, and must not wait for that server again.

mod postgres;
mod redis;
mod redlock;
mod sessions;

use std::net::SocketAddr;

use harness::Proxy;
use lock_runtime::{LockError, LockManager};
use tokio::runtime::{self, Runtime};

use crate::support::{LONG_TTL, PATIENCE};

/// Takes and releases a lock.
async fn call(locks: &LockManager, key: &str) -> Result<(), LockError> {
    locks.lock(key).ttl(LONG_TTL).wait(PATIENCE).await?.release().await
}

/// Starts two proxies of one server, which a manager takes for two servers. Also returns them as the hosts of a URL.
fn two_ways_to(server: SocketAddr) -> ([Proxy; 2], String) {
    let proxies = [(); 2].map(|()| Proxy::start(server));
    let hosts = format!("{},{}", proxies[0].addr(), proxies[1].addr());
    (proxies, hosts)
}

/// A further runtime, on which a manager has connections of its own.
struct OtherRuntime(Option<Runtime>);

impl OtherRuntime {
    fn new() -> Self {
        Self(runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().ok())
    }

    /// Starts a call at once, and returns the future of its end.
    fn call(&self, locks: &LockManager, key: &'static str) -> impl Future<Output = ()> + use<> {
        let locks = locks.clone();
        let task = self.0.as_ref().unwrap().spawn(async move { call(&locks, key).await });
        async { task.await.unwrap().unwrap() }
    }

    /// Waits until the runtime has dropped its tasks, and their sockets with them.
    async fn end(mut self) {
        let runtime = self.0.take();
        tokio::task::spawn_blocking(move || drop(runtime)).await.unwrap();
    }
}

impl Drop for OtherRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
