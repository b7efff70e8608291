//! The record of `once`, when its reply arrives after the lease has ended.

use harness::{Mode, eventually};
use lock_runtime::LockManager;

use crate::support::{LONG, RENEWED_TTL, ms, setup_with_proxy, unprefixed};

#[tokio::test]
async fn distrusts_a_record_read_under_a_lost_lease() {
    let (server, proxy, slow, _) = setup_with_proxy(LONG).await;
    let log = server.log();
    let rival = unprefixed().connect(server.url()).await.unwrap();
    let request = |locks: &LockManager| locks.lock("k").ttl(RENEWED_TTL).once(LONG).wait(LONG);

    proxy.to_client(Mode::Delay(ms(1_200)));
    let overtake = async {
        // The first call on a connection reads the record after its grant, in a request of its own.
        let reads = || log.count(|entry| entry.is("PTTL") && entry.args[1].contains(":done:"));
        eventually("it reads the record again", LONG, async || reads() == 2).await;
        proxy.both_ways(Mode::Hold);
        let guard = request(&rival).await.unwrap();
        guard.mark_done();
        guard.release().await.unwrap();
        proxy.both_ways(Mode::Pass);
    };
    assert!(tokio::join!(request(&slow), overtake).0.unwrap_err().is_done());
}
