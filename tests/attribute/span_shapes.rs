//! Each shape of function with `#[tracing::instrument]`, in both orders: which events lie in its span.

use std::fmt::Debug;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use async_trait::async_trait;
use lock_runtime::{LockError, LockManager, redis_lock};
use tracing::instrument;

use super::spans::Journal;
use super::support::{server, tick};

type Paid = Result<u64, LockError>;
type Call = Pin<Box<dyn Future<Output = Paid>>>;

/// Logs after an await, where a span around the mere creation of the future has ended.
async fn charge() -> Paid {
    tick().await;
    tracing::info!("paid");
    Ok(7)
}

/// Returns what a call logs inside the span `pay{id=7}`.
async fn in_span<T>(locks: &LockManager, call: impl Future<Output = T>) -> Vec<String> {
    server().await; // Installs the journal.
    Journal::take_in("pay{id=7}");
    locks.scope(call).await;
    Journal::take_in("pay{id=7}")
}

/// Puts the attributes on each shape, and expects these events in the span, with a free lock and with a busy one.
///
/// `$id` comes from the caller, whose `fields(…)` could not see a parameter that this macro names.
macro_rules! shapes {
    ($module:ident, $id:ident, $(#[$($attribute:tt)*])*, $free:expr, $busy:expr) => {
        mod $module {
            use super::*;

            $(#[$($attribute)*])*
            async fn function($id: u64) -> Paid { charge().await }
            $(#[$($attribute)*])*
            async fn generic<T: Send>(($id, _): (u64, T), _other: impl Send) -> Paid { charge().await }
            $(#[$($attribute)*])*
            fn boxed($id: u64) -> Pin<Box<dyn Future<Output = Paid> + Send>> {
                Box::pin(async move { charge().await })
            }

            struct Service;
            impl Service {
                $(#[$($attribute)*])*
                async fn borrowed(&mut self, $id: u64) -> Paid { charge().await }
                $(#[$($attribute)*])*
                async fn owned(self: Arc<Self>, $id: u64) -> Paid { charge().await }
            }

            trait Native {
                $(#[$($attribute)*])*
                async fn provided(&self, $id: u64) -> Paid { charge().await }
                async fn required(&self, $id: u64) -> Paid;
            }
            impl Native for Service {
                $(#[$($attribute)*])*
                async fn required(&self, $id: u64) -> Paid { charge().await }
            }

            #[async_trait]
            trait Dynamic {
                $(#[$($attribute)*])*
                async fn provided(&self, $id: u64) -> Paid { charge().await }
                async fn required(&mut self, $id: u64) -> Paid;
            }
            #[async_trait]
            impl Dynamic for Service {
                $(#[$($attribute)*])*
                async fn required(&mut self, $id: u64) -> Paid { charge().await }
            }

            #[async_trait(?Send)]
            trait Local {
                $(#[$($attribute)*])*
                async fn provided(&self, $id: u64) -> Paid { charge().await }
            }
            impl Local for Service {}

            #[tokio::test]
            async fn logs_in_the_span_with_each_shape() {
                let shapes: [(&str, fn() -> Call); 10] = [
                    ("function", || Box::pin(function(7))),
                    ("generic", || Box::pin(generic((7, ()), ()))),
                    ("boxed", || boxed(7)),
                    ("&mut self", || Box::pin(async { Service.borrowed(7).await })),
                    ("Arc<Self>", || Box::pin(Arc::new(Service).owned(7))),
                    ("trait", || Box::pin(Native::provided(&Service, 7))),
                    ("impl", || Box::pin(Native::required(&Service, 7))),
                    ("async_trait, trait", || Dynamic::provided(&Service, 7)),
                    ("async_trait, impl", || Box::pin(async { Dynamic::required(&mut Service, 7).await })),
                    ("async_trait(?Send)", || Local::provided(&Service, 7)),
                ];
                for (shape, call) in shapes {
                    assert_events(shape, call, &$free, &$busy).await;
                }
            }
        }
    };
}

async fn assert_events(shape: &str, call: fn() -> Call, free: &[&str], busy: &[&str]) {
    assert_eq!(in_span(&LockManager::in_memory(), call()).await, free, "{shape}");
    let locks = LockManager::in_memory();
    let _held = locks.lock("pay:7").await.unwrap();
    assert_eq!(in_span(&locks, call()).await, busy, "{shape}, busy");
}

shapes! {
    above, id,
    #[instrument(name = "pay", skip_all, fields(id = id))]
    #[redis_lock(key = "pay:<id>", ttl = "1h")],
    ["paid"], []
}

shapes! {
    below, id,
    #[redis_lock(key = "pay:<id>", ttl = "1h")]
    #[instrument(name = "pay", skip_all, fields(id = id))],
    ["acquired", "paid", "released"], ["busy"]
}

shapes! {
    result_above, id,
    #[instrument(name = "pay", skip_all, fields(id = id), ret, err)]
    #[redis_lock(key = lock_runtime::key!("pay:<id>"), ttl = "1h", once = "1d", done = Ok(0), on_cancel = "stop")],
    ["paid", "return"], []
}

shapes! {
    result_below, id,
    #[redis_lock(key = lock_runtime::key!("pay:<id>"), ttl = "1h", once = "1d", done = Ok(0), on_cancel = "stop")]
    #[instrument(name = "pay", skip_all, fields(id = id), ret, err)],
    ["acquired", "paid", "released", "return"], ["busy", "error"]
}

shapes! {
    between_two_locks, id,
    #[redis_lock(key = lock_runtime::key!("pay:<id>"), ttl = "1h", once = "1d", replay, or_else = Err, on_cancel = "stop")]
    #[instrument(name = "pay", skip_all, fields(id = id), err)]
    #[redis_lock(keys = ["outer:<id>"], ttl = "1h", lease = _held)],
    ["acquired", "paid", "released"], ["busy", "error"]
}

#[instrument(name = "pay", err)]
#[redis_lock(key = "pay:<id>", ttl = "1h")]
async fn opaque_above(id: u64) -> Result<impl Debug, LockError> {
    charge().await
}
#[redis_lock(key = "pay:<id>", ttl = "1h")]
#[instrument(name = "pay", err)]
async fn opaque_below(id: u64) -> Result<impl Debug, LockError> {
    charge().await
}

#[async_trait]
trait Notify {
    #[instrument(name = "pay", skip(self))]
    #[redis_lock(key = "pay:<id>", ttl = "1h", or_else = drop)]
    async fn unit_above(&self, id: u64) {
        charge().await.unwrap();
    }
    #[redis_lock(key = "pay:<id>", ttl = "1h", or_else = drop)]
    #[instrument(name = "pay", skip(self))]
    async fn unit_below(&self, id: u64) {
        charge().await.unwrap();
    }
}
impl Notify for () {}

#[tokio::test]
async fn logs_in_the_span_with_other_return_types() {
    let locks = LockManager::in_memory();
    assert_eq!(in_span(&locks, opaque_above(7)).await, ["paid"]);
    assert_eq!(in_span(&locks, opaque_below(7)).await, ["acquired", "paid", "released"]);
    assert_eq!(in_span(&locks, ().unit_above(7)).await, ["paid"]);
    assert_eq!(in_span(&locks, ().unit_below(7)).await, ["acquired", "paid", "released"]);
}

#[redis_lock(key = "pay:<id>", ttl = "1h")]
#[instrument]
fn records_a_reference(id: u64, note: &str) -> Pin<Box<dyn Future<Output = Paid>>> {
    Box::pin(charge())
}
#[redis_lock(key = "pay:<id>", ttl = "1h")]
#[instrument]
fn records_the_name_of_an_option(id: u64, ttl: &str) -> Pin<Box<dyn Future<Output = Paid>>> {
    Box::pin(charge())
}
#[redis_lock(key = "pay:<id>", ttl = "1h")]
#[instrument]
fn records_a_request(id: u64, request: &str) -> Pin<Box<dyn Future<Output = Paid>>> {
    Box::pin(charge())
}
#[allow(clippy::needless_pass_by_value, reason = "an owned `Rc` is the subject")]
#[redis_lock(key = "pay:<id>", ttl = "1h")]
#[instrument(skip_all, fields(%note))]
fn records_an_rc(id: u64, note: Rc<str>) -> Pin<Box<dyn Future<Output = Paid> + Send>> {
    Box::pin(charge())
}
#[redis_lock(key = "pay:7", ttl = "1h")]
#[instrument(name = "pay", skip(_note))]
fn skips_a_reference(id: u64, _note: &str) -> Pin<Box<dyn Future<Output = Paid>>> {
    Box::pin(charge())
}

#[tokio::test]
async fn keeps_an_unused_parameter_out_of_a_future_that_cannot_hold_it() {
    let locks = LockManager::in_memory();
    assert_eq!(locks.scope(records_a_reference(7, "gift")).await.unwrap(), 7);
    assert_eq!(locks.scope(records_the_name_of_an_option(7, "1h")).await.unwrap(), 7);
    assert_eq!(locks.scope(records_a_request(7, "gift")).await.unwrap(), 7);
    assert_eq!(locks.scope(records_an_rc(7, "gift".into())).await.unwrap(), 7);
    let events = in_span(&locks, skips_a_reference(7, "gift")).await;
    assert_eq!(events, ["acquired", "paid", "released"]);
}

#[redis_lock(key = "pay:7", ttl = "1h")]
#[instrument(name = "pay")]
fn ends_a_range(id: &u64) -> Pin<Box<dyn Future<Output = Paid> + '_>> {
    Box::pin(async move {
        assert!((&0..id).contains(&&3));
        charge().await
    })
}

#[tokio::test]
async fn keeps_the_span_with_a_parameter_at_the_end_of_a_range() {
    let events = in_span(&LockManager::in_memory(), ends_a_range(&7)).await;
    assert_eq!(events, ["acquired", "paid", "released"]);
}
