//! Warnings about mistakes that compile, and what jobs and leaders log.

use std::fmt::{Debug, Write as _};
use std::mem;
use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use lock_runtime::testing::TestStore;
use lock_runtime::{LockError, LockManager, RunToEnd, key, redis_lock};
use tokio::runtime::Builder;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tower::{Layer as _, ServiceExt as _, service_fn};
use tracing::field::Field;
use tracing::instrument::WithSubscriber as _;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::{Context, SubscriberExt as _};

/// The fields of each warning, as text.
static WARNINGS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Records the events of these levels.
struct Recorder(&'static [Level]);

impl<S: Subscriber> Layer<S> for Recorder {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        if self.0.contains(event.metadata().level()) {
            let mut text = String::new();
            event.record(&mut |name: &Field, value: &dyn Debug| {
                write!(text, "{name}={value:?} ").unwrap();
            });
            WARNINGS.lock().unwrap().push(text);
        }
    }
}

/// Returns whether this is the process that records warnings. Otherwise, it runs the test in such a process.
async fn records_warnings() -> bool {
    records(&[Level::WARN]).await
}

async fn records(levels: &'static [Level]) -> bool {
    if !harness::in_own_process().await {
        return false;
    }
    tracing::subscriber::set_global_default(tracing_subscriber::registry().with(Recorder(levels)))
        .unwrap();
    true
}

fn take_warnings() -> Vec<String> {
    mem::take(&mut WARNINGS.lock().unwrap())
}

#[tokio::test]
async fn names_the_held_keys_for_a_fence_of_another_key() {
    if !records_warnings().await {
        return;
    }
    let locks = LockManager::in_memory();
    let guard = locks.lock_all(["account:1", "account:2"]).fenced().await.unwrap();
    assert!(guard.fence_of("account:2").is_some());
    assert_eq!(take_warnings(), [""; 0]);

    assert_eq!(guard.lease().fence_of("account:<from>"), None);
    let [warning] = take_warnings().try_into().unwrap();
    for part in ["account:<from>", "account:1", "account:2", "key!("] {
        assert!(warning.contains(part), "{warning}");
    }
}

#[tokio::test]
async fn warns_of_what_a_dropped_caller_leaves_undone() {
    #[redis_lock(key = "pay:<id>", ttl = "30s", wait = "5s", once = "1h", done = Ok(()), on_cancel = "stop")]
    async fn pay(id: u64) -> anyhow::Result<()> {
        work(true).await
    }
    #[redis_lock(key = "token", ttl = "30s", on_loss = "finish", on_cancel = "stop")]
    async fn refresh() -> anyhow::Result<()> {
        work(true).await
    }
    #[redis_lock(key = "report", ttl = "30s")]
    async fn report() -> anyhow::Result<()> {
        work(true).await
    }
    #[redis_lock(key = "book:<succeeds>", ttl = "30s", on_cancel = "finish")]
    async fn book(succeeds: bool) -> anyhow::Result<()> {
        work(succeeds).await
    }
    async fn work(succeeds: bool) -> anyhow::Result<()> {
        sleep(Duration::from_secs(2)).await;
        anyhow::ensure!(succeeds);
        Ok(())
    }
    async fn hang_up(locks: &LockManager, call: impl Future) -> Vec<String> {
        assert!(timeout(Duration::from_secs(1), locks.scope(call)).await.is_err());
        sleep(Duration::from_secs(2)).await;
        take_warnings()
    }

    if !records_warnings().await {
        return;
    }
    tokio::time::pause();
    let locks = LockManager::in_memory();
    locks.scope(pay(1)).await.unwrap();
    locks.scope(book(false)).await.unwrap_err();
    let _other = locks.lock("pay:2").await.unwrap();
    assert_eq!(hang_up(&locks, pay(2)).await, [""; 0], "it has not begun");
    assert_eq!(hang_up(&locks, report()).await, [""; 0]);
    assert_eq!(hang_up(&locks, book(true)).await, [""; 0]);

    for warnings in [hang_up(&locks, pay(3)).await, hang_up(&locks, refresh()).await] {
        let [warning] = warnings.try_into().unwrap();
        assert!(
            warning.contains("`on_cancel = \"finish\"`") && warning.contains("`RunToEnd`"),
            "{warning}"
        );
    }
    assert_eq!(hang_up(&locks, pay(4)).await, [""; 0], "one in a minute for each template");
    let [warning] = hang_up(&locks, book(false)).await.try_into().unwrap();
    assert!(
        warning.contains("has failed after its caller") && warning.contains("book:…"),
        "{warning}"
    );
}

#[tokio::test]
async fn logs_one_line_for_a_short_outage_of_many_locks() {
    if !records_warnings().await {
        return;
    }
    tokio::time::pause();
    let store = TestStore::new();
    let guard = store.manager().lock_all((0..200).map(|key| key.to_string())).await.unwrap();
    for _ in 0..2 {
        sleep(Duration::from_secs(5)).await;
        store.disconnect();
        sleep(Duration::from_secs(5)).await;
        store.reconnect();
    }
    guard.release().await.unwrap();
    let [warning] = take_warnings().try_into().unwrap();
    assert!(warning.contains("a routine renewal has failed"), "{warning}");
}

#[tokio::test]
async fn names_current_when_only_the_attribute_has_a_manager() {
    #[redis_lock(key = "price", ttl = "30s", manager = locks)]
    async fn change(locks: &LockManager) -> Result<bool, LockError> {
        LockManager::current()?.forget("price").await
    }

    // In that process, no other test has installed a manager.
    if !records_warnings().await {
        return;
    }
    let error = change(&LockManager::in_memory()).await.unwrap_err().to_string();
    assert!(error.contains("`LockManager::current`") && error.contains("directly"), "{error}");
}

#[tokio::test]
async fn warns_of_a_leader_that_returns() {
    if !records_warnings().await {
        return;
    }
    let locks = LockManager::in_memory();
    locks.lead("outbox", async |_| Ok::<_, LockError>(())).await.unwrap();
    let [leader] = take_warnings().try_into().unwrap();
    assert!(
        leader.contains("no longer stands for election") && leader.contains("outbox"),
        "{leader}"
    );
}

#[tokio::test]
async fn masks_the_values_of_a_template_in_logs_and_errors() {
    if !records_warnings().await {
        return;
    }
    let store = lock_runtime::testing::TestStore::new();
    let (locks, shop, address) = (store.manager(), 7, "grace@example.org");
    let key = key!("login:<shop>:<address>");
    let guard = locks.lock(&key).await.unwrap();
    store.take_away(&key);
    let error = guard.run(std::future::pending::<()>()).await.unwrap_err();
    assert_eq!(error.key().unwrap().to_string(), "login:7:grace@example.org");

    // The lock of a job's run is derived from its key.
    let job = locks.job(key!("digest:<shop>:<address>")).catch_up(Duration::from_secs(60));
    let lose = async |run: lock_runtime::tasks::Run| {
        let due = run.due().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
        store.take_away(format!("digest:7:{address}:{due}"));
        std::future::pending::<Result<(), LockError>>().await
    };
    let (report, mut reports) = tokio::sync::mpsc::unbounded_channel();
    let job = job.on_failure(move |_, failure| report.send(failure.to_string()).unwrap());
    let failure = tokio::select! {
        _ = job.at([SystemTime::now()], lose) => panic!("the job has ended"),
        failure = reports.recv() => failure.unwrap(),
    };

    let mut texts = take_warnings();
    assert!(texts.len() >= 2, "{texts:?}");
    texts.extend([error.to_string(), format!("{error:?}"), failure]);
    for text in texts {
        assert!(text.contains(":7:….org") && !text.contains("grace"), "{text}");
    }
    lock_runtime::show_keys();
    assert!(error.to_string().contains("login:7:grace@example.org"), "{error}");
}

#[tokio::test]
async fn logs_the_changes_of_a_leader_and_a_job_but_no_retry() {
    if !records(&[Level::INFO, Level::WARN]).await {
        return;
    }
    tokio::time::pause();
    let (store, half_a_minute) = (TestStore::new(), Duration::from_secs(30));
    sleep(half_a_minute).await;
    let locks = store.manager();
    let job =
        locks.job("sync").at([SystemTime::now() + half_a_minute * 2], async |_| anyhow::Ok(()));
    job.await.unwrap();
    let leader =
        tokio::spawn(locks.lead("outbox", |_| std::future::pending::<anyhow::Result<()>>()));
    sleep(half_a_minute).await;
    store.disconnect();
    sleep(half_a_minute).await;
    store.reconnect();
    sleep(half_a_minute).await;
    leader.abort();
    leader.await.unwrap_err();

    let events = take_warnings();
    let messages =
        events.iter().filter_map(|it| it.split_once(" key=")?.0.strip_prefix("message="));
    let expected = [
        "the run has succeeded",
        "this instance has become the leader",
        "renewal failed, will be retried",
        "lost",
        "this instance has stepped down",
        "this instance does not lead",
        "release failed, the lock will expire",
        "this instance has become the leader",
        "this instance has stepped down",
    ];
    assert_eq!(messages.collect::<Vec<_>>(), expected);
}

#[redis_lock(key = "detached", ttl = "30s", on_cancel = "finish")]
async fn detached(time: Duration) -> Result<(), LockError> {
    sleep(time).await;
    tracing::warn!("from the body");
    Ok(())
}

/// Calls [`detached`] under `RunToEnd`, so that it passes through two tasks.
async fn call_in_two_tasks() {
    let locks = LockManager::in_memory();
    let service = RunToEnd::new(&locks).layer(service_fn(detached));
    locks.scope(service.oneshot(Duration::ZERO)).await.unwrap();
}

#[tokio::test]
async fn names_the_shutdown_if_the_runtime_ends_under_a_body() {
    if !records_warnings().await {
        return;
    }
    let hang_up =
        async { timeout(Duration::from_millis(10), detached(Duration::MAX)).await.is_err() };
    let run = || {
        let runtime =
            Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        runtime.block_on(async { LockManager::in_memory().scope(hang_up).await })
    };
    assert!(spawn_blocking(run).await.unwrap());
    let [warning] = take_warnings().try_into().unwrap();
    assert!(warning.contains("`shutdown_within`") && !warning.contains("finish"), "{warning}");
}

#[tokio::test(start_paused = true)]
async fn names_a_body_that_an_outer_lock_has_stopped() {
    if !records_warnings().await {
        return;
    }
    let locks = LockManager::in_memory();
    let guard = locks.lock("order").max_hold(Duration::from_secs(5)).await.unwrap();
    locks.scope(guard.run(detached(Duration::from_secs(60)))).await.unwrap_err();
    sleep(Duration::from_secs(1)).await;
    let mut warnings = take_warnings();
    warnings.retain(|it| it.contains("key=detached"));
    let [warning] = warnings.try_into().unwrap();
    assert!(warning.contains("stopped half way") && warning.contains("\"order\""), "{warning}");
}

#[tokio::test(start_paused = true)]
async fn names_the_one_cause_of_a_skipped_run() {
    if !records_warnings().await {
        return;
    }
    let minute = Duration::from_secs(60);
    let assert_skipped = |cause: &str| {
        let warnings = take_warnings();
        let last = warnings.iter().rfind(|it| it.contains("the job has")).expect(cause);
        assert!(last.contains("has skipped a run") && last.contains(cause), "{warnings:?}");
    };
    let fail = async |_| Err("no database");
    let (store, past) = (TestStore::new(), SystemTime::now() - minute * 10);
    let job = |key| store.manager().job(key);

    job("late").catch_up(minute).at([past], fail).await.unwrap();
    assert_skipped("no `catch_up` covers the delay");

    for _ in 0..2 {
        job("failed").catch_up(minute * 60).at([past], fail).await.unwrap();
    }
    assert_skipped("write `repeat_failed_runs()`");

    let hang = async |_| std::future::pending::<Result<(), &str>>().await;
    timeout(minute * 3, job("slow").every(minute, hang)).await.unwrap_err();
    assert_skipped("an earlier run was still going on");

    let _held = store.manager().lock("queued").await.unwrap();
    timeout(minute, job("queued").catch_up(minute * 60).at([past], fail)).await.unwrap_err();
    assert_skipped("shut down or dropped");

    store.disconnect();
    job("cut off").catch_up(minute * 11).at([past], fail).await.unwrap();
    assert_skipped("the store could not be used");
}

#[tokio::test]
async fn keeps_the_subscriber_of_the_caller() {
    if harness::in_own_process().await {
        let subscriber = tracing_subscriber::registry().with(Recorder(&[Level::WARN]));
        call_in_two_tasks().with_subscriber(subscriber).await;
        assert_eq!(take_warnings(), ["message=from the body "]);
    }
}

/// `tracing` passes its events on to the `log` crate only as long as no subscriber has ever been set.
#[tokio::test]
async fn sets_no_subscriber_in_a_program_without_one() {
    if harness::in_own_process().await {
        call_in_two_tasks().await;
        assert!(!tracing::dispatcher::has_been_set());
    }
}
