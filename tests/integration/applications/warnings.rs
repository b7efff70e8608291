//! Warnings about mistakes that compile, and what jobs and leaders log.

use std::fmt::{Debug, Write as _};
use std::mem;
use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use actix_web::http::StatusCode as ActixStatus;
use actix_web::{HttpResponse, Responder, web};
use axum::http::StatusCode;
use axum::response::{Html, IntoResponse, Response};
use lock_runtime::testing::TestStore;
use lock_runtime::{LockError, LockManager, redis_lock};
use tokio::time::sleep;
use tracing::field::Field;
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

/// Calls a handler with this return type and body twice, and returns the warnings.
macro_rules! warnings_of {
    ($output:ty { $body:expr }) => {{
        #[redis_lock(key = "hook", ttl = "30s", once = "1h", done = $body)]
        async fn handler() -> Result<$output, LockError> {
            $body
        }

        for _ in 0..2 {
            let locks = LockManager::in_memory();
            assert!(locks.scope(handler()).await.is_ok());
            assert!(locks.record("hook").await.unwrap().is_some());
        }
        take_warnings()
    }};
}

#[tokio::test]
async fn warns_once_about_a_status_that_it_cannot_read() {
    struct Receipt;
    impl IntoResponse for Receipt {
        fn into_response(self) -> Response {
            StatusCode::BAD_GATEWAY.into_response()
        }
    }
    fn reply() -> impl Responder {
        ("text", ActixStatus::BAD_GATEWAY)
    }

    if !records_warnings().await {
        return;
    }
    for (warnings, name) in [
        (warnings_of!(Receipt { Ok(Receipt) }), "Receipt"),
        (warnings_of!(impl Responder { Ok(reply()) }), "StatusCode"),
        (warnings_of!(impl Responder { Ok(HttpResponse::BadGateway()) }), "HttpResponseBuilder"),
        (warnings_of!(Result < (Receipt,), StatusCode > { Ok(Ok((Receipt,))) }), "Receipt,)"),
    ] {
        let [warning] = warnings.try_into().expect(name);
        assert!(warning.contains("cannot read the status") && warning.contains(name), "{warning}");
    }
    for warnings in [
        warnings_of!(() { Ok(()) }),
        warnings_of!(u64 { Ok(7) }),
        warnings_of!(String { Ok(String::new()) }),
        warnings_of!(Option<String> { Ok(None) }),
        warnings_of!(Html<&'static str> { Ok(Html("text")) }),
        warnings_of!(impl Responder { Ok(web::Json(7)) }),
        warnings_of!(impl IntoResponse { Ok(([("a", "b")], "text")) }),
    ] {
        assert_eq!(warnings, [""; 0]);
    }
}

#[tokio::test]
async fn warns_about_a_response_of_a_generic_function() {
    #[redis_lock(key = "hook", ttl = "30s", once = "1h", done = Ok(output))]
    async fn handle<R>(output: R) -> Result<R, LockError> {
        Ok(output)
    }
    async fn warnings<R>(output: R) -> usize {
        assert!(LockManager::in_memory().scope(handle(output)).await.is_ok());
        take_warnings().iter().filter(|it| it.contains("cannot read the status")).count()
    }

    if !records_warnings().await {
        return;
    }
    assert_eq!(warnings(StatusCode::BAD_GATEWAY.into_response()).await, 1);
    assert_eq!(warnings((StatusCode::BAD_GATEWAY, "text")).await, 1);
    assert_eq!(warnings(HttpResponse::BadGateway().finish()).await, 1);
    assert_eq!(warnings(("text", ActixStatus::BAD_GATEWAY)).await, 1);
    assert_eq!(warnings(Duration::ZERO).await, 0);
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
async fn warns_of_a_leader_that_returns_and_of_two_jobs_with_one_key() {
    if !records_warnings().await {
        return;
    }
    let locks = LockManager::in_memory();
    locks.lead("outbox", async |_| Ok::<_, LockError>(())).await.unwrap();
    let year = Duration::from_secs(365 * 24 * 3_600);
    let job = |key| locks.job(key).every(year, async |_| Ok::<_, LockError>(()));
    let jobs = futures_util::future::join_all(["sync", "report", "sync"].map(job));
    assert!(futures_util::FutureExt::now_or_never(jobs).is_none());
    let [leader, job] = &take_warnings()[..] else { panic!("not two warnings") };
    assert!(
        leader.contains("no longer stands for election") && leader.contains("outbox"),
        "{leader}"
    );
    assert!(job.contains("two jobs have the same key") && job.contains("key=sync"), "{job}");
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
