//! Current processes with several keys and `once`: in crowds, and killed. The package `stores` kills members of groups.

use std::fs;
use std::time::Duration;

use harness::eventually;
use stores::Backend;
use tempfile::NamedTempFile;
use tokio::time::sleep;

use crate::process::Version::Shapes;

macro_rules! stores {
    ($($module:ident: $backend:ident,)*) => {$(
        mod $module {
            use stores::backends::$backend;

            use super::*;

            #[tokio::test]
            async fn serves_crowds_and_survives_kills() {
                let store = $backend::start().await;
                crowds(&store, 100, Duration::ZERO).await;
                Box::pin(kills(&store)).await;
            }

            #[tokio::test]
            #[ignore = "nightly: 10,000 transfers, and deliveries a minute apart"]
            async fn nightly_serves_large_crowds() {
                crowds(&$backend::start().await, 10_000, Duration::from_secs(60)).await;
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

async fn crowds<B: Backend>(store: &B, transfers: i32, redelivery: Duration) {
    let deliveries = async {
        if B::offers("once") {
            handle_an_event_once(&store.url(), redelivery).await;
        }
    };
    tokio::join!(run_opposite_transfers(store, transfers), deliveries);
}

async fn kills<B: Backend>(store: &B) {
    let url = store.url();
    let records = async {
        if B::offers("once") {
            run_again_after_a_failure_or_a_kill(&url).await;
        }
    };
    tokio::join!(free_the_keys_of_a_killed_waiter(&url), records);
}

async fn run_opposite_transfers(store: &impl Backend, transfers: i32) {
    let accounts = [(); 2].map(|()| NamedTempFile::new().unwrap());
    let [a, b] = accounts.each_ref().map(|account| {
        fs::write(account, "0").unwrap();
        account.path().to_str().unwrap()
    });
    let (mut peers, each) = (Shapes.connect_many::<4>(&store.url()).await, transfers / 4);
    peers[0].check(&format!("transfer 1 {a} {a} 5"), "succeeded").await;
    for (peer, (from, to, amount)) in
        peers.iter_mut().zip([(a, b, 1), (b, a, 10), (a, b, 100), (b, a, 1_000)])
    {
        peer.limit += Duration::from_millis(100) * transfers.unsigned_abs();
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

async fn handle_an_event_once(url: &str, redelivery: Duration) {
    let effects = NamedTempFile::new().unwrap();
    let mut peers = Shapes.connect_many::<3>(url).await;
    for delay in [Duration::ZERO, redelivery] {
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

async fn free_the_keys_of_a_killed_waiter(url: &str) {
    let [mut holder, mut killed, mut next] = Shapes.connect_many(url).await;
    holder.check("try b", "granted").await;
    killed.send("wait b,a").await;
    holder.until("members a", "0").await; // held by a single holder
    killed.kill().await;
    next.send("wait a,b").await;
    holder.check("release", "released").await;
    next.expect("granted").await;
}

async fn run_again_after_a_failure_or_a_kill(url: &str) {
    let [mut failing, mut killed, mut next] = Shapes.connect_many(url).await;
    failing.check("try job once", "granted").await;
    failing.check("release", "released").await;
    killed.check("try job once", "granted").await;
    killed.kill().await;
    next.check("wait job once", "granted").await;
    failing.send("wait job once").await;
    next.until_queued("job", 1).await;
    next.check("succeed", "released").await;
    next.kill().await;
    failing.expect("done").await;
}
