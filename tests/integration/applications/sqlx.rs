//! Transactions of sqlx that rely on a lease.

use harness::Postgres;
use lock_runtime::{LockError, LockManager, postgres, redis_lock};
use sqlx::PgPool;

type Error = Box<dyn std::error::Error + Send + Sync>;

async fn setup() -> (Postgres, LockManager, PgPool) {
    let server = Postgres::start().await;
    let locks = LockManager::connect(server.url()).await.unwrap();
    let pool = PgPool::connect(&server.url()).await.unwrap();
    sqlx::query("CREATE TABLE account AS SELECT 100 AS balance").execute(&pool).await.unwrap();
    (server, locks, pool)
}

#[redis_lock(key = "account", ttl = "30s", lease = lease, manager = locks)]
async fn withdraw(locks: &LockManager, pool: &PgPool, amount: i32) -> Result<i32, Error> {
    let mut transaction = pool.begin().await?;
    postgres::hold_sqlx!(&mut transaction, &lease).await?;
    let change = sqlx::query_scalar("UPDATE account SET balance = balance - $1 RETURNING balance");
    let balance = change.bind(amount).fetch_one(&mut *transaction).await?;
    transaction.commit().await?;
    Ok(balance)
}

#[tokio::test]
async fn commits_in_a_locked_function_on_another_task() {
    let (_server, locks, pool) = setup().await;
    let balance = tokio::spawn(async move { withdraw(&locks, &pool, 60).await });
    assert_eq!(balance.await.unwrap().unwrap(), 40);
}

/// The call has no `wait`, so it fails if the transaction before it still keeps the lock.
#[tokio::test]
async fn serves_one_caller_again_and_again() {
    let (_server, locks, pool) = setup().await;
    for balance in (50..100).rev() {
        assert_eq!(withdraw(&locks, &pool, 1).await.unwrap(), balance);
    }
}

#[tokio::test]
async fn keeps_all_keys_and_then_reports_the_lost_one() {
    let (_server, locks, pool) = setup().await;
    let guard = locks.lock_all(["a", "b"]).await.unwrap();
    let mut transaction = pool.begin().await.unwrap();
    postgres::hold_sqlx!(&mut transaction, &guard.lease()).await.unwrap();
    let expire = "UPDATE lock_runtime.lease SET expires_at = now() WHERE key = 'b'";
    sqlx::query(expire).execute(&pool).await.unwrap();
    assert!(locks.lock("b").await.unwrap_err().is_busy());
    transaction.commit().await.unwrap();

    let mut late = pool.begin().await.unwrap();
    let error = postgres::hold_sqlx!(&mut late, &guard.lease()).await.unwrap_err();
    assert!(matches!(&error, LockError::Lost { key, .. } if key.as_str() == "b"), "{error}");
    let change = sqlx::query("UPDATE account SET balance = 0");
    change.execute(&mut *late).await.expect_err("the transaction has failed");
}

#[tokio::test]
async fn reports_other_errors_as_unavailable() {
    let (_server, locks, pool) = setup().await;
    let guard = locks.lock("k").await.unwrap();
    let mut transaction = pool.begin().await.unwrap();
    sqlx::query("SELECT 1 / 0").execute(&mut *transaction).await.unwrap_err();
    let error = postgres::hold_sqlx!(&mut transaction, &guard.lease()).await.unwrap_err();
    assert!(error.is_unavailable(), "{error}");
}

/// A transaction pooler would pass it on to another client.
#[tokio::test]
async fn leaves_no_prepared_statement() {
    let (_server, locks, pool) = setup().await;
    let guard = locks.lock("k").await.unwrap();
    let mut transaction = pool.begin().await.unwrap();
    postgres::hold_sqlx!(&mut transaction, &guard.lease()).await.unwrap();
    let prepared = sqlx::query("SELECT FROM pg_prepared_statements WHERE statement = $1");
    assert!(prepared.bind(postgres::HOLD).fetch_all(&mut *transaction).await.unwrap().is_empty());
}

#[tokio::test]
async fn commits_a_record_and_a_result_with_the_transaction() {
    let (_server, locks, pool) = setup().await;
    let once = |key| locks.lock(key).once(harness::LONG_TTL);
    let (plain, replayed) =
        (once("plain").await.unwrap(), once("replayed").replay().await.unwrap());
    for commits in [false, true] {
        let mut transaction = pool.begin().await.unwrap();
        postgres::mark_done_sqlx!(&mut transaction, &plain.lease()).await.unwrap();
        postgres::mark_done_with_sqlx!(&mut transaction, &replayed.lease(), &7).await.unwrap();
        if commits { transaction.commit().await } else { transaction.rollback().await }.unwrap();
        assert_eq!(locks.records("").await.unwrap().len(), if commits { 2 } else { 0 });
    }
    assert_eq!(once("replayed").replay().await.unwrap_err().replayed(), Some(7));
}

#[tokio::test]
async fn refuses_to_repeat_a_transaction_that_has_committed() {
    let (_server, locks, pool) = setup().await;
    let guard = locks.lock("k").once(harness::LONG_TTL).replay().await.unwrap();
    for is_first in [true, false] {
        let mut transaction = pool.begin().await.unwrap();
        let change = sqlx::query("UPDATE account SET balance = balance - 1");
        change.execute(&mut *transaction).await.unwrap();
        let marked = postgres::mark_done_with_sqlx!(&mut transaction, &guard.lease(), &7).await;
        let is_refused = |error: LockError| error.to_string().contains("repeat the whole call");
        assert_eq!(marked.map_err(is_refused), if is_first { Ok(()) } else { Err(true) });
        transaction.commit().await.unwrap();
    }
    let balance = sqlx::query_scalar::<_, i32>("SELECT balance FROM account");
    assert_eq!(balance.fetch_one(&pool).await.unwrap(), 99);
}
