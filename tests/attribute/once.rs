//! `once` and `done`: no second run after a success.

use std::future::{pending, ready};
use std::time::Duration;

use lock_runtime::{LockError, LockManager, Outcome, redis_lock};
use tokio::select;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use super::support::{AppError, Shop, manager, server, work};

// With `once`, a key without a placeholder has to be a constant.
const RECEIPT: &str = "receipt";
const OUTCOME: &str = "outcome";
const FOREIGN: &str = "foreign";

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

type Delivery = Result<&'static str, AppError>;

#[redis_lock(key = "event:<id>", ttl = "30s", wait = "30s", once = "3d", done = Ok("duplicate"), on_cancel = "stop")]
async fn deliver(id: u64, body: impl Future<Output = Delivery>) -> Delivery {
    body.await
}

async fn succeed(id: u64) -> &'static str {
    deliver(id, ready(Ok("ran"))).await.unwrap()
}

#[tokio::test]
async fn runs_one_of_many_deliveries() {
    let locks = manager().await;
    let deliveries: JoinSet<_> = (0..30).map(|_| succeed(1)).collect();
    assert_eq!(deliveries.join_all().await.iter().filter(|reply| **reply == "ran").count(), 1);
    assert_eq!(succeed(1).await, "duplicate");
    let left = locks.record("event:1").await.unwrap().unwrap();
    assert!(left.abs_diff(3 * DAY) < DAY / 24, "{left:?}");
}

#[tokio::test]
async fn runs_again_after_an_error_a_panic_and_a_cancellation() {
    server().await;
    assert!(matches!(deliver(2, ready(Err(AppError::Empty))).await, Err(AppError::Empty)));
    assert!(tokio::spawn(deliver(2, async { panic!("boom") })).await.unwrap_err().is_panic());
    let (begin, running) = oneshot::channel();
    let endless = async {
        begin.send(()).unwrap();
        pending().await
    };
    select! {
        reply = deliver(2, endless) => panic!("{reply:?}"),
        _ = running => {}
    }
    assert_eq!([succeed(2).await, succeed(2).await], ["ran", "duplicate"]);
}

#[tokio::test]
async fn records_a_success_whose_caller_leaves_at_once() {
    server().await;
    let (end, ended) = oneshot::channel();
    let body = async {
        end.send(()).unwrap();
        Ok("ran")
    };
    select! {
        biased;
        _ = ended => {}
        reply = deliver(3, body) => panic!("not dropped before the release: {reply:?}"),
    }
    assert_eq!(succeed(3).await, "duplicate");
}

#[tokio::test]
async fn keeps_the_error_done_of_another_lock() {
    let locks = manager().await;
    succeed(4).await;
    let inner = async { Err(locks.lock("event:4").once(DAY).await.unwrap_err().into()) };
    assert!(matches!(deliver(5, inner).await, Err(AppError::Lock(error)) if error.is_done()));
}

#[redis_lock(key = "hang", ttl = "30s", max_hold = "200ms", wait = "30s", once = DAY, done = Ok(()), on_cancel = "stop")]
async fn hang() -> Result<(), LockError> {
    pending().await
}

#[tokio::test(start_paused = true)]
async fn runs_again_after_a_body_was_stopped() {
    let locks = LockManager::in_memory();
    assert!(locks.scope(hang()).await.unwrap_err().is_lost());
    assert!(locks.scope(hang()).await.unwrap_err().is_lost());
}

#[redis_lock(key = RECEIPT, ttl = "30s", once = DAY, done = work(text.parse()?).await, on_cancel = "stop")]
async fn receipt(text: String) -> Result<u64, AppError> {
    drop(text);
    Ok(0)
}

#[tokio::test]
async fn evaluates_done_with_the_parameters_of_a_duplicate() {
    server().await;
    assert_eq!(receipt("not evaluated".into()).await.unwrap(), 0);
    assert_eq!(receipt("7".into()).await.unwrap(), 7);
    assert!(matches!(receipt("x".into()).await, Err(AppError::Parse(_))));
}

#[derive(Debug, PartialEq)]
enum Job {
    Ran,
    Failed,
    Skipped,
}

impl Outcome for Job {
    fn failed(_: LockError) -> Self {
        Self::Failed
    }

    fn is_failure(&self) -> bool {
        *self == Self::Failed
    }
}

#[redis_lock(key = OUTCOME, ttl = "30s", wait = "30s", once = "1h", done = Job::Skipped, on_cancel = "stop")]
async fn job(outcome: Job) -> Job {
    outcome
}

#[tokio::test]
async fn asks_an_outcome_whether_it_has_failed() {
    server().await;
    assert_eq!(job(Job::Failed).await, Job::Failed);
    assert_eq!(job(Job::Ran).await, Job::Ran);
    assert_eq!(job(Job::Ran).await, Job::Skipped);
}

#[redis_lock(key = FOREIGN, ttl = "30s", once = "1h", done = Err("done"), or_else = |_| Err("busy"), on_cancel = "stop")]
async fn foreign<T>(result: Result<T, &'static str>) -> Result<T, &'static str> {
    result
}

#[tokio::test]
async fn keeps_done_apart_from_or_else() {
    let guard = manager().await.lock("foreign").await.unwrap();
    assert_eq!(foreign(Ok(1)).await, Err("busy"));
    guard.release().await.unwrap();
    assert_eq!(foreign::<u8>(Err("failed")).await, Err("failed"));
    assert_eq!(foreign(Ok(1)).await, Ok(1));
    assert_eq!(foreign(Ok(1)).await, Err("done"));
}

#[async_trait::async_trait]
trait Open {
    async fn open(&self) -> Result<u64, AppError>;
}

#[async_trait::async_trait]
impl Open for Shop {
    #[redis_lock(key = "opening", ttl = "30s", once = "1h", done = Ok(work(self.base).await? + 1), lease = lease, on_cancel = "stop")]
    async fn open(&self) -> Result<u64, AppError> {
        assert_eq!(Some(lease.fence()), lease.try_fence());
        Ok(self.base)
    }
}

#[tokio::test]
async fn works_in_an_async_trait_and_with_a_lease() {
    server().await;
    let shop: &dyn Open = &Shop { base: 7 };
    assert_eq!([shop.open().await.unwrap(), shop.open().await.unwrap()], [7, 8]);
}
