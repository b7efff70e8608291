//! The end of a manager, and what ends its thread.

use std::future::pending;
use std::panic::resume_unwind;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use harness::Mode;
use lock_runtime::{LockError, LossCause};
use redis::AsyncTypedCommands as _;
use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tracing::Subscriber;
use tracing::span::Id;
use tracing_subscriber::layer::{Context as LayerContext, Layer, SubscriberExt as _};

use crate::support::{
    AT_ONCE, LONG, RENEWED_TTL, SHORTLY, drop_at, ms, next_renewal, setup, setup_with_proxy,
    unprefixed, wait_for_waiters, wait_until_absent,
};

/// The limit of a shutdown that has to stop holders. Its last tenth has to be enough for that on a busy machine.
const TO_STOP: Duration = Duration::from_secs(15);

#[tokio::test]
async fn waits_for_holders() {
    let (_server, locks, mut redis) = setup().await;
    let guard = locks.lock("k").await.unwrap();
    let work = tokio::spawn(async move {
        sleep(ms(400)).await;
        guard.release().await
    });
    let began = Instant::now();
    locks.shutdown_within(SHORTLY * 4).await;
    let waited = began.elapsed();
    assert!((ms(390)..SHORTLY).contains(&waited), "{waited:?}");
    assert!(!redis.exists("k").await.unwrap());
    work.await.unwrap().unwrap();
}

#[tokio::test]
async fn stops_holders_that_do_not_finish() {
    let (_server, locks, mut redis) = setup().await;
    let guard = locks.lock("k").await.unwrap();
    let body = tokio::spawn(async move { guard.run(pending::<()>()).await });
    locks.shutdown_within(TO_STOP).await;
    assert!(!redis.exists("k").await.unwrap());
    let error = body.await.unwrap().unwrap_err();
    assert!(matches!(error, LockError::Lost { cause: LossCause::ShutDown, .. }), "{error}");
}

/// The body blocks its thread, so it notices late that it has to stop.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn starts_no_other_holder_before_one_has_stopped() {
    let (server, locks, _) = setup().await;
    let others = unprefixed().connect(server.url()).await.unwrap();
    let guard = locks.lock("k").await.unwrap();
    let is_working = Arc::new(AtomicBool::new(false));
    let working = Arc::clone(&is_working);
    let body = tokio::spawn(async move {
        let work = async {
            loop {
                working.store(true, Ordering::SeqCst);
                thread::sleep(ms(50));
                working.store(false, Ordering::SeqCst);
                tokio::task::yield_now().await;
            }
        };
        guard.run(work).await
    });
    let next = tokio::spawn(others.lock("k").wait(LONG).into_future());
    locks.shutdown_within(TO_STOP).await;
    let next = next.await.unwrap().unwrap();
    assert!(!is_working.load(Ordering::SeqCst), "two hold the lock");
    next.release().await.unwrap();
    assert!(body.await.unwrap().unwrap_err().is_lost());
}

#[tokio::test]
async fn keeps_the_lock_of_a_blocked_body_beyond_the_limit() {
    let (_server, locks, mut redis) = setup().await;
    let guard = locks.lock("k").await.unwrap();
    let ((report, begun), (unblock, blocked)) = (oneshot::channel(), mpsc::channel::<()>());
    let body = thread::spawn(move || {
        block_on(guard.run(async {
            report.send(()).unwrap();
            blocked.recv().unwrap();
        }))
    });
    begun.await.unwrap();

    timeout(SHORTLY, locks.shutdown_within(ms(500))).await.unwrap();
    assert!(redis.exists("k").await.unwrap());

    unblock.send(()).unwrap();
    assert!(body.join().unwrap().unwrap_err().is_lost());
    wait_until_absent(&mut redis, "k", SHORTLY).await;
}

#[tokio::test]
async fn returns_at_the_limit_while_the_store_is_silent() {
    let (server, _, mut redis) = setup().await;
    let locks = unprefixed().timeout(SHORTLY * 4).connect(server.url()).await.unwrap();
    let guard = locks.lock("k").await.unwrap();
    let body = tokio::spawn(async move { guard.run(pending::<()>()).await });
    server.pause();

    timeout(SHORTLY, locks.shutdown_within(ms(500))).await.unwrap();

    assert!(body.await.unwrap().unwrap_err().is_lost());
    server.resume();
    wait_until_absent(&mut redis, "k", SHORTLY).await;
}

#[tokio::test]
async fn leaves_no_lock_of_a_request_in_flight() {
    let (_server, proxy, locks, mut redis) = setup_with_proxy(LONG).await;
    proxy.to_client(Mode::Hold);
    let sent = proxy.until_sent("flying");
    let request = tokio::spawn(locks.lock("flying").into_future());
    sent.await;
    let reply = async { proxy.to_client(Mode::Delay(ms(300))) };
    tokio::join!(biased; locks.shutdown_within(SHORTLY * 4), reply);
    assert!(!redis.exists("flying").await.unwrap());
    let error = request.await.unwrap().unwrap_err();
    assert!(error.to_string().contains("shut down"), "{error}");
}

#[tokio::test]
async fn ends_waiting_requests() {
    let (server, locks, mut redis) = setup().await;
    let others = unprefixed().connect(server.url()).await.unwrap();
    let guard = others.lock("k").await.unwrap();
    let waiting = tokio::spawn(locks.lock("k").wait_forever().into_future());
    wait_for_waiters(&mut redis, "k", 1).await;
    let began = Instant::now();
    locks.shutdown_within(SHORTLY * 4).await;
    assert!(began.elapsed() < AT_ONCE, "{:?}", began.elapsed());
    assert!(waiting.await.unwrap().is_err());
    guard.release().await.unwrap();
    wait_until_absent(&mut redis, "k", SHORTLY).await;
}

#[tokio::test]
async fn does_not_wait_long_for_a_request_that_is_not_polled() {
    let (server, locks, mut redis) = setup().await;
    let others = unprefixed().connect(server.url()).await.unwrap();
    let guard = others.lock("k").await.unwrap();
    let mut waiting = pin!(locks.lock("k").wait_forever().into_future());
    drop_at(waiting.as_mut(), wait_for_waiters(&mut redis, "k", 1)).await;
    let began = Instant::now();
    locks.shutdown_within(SHORTLY * 4).await;
    assert!(began.elapsed() < SHORTLY, "{:?}", began.elapsed());
    assert!(waiting.await.is_err());
    guard.release().await.unwrap();
}

/// Awaits a future without a runtime.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    struct Unpark(Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut future = pin!(future);
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => thread::park(),
        }
    }
}

#[test]
fn works_outside_a_runtime() {
    let runtime = Runtime::new().unwrap();
    let (_server, locks, mut redis) = runtime.block_on(setup());
    let guard = runtime.block_on(locks.lock("k").into_future()).unwrap();
    let body = runtime.spawn(async move { guard.run(pending::<()>()).await });
    block_on(locks.shutdown_within(TO_STOP));
    assert!(runtime.block_on(body).unwrap().unwrap_err().is_lost());
    assert!(!runtime.block_on(redis.exists("k")).unwrap());
}

/// Panics when a lock is renewed or lost, and when the thread of the manager enters the span of a hold.
struct Fragile;

impl<S: Subscriber> Layer<S> for Fragile {
    fn on_event(&self, event: &tracing::Event<'_>, _: LayerContext<'_, S>) {
        if event.fields().any(|field| ["cause", "margin"].contains(&field.name())) {
            resume_unwind(Box::new("a subscriber panics")); // without a backtrace, which takes long
        }
    }

    fn on_enter(&self, _: &Id, _: LayerContext<'_, S>) {
        if thread::current().name() == Some("lock-watchdog") {
            resume_unwind(Box::new("a subscriber panics"));
        }
    }
}

#[tokio::test]
async fn renews_every_lock_although_a_subscriber_panics() {
    if !harness::in_own_process().await {
        return;
    }
    let (_server, locks, _) = setup().await;
    tracing::subscriber::set_global_default(tracing_subscriber::registry().with(Fragile)).unwrap();
    let held =
        join_all((0..500).map(|i| locks.lock(format!("k{i}")).ttl(RENEWED_TTL).into_future()));
    let held: Vec<_> = held.await.into_iter().map(Result::unwrap).collect();
    let limited = locks.lock("limited").max_hold(ms(200)).await.unwrap();
    for _ in 0..2 {
        join_all(held.iter().map(async |guard| next_renewal(&guard.lease()).await)).await;
    }
    assert!(limited.is_lost());
    for released in join_all(held.into_iter().map(async |guard| guard.release().await)).await {
        released.unwrap();
    }
}

#[tokio::test]
async fn stops_every_holder_although_a_subscriber_panics() {
    if !harness::in_own_process().await {
        return;
    }
    let (_server, locks, mut redis) = setup().await;
    tracing::subscriber::set_global_default(tracing_subscriber::registry().with(Fragile)).unwrap();
    let mut bodies = Vec::new();
    for key in ["a", "b", "c"] {
        let guard = locks.lock(key).await.unwrap();
        bodies.push(async move { guard.run(pending::<()>()).await });
    }
    let (results, ()) = tokio::join!(join_all(bodies), locks.shutdown_within(TO_STOP));
    assert!(results.iter().all(Result::is_err));
    assert!(!redis.exists(&["a", "b", "c"]).await.unwrap());
}
