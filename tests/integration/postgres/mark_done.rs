//! Records of `once` that commit with the application's transaction.

use futures_util::future::join_all;
use harness::{PgBouncer, Proxy};
use lock_runtime::{LockError, LockManager, LockRequest, postgres, redis_lock};
use tokio_postgres::{Client, IsolationLevel};

use super::{APP, client, count, prepare, run_once, setup, until, url_as, url_through};
use crate::support::{LONG_TTL, PATIENCE, RENEWED_TTL, assert_fails, connect, next_renewal};

type Error = Box<dyn std::error::Error + Send + Sync>;

const BOOKINGS: &str = "SELECT count(*) FROM booking";
const LEVELS: [IsolationLevel; 3] =
    [IsolationLevel::ReadCommitted, IsolationLevel::RepeatableRead, IsolationLevel::Serializable];
const TABLE: &str = "CREATE TABLE booking (id bigint); GRANT ALL ON booking TO PUBLIC";

fn once(locks: &LockManager, key: &str) -> LockRequest {
    locks.lock(key).once(LONG_TTL)
}

#[redis_lock(key = "transfer:<id>", ttl = "30s", once = "7d", done = Ok(()), on_cancel = "stop", lease = lease, manager = locks)]
async fn book(
    locks: &LockManager,
    database: &mut Client,
    id: i64,
    commits: bool,
    result: Result<(), Error>,
) -> Result<(), Error> {
    let transaction = database.transaction().await?;
    postgres::mark_done(&transaction, &lease).await?;
    transaction.execute("INSERT INTO booking VALUES ($1)", &[&id]).await?;
    if commits {
        transaction.commit().await?;
    }
    result
}

#[tokio::test]
async fn records_only_after_a_commit() {
    let (server, locks) = setup().await;
    let mut database = client(&server.url()).await;
    database.batch_execute(TABLE).await.unwrap();
    for (id, (commits, succeeds)) in
        (0..).zip([(true, true), (true, false), (false, true), (false, false)])
    {
        let result = if succeeds { Ok(()) } else { Err("failed".into()) };
        assert_eq!(book(&locks, &mut database, id, commits, result).await.is_ok(), succeeds);
        let record = locks.record(format!("transfer:{id}")).await.unwrap();
        assert_eq!(record.is_some(), commits, "{commits} {succeeds}");
        assert!(record.is_none_or(|left| left > LONG_TTL * 24 * 6), "{record:?}");
    }
    book(&locks, &mut database, 1, true, Ok(())).await.unwrap();
    assert_eq!(count(&database, BOOKINGS).await, 2);
    book(&locks, &mut database, 2, true, Ok(())).await.unwrap();
    assert_eq!(count(&database, BOOKINGS).await, 3);
}

/// PostgreSQL replies to the `COMMIT` of a failed transaction with a rollback, and without an error.
#[tokio::test]
async fn records_nothing_after_a_statement_that_has_failed() {
    let (server, locks) = setup().await;
    let mut database = client(&server.url()).await;
    let guard = once(&locks, "k").await.unwrap();
    let transaction = database.transaction().await.unwrap();
    postgres::mark_done(&transaction, &guard.lease()).await.unwrap();
    transaction.batch_execute("SELECT 1 / 0").await.unwrap_err();
    transaction.commit().await.unwrap();
    guard.mark_done();
    guard.release().await.unwrap();
    assert_eq!(locks.record("k").await.unwrap(), None);
}

/// The first transaction ends while the second waits for it, as when its `COMMIT` is still on its way. The second ignores
/// its error, and commits all the same.
#[tokio::test]
async fn books_once_if_the_body_repeats_its_transaction() {
    let (server, owner) = prepare(&[postgres::SCHEMA, APP, TABLE]).await;
    let url = url_as(&server, "app");
    let (locks, mut first, mut second) =
        (connect(&url).await, client(&url).await, client(&url).await);
    for (level, commits) in LEVELS.into_iter().flat_map(|level| [(level, true), (level, false)]) {
        owner.batch_execute("TRUNCATE booking").await.unwrap();
        let key = format!("{level:?}:{commits}");
        let guard = once(&locks, &key).await.unwrap();
        let lease = guard.lease();
        let earlier = first.build_transaction().isolation_level(level).start().await.unwrap();
        postgres::mark_done(&earlier, &lease).await.unwrap();
        earlier.batch_execute("INSERT INTO booking VALUES (1)").await.unwrap();
        let end_earlier = async {
            until(&owner, "SELECT count(*) FROM pg_locks WHERE NOT granted", 1).await;
            if commits { earlier.commit().await } else { earlier.rollback().await }.unwrap();
        };
        let mut repeat = async || {
            let again = second.build_transaction().isolation_level(level).start().await.unwrap();
            again.batch_execute("INSERT INTO booking VALUES (2)").await.unwrap();
            let marked = postgres::mark_done(&again, &lease).await;
            again.commit().await.unwrap();
            marked
        };

        let (marked, ()) = tokio::join!(repeat(), end_earlier);

        assert_eq!(
            marked.map_err(|error| error.is_unavailable()),
            if commits { Err(true) } else { Ok(()) },
            "{key}"
        );
        assert_fails(repeat().await, "repeat the whole call");
        guard.release().await.unwrap();
        assert_eq!(count(&owner, BOOKINGS).await, 1, "{key}");
        assert!(once(&locks, &key).await.unwrap_err().is_done(), "{key}");
    }
}

#[tokio::test]
async fn leaves_the_work_to_a_retry_after_two_calls_in_one_transaction() {
    let (server, locks) = setup().await;
    let mut database = client(&server.url()).await;
    let guard = once(&locks, "k").await.unwrap();
    let transaction = database.transaction().await.unwrap();
    postgres::mark_done(&transaction, &guard.lease()).await.unwrap();
    let error = postgres::mark_done(&transaction, &guard.lease()).await.unwrap_err();
    assert!(error.is_unavailable(), "{error}");
    transaction.rollback().await.unwrap();
    guard.release().await.unwrap();
    once(&locks, "k").await.unwrap().release().await.unwrap();
}

/// The holder's manager is cut off before the commit, so it writes nothing more, as after a crash.
#[tokio::test]
async fn replays_the_result_of_a_holder_that_dies_after_its_commit() {
    for level in LEVELS {
        let (server, _) = prepare(&[postgres::SCHEMA, APP, TABLE]).await;
        let pooler =
            PgBouncer::start_with_logins(&server, &["postgres"], &[("app", "secret")]).await;
        let proxy = Proxy::start(server.addr());
        let (dying, next) =
            (connect(url_through(&proxy)).await, connect(url_as(&server, "app")).await);
        let mut database =
            client(&format!("postgres://app:secret@{}/postgres", pooler.addr())).await;
        let guard = once(&dying, "k").ttl(RENEWED_TTL * 2).replay().await.unwrap();
        let transaction =
            database.build_transaction().isolation_level(level).start().await.unwrap();
        transaction.batch_execute("INSERT INTO booking VALUES (1)").await.unwrap();
        // The row of the lease is now newer than the transaction's snapshot.
        next_renewal(&guard.lease()).await;
        postgres::mark_done_with(&transaction, &guard.lease(), "receipt 7").await.unwrap();
        assert!(once(&next, "k").replay().await.unwrap_err().is_busy(), "{level:?}");

        proxy.refuse();
        proxy.cut();
        transaction.commit().await.unwrap();

        let duplicate = once(&next, "k").replay().await.unwrap_err();
        assert_eq!(duplicate.replayed(), Some("receipt 7".to_owned()), "{level:?}");
    }
}

#[tokio::test]
async fn lets_transactions_of_other_keys_commit_side_by_side() {
    let (server, locks) = setup().await;
    for level in LEVELS {
        let mut databases = [client(&server.url()).await, client(&server.url()).await];
        let mut open = Vec::new();
        for (number, database) in databases.iter_mut().enumerate() {
            let guard = once(&locks, &format!("{level:?}:{number}")).await.unwrap();
            let transaction =
                database.build_transaction().isolation_level(level).start().await.unwrap();
            postgres::mark_done(&transaction, &guard.lease()).await.unwrap();
            open.push((guard, transaction));
        }
        for (guard, transaction) in open {
            transaction.commit().await.unwrap();
            guard.release().await.unwrap();
        }
    }
    assert_eq!(locks.records("").await.unwrap().len(), 6);
}

#[tokio::test]
async fn records_nothing_for_a_holder_that_has_lost_its_lock() {
    let (server, locks) = setup().await;
    let (mut late, mut database) = (client(&server.url()).await, client(&server.url()).await);
    let stale = once(&locks, "k").await.unwrap();
    assert!(locks.force_release("k", &stale.lease().token().unwrap().to_string()).await.unwrap());
    let next = once(&locks, "k").await.unwrap();
    let open = database.transaction().await.unwrap();
    postgres::mark_done(&open, &next.lease()).await.unwrap();

    let error =
        postgres::mark_done(&late.transaction().await.unwrap(), &stale.lease()).await.unwrap_err();

    assert!(error.is_lost(), "{error}");
    open.rollback().await.unwrap();
    assert_eq!(locks.record("k").await.unwrap(), None);
}

#[tokio::test]
async fn records_no_result_for_a_holder_that_has_lost_its_lock() {
    let (server, locks) = setup().await;
    let mut database = client(&server.url()).await;
    let stale = once(&locks, "k").replay().await.unwrap();
    assert!(locks.force_release("k", &stale.lease().token().unwrap().to_string()).await.unwrap());
    let transaction = database.transaction().await.unwrap();

    let error = postgres::mark_done_with(&transaction, &stale.lease(), &7).await.unwrap_err();

    assert!(error.is_lost(), "{error}");
    transaction.commit().await.unwrap();
    assert_eq!(locks.record("k").await.unwrap(), None);
}

/// The transaction has locked the row of an expired record. The server logs each wait for a row.
#[tokio::test]
async fn holds_up_no_other_record_while_the_transaction_is_open() {
    let settings = ["log_lock_waits=on", "deadlock_timeout=10"];
    let server = harness::Postgres::start_with(&settings).await;
    let (locks, owner) = (connect(server.url()).await, client(&server.url()).await);
    let mut database = client(&server.url()).await;
    let guard = once(&locks, "k").await.unwrap();
    let expired =
        "INSERT INTO lock_runtime.done SELECT key, now() FROM unnest('{k, swept}'::text[]) AS key";
    owner.batch_execute(expired).await.unwrap();
    let transaction = database.transaction().await.unwrap();
    postgres::mark_done(&transaction, &guard.lease()).await.unwrap();

    owner.batch_execute("SELECT lock_runtime.purge()").await.unwrap();
    until(&owner, "SELECT count(*) FROM lock_runtime.done WHERE key = 'swept'", 0).await;
    assert!(!locks.forget("k").await.unwrap());
    guard.mark_done();
    let others = join_all((0..20).map(async |number| {
        run_once(&locks, format!("other:{number}")).await.unwrap();
        assert!(locks.forget(format!("other:{number}")).await.unwrap());
    }));
    assert_fails(tokio::join!(guard.release(), others).0, "an open transaction");
    assert!(once(&locks, "k").await.unwrap_err().is_busy());

    transaction.commit().await.unwrap();
    locks.lock("k").wait(PATIENCE).await.unwrap().release().await.unwrap();
    assert!(locks.record("k").await.unwrap().is_some());
    let mut waits = server.process().lines();
    waits.retain(|line| line.contains("still waiting for") && line.contains("on transaction"));
    assert_eq!(waits, [""; 0]);
}

#[tokio::test]
async fn refuses_a_lease_that_it_cannot_record() {
    let (server, locks) = setup().await;
    let mut database = client(&server.url()).await;
    let transaction = database.transaction().await.unwrap();
    for (request, advice) in [
        (locks.lock("plain"), "needs a lock with `once`"),
        (once(&LockManager::in_memory(), "k"), "is kept in memory://"),
        (once(&locks, "replayed").replay(), "call `postgres::mark_done_with`"),
    ] {
        let guard = request.await.unwrap();
        let error = postgres::mark_done(&transaction, &guard.lease()).await.unwrap_err();
        assert!(matches!(error, LockError::InvalidOption { .. }), "{error}");
        assert!(error.to_string().contains(advice), "{error}");
    }
}

#[tokio::test]
async fn records_the_work_without_a_result_that_json_cannot_keep() {
    let (server, locks) = setup().await;
    let mut database = client(&server.url()).await;
    let guard = once(&locks, "k").replay().await.unwrap();
    let transaction = database.transaction().await.unwrap();
    postgres::mark_done_with(&transaction, &guard.lease(), &f64::NAN).await.unwrap();
    transaction.commit().await.unwrap();
    let duplicate = once(&locks, "k").replay().await.unwrap_err();
    assert!(duplicate.is_done() && duplicate.replayed::<Option<f64>>().is_none(), "{duplicate}");
}

#[tokio::test]
async fn keeps_the_committed_result_whatever_is_returned() {
    let (server, locks) = setup().await;
    let mut database = client(&server.url()).await;
    let guard = once(&locks, "k").replay().await.unwrap();
    let transaction = database.transaction().await.unwrap();
    postgres::mark_done_with(&transaction, &guard.lease(), &1).await.unwrap();
    transaction.commit().await.unwrap();
    guard.mark_done_with(&2);
    guard.release().await.unwrap();
    assert_eq!(once(&locks, "k").replay().await.unwrap_err().replayed(), Some(1));
}
