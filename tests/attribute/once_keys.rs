//! A key that lacks its value is refused. All such calls would share one lock, and with `once`, one record.

use std::fmt::Debug;
use std::time::{Duration, SystemTime};

use lock_runtime::{Key, LockError, LockManager, key, redis_lock};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const UNFILLED: &str = "pay:<id>";

#[track_caller]
fn assert_invalid(result: Result<impl Debug, LockError>, way_out: &str) {
    let error = result.unwrap_err();
    assert!(matches!(error, LockError::InvalidKey { .. }), "{error}");
    assert!(error.to_string().contains(way_out), "{error}");
}

#[tokio::test]
async fn refuses_an_unfilled_placeholder_in_a_str() {
    #[redis_lock(key = UNFILLED, ttl = "30s", once = "1d", done = Ok(0), on_cancel = "stop")]
    async fn pay(id: u64) -> Result<u64, LockError> {
        Ok(id)
    }

    #[redis_lock(
        key = match id { 0 => "trial:<id>", _ => if is_live { UNFILLED } else { "test:<id>" } },
        ttl = "30s", once = "1d", done = Ok(0), on_cancel = "stop",
    )]
    async fn choose(id: u64, is_live: bool) -> Result<u64, LockError> {
        Ok(id)
    }

    let locks = LockManager::builder().key_prefix("<app>:").connect("memory://").await.unwrap();
    assert_invalid(locks.scope(pay(7)).await, "key!(");
    assert_invalid(locks.scope(choose(7, true)).await, "key!(");
    assert_invalid(locks.lock(UNFILLED).await, "Key::from(");
    assert_invalid(locks.lock_all(["a", UNFILLED]).await, "Key::from(");
    assert_invalid(locks.lock_all(&["a", UNFILLED][..]).await, "Key::from(");
    for request in [
        locks.lock_all([UNFILLED.to_owned()]),
        locks.lock("pay").once(DAY),
        locks.lock(UNFILLED.to_owned()).once(DAY),
        locks.lock(Key::from(UNFILLED)).once(DAY),
    ] {
        request.await.unwrap().release().await.unwrap();
    }
}

#[tokio::test]
async fn refuses_any_placeholder_in_a_const() {
    const BOTH: [&str; 2] = ["a", UNFILLED];
    #[redis_lock(key = UNFILLED, ttl = "30s")]
    async fn one() -> Result<(), LockError> {
        Ok(())
    }
    #[redis_lock(keys = BOTH, ttl = "30s")]
    async fn several() -> Result<(), LockError> {
        Ok(())
    }
    fn template() -> &'static str {
        UNFILLED
    }
    #[redis_lock(key = template(), ttl = "30s")]
    async fn returned(order: u64) -> Result<u64, LockError> {
        Ok(order)
    }

    let locks = LockManager::in_memory();
    assert_invalid(locks.scope(returned(7)).await, "key!(");
    assert_invalid(locks.lead(UNFILLED, async |_| Ok::<_, LockError>(())).await, "key!(");
    assert_invalid(locks.scope(one()).await, "key!(");
    assert_invalid(locks.scope(several()).await, "key!(");
}

#[tokio::test]
async fn refuses_only_the_name_of_a_parameter_in_another_expression() {
    struct Event(&'static str);
    impl Event {
        fn key(&self) -> &str {
            self.0
        }
        #[redis_lock(key = self.key(), ttl = "30s", once = "1d", done = Ok(()), on_cancel = "stop")]
        async fn apply(&self, _order: u64) -> Result<(), LockError> {
            Ok(())
        }
    }
    #[redis_lock(key = UNFILLED.to_owned(), ttl = "30s")]
    async fn copied(id: u64) -> Result<u64, LockError> {
        Ok(id)
    }
    #[redis_lock(key = Key::from(UNFILLED), ttl = "30s")]
    async fn meant(id: u64) -> Result<u64, LockError> {
        Ok(id)
    }
    #[redis_lock(keys = names.iter().copied(), ttl = "30s")]
    async fn listed(names: &[&str]) -> Result<(), LockError> {
        Ok(())
    }

    let locks = LockManager::in_memory();
    assert_invalid(locks.scope(copied(7)).await, "key!(");
    assert_invalid(locks.scope(Event("pay:<self.id>").apply(7)).await, "key!(");
    assert_invalid(locks.scope(Event("pay:<order:04>").apply(7)).await, "key!(");
    assert_invalid(locks.scope(listed(&["<names>"])).await, "key!(");
    locks.scope(meant(7)).await.unwrap();
    locks.scope(Event("<b>").apply(7)).await.unwrap();
    locks.scope(listed(&["<b>"])).await.unwrap();
}

#[tokio::test]
async fn takes_the_text_of_a_client_as_it_is() {
    #[redis_lock(key = key!("webhook:<id>"), ttl = "30s", once = "1d", done = Ok(false), on_cancel = "stop")]
    async fn filled(id: &str) -> Result<bool, LockError> {
        Ok(true)
    }
    #[redis_lock(key = id, ttl = "30s", once = "1d", done = Ok(false), on_cancel = "stop")]
    async fn passed(id: &str) -> Result<bool, LockError> {
        Ok(true)
    }

    let locks = LockManager::in_memory();
    for is_first in [true, false] {
        assert_eq!(locks.scope(filled("<b>")).await.unwrap(), is_first);
        assert_eq!(locks.scope(passed("<b>")).await.unwrap(), is_first);
    }
}

#[tokio::test]
async fn refuses_each_missing_value() {
    #[redis_lock(key = "pay:<tenant>:<id>:charge", ttl = "30s", once = "1d", done = Ok(()), on_cancel = "stop")]
    async fn pay(tenant: &str, id: &str) -> Result<(), LockError> {
        Ok(())
    }

    let locks = LockManager::in_memory();
    for id in ["null", "None", "undefined", r#""""#, r#"Some("")"#, "Null", r#"String("")"#] {
        assert_invalid(locks.scope(pay("acme", id)).await, "as fixed text");
        assert_invalid(locks.scope(pay(id, "7")).await, "as fixed text");

        let key = key!("pay:<id>");
        assert_invalid(locks.lock(&key).once(DAY).await, "as fixed text");
        locks.lock(&key).await.unwrap().release().await.unwrap();
    }
    let meant = locks.lock(key!("pay:null")).once(DAY).await.unwrap();
    meant.mark_done();
    meant.release().await.unwrap();
    let id = "null";
    assert!(locks.forget(key!("pay:<id>")).await.unwrap());
    locks.scope(pay("acme", "nullable")).await.unwrap();
}

#[tokio::test]
async fn refuses_only_an_unfilled_placeholder_in_a_job() {
    let (locks, tenant) = (LockManager::in_memory(), "null");
    for (job, is_valid) in [(locks.job(UNFILLED), false), (locks.job(key!("sync:<tenant>")), true)]
    {
        let mut has_run = false;
        let work = async |_| {
            has_run = true;
            Ok::<_, LockError>(())
        };
        let ended = job.catch_up(DAY / 24).at([SystemTime::now()], work).await;
        assert_eq!(matches!(ended, Err(LockError::InvalidKey { .. })), !is_valid, "{ended:?}");
        assert_eq!(has_run, is_valid);
    }
}

#[tokio::test]
async fn shares_a_record_through_the_key_macro() {
    #[redis_lock(key = "shared:<id>", ttl = "5s", once = "1h", done = Ok(false), on_cancel = "stop")]
    async fn first(id: u64) -> Result<bool, LockError> {
        Ok(true)
    }
    #[redis_lock(key = lock_runtime::key!("shared:<id>"), ttl = "5s", once = "1h", done = Ok(false), on_cancel = "stop")]
    async fn second(id: u64) -> Result<bool, LockError> {
        Ok(true)
    }

    let locks = LockManager::in_memory();
    assert!(locks.scope(first(7)).await.unwrap());
    assert!(!locks.scope(second(7)).await.unwrap());
}

#[tokio::test]
async fn accepts_one_template_under_opposite_cfgs() {
    #[cfg(unix)]
    #[redis_lock(key = "system:<id>", ttl = "5s", once = "1h", done = Ok(false), on_cancel = "stop")]
    async fn by_system(id: u64) -> Result<bool, LockError> {
        Ok(true)
    }
    #[redis_lock(key = "system:<id>", ttl = "5s", once = "1h", done = Ok(false), on_cancel = "stop")]
    #[cfg(not(unix))]
    async fn by_system(id: u64) -> Result<bool, LockError> {
        Ok(true)
    }

    assert!(LockManager::in_memory().scope(by_system(7)).await.unwrap());
}
