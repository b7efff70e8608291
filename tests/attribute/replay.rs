//! `replay`: a duplicate returns the first call's result.

use std::future::ready;

use lock_runtime::{LockError, key, redis_lock};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use super::support::{AppError, manager, server};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Payment {
    Paid { receipt: u64 },
    Declined,
}

type Charged = Result<Payment, AppError>;

#[redis_lock(
    key = "charge:<id>",
    ttl = "30s",
    wait = "30s",
    once = "1d",
    replay,
    on_cancel = "stop"
)]
async fn charge(id: u64, body: impl Future<Output = Charged>) -> Charged {
    body.await
}

async fn pay(id: u64, receipt: u64) -> Payment {
    charge(id, ready(Ok(Payment::Paid { receipt }))).await.unwrap()
}

#[redis_lock(key = "cached:<name>", ttl = "30s", once = "1d", replay, on_cancel = "stop")]
async fn cached<T: Serialize + DeserializeOwned>(name: &str, value: T) -> Result<T, LockError> {
    Ok(value)
}

#[redis_lock(key = key!("cached:<name>"), ttl = "30s", once = "1d", replay, done = Ok(ready(name.len()).await), on_cancel = "stop")]
async fn cached_or_length(name: &str) -> Result<usize, LockError> {
    Ok(0)
}

#[redis_lock(key = key!("cached:<name>"), ttl = "30s", once = "1d", done = Ok(false), on_cancel = "stop")]
async fn without_replay(name: &str) -> Result<bool, LockError> {
    Ok(true)
}

#[tokio::test]
async fn returns_the_first_result_to_all_duplicates() {
    server().await;
    let calls: JoinSet<_> = (0..30).map(|receipt| pay(1, receipt)).collect();
    let results = calls.join_all().await;
    assert_eq!(results, vec![pay(1, 99).await; 30]);
    assert_eq!(pay(2, 99).await, Payment::Paid { receipt: 99 });
}

#[tokio::test]
async fn replays_a_decline_but_not_an_error() {
    server().await;
    assert!(matches!(charge(3, ready(Err(AppError::Empty))).await, Err(AppError::Empty)));
    assert_eq!(charge(3, ready(Ok(Payment::Declined))).await.unwrap(), Payment::Declined);
    assert_eq!(pay(3, 1).await, Payment::Declined);
}

#[tokio::test]
async fn runs_again_after_forget() {
    let locks = manager().await;
    assert_eq!(cached("entry", 1).await.unwrap(), 1);
    assert!(locks.forget("cached:entry").await.unwrap());
    assert_eq!(cached("entry", 2).await.unwrap(), 2);
    assert_eq!(cached("entry", 3).await.unwrap(), 2);
}

#[tokio::test]
async fn never_runs_again_for_a_record_without_a_usable_value() {
    server().await;
    assert!(without_replay("old").await.unwrap());
    assert_eq!(cached("changed", "secret".to_owned()).await.unwrap(), "secret");
    assert!(cached("nan", Some(f64::NAN)).await.unwrap().unwrap().is_nan());
    for name in ["old", "changed", "nan"] {
        let error = cached(name, Some(1.0)).await.unwrap_err();
        assert!(error.is_done() && !format!("{error:?}").contains("secret"), "{error}");
        assert_eq!(cached_or_length(name).await.unwrap(), name.len());
        assert!(!without_replay(name).await.unwrap());
    }
}

#[tokio::test]
async fn works_in_a_trait_with_or_else_and_a_lease() {
    #[async_trait::async_trait]
    trait Quote {
        async fn quote(&self, id: u64) -> Result<u64, String>;
    }

    struct Broker;

    #[async_trait::async_trait]
    impl Quote for Broker {
        #[redis_lock(
            key = "quote:<id>", ttl = "30s", once = "1d", replay, lease = held,
            or_else = |error| Err(error.to_string()), on_cancel = "stop",
        )]
        async fn quote(&self, id: u64) -> Result<u64, String> {
            Ok(held.fence().get() + id)
        }
    }

    server().await;
    assert_eq!(Broker.quote(1).await.unwrap(), Broker.quote(1).await.unwrap());
}
