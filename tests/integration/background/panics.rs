//! Code of the application panics inside a background task.

use std::future::{pending, ready};
use std::io;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use harness::{Postgres, Sentinels, eventually, run};
use lock_runtime::store::{
    Acquired, Alarm, BoxFuture, Claim, Owned, Release, Renewal, Report, Store, StoreError,
};
use lock_runtime::{Holder, Key, LockManager};
use tracing::{Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};

use crate::postgres::{client, count};
use crate::support::{Capture, SHORTLY, ms, unprefixed, warm_up};

/// Panics without a backtrace, which takes long.
fn panic_quietly() -> ! {
    resume_unwind(Box::new("a bug in the application"))
}

/// Counts the calls of one method, of which the first panics.
#[derive(Debug, Default)]
struct Calls(AtomicUsize);

impl Calls {
    fn add(&self) {
        if self.0.fetch_add(1, Ordering::Relaxed) == 0 {
            panic_quietly();
        }
    }

    fn is_repeated(&self) -> bool {
        self.0.load(Ordering::Relaxed) > 1
    }
}

/// A store that grants every lock, and panics once in each method that runs in the background.
#[derive(Debug, Clone, Default)]
struct Buggy {
    starts: Arc<Calls>,
    probes: Arc<Calls>,
    renewals: Arc<Calls>,
    releases: Arc<Calls>,
}

type Reply<'a, T> = BoxFuture<'a, Result<T, StoreError>>;

impl Store for Buggy {
    fn name(&self) -> &'static str {
        "buggy://"
    }
    fn start(&self, _: Alarm) -> BoxFuture<'_, ()> {
        self.starts.add();
        Box::pin(pending())
    }
    fn probe<'a>(&'a self, _: &'a Alarm) -> BoxFuture<'a, ()> {
        Box::pin(async { self.probes.add() })
    }
    fn acquire<'a>(&'a self, _: &'a Claim) -> Reply<'a, Acquired> {
        let sent = std::time::Instant::now();
        Box::pin(ready(Ok(Acquired::Granted { sent, fence: None, contended: false })))
    }
    fn renew<'a>(&'a self, leases: &'a [Renewal], report: &'a Report<'a>) -> BoxFuture<'a, ()> {
        self.renewals.add();
        (0..leases.len()).for_each(|index| report(index, Ok(Owned::Yes)));
        Box::pin(ready(()))
    }
    fn release<'a>(&'a self, _: &'a Release) -> Reply<'a, Owned> {
        self.releases.add();
        Box::pin(ready(Ok(Owned::Yes)))
    }
    fn holder<'a>(&'a self, _: &'a Key) -> Reply<'a, Option<Holder>> {
        Box::pin(ready(Ok(None)))
    }
    fn keys<'a>(&'a self, _: &'a str) -> Reply<'a, Vec<Key>> {
        Box::pin(ready(Ok(Vec::new())))
    }
}

#[tokio::test]
async fn logs_and_repeats_each_task_of_a_store_that_panics() {
    let Some(capture) = Capture::in_own_process().await else { return };
    let store = Buggy::default();
    let locks = LockManager::builder().store(store.clone());

    let guard = locks.lock("k").ttl(ms(6_000)).await.unwrap();
    for (task, calls) in
        [("start", store.starts), ("probe", store.probes), ("renew", store.renewals)]
    {
        eventually(task, SHORTLY * 2, async || calls.is_repeated()).await;
    }
    drop((guard, locks.lock("other").await.unwrap()));
    eventually("release", SHORTLY, async || store.releases.is_repeated()).await;

    let events = capture.containing("a background task has panicked");
    let mut tasks: Vec<_> = events.iter().map(|event| &*event.fields["task"]).collect();
    tasks.sort_unstable();
    assert_eq!(tasks, ["probe", "release", "renewal", "store"]);
    for event in events {
        assert_eq!(
            (event.level, &*event.fields["panic"]),
            (Level::ERROR, "a bug in the application")
        );
    }
}

/// The listener for notifications asks for credentials inside its own task.
#[tokio::test]
async fn listens_to_postgres_although_a_callback_has_panicked() {
    const WATCHDOG: &str =
        "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'SELECT pg_backend_pid() --%'";
    const LISTENERS: &str = "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'LISTEN%'";
    let server = Postgres::start().await;
    let observer = client(&server.url()).await;
    let is_armed = Arc::new(AtomicBool::new(false));
    let armed = Arc::clone(&is_armed);
    let credentials = move || {
        if thread::current().name() == Some("lock-watchdog") && armed.swap(false, Ordering::SeqCst)
        {
            panic_quietly();
        }
        ready(Ok::<_, io::Error>(("postgres".to_owned(), String::new())))
    };
    let builder = unprefixed().timeout(SHORTLY).credentials(credentials);
    let locks = builder.connect(server.url()).await.unwrap();
    let _held = locks.lock("k").await.unwrap();
    eventually("the thread has connected", SHORTLY, async || count(&observer, WATCHDOG).await == 1)
        .await;

    is_armed.store(true, Ordering::SeqCst);
    tokio::spawn(locks.lock("k").wait_forever().into_future());

    eventually("the manager listens", SHORTLY * 2, async || count(&observer, LISTENERS).await == 1)
        .await;
    assert!(!is_armed.load(Ordering::SeqCst));
}

/// Panics at every warning and error on the manager's thread, also at the one about that panic.
struct Fragile(Arc<AtomicBool>);

impl<S: Subscriber> Layer<S> for Fragile {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        if thread::current().name() == Some("lock-watchdog")
            && *event.metadata().level() <= Level::WARN
        {
            self.0.store(true, Ordering::SeqCst);
            panic_quietly();
        }
    }
}

#[tokio::test]
async fn follows_sentinels_although_a_subscriber_has_panicked() {
    if !harness::in_own_process().await {
        return;
    }
    let has_panicked = Arc::new(AtomicBool::new(false));
    let subscriber = tracing_subscriber::registry().with(Fragile(Arc::clone(&has_panicked)));
    tracing::subscriber::set_global_default(subscriber).unwrap();
    let sentinels = Sentinels::start("orders").await;
    let sentinel = &sentinels.sentinels()[0];
    // The missing permission for `+try-failover` causes a warning.
    let create = "ACL SETUSER app on >secret resetchannels &+switch-master +@all";
    run(&mut sentinel.connection().await, create).await;
    let login = "sentinel_username=app&sentinel_password=secret";
    let url = format!("redis-sentinel://{}/orders?{login}", sentinel.addr());
    let running = unprefixed().timeout(SHORTLY).connect(url).await.unwrap();
    warm_up(&running).await;
    eventually("the subscriber panics", SHORTLY, async || has_panicked.load(Ordering::SeqCst))
        .await;

    sentinels.fail_over().await;

    let new = unprefixed().timeout(SHORTLY).connect(sentinels.url()).await.unwrap();
    let _held = new.lock("k").await.unwrap();
    // Sooner than the old master becomes a replica, and gets the lock that way.
    let has_followed = async || running.holder("k").await.is_ok_and(|holder| holder.is_some());
    eventually("the manager uses the new master", SHORTLY, has_followed).await;
}
