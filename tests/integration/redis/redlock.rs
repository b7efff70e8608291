//! Locks in a majority of independent servers.

mod contenders;
mod counters;
mod dropped;
mod faults;
mod forced;
mod identity;
mod input;
mod leases;
mod load;
mod look_ups;
mod refills;
mod unfenced;
mod votes;

use std::time::Instant;

use harness::{Proxy, redlock_url};
use lock_runtime::LockManager;
use tokio::time::sleep;

use crate::support::{Group, PATIENCE, RENEWED_TTL, ms, take_turn, unprefixed, warm_up, warmed};

/// Returns a manager that uses the proxies, and waits for what they hold back.
async fn through_proxies(group: &Group) -> LockManager {
    let url = redlock_url(group.proxies.iter().map(Proxy::addr));
    let locks = unprefixed().timeout(PATIENCE).connect(url).await.unwrap();
    warm_up(&locks).await;
    locks
}

/// Checks that two managers keep a lease and take turns at another lock, without waiting for a server that `silence`
/// cuts off. That lasts until they have given up their connections to it, and beyond.
pub(crate) async fn assert_stays_fast(url: &str, silence: impl FnOnce()) {
    let managers = [warmed(url).await, warmed(url).await];
    let held = managers[0].lock("held").fenced().ttl(RENEWED_TTL).await.unwrap();
    silence();
    let (began, mut times) = (Instant::now(), Vec::new());
    while began.elapsed() < RENEWED_TTL * 2 {
        for locks in &managers {
            let turn = Instant::now();
            take_turn(locks.lock("k").fenced()).await;
            times.push(turn.elapsed());
        }
        sleep(ms(200)).await;
    }
    let release = Instant::now();
    held.release().await.unwrap();
    times.push(release.elapsed());
    // A call that waits for the server would take a timeout of five seconds.
    assert!(times.iter().all(|time| *time < ms(3_000)), "{times:?}");
}
