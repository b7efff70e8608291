//! The first look-up that meets the node of another library asks the servers how long a session may last.

use futures_util::FutureExt as _;
use lock_store_tests::steps::{Polled, SOON, builder, park_after};
use tokio::time::timeout;
use zookeeper_client::{Acls, Client, CreateMode};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn describes_a_foreign_node_beside_a_look_up_that_hangs() {
    let server = harness::ZooKeeper::start(1).await;
    let url = server.url();
    let locks = builder().connect(&url).await.unwrap();
    let library = Client::connect(url.trim_start_matches("zookeeper://")).await.unwrap();
    let mode = |mode: CreateMode| mode.with_acls(Acls::anyone_all());
    library.mkdir("/lock-runtime/foreign", &mode(CreateMode::Persistent)).await.unwrap();
    let node = mode(CreateMode::EphemeralSequential);
    library.create("/lock-runtime/foreign/lock-", b"", &node).await.unwrap();

    let mut parked = Vec::new();
    for polls in 1.. {
        let look_up = park_after(locks.holder("foreign").boxed(), polls);
        match timeout(SOON, look_up).await.expect("a parked look-up holds up the next") {
            Polled::Parked(look_up) => parked.push(look_up),
            Polled::Ended(holder) => {
                return assert!(holder.unwrap().unwrap().expires_in.is_some());
            }
        }
    }
}

/// The server would close the connection that all calls share.
#[tokio::test]
async fn refuses_a_huge_key_without_a_request() {
    let server = harness::ZooKeeper::start(1).await;
    let locks = builder().connect(server.url()).await.unwrap();
    let huge = "k".repeat(1 << 20);
    for error in [
        locks.holder(&huge).await.unwrap_err(),
        locks.inspect(&huge).await.unwrap_err(),
        locks.record(&huge).await.unwrap_err(),
        locks.list(&huge).await.unwrap_err(),
        locks.records(&huge).await.unwrap_err(),
    ] {
        assert!(error.to_string().ends_with("and the limit is 8192"), "{error}");
    }
    assert_eq!(locks.holder("é".repeat(4096)).await.unwrap(), None);
}
