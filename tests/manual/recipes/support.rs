//! Helpers of the tests of this package.

use harness::Server;
use lock_runtime::LockManager;

/// How often a test repeats a recipe with one caller. A call that relies on a release in the background fails within
/// that many, because it finds the lock of the call before it.
pub(crate) const IN_A_ROW: u64 = 50;

/// Starts a Redis server, and returns it with a manager.
pub(crate) async fn setup() -> (Server, LockManager) {
    let server = Server::start().await;
    let locks = LockManager::builder()
        .key_prefix("")
        .allow_no_persistence(true)
        .connect(server.url())
        .await
        .unwrap();
    (server, locks)
}
