//! Long queues: how often their waiters poll, and what a request costs.

use std::mem;

use futures_util::future::join_all;
use harness::PgBouncer;
use lock_runtime::{LockManager, postgres};
use tokio::time::sleep;
use tokio_postgres::Client;

use super::{WAITERS, count, prepare, setup, until};
use crate::support::{assert_polling_waiter_is_served, connect, ms, wait_until};

/// The limits of requests, as SQL.
const PLAIN: &str = "1";
const SHARED: &str = "NULL";

/// Gives `k` to a plain holder, and empties its queue.
async fn reset(database: &Client) {
    let reset = "TRUNCATE lock_runtime.lease, lock_runtime.waiter, lock_runtime.member; \
                 SELECT lock_runtime.acquire_all('{k}', '{holder}', '{t}', '{600000}', '{f}', '{NULL}', '', '0')";
    database.batch_execute(reset).await.unwrap();
}

/// Appends waiters to the queue of `k`, which count as alive for this many seconds.
async fn enqueue(database: &Client, waiters: u32, limit: &str, alive_for: i32) {
    let enqueue = format!(
        "WITH added AS (
           INSERT INTO lock_runtime.waiter (key, token, channel, poll_ms, alive_until)
           SELECT 'k', md5(random()::text), 'inbox', 5000, now() + {alive_for} * interval '1 s'
           FROM generate_series(1, {waiters}) RETURNING token, alive_until
         )
         INSERT INTO lock_runtime.member
         SELECT 'k', token, {limit}, NULL, alive_until FROM added WHERE {limit} IS DISTINCT FROM 1"
    );
    database.batch_execute(&enqueue).await.unwrap();
}

/// Queues for `k` as behind a pooler. Returns the poll interval, and whether the reply says when the lease ends.
async fn poll(database: &Client, limit: &str) -> (i64, bool) {
    poll_with_ttl(database, limit, 60_000).await
}

async fn poll_with_ttl(database: &Client, limit: &str, ttl_ms: u32) -> (i64, bool) {
    let request = format!("'{{k}}', '{{last}}', '{{t}}', '{{{ttl_ms}}}'");
    let function = if limit == PLAIN {
        format!("acquire_all({request}, '{{f}}', '{{100}}', 'inbox', '1s')")
    } else {
        format!("acquire_members({request}, '{{{limit}}}', '{{100}}', 'inbox')")
    };
    let query = format!("SELECT poll_in_ms, free_in_ms IS NOT NULL FROM lock_runtime.{function}");
    let reply = database.query_one(&query, &[]).await.unwrap();
    (reply.get(0), reply.get(1))
}

#[tokio::test]
async fn polls_sooner_behind_waiters_that_hold_together() {
    let (_server, database) = prepare(&[postgres::SCHEMA]).await;
    for (ahead, their_limit, own_limit, expected_ms) in [
        (10, PLAIN, PLAIN, 700),
        (10, PLAIN, SHARED, 700),
        (200, PLAIN, PLAIN, 5_000),
        (50, "25", "25", 220),
        (175, "25", "25", 520),
        (64, SHARED, SHARED, 220),
        (64, SHARED, PLAIN, 220),
        (2_000, SHARED, SHARED, 1_060),
    ] {
        reset(&database).await;
        enqueue(&database, ahead, their_limit, 600).await;
        for request in ["first", "second"] {
            let (interval_ms, _) = poll(&database, own_limit).await;
            assert_eq!(interval_ms, expected_ms, "{request} behind {ahead} of limit {their_limit}");
        }
    }
}

#[tokio::test]
async fn polls_as_the_first_waiter_behind_dead_ones() {
    let (_server, database) = prepare(&[postgres::SCHEMA]).await;
    for limit in [PLAIN, "25", SHARED] {
        reset(&database).await;
        enqueue(&database, 80, limit, -1).await;
        assert_eq!(poll(&database, limit).await, (100, true), "limit {limit}");
        assert_eq!(count(&database, WAITERS).await, 81, "a late waiter keeps its position");
    }
}

/// The waiter last polled far back in the queue, and was told to poll again after five seconds.
#[tokio::test]
async fn hands_over_for_at_most_a_ttl() {
    let plain_holder = ("", "release('k', 'holder', NULL, false)");
    let group = (
        "INSERT INTO lock_runtime.member SELECT key, 'member', NULL, token, expires_at FROM lock_runtime.lease",
        "release_members('{k}', '{member}', '{t}')",
    );
    let (_server, database) = prepare(&[postgres::SCHEMA]).await;
    for (limit, (add_member, release)) in
        [(PLAIN, plain_holder), (SHARED, plain_holder), ("25", group), (SHARED, group)]
    {
        for (ttl_ms, expected_ms) in [(1_000, 1_000), (60_000, 10_000)] {
            reset(&database).await;
            database.batch_execute(add_member).await.unwrap();
            enqueue(&database, 100, PLAIN, 600).await;
            assert_eq!(poll_with_ttl(&database, limit, ttl_ms).await.0, 5_000);
            let others_leave = "DELETE FROM lock_runtime.waiter WHERE token <> 'last'";
            database.batch_execute(others_leave).await.unwrap();

            // The hand-over happens between the start of the transaction and the query.
            let release = format!("BEGIN; SELECT lock_runtime.{release}");
            database.batch_execute(&release).await.unwrap();
            let expected = format!(
                "SELECT count(*) FROM lock_runtime.lease \
                 WHERE expires_at - interval '{expected_ms} ms' BETWEEN now() AND clock_timestamp()"
            );
            assert_eq!(count(&database, &expected).await, 1, "limit {limit}, ttl {ttl_ms}");
            database.batch_execute("COMMIT").await.unwrap();
        }
    }
}

#[tokio::test]
async fn serves_a_waiter_behind_a_pooler_on_a_hot_key() {
    let (server, notified) = setup().await;
    let pooler = PgBouncer::start(&server).await;
    let polling = connect(pooler.url()).await;
    assert_polling_waiter_is_served(&notified, &polling).await;
}

/// The waiter polls every 100 ms, and may be late for far longer than three of those intervals.
#[tokio::test]
async fn keeps_the_position_of_a_late_waiter_behind_a_pooler() {
    let (server, database) = prepare(&[postgres::SCHEMA]).await;
    reset(&database).await;
    let pooler = PgBouncer::start(&server).await;
    let locks = connect(pooler.url()).await;
    let _waiter = tokio::spawn(locks.lock("k").wait_forever().into_future());
    until(&database, WAITERS, 1).await;
    let deadline =
        "SELECT (extract(epoch FROM alive_until) * 1000)::bigint FROM lock_runtime.waiter";
    let mut last = count(&database, deadline).await;
    wait_until("two polls follow each other closely", async || {
        let deadline = count(&database, deadline).await;
        (100..500).contains(&(deadline - mem::replace(&mut last, deadline)))
    })
    .await;
    let has_time = "SELECT count(*) FROM lock_runtime.waiter WHERE alive_until > now() + '2 s'";
    until(&database, has_time, 1).await;
}

#[tokio::test]
async fn reads_no_more_rows_in_a_longer_queue() {
    let read = "SELECT sum(pg_stat_get_xact_tuples_returned(oid))::bigint FROM pg_class \
                WHERE relnamespace = 'lock_runtime'::regnamespace";
    let (_server, database) = prepare(&[postgres::SCHEMA]).await;
    for limit in [PLAIN, "25", SHARED] {
        let mut rows = Vec::new();
        for waiters in [1_000, 4_000] {
            reset(&database).await;
            enqueue(&database, waiters, limit, 600).await;
            database.batch_execute("BEGIN").await.unwrap();
            let before = count(&database, read).await;
            let release = "SELECT lock_runtime.release('k', 'holder', NULL, false)";
            database.batch_execute(release).await.unwrap();
            poll(&database, limit).await;
            rows.push(count(&database, read).await - before);
            database.batch_execute("COMMIT").await.unwrap();
        }
        assert!(rows[0] > 0 && rows[1] < rows[0] + 1_000, "limit {limit}: {rows:?}");
    }
}

#[tokio::test]
#[ignore = "depends on the speed of the machine"]
async fn nightly_uses_all_permits_behind_a_pooler() {
    let (server, _) = setup().await;
    let pooler = PgBouncer::start(&server).await;
    for managers in [1, 4] {
        let connecting = (0..managers).map(|_| LockManager::connect(pooler.url()));
        let managers: Vec<_> = join_all(connecting).await.into_iter().map(Result::unwrap).collect();
        let calls = managers.iter().cycle().take(200).map(async |locks| {
            let guard = locks.lock("k").permits(25).wait(ms(5_000)).await?;
            sleep(ms(100)).await;
            guard.release().await
        });
        let failures: Vec<_> = join_all(calls).await.into_iter().filter_map(Result::err).collect();
        assert!(failures.is_empty(), "{} calls failed: {}", failures.len(), failures[0]);
    }
}
