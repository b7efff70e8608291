//! The line in the log that ends the warnings of an outage.

use harness::{Deployment, Layout, Mode, Proxy, eventually};
use tracing::Level;

use crate::support::{Capture, PATIENCE, ms, unprefixed};

const BACK: &str = "the server can be reached again";

/// Two outages: the server refuses connections, and then it is silent.
async fn logs_the_end_of_each_outage(layout: Layout) {
    let Some(capture) = Capture::in_own_process().await else { return };
    let servers = Deployment::quick(layout).start().await;
    let proxy = Proxy::start(servers.addr(0));
    let builder = unprefixed().timeout(ms(2_000)).connect_timeout(PATIENCE);
    let locks = builder.connect(servers.url_at([proxy.addr()])).await.unwrap();
    let works = async |key: &str| match locks.lock(key).await {
        Ok(guard) => guard.release().await.is_ok(),
        Err(_) => false,
    };
    eventually("the first call works", PATIENCE, async || works("before").await).await;
    let before = capture.containing(BACK).len();

    proxy.refuse();
    proxy.cut();
    assert!(!works("refused").await && !works("refused").await);
    assert_eq!(capture.containing(BACK).len(), before);
    proxy.accept();
    eventually("a call works again", PATIENCE, async || works("between").await).await;
    assert_eq!(capture.containing(BACK).len(), before + 1, "{:?}", capture.containing(BACK));

    proxy.both_ways(Mode::Hold);
    assert!(!works("silent").await && !works("silent").await && !works("silent").await);
    proxy.both_ways(Mode::Pass);
    eventually("a call works again", PATIENCE, async || works("after").await).await;
    eventually("it is logged", PATIENCE, async || capture.containing(BACK).len() > before + 1)
        .await;

    let events = capture.containing(BACK);
    assert_eq!(events.len(), before + 2, "{events:?}");
    for event in events {
        assert_eq!(event.level, Level::INFO);
        assert!(event.fields["server"].contains(&proxy.addr().to_string()), "{event:?}");
    }
}

#[tokio::test]
async fn logs_the_end_of_an_outage_of_redis() {
    logs_the_end_of_each_outage(Layout::Redis).await;
}

#[tokio::test]
async fn logs_the_end_of_an_outage_of_postgres() {
    logs_the_end_of_each_outage(Layout::Postgres).await;
}

#[tokio::test]
async fn logs_the_end_of_an_outage_of_etcd() {
    logs_the_end_of_each_outage(Layout::Etcd).await;
}

#[tokio::test]
async fn logs_the_end_of_an_outage_of_zookeeper() {
    logs_the_end_of_each_outage(Layout::ZooKeeper).await;
}
