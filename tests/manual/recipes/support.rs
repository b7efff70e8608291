//! Helpers of the tests of this package.

use harness::Server;
use lock_runtime::LockManager;

/// Starts a Redis server, and returns it with a manager.
pub(crate) async fn setup() -> (Server, LockManager) {
    let server = Server::start().await;
    let locks = LockManager::connect(server.url()).await.unwrap();
    (server, locks)
}
