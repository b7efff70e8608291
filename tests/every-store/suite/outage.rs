//! Servers that do not reply.

use std::future::{IntoFuture as _, pending};
use std::time::Instant;

use lock_runtime::{LockError, LossCause};

use crate::{SHORT, SOON, Store, TIMEOUT};

/// Requests fail within a bounded time, holders stop at their deadline, and afterwards all works as before.
pub async fn survives_an_outage(store: &dyn Store) {
    let locks = store.connect().await;
    let guard = locks.lock("outage").ttl(SHORT).wait(SOON).await.unwrap();
    let began = Instant::now();
    store.pause();
    let other = locks.lock("outage:other").into_future();
    let (stopped, refused, checked) =
        tokio::join!(guard.run(pending::<()>()), other, locks.check());
    let stopped = stopped.unwrap_err();
    assert!(matches!(stopped, LockError::Lost { cause: LossCause::Expired, .. }), "{stopped}");
    assert!(refused.as_ref().is_err_and(LockError::is_unavailable), "{refused:?}");
    assert!(checked.as_ref().is_err_and(LockError::is_unavailable), "{checked:?}");
    // Three timeouts are right. A request that took the silence for a burst would wait for thirty.
    assert!(began.elapsed() < TIMEOUT * 10, "{:?}", began.elapsed());
    store.resume();
    for key in ["outage", "outage:other"] {
        locks.lock(key).wait(SOON * 3).await.unwrap().release().await.unwrap();
    }
}
