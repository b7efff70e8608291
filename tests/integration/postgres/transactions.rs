//! Transactions that rely on a lock in the same database.

use std::time::Instant;

use lock_runtime::store::StoreError;
use lock_runtime::{LockError, postgres};
use tokio::time::sleep;
use tracing::Level;

use super::{client, count, setup};
use crate::support::{
    AT_ONCE, Capture, LONG_TTL, PATIENCE, RENEWED_TTL, assert_fails, connect, ms, outlast_ttl,
    take_turn,
};

/// A holder that stands still keeps the next one out for as long as its transaction is open.
#[tokio::test]
async fn next_holder_waits_for_an_open_transaction() {
    let (server, locks) = setup().await;
    let (mut database, other) = (client(&server.url()).await, client(&server.url()).await);
    other.batch_execute("CREATE TABLE account (balance bigint)").await.unwrap();
    other.batch_execute("INSERT INTO account VALUES (100)").await.unwrap();

    let guard = locks.lock("account").ttl(ms(3_000)).renew(false).await.unwrap();
    let transaction = database.transaction().await.unwrap();
    postgres::hold(&transaction, &guard.lease()).await.unwrap();
    transaction.execute("UPDATE account SET balance = balance - 60", &[]).await.unwrap();
    let waiting = tokio::spawn({
        let request = locks.lock("account").wait(PATIENCE);
        async move { (request.await.unwrap(), Instant::now()) }
    });
    guard.lost().await;
    sleep(ms(1_300)).await; // the lease ends in the database, and the waiter polls
    assert!(!waiting.is_finished());
    // Other requests do not wait for the transaction.
    assert!(locks.lock("account").await.unwrap_err().is_busy());
    take_turn(locks.lock("other")).await;

    let before = Instant::now();
    transaction.commit().await.unwrap();
    let (next, granted) = waiting.await.unwrap();
    assert!(granted >= before, "two transactions overlap");
    assert!(granted - before < AT_ONCE, "{:?}", granted - before);
    assert_eq!(count(&other, "SELECT balance FROM account").await, 40);

    let late = database.transaction().await.unwrap();
    let error = postgres::hold(&late, &guard.lease()).await.unwrap_err();
    assert!(matches!(error, LockError::Lost { .. }), "{error}");
    let refused = late.execute("UPDATE account SET balance = balance - 60", &[]).await;
    refused.expect_err("the transaction has failed");
    drop(late);
    next.release().await.unwrap();
    assert_eq!(count(&other, "SELECT balance FROM account").await, 40);
}

#[tokio::test]
async fn renewals_and_releases_go_with_transactions() {
    let (server, locks) = setup().await;
    let mut database = client(&server.url()).await;
    let guard = locks.lock("k").ttl(RENEWED_TTL).await.unwrap();
    let transaction = database.transaction().await.unwrap();
    postgres::hold(&transaction, &guard.lease()).await.unwrap();
    outlast_ttl(&guard).await;
    // A holder that forgets to end its transaction gives the lock back when the transaction has ended.
    assert_fails(guard.release().await, "transaction that relies on the lease");
    transaction.rollback().await.unwrap();
    take_turn(locks.lock("k").wait(PATIENCE)).await;
    assert_eq!(count(&database, "SELECT count(*) FROM lock_runtime.lease").await, 0);
}

/// Eight tasks make ten transfers each, under leases that end too early.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_of_two_holders_never_overlap() {
    let (server, locks) = setup().await;
    let database = client(&server.url()).await;
    database.batch_execute("CREATE TABLE stock (left_over bigint)").await.unwrap();
    database.batch_execute("INSERT INTO stock VALUES (0)").await.unwrap();
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..8 {
        let (locks, url) = (locks.clone(), server.url());
        tasks.spawn(async move {
            let (mut database, mut sold) = (client(&url).await, 0);
            while sold < 10 {
                let request = locks.lock("stock").ttl(ms(500)).renew(false).wait(LONG_TTL);
                let lease = request.await.unwrap().lease(); // the guard is gone: the lock is released at once
                let transaction = database.transaction().await.unwrap();
                if postgres::hold(&transaction, &lease).await.is_ok() {
                    let row =
                        transaction.query_one("SELECT left_over FROM stock", &[]).await.unwrap();
                    sleep(ms(2)).await;
                    let next = row.get::<_, i64>(0) + 1;
                    transaction.execute("UPDATE stock SET left_over = $1", &[&next]).await.unwrap();
                    transaction.commit().await.unwrap();
                    sold += 1;
                }
            }
        });
    }
    tasks.join_all().await;
    assert_eq!(count(&database, "SELECT left_over FROM stock").await, 80);
}

#[tokio::test]
async fn names_the_transaction_that_keeps_a_lock() {
    let (server, locks) = setup().await;
    let (mut database, owner) = (client(&server.url()).await, client(&server.url()).await);
    let backend = count(&database, "SELECT pg_backend_pid()::bigint").await;
    let keeper = format!("an open transaction (backend {backend})");
    let guard = locks.lock("k").await.unwrap();
    let transaction = database.transaction().await.unwrap();
    postgres::hold(&transaction, &guard.lease()).await.unwrap();
    owner.batch_execute("UPDATE lock_runtime.lease SET expires_at = now()").await.unwrap();

    let holder = locks.inspect("k").await.unwrap().expect("the lock is not free").holder;
    assert_eq!((holder.kept_by.as_deref(), holder.expires_in), (Some(&*keeper), None));
    assert_eq!(locks.list("").await.unwrap(), [("k".into(), holder.clone())]);
    for error in [
        locks.lock("k").await.unwrap_err(),
        locks.lock("k").wait(ms(200)).await.unwrap_err(),
        locks.force_release("k", &holder.token).await.unwrap_err(),
    ] {
        assert!(error.is_busy() && error.to_string().contains(&keeper), "{error}");
    }
    transaction.commit().await.unwrap();
    assert_eq!(locks.holder("k").await.unwrap(), None);
}

#[tokio::test]
async fn keeps_all_keys_and_then_reports_the_lost_one() {
    let (server, locks) = setup().await;
    let (mut database, owner) = (client(&server.url()).await, client(&server.url()).await);
    let guard = locks.lock_all(["a", "b", "c"]).await.unwrap();
    let transaction = database.transaction().await.unwrap();
    postgres::hold(&transaction, &guard.lease()).await.unwrap();
    let expire = "UPDATE lock_runtime.lease SET expires_at = now() WHERE key <> 'a'";
    owner.batch_execute(expire).await.unwrap();
    for request in [locks.lock("b"), locks.lock("c").shared()] {
        let error = request.await.unwrap_err();
        assert!(error.is_busy() && error.to_string().contains("(backend "), "{error}");
    }
    transaction.commit().await.unwrap();

    let late = database.transaction().await.unwrap();
    let error = postgres::hold(&late, &guard.lease()).await.unwrap_err();
    assert!(matches!(&error, LockError::Lost { key, .. } if key.as_str() == "b"), "{error}");
}

#[tokio::test]
async fn refuses_a_lease_that_allows_other_holders() {
    let (server, locks) = setup().await;
    let mut database = client(&server.url()).await;
    let hot = locks.lock("c").wait_forever().hot();
    for request in [locks.lock("a").shared(), locks.lock("b").permits(2), hot] {
        let (guard, transaction) = (request.await.unwrap(), database.transaction().await.unwrap());
        let error = postgres::hold(&transaction, &guard.lease()).await.unwrap_err();
        assert!(matches!(error, LockError::InvalidOption { .. }), "{error}");
    }
}

#[tokio::test]
async fn refuses_a_lock_that_is_kept_elsewhere() {
    let Some(capture) = Capture::in_own_process().await else { return };
    let (server, locks) = setup().await;
    client(&server.url()).await.batch_execute("CREATE DATABASE other").await.unwrap();
    let in_memory = connect("memory://elsewhere").await;
    for (locks, database, place) in [
        (&in_memory, "postgres", "memory://"),
        (&in_memory, "other", "memory://"),
        (&locks, "other", "/postgres"),
    ] {
        let mut database =
            client(&format!("postgres://postgres@{}/{database}", server.addr())).await;
        let (guard, transaction) =
            (locks.lock("k").await.unwrap(), database.transaction().await.unwrap());
        let error = postgres::hold(&transaction, &guard.lease()).await.unwrap_err();
        assert!(matches!(error, LockError::InvalidOption { .. }), "{error}");
        assert!(error.to_string().contains(place), "{error}");
        let logged = capture.containing("the transaction cannot keep the lock").pop().unwrap();
        assert_eq!((logged.level, &logged.fields["error"]), (Level::WARN, &error.to_string()));
        guard.release().await.unwrap();
    }
}

#[tokio::test]
async fn refuses_a_read_only_transaction() {
    let (server, locks) = setup().await;
    let (guard, mut database) = (locks.lock("k").await.unwrap(), client(&server.url()).await);
    let transaction = database.build_transaction().read_only(true).start().await.unwrap();
    let error = postgres::hold(&transaction, &guard.lease()).await.unwrap_err();
    assert!(
        matches!(error, LockError::Unavailable { source: StoreError::Refused(_), .. }),
        "{error}"
    );
    assert!(error.to_string().contains("read-only"), "{error}");
}
