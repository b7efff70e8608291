//! Crowds of calls in current processes. The package `every-store` has the small sizes, with the managers in one
//! process.

use std::fs;
use std::time::Duration;

use every_store::Backend;
use harness::eventually;
use tempfile::NamedTempFile;
use tokio::time::sleep;

use crate::process::Version::Shapes;

macro_rules! stores {
    ($($module:ident: $backend:ident,)*) => {$(
        mod $module {
            #[tokio::test]
            #[ignore = "nightly: 10,000 transfers, and deliveries a minute apart"]
            async fn nightly_serves_large_crowds() {
                let store = crate::process::start_store::<every_store::backends::$backend>().await;
                tokio::join!(super::run_opposite_transfers(&store), super::handle_an_event_once(&store));
            }
        }
    )*};
}

stores! {
    redis: Redis,
    sentinel: Sentinel,
    cluster: Cluster,
    redlock: Redlock,
    postgres: Postgres,
    etcd: Etcd,
    zookeeper: ZooKeeper,
}

async fn run_opposite_transfers(store: &impl Backend) {
    let accounts = [(); 2].map(|()| NamedTempFile::new().unwrap());
    let [a, b] = accounts.each_ref().map(|account| {
        fs::write(account, "0").unwrap();
        account.path().to_str().unwrap()
    });
    let (mut peers, each) = (Shapes.connect_many::<4>(&store.url()).await, 2_500);
    peers[0].check(&format!("transfer 1 {a} {a} 5"), "succeeded").await;
    for (peer, (from, to, amount)) in
        peers.iter_mut().zip([(a, b, 1), (b, a, 10), (a, b, 100), (b, a, 1_000)])
    {
        peer.limit += Duration::from_secs(1_000);
        peer.send(&format!("transfer {each} {from} {to} {amount}")).await;
    }
    for peer in &mut peers {
        peer.expect("succeeded").await;
    }
    let balances = [a, b].map(|path| fs::read_to_string(path).unwrap().parse::<i32>().unwrap());
    assert_eq!(balances, [909 * each, -909 * each]);
    // Sooner than the locks would expire.
    eventually("nothing is left", Duration::from_secs(15), async || {
        !store.stored().await.iter().any(|name| name.contains("account"))
    })
    .await;
}

async fn handle_an_event_once<B: Backend>(store: &B) {
    if !B::offers("once") {
        return;
    }
    let effects = NamedTempFile::new().unwrap();
    let mut peers = Shapes.connect_many::<3>(&store.url()).await;
    for delay in [Duration::ZERO, Duration::from_secs(60)] {
        sleep(delay).await;
        for (peer, count) in peers.iter_mut().zip([34, 33, 33]) {
            peer.send(&format!("deliver {count} {}", effects.path().display())).await;
        }
        for peer in &mut peers {
            peer.expect("succeeded").await;
        }
        assert_eq!(fs::read_to_string(&effects).unwrap(), "handled\n");
    }
}
