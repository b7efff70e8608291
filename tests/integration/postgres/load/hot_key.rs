//! Many requests for one key, whose holders need the same row.

use crate::postgres::{WAITERS, client, count, release_all, setup, take_all, until};
use crate::support::{LONG_TTL, ms};

#[tokio::test]
async fn refuses_a_member_without_locking_the_row() {
    let (server, locks) = setup().await;
    let permit = || locks.lock("full").permits(2);
    let requests = [permit(), permit(), locks.lock("written"), locks.lock("awaited").shared()];
    let (guards, other) = (take_all(requests.into_iter()).await, client(&server.url()).await);
    let writer = "SELECT lock_runtime.acquire_all('{awaited}', '{writer}', '{t}', '{60000}', '{f}', '{5000}', 'inbox', '0')";
    other.batch_execute(writer).await.unwrap();

    other.batch_execute("BEGIN; SELECT FROM lock_runtime.lease FOR UPDATE").await.unwrap();
    for key in ["full", "written", "awaited"] {
        let error = locks.lock(key).shared().await.unwrap_err();
        assert!(error.is_busy(), "{error}");
    }
    other.batch_execute("COMMIT").await.unwrap();
    release_all(guards).await;
}

#[tokio::test]
async fn queues_few_waiters_of_a_key_in_one_transaction() {
    let (server, locks) = setup().await;
    let (_guard, owner) = (locks.lock("k").await.unwrap(), client(&server.url()).await);
    let note = "ALTER TABLE lock_runtime.waiter ADD batch bigint DEFAULT txid_current()";
    owner.batch_execute(note).await.unwrap();
    let request = |_| tokio::spawn(locks.lock("k").wait(LONG_TTL).into_future());
    let _requests: Vec<_> = (0..64).map(request).collect();
    until(&owner, WAITERS, 64).await;
    let largest = count(&owner, &format!("{WAITERS} GROUP BY batch ORDER BY 1 DESC LIMIT 1")).await;
    assert!(largest <= 32, "{largest} waiters");
}

/// The other transaction commits once a renewal has waited for 60 ms.
#[tokio::test]
async fn renewal_waits_for_a_slow_batch() {
    let batch = "DO $$ BEGIN PERFORM FROM lock_runtime.lease FOR UPDATE; \
                 WHILE NOT EXISTS (SELECT FROM pg_stat_activity WHERE wait_event_type = 'Lock' \
                   AND query_start < clock_timestamp() - interval '60 ms') \
                 LOOP PERFORM pg_sleep(0.005), pg_stat_clear_snapshot(); END LOOP; END $$";
    let (server, locks) = setup().await;
    let other = client(&server.url()).await;
    for request in [locks.lock("k"), locks.lock("k").shared()] {
        let guard = request.ttl(ms(4_500)).await.unwrap();
        guard.run(other.batch_execute(batch)).await.unwrap().unwrap();
        guard.release().await.unwrap();
    }
}
