//! Guards that are dropped where a panic would abort the process.

use std::cell::RefCell;
use std::thread;
use std::time::Instant;

use lock_runtime::store::{
    Acquired, BoxFuture, Claim, Holder, Owned, Release, Renewal, Report, Store, StoreError,
};
use lock_runtime::{Key, LockGuard};
use redis::AsyncTypedCommands as _;
use tokio::time::{sleep, timeout};
use tracing::Subscriber;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};

use crate::support::{Capture, EXPIRING_TTL, SHORTLY, ms, setup, unprefixed, wait_until_absent};

/// A store that fails on release.
#[derive(Debug, Clone, Copy)]
enum Failing {
    Error,
    Panic,
    PanicLater,
}

impl Store for Failing {
    fn name(&self) -> &'static str {
        "failing"
    }

    fn acquire<'a>(&'a self, _: &'a Claim) -> BoxFuture<'a, Result<Acquired, StoreError>> {
        let granted = Acquired::Granted { sent: Instant::now(), fence: None, contended: false };
        Box::pin(async { Ok(granted) })
    }

    fn renew<'a>(&'a self, leases: &'a [Renewal], report: &'a Report<'a>) -> BoxFuture<'a, ()> {
        (0..leases.len()).for_each(|index| report(index, Ok(Owned::Yes)));
        Box::pin(async {})
    }

    fn release<'a>(&'a self, _: &'a Release) -> BoxFuture<'a, Result<Owned, StoreError>> {
        match self {
            Self::Error => Box::pin(async { Err(StoreError::Unknown("no reply".into())) }),
            Self::Panic => panic!("in a release"),
            Self::PanicLater => Box::pin(async { panic!("in a release") }),
        }
    }

    fn holder<'a>(&'a self, _: &'a Key) -> BoxFuture<'a, Result<Option<Holder>, StoreError>> {
        Box::pin(async { Ok(None) })
    }

    fn keys<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<Vec<Key>, StoreError>> {
        Box::pin(async { Ok(Vec::new()) })
    }
}

/// A second panic during unwinding would abort the process.
#[tokio::test]
async fn ignores_a_failed_release_during_unwinding() {
    if !harness::in_own_process().await {
        return;
    }
    for failing in [Failing::Error, Failing::Panic, Failing::PanicLater] {
        let locks = unprefixed().timeout(ms(50)).store(failing);
        for round in 0..3 {
            let request = locks.lock("k").ttl(EXPIRING_TTL);
            let body = tokio::spawn(async move {
                let _guard = request.await.unwrap();
                panic!("in the body {round}");
            });
            let panic = body.await.unwrap_err().into_panic();
            let text = panic.downcast_ref::<String>();
            assert_eq!(text, Some(&format!("in the body {round}")), "{failing:?}");
        }
        timeout(SHORTLY * 2, locks.shutdown_within(SHORTLY * 4)).await.expect("the shutdown ends");
    }
}

thread_local! {
    static KEPT: RefCell<Vec<LockGuard>> = RefCell::default();
}

/// A panic would abort the process there, too, and most thread-local state is already destroyed.
#[tokio::test]
async fn releases_a_guard_at_the_end_of_its_thread() {
    let Some(capture) = Capture::in_own_process().await else { return };
    let (_server, locks, mut redis) = setup().await;
    let lost = locks.lock("lost").ttl(EXPIRING_TTL).renew(false).await.unwrap();
    let taken = locks.lock("taken").await.unwrap();
    let held = locks.lock("held").await.unwrap();
    redis.del("taken").await.unwrap();
    sleep(EXPIRING_TTL).await;
    let ends = thread::spawn(|| KEPT.set(vec![lost, taken, held]));
    ends.join().unwrap();
    wait_until_absent(&mut redis, "held", SHORTLY).await;
    locks.shutdown_within(SHORTLY * 4).await;
    assert!(capture.has("lost", "lost"));
}

/// Panics when a lock is granted.
struct Fragile;

impl<S: Subscriber> Layer<S> for Fragile {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        assert!(event.fields().all(|field| field.name() != "token"), "a subscriber panics");
    }
}

#[tokio::test]
async fn leaves_no_lock_behind_when_a_subscriber_panics() {
    if !harness::in_own_process().await {
        return;
    }
    let (_server, locks, mut redis) = setup().await;
    tracing::subscriber::set_global_default(tracing_subscriber::registry().with(Fragile)).unwrap();
    assert!(tokio::spawn(locks.lock("k").into_future()).await.unwrap_err().is_panic());
    wait_until_absent(&mut redis, "k", SHORTLY).await;
}
