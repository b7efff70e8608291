//! What holds between processes of two versions.

use std::fs;

use every_store::{Backend, is_exception};
use tempfile::NamedTempFile;

use crate::process::Peer;
use crate::process::Version::{Current, Released};

/// Checks all promises, with each version in each role.
pub(crate) async fn check_all<B: Backend>(url: &str) {
    let mut peers = [
        Released.connect(url).await,
        Current.connect(url).await,
        Released.connect(url).await,
        Current.connect(url).await,
    ];
    for _ in 0..2 {
        let [first, second, ..] = &mut peers;
        exclude_each_other(first, second).await;
        respect_min_hold(first, second).await;
        grow_fences(first, second).await;
        if !is_exception::<B>("serves_waiters_in_order") {
            share_a_queue(&mut peers).await;
        }
        peers.reverse();
    }
    renew_while_others_wait(&mut peers).await;
    lose_no_update(&mut peers).await;
}

/// Also with keys that stores escape: both versions have to store them under the same name.
async fn exclude_each_other(holder: &mut Peer, other: &mut Peer) {
    for key in ["plain", "a/../b", "50%2F", "中文 é", "\u{99}\t", &"long".repeat(1_000)] {
        holder.check(&format!("wait {key}"), "granted").await;
        let token = holder.query(&format!("token {key}")).await;
        other.check(&format!("try {key}"), "busy").await;
        other.check(&format!("holder {key}"), &token).await;
        other.check(&format!("list {key}"), key).await;
        holder.check(&format!("release {key}"), "released").await;
    }
}

async fn respect_min_hold(holder: &mut Peer, other: &mut Peer) {
    holder.check("wait-min-hold kept", "granted").await;
    holder.check("release kept", "released").await;
    other.check("try kept", "busy").await;
    other.check("force kept", "true").await;
    other.check("wait kept", "granted").await;
    other.check("release kept", "released").await;
}

async fn grow_fences(first: &mut Peer, second: &mut Peer) {
    let mut fences = Vec::new();
    for _ in 0..5 {
        for peer in [&mut *first, &mut *second] {
            peer.check("wait-fenced fence", "granted").await;
            fences.push(peer.fence("fence").await);
            peer.check("release fence", "released").await;
        }
    }
    assert!(fences.is_sorted_by(|a, b| a < b), "{fences:?}");
}

/// A waiter that is served out of turn keeps the lock, so that the one before it gets no grant.
async fn share_a_queue([holder, waiters @ ..]: &mut [Peer; 4]) {
    holder.check("wait-fenced queue", "granted").await;
    let mut fences = vec![holder.fence("queue").await];
    for (place, waiter) in waiters.iter_mut().enumerate() {
        waiter.send("wait-fenced queue").await;
        holder.until_queued("queue", place + 1).await;
    }
    holder.check("release queue", "released").await;
    for waiter in waiters {
        holder.check("try queue", "busy").await;
        waiter.expect("granted").await;
        fences.push(waiter.fence("queue").await);
        waiter.check("release queue", "released").await;
    }
    assert!(fences.is_sorted_by(|a, b| a < b), "{fences:?}");
}

async fn renew_while_others_wait([a, b, c, d]: &mut [Peer; 4]) {
    let renew = async |holder: &mut Peer, waiter: &mut Peer, key| {
        holder.check(&format!("wait {key}"), "granted").await;
        waiter.send(&format!("wait {key}")).await;
        holder.check(&format!("outlast-ttl {key}"), "held").await;
        holder.check(&format!("release {key}"), "released").await;
        waiter.expect("granted").await;
        waiter.check(&format!("release {key}"), "released").await;
    };
    tokio::join!(renew(a, b, "renewed:1"), renew(d, c, "renewed:2"));
}

async fn lose_no_update(peers: &mut [Peer; 4]) {
    let counter = NamedTempFile::new().unwrap();
    fs::write(&counter, "0").unwrap();
    for peer in &mut *peers {
        peer.send(&format!("count {}", counter.path().display())).await;
    }
    for peer in peers {
        peer.expect("counted").await;
    }
    assert_eq!(fs::read_to_string(&counter).unwrap(), "100");
}
