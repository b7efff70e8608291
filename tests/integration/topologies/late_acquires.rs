//! An acquire that the server executes after its connection has closed, and after the releases of its clean-up.

use harness::{Entry, Mode, Proxy, redlock_url};

use crate::support::{
    Group, LONG_TTL, PATIENCE, connect_with_timeout, drop_at, is_grant, wait_until, warm_up,
};

async fn check(servers: usize, url: fn(&[Proxy]) -> String) {
    let mut group = Group::start(servers).await;
    let entrances: Vec<_> = group.proxies.iter().map(|slow| Proxy::start(slow.addr())).collect();
    let locks = connect_with_timeout(&url(&entrances), PATIENCE).await;
    warm_up(&locks).await;
    let log = group.servers[0].log();

    group.proxies.iter().for_each(|slow| slow.to_server(Mode::Hold));
    let sent = group.proxies[0].until_sent("orphan");
    let cut = async {
        sent.await;
        for (entrance, server) in entrances.iter().zip(&group.servers) {
            entrance.redirect_to(server.addr());
            entrance.cut();
        }
    };
    drop_at(locks.lock("orphan").ttl(LONG_TTL), cut).await;
    let is_release = |entry: &Entry| entry.is("GET") && entry.has("orphan");
    wait_until("two releases have found nothing", async || log.count(is_release) >= 2).await;

    group.proxies[0].to_server(Mode::Pass);
    log.wait_for(|entry| is_grant(entry, "orphan"), PATIENCE).await;
    group.wait_until_empty(PATIENCE).await;
}

#[tokio::test]
async fn frees_a_lock_that_is_granted_after_its_clean_up() {
    check(1, |proxies| proxies[0].url()).await;
}

#[tokio::test]
async fn frees_a_vote_that_is_granted_after_its_clean_up() {
    check(3, |proxies| redlock_url(proxies.iter().map(Proxy::addr))).await;
}
