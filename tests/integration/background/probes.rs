//! The probe, by which a holder learns that its server has come back without its lock.

use harness::{Deployment, Layout, Proxy};
use lock_runtime::LossCause;
use tokio::runtime::Builder;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::support::{Capture, LONG, LONG_TTL, PATIENCE, connect, wait_until};

/// The holder's connection breaks too, but its runtime cannot notice that. A probe that borrowed this connection would
/// wait there for 30 timeouts.
async fn reports_a_loss_to_a_blocked_runtime(layout: Layout) {
    let Some(capture) = Capture::in_own_process().await else { return };
    let mut servers = Deployment::quick(layout).proxied();
    if matches!(layout, Layout::Sentinel | Layout::Cluster) {
        servers = servers.failover_after(LONG);
    }
    let servers = servers.start().await;
    let url = servers.url();
    let hold = move || {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let guard = runtime.block_on(async {
            let locks = connect(url).await;
            // The manager's thread has to connect for this release.
            drop(locks.lock("k").await.unwrap());
            wait_until("it is free", async || locks.holder("k").await.unwrap().is_none()).await;
            locks.lock("k").ttl(LONG_TTL).await.unwrap()
        });
        (runtime, guard)
    };
    let (blocked, guard) = spawn_blocking(hold).await.unwrap();
    let operator = connect(servers.url()).await;
    assert!(
        operator.force_release("k", &guard.lease().token().unwrap().to_string()).await.unwrap()
    );

    servers.proxies().iter().for_each(Proxy::refuse);
    servers.proxies().iter().for_each(Proxy::cut);
    let has_failed = async || !capture.containing("the probe of the store has failed").is_empty();
    wait_until("a probe fails", has_failed).await;
    servers.proxies().iter().for_each(Proxy::accept);

    let cause = timeout(PATIENCE, guard.lost()).await;
    blocked.shutdown_background();
    assert_eq!(cause, Ok(LossCause::Taken));
}

#[tokio::test]
async fn reports_a_loss_to_a_blocked_runtime_in_redis() {
    reports_a_loss_to_a_blocked_runtime(Layout::Redis).await;
}

#[tokio::test]
async fn reports_a_loss_to_a_blocked_runtime_with_sentinels() {
    reports_a_loss_to_a_blocked_runtime(Layout::Sentinel).await;
}

#[tokio::test]
async fn reports_a_loss_to_a_blocked_runtime_in_a_cluster() {
    reports_a_loss_to_a_blocked_runtime(Layout::Cluster).await;
}

#[tokio::test]
async fn reports_a_loss_to_a_blocked_runtime_in_postgres() {
    reports_a_loss_to_a_blocked_runtime(Layout::Postgres).await;
}
