//! What a member costs the server.

use futures_util::future::try_join_all;
use harness::Entry;

use super::reader;
use crate::support::{requests, setup};

#[tokio::test]
async fn takes_and_releases_with_one_request_each() {
    let (server, locks, _) = setup().await;
    let log = server.log().without_renewals();
    let first = reader(&locks).await.unwrap();
    let second = locks.lock("k").permits(2).await.unwrap();
    assert_eq!(requests(&log, "k").await, 2);
    first.release().await.unwrap();
    second.release().await.unwrap();
    assert_eq!(requests(&log, "k").await, 4);
}

#[tokio::test]
async fn reads_no_more_among_many_readers() {
    let (server, locks, _) = setup().await;
    let (mut readers, mut costs) = (Vec::new(), Vec::new());
    for more in [1, 500] {
        readers
            .extend(try_join_all((0..more).map(|_| reader(&locks).into_future())).await.unwrap());
        let log = server.log();
        reader(&locks).await.unwrap().release().await.unwrap();
        log.settle().await;
        costs.push(log.count(Entry::from_script));
        for range in log.entries().iter().filter(|entry| entry.is("ZRANGE")) {
            let [from, to] = [2, 3].map(|at| range.args[at].parse::<i64>().unwrap());
            assert!((0..3).contains(&(to - from)), "{range:?}");
        }
    }
    assert_eq!(costs[0], costs[1]);
}
