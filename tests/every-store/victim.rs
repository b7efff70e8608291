//! A process for the suite to kill: `victim URL KIND=KEY…` holds or waits for each lock. Commas separate the
//! keys of one call. The kind `done` records its work, and releases the lock.

use std::env;
use std::future::pending;
use std::time::Duration;

use every_store::builder;
use lock_store_tests::steps::DAY;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let locks = builder().connect(env::args().nth(1).unwrap()).await.unwrap();
    for argument in env::args().skip(2) {
        let (kind, key) = argument.split_once('=').unwrap();
        let request =
            if key.contains(',') { locks.lock_all(key.split(',')) } else { locks.lock(key) };
        // A renewal may be a second late, and ZooKeeper frees the lock within seven seconds of the kill.
        let request = request.ttl(Duration::from_secs(4)).wait_forever();
        let request = match kind {
            "plain" => request,
            "once" => request.once(DAY),
            "done" => {
                let guard = request.once(DAY).await.unwrap();
                guard.mark_done();
                guard.release().await.unwrap();
                continue;
            }
            "shared" => request.shared(),
            permits => request.permits(permits.parse().unwrap()),
        };
        tokio::spawn(async move {
            let _guard = request.await.unwrap();
            pending::<()>().await;
        });
    }
    pending::<()>().await;
}
