//! [`Fixture`]: how a test reaches the store under test, and the runtime on which it runs.

use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use lock_runtime::LockManager;
pub use lock_runtime::store::Store;
use tokio::runtime::Builder;
use tokio::time::timeout;

/// Far more than any test needs. A store that never replies then fails its test, and does not hang the run.
const MAX_TEST_TIME: Duration = Duration::from_secs(300);

/// A store under test. Tests take it as a trait object, so that each is compiled once for all stores.
pub trait Fixture {
    /// Returns a manager with connections of its own, as another process would have it.
    fn connect(&self) -> LocalBoxFuture<'_, LockManager>;

    /// Returns a manager that also has the permissions for records and groups.
    fn connect_extended(&self) -> LocalBoxFuture<'_, LockManager> {
        self.connect()
    }

    /// Returns the names of everything that is stored for locks. Without access to the server, that is the held locks.
    fn stored(&self) -> LocalBoxFuture<'_, Vec<String>> {
        Box::pin(async {
            let held = self.connect().await.list("").await.unwrap();
            held.iter().map(|(key, _)| key.as_str().to_owned()).collect()
        })
    }
}

/// A store of which only the constructor is known.
struct CustomStore<F> {
    create: F,
    key_prefix: String,
}

impl<S: Store, F: AsyncFn() -> S> Fixture for CustomStore<F> {
    fn connect(&self) -> LocalBoxFuture<'_, LockManager> {
        Box::pin(async {
            let builder = crate::steps::builder().key_prefix(&*self.key_prefix);
            builder.connect_store((self.create)().await).await.expect("`verify` has failed")
        })
    }
}

/// Runs a test against the stores that `create` returns.
pub fn run<S: Store>(create: impl AsyncFn() -> S, test: impl AsyncFnOnce(&dyn Fixture)) {
    block_on(test(&CustomStore { create, key_prefix: random_prefix() }));
}

/// Runs a test on a dedicated runtime.
pub fn block_on(test: impl Future<Output = ()>) {
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let ended = runtime.block_on(async { timeout(MAX_TEST_TIME, test).await });
    ended.expect("the test does not end");
}

/// Returns a prefix for the keys of one test. The server may still have the locks and records of an earlier run.
pub(crate) fn random_prefix() -> String {
    format!("{:08x}:", fastrand::u32(..))
}
