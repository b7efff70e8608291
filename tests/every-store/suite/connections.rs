//! Connections that break while the servers are healthy.

use std::future::pending;

use futures_util::future::join_all;
use harness::{Mode, Proxy};
use lock_runtime::LockError;
use tokio::time::sleep;

use crate::{SHORT, SOON, Store, TIMEOUT, ms, steps, token, unprefixed};

/// A balancer forgets idle connections. Each kind of call is the first of its manager after that.
pub async fn replaces_a_forgotten_connection(store: &dyn Store) {
    let relay = store.relay().await;
    // The last quarter of the lease has room for a renewal that times out, and for the next one.
    let (mut prepared, ttl) = (Vec::new(), TIMEOUT * 6);
    for kind in ["acquire", "fenced", "renew", "release", "holder", "inspect", "list", "force"] {
        let (locks, key) = (relay.connect().await, format!("forgotten:{kind}"));
        // Wait until the manager's thread has connected, which it has to do to release a dropped guard. If the proxy
        // forgot that handshake, the thread would borrow the caller's connection. The call under test would then not
        // be the first after an idle time.
        drop(locks.lock(&key).await.unwrap());
        steps::await_census(&locks, &key, (0, 0)).await;
        let guard = match kind {
            "acquire" | "fenced" => None,
            "renew" => Some(locks.lock(&key).ttl(ttl).await.unwrap()),
            _ => Some(locks.lock(&key).await.unwrap()),
        };
        prepared.push((kind, locks, key, guard));
    }
    relay.proxies().for_each(Proxy::forget_connections);
    sleep(TIMEOUT + ms(300)).await;
    let calls = prepared.into_iter().map(async |(kind, locks, key, guard)| {
        match (kind, guard) {
            ("acquire", _) => locks.lock(key).await?.release().await?,
            ("fenced", _) => locks.lock(key).fenced().await?.release().await?,
            ("renew", Some(guard)) => guard.run(sleep(guard.remaining() + ms(500))).await?,
            ("release", Some(guard)) => {
                guard.release().await?;
                assert_eq!(locks.holder(key).await?, None);
            }
            ("holder", _held) => assert!(locks.holder(key).await?.is_some()),
            ("inspect", _held) => assert!(locks.inspect(key).await?.is_some()),
            ("list", _held) => assert_eq!(locks.list(&key).await?.len(), 1),
            (_, guard) => assert!(locks.force_release(key, &token(guard.as_ref().unwrap())).await?),
        }
        Ok::<_, LockError>(())
    });
    let errors: Vec<_> = join_all(calls).await.into_iter().filter_map(Result::err).collect();
    assert!(errors.is_empty(), "{errors:#?}");
}

/// The network loses all bytes for two ttls. That costs the lease of that time, and not the next one.
pub async fn renews_the_first_lease_after_a_black_hole(store: &dyn Store) {
    let (relay, ttl) = (store.relay().await, SHORT);
    // The timeout is as long as the ttl on purpose: a renewal that waited for a timeout would lose the lease.
    let locks = unprefixed().timeout(ttl).connect(&relay.url).await.unwrap();
    let guard = locks.lock("black-hole").ttl(ttl).wait(SOON).await.unwrap();
    relay.proxies().for_each(|proxy| proxy.both_ways(Mode::Lose));
    let (stopped, ()) =
        tokio::join!(async move { guard.run(pending::<()>()).await }, sleep(ttl * 2));
    assert!(stopped.unwrap_err().is_lost());
    relay.proxies().for_each(|proxy| proxy.both_ways(Mode::Pass));
    let guard = locks.lock("black-hole").ttl(ttl).wait(SOON * 3).await.unwrap();
    guard.run(sleep(ttl + ttl / 5)).await.unwrap();
    guard.release().await.unwrap();
}

/// A release that has to be repeated cannot take "not yours" for its own success.
pub async fn reports_a_loss_over_a_broken_connection(store: &dyn Store) {
    let relay = store.relay().await;
    let faults: [(_, fn(&Proxy)); 2] =
        [("broken:cut", Proxy::cut), ("broken:forgotten", Proxy::forget_connections)];
    for (key, fault) in faults {
        let (locks, others) = (relay.connect().await, relay.connect().await);
        let guard = locks.lock(key).await.unwrap();
        assert!(others.force_release(key, &token(&guard)).await.unwrap());
        let next = others.lock(key).wait(SOON).await.unwrap();
        relay.proxies().for_each(fault);
        let error = guard.release().await.expect_err(key);
        assert!(error.is_lost() || error.is_unavailable(), "{error}");
        let holder = relay.connect().await.holder(key).await.unwrap().expect("the lock is held");
        assert_eq!(*holder.token, token(&next));
    }
}

/// The callers have reconnected after a restart, and then no further connection can be opened, as when a process has
/// used up its file descriptors. The manager's thread was idle, and has not reconnected yet.
pub async fn renews_while_new_connections_are_refused(store: &dyn Store) {
    let relay = store.relay().await;
    let (locks, key) = (relay.connect().await, "no-new-connection");
    sleep(ms(1_500)).await; // the first probe finds no lock, and suspends the further ones
    relay.proxies().for_each(Proxy::cut);
    let guard = locks.lock(key).ttl(ms(8_000)).wait(SOON).await.unwrap();

    relay.proxies().for_each(Proxy::refuse);

    guard.run(sleep(guard.remaining())).await.unwrap();
    guard.release().await.unwrap();
}
