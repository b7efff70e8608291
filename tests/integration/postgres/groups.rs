//! Groups of holders: `permits` and `shared`.

use std::future::poll_fn;

use harness::Postgres;
use lock_runtime::store::StoreError;
use lock_runtime::{LockError, LockManager, postgres};
use tokio::time::timeout;
use tokio_postgres::{AsyncMessage, NoTls};

use super::{
    LEASES, MEMBERS, WAITERS, client, count, end_backends, prepare, release_all, setup, take_all,
    until,
};
use crate::support::{LONG_TTL, PATIENCE, connect, ms, take_turn, wait_until};

/// A request of a reader that waits for `k`, and polls only when the test does.
const READER: &str = "SELECT count(*) FROM lock_runtime.acquire_members(\
                      '{k}', '{reader}', '{t}', '{60000}', '{NULL}', '{5000}', 'inbox') WHERE outcome = 'granted'";

#[tokio::test]
async fn serves_a_plain_request_in_its_turn() {
    let take = "SELECT (outcome = 'granted')::int::bigint \
                FROM lock_runtime.acquire_all('{k}', '{old}', '{t}', '{60000}', '{t}', '{5000}', 'inbox', '0')";
    let (server, locks) = setup().await;
    let old = client(&server.url()).await;
    let readers = |n| take_all((0..n).map(|_| locks.lock("k").shared().wait(PATIENCE)));
    let mut early = readers(2).await;
    assert_eq!(count(&old, take).await, 0);
    let (late, ()) = tokio::join!(readers(3), async {
        until(&old, WAITERS, 4).await;
        early.remove(0).release().await.unwrap();
        assert_eq!(count(&old, take).await, 0);
        release_all(early).await;
        assert_eq!((count(&old, take).await, count(&old, WAITERS).await), (1, 3));
        old.batch_execute("SELECT lock_runtime.release('k', 'old', NULL, false)").await.unwrap();
    });
    release_all(late).await;
    assert_eq!(count(&old, LEASES).await + count(&old, MEMBERS).await, 0);
}

#[tokio::test]
async fn members_outlive_a_crash() {
    const END: &str =
        "SELECT coalesce(max(extract(epoch FROM expires_at)), 0)::bigint FROM lock_runtime.member";
    let mut server =
        Postgres::start_with(&["wal_writer_delay=10s", "synchronous_commit=off"]).await;
    let locks = connect(server.url()).await;
    let guard = locks.lock("granted").shared().await.unwrap();
    server.restart().await;
    let owner = client(&server.url()).await;
    assert_eq!(count(&owner, MEMBERS).await, 1, "the grant is lost");
    guard.release().await.unwrap();

    let guard = locks.lock("renewed").shared().ttl(ms(6_000)).await.unwrap();
    let end = count(&owner, END).await;
    let is_confirmed = async || count(&owner, END).await > end && guard.remaining() > ms(4_000);
    wait_until("it is renewed", is_confirmed).await;
    server.restart().await;
    assert!(count(&client(&server.url()).await, END).await > end, "the renewal is lost");
}

/// The absent standby stands for a slow commit.
#[tokio::test]
async fn locks_no_row_while_a_grant_waits_for_the_standby() {
    let absent = "ALTER SYSTEM SET synchronous_standby_names = 'absent'";
    let (mut server, _) = prepare(&[postgres::SCHEMA, absent]).await;
    server.restart().await;
    let (owner, mut requests) = (client(&server.url()).await, Vec::new());
    let waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    // One after the other. Otherwise, the second request may meet the row before the first one has committed it.
    for started in 1..=2 {
        let locks = LockManager::builder().timeout(PATIENCE).connect(server.url()).await.unwrap();
        requests.push(tokio::spawn(locks.lock("k").shared().into_future()));
        until(&owner, waiting, started).await;
    }
    assert_eq!(count(&owner, MEMBERS).await, 2);

    count(&owner, &waiting.replace('*', "pg_cancel_backend(pid)")).await;
    for request in requests {
        let error = request.await.unwrap().unwrap_err();
        assert!(matches!(error, LockError::Unavailable { source: StoreError::Unknown(_), .. }));
    }
}

#[tokio::test]
async fn releases_a_member_whose_flush_fails() {
    let (server, owner) =
        prepare(&[postgres::SCHEMA, "DROP SEQUENCE lock_runtime.flush_mark"]).await;
    let locks = LockManager::connect(server.url()).await.unwrap();
    assert!(locks.lock("k").shared().ttl(LONG_TTL).await.unwrap_err().is_unavailable());
    until(&owner, LEASES, 0).await;
}

#[tokio::test]
async fn sweeps_only_expired_members() {
    let (server, locks) = setup().await;
    let (guard, owner) = (locks.lock("k").shared().await.unwrap(), client(&server.url()).await);
    let dead =
        "INSERT INTO lock_runtime.member SELECT n, n, 2, n, now() FROM generate_series(1, 2500) n";
    owner.batch_execute(dead).await.unwrap();
    let _sweeping = connect(server.url()).await;
    until(&owner, MEMBERS, 1).await;
    guard.release().await.unwrap();
}

#[tokio::test]
async fn reads_few_rows_of_a_large_group() {
    let (server, owner) = prepare(&[postgres::SCHEMA, "VACUUM ANALYZE lock_runtime.member"]).await;
    let locks = connect(server.url()).await;
    let _readers = take_all((0..1_000).map(|_| locks.lock("k").shared().ttl(LONG_TTL))).await;
    for _ in 0..50 {
        take_turn(locks.lock("k").shared()).await;
    }
    end_backends(&owner).await;
    let read = "SELECT (SELECT sum(seq_tup_read) FROM pg_stat_user_tables)::bigint + sum(idx_tup_read)::bigint \
                FROM pg_stat_user_indexes";
    let read = count(&owner, read).await;
    assert!((100..25_000).contains(&read), "{read} rows");
}

#[tokio::test]
async fn notifies_a_reader_when_the_writer_ahead_gives_up() {
    let queue = "SELECT lock_runtime.acquire_all('{k}', '{writer}', '{t}', '{60000}', '{f}', '{5000}', 'other', '0')";
    let cancel = "SELECT lock_runtime.release('k', 'writer', NULL, false)";
    for give_up in [cancel, &queue.replace("5000", "NULL")] {
        let (server, locks) = setup().await;
        let _guard = locks.lock("k").shared().ttl(LONG_TTL).await.unwrap();
        let (other, mut driver) = tokio_postgres::connect(&server.url(), NoTls).await.unwrap();
        let message = tokio::spawn(poll_fn(move |cx| driver.poll_message(cx)));
        other.batch_execute(&format!("LISTEN inbox; {queue}")).await.unwrap();
        assert_eq!(count(&other, READER).await, 0);

        let other = client(&server.url()).await;
        other.batch_execute(give_up).await.unwrap();
        let message = timeout(PATIENCE, message).await.unwrap().unwrap().unwrap().unwrap();
        assert!(matches!(message, AsyncMessage::Notification(sent) if sent.payload() == "reader"));
        assert_eq!(count(&other, READER).await, 1);
    }
}

#[tokio::test]
async fn joins_a_reader_that_has_not_confirmed_a_hand_over() {
    let (server, locks) = setup().await;
    let (writer, other) = (locks.lock("k").await.unwrap(), client(&server.url()).await);
    assert_eq!(count(&other, READER).await, 0);
    writer.release().await.unwrap();

    let second = locks.lock("k").permits(2).await.unwrap();
    assert!(locks.lock("k").permits(2).await.unwrap_err().is_busy());
    second.release().await.unwrap();
    assert!(locks.lock("k").await.unwrap_err().is_busy());
    assert_eq!(count(&other, READER).await, 1);
}

/// The release of a call that was given up may run at the same time as its acquire, and is repeated for that reason.
#[tokio::test]
async fn frees_a_group_that_began_during_the_release_of_its_member() {
    // Pauses the release after its look for the lease, until a lease exists.
    let delay = "CREATE FUNCTION delay() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
                 WHILE NOT EXISTS (SELECT FROM lock_runtime.lease) LOOP PERFORM pg_sleep(0.01); END LOOP; \
                 RETURN NULL; END $$; \
                 CREATE TRIGGER delay BEFORE DELETE ON lock_runtime.waiter EXECUTE FUNCTION delay()";
    let release = "SELECT lock_runtime.release_members('{k}', '{reader}', '{t}')";
    let (server, owner) = prepare(&[postgres::SCHEMA, delay]).await;
    let other = client(&server.url()).await;
    let (released, ()) = tokio::join!(other.batch_execute(release), async {
        until(&owner, "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'", 1)
            .await;
        assert_eq!(count(&owner, READER).await, 1);
    });
    released.unwrap();
    other.batch_execute(release).await.unwrap();
    assert_eq!(count(&owner, LEASES).await + count(&owner, MEMBERS).await, 0);
}
