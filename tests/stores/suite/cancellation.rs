//! What calls leave behind.

use std::future::{Future, IntoFuture as _, poll_fn};
use std::pin::Pin;
use std::task::Poll;

use lock_runtime::LockError;
use tokio::time::sleep;

use crate::{SOON, Store, ms};

type Work = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Polls `work` a number of times, drops it, and returns whether it was done before.
async fn drop_after(mut work: Work, polls: usize) -> bool {
    let mut left = polls;
    poll_fn(|cx| {
        if left == 0 {
            return Poll::Ready(false);
        }
        left -= 1;
        work.as_mut().poll(cx).map(|()| true)
    })
    .await
}

/// Drops calls that take, wait for or release a lock, at every poll.
pub async fn leaves_nothing_of_a_dropped_call(store: &dyn Store) {
    let (locks, others) = (store.connect().await, store.connect().await);
    for kind in ["take", "wait", "release"] {
        for polls in 0.. {
            assert!(polls < 100, "the work never ends");
            let key = format!("dropped:{kind}:{polls}");
            let holder = match kind {
                "take" => None,
                _ => Some(others.lock(&key).ttl(SOON * 6).await.unwrap()),
            };
            let request = locks.lock(&key).ttl(SOON * 6).wait(SOON);
            let is_done = match holder {
                None => drop_after(Box::pin(async { drop(request.await.unwrap()) }), polls).await,
                Some(guard) if kind == "release" => {
                    drop_after(Box::pin(async { guard.release().await.unwrap() }), polls).await
                }
                Some(guard) => {
                    let waiting = request.into_future();
                    let waiting =
                        drop_after(Box::pin(async { drop(waiting.await.unwrap()) }), polls);
                    let (is_done, released) = tokio::join!(waiting, guard.release());
                    released.unwrap();
                    is_done
                }
            };
            // Within a small part of the ttl.
            others.lock(&key).wait(SOON).await.unwrap().release().await.unwrap();
            if is_done {
                break;
            }
        }
    }
}

/// Shuts down with dropped guards, and with a holder that finishes meanwhile.
pub async fn releases_all_locks_at_shutdown(store: &dyn Store) {
    let (locks, others) = (store.connect().await, store.connect().await);
    let keys = (0..20).map(|number| format!("shutdown:{number}"));
    for key in keys.clone() {
        drop(locks.lock(key).ttl(SOON * 6).await.unwrap());
    }
    let held = locks.lock("shutdown:held").ttl(SOON * 6).await.unwrap();
    let holder = tokio::spawn(async move {
        sleep(ms(300)).await;
        held.release().await
    });
    locks.shutdown().await;
    for key in keys.chain(["shutdown:held".to_owned()]) {
        others.lock(key).await.unwrap().release().await.unwrap();
    }
    holder.await.unwrap().unwrap();
    let error = locks.lock("shutdown:0").await.unwrap_err();
    assert!(matches!(error, LockError::NotConfigured { .. }), "{error}");
}
