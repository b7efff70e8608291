//! The record of `once`, when its reply arrives after the lease has ended.

use harness::{Mode, Proxy, Server, eventually};
use lock_runtime::LockManager;

use crate::support::{SOON, ms, warm_up};

#[tokio::test]
async fn distrusts_a_record_read_under_a_lost_lease() {
    let server = Server::start().await;
    let (proxy, log) = (Proxy::start(server.addr()), server.log());
    let slow = LockManager::builder().timeout(SOON * 4).connect(proxy.url()).await.unwrap();
    let rival = LockManager::connect(server.url()).await.unwrap();
    let request =
        |locks: &LockManager| locks.lock("k").ttl(ms(2_000)).once(ms(60_000)).wait(SOON * 4);
    warm_up(&slow).await;

    proxy.to_client(Mode::Delay(ms(300)));
    let overtake = async {
        // The first call on a connection reads the record after its grant, in a request of its own.
        let reads = || log.count(|entry| entry.is("PTTL") && entry.args[1].contains(":done:"));
        eventually("it reads the record again", SOON, async || reads() == 2).await;
        proxy.both_ways(Mode::Hold);
        let guard = request(&rival).await.unwrap();
        guard.mark_done();
        guard.release().await.unwrap();
        proxy.both_ways(Mode::Pass);
    };
    assert!(tokio::join!(request(&slow), overtake).0.unwrap_err().is_done());
}
