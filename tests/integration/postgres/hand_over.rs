//! How a lock passes to a waiter, and which requests that takes.

use harness::{Mode, Postgres, Proxy};
use lock_runtime::{LockError, LockGuard, LockManager, LockRequest, postgres};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_postgres::Client;

use super::{LEASES, WAITERS, client, count, prepare, until, url_as, url_through};
use crate::support::{LONG_TTL, PATIENCE, ms, patient};

/// Counts the requests that join a queue or poll in it.
const COUNT_REQUESTS: &str = "
    CREATE TABLE request ();
    CREATE FUNCTION count_request() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN INSERT INTO public.request DEFAULT VALUES; RETURN NEW; END';
    CREATE TRIGGER counts BEFORE INSERT ON lock_runtime.waiter FOR EACH ROW EXECUTE FUNCTION count_request()";
const REQUESTS: &str = "SELECT count(*) FROM request";
/// Sets the poll interval to ten minutes, so that a waiter polls only when something wakes it.
const NO_REGULAR_POLLS: &str = "
    DO $$ BEGIN EXECUTE replace(
      pg_get_functiondef('lock_runtime.contend'::regproc),
      'least(interval_ms + 60 * ahead.rounds, 5000)', '600000'
    ); END $$";

/// A manager that receives notifications directly, and sends its requests through a proxy.
struct Listening {
    server: Postgres,
    database: Client,
    proxy: Proxy,
    locks: LockManager,
}

impl Listening {
    async fn start() -> Self {
        let (server, database) =
            prepare(&[postgres::SCHEMA, COUNT_REQUESTS, NO_REGULAR_POLLS]).await;
        let proxy = Proxy::start(server.addr());
        let builder = patient().notifications(server.url());
        let locks = builder.connect(url_through(&proxy)).await.unwrap();
        let this = Self { server, database, proxy, locks };

        // The first waiter starts the listener, and polls once that works.
        this.take().await;
        let waiter = spawn_waiter(this.locks.lock("k"));
        until(&this.database, REQUESTS, 2).await;
        let rare = "SELECT count(*) FROM lock_runtime.waiter WHERE alive_until > now() + '10 min'";
        assert_eq!(count(&this.database, rare).await, 1, "expected no regular polls");
        this.release().await;
        granted(waiter).await.release().await.unwrap();
        this
    }

    /// Takes `k` as another process, and resets the count of requests.
    async fn take(&self) {
        let take = "DELETE FROM request; \
                    SELECT lock_runtime.acquire_all('{k}', '{old}', '{t}', '{600000}', '{f}', '{NULL}', '', '0')";
        self.database.batch_execute(take).await.unwrap();
    }

    async fn release(&self) {
        let release = "SELECT lock_runtime.release('k', 'old', NULL, false)::int::bigint";
        assert_eq!(count(&self.database, release).await, 1);
    }
}

fn spawn_waiter(request: LockRequest) -> JoinHandle<Result<LockGuard, LockError>> {
    tokio::spawn(request.wait(LONG_TTL).into_future())
}

async fn granted(waiter: JoinHandle<Result<LockGuard, LockError>>) -> LockGuard {
    timeout(PATIENCE, waiter).await.expect("the waiter is not woken").unwrap().unwrap()
}

#[tokio::test]
async fn waits_with_one_request_while_the_manager_listens() {
    let test = Listening::start().await;
    let lock = || test.locks.lock("k");
    for (kind, request) in [
        ("plain", lock()),
        ("fenced", lock().fenced()),
        ("permits", lock().permits(2)),
        ("shared", lock().shared()),
        ("once", lock().once(LONG_TTL * 5)),
    ] {
        test.take().await;
        let waiter = spawn_waiter(request);
        until(&test.database, WAITERS, 1).await;
        sleep(ms(100)).await; // a needless poll would follow at once
        test.release().await;
        granted(waiter).await.release().await.unwrap();
        assert_eq!(count(&test.database, REQUESTS).await, 1, "{kind}");
    }
}

#[tokio::test]
async fn notices_a_hand_over_that_overtakes_the_first_reply() {
    let test = Listening::start().await;
    test.take().await;
    test.proxy.to_client(Mode::Hold);
    let waiter = spawn_waiter(test.locks.lock("k"));
    until(&test.database, WAITERS, 1).await;
    test.release().await;
    sleep(ms(100)).await; // lets the notification arrive first; the other order has to work too
    test.proxy.to_client(Mode::Pass);
    granted(waiter).await.release().await.unwrap();
}

#[tokio::test]
async fn only_polls_after_a_false_notification_or_a_lost_listener() {
    let test = Listening::start().await;
    test.take().await;
    let waiter = spawn_waiter(test.locks.lock("k"));
    until(&test.database, WAITERS, 1).await;

    test.database.batch_execute("CREATE ROLE other LOGIN").await.unwrap();
    let row = test.database.query_one("SELECT channel, token FROM lock_runtime.waiter", &[]).await;
    let (channel, token): (String, String) = row.map(|row| (row.get(0), row.get(1))).unwrap();
    let other = client(&url_as(&test.server, "other")).await;
    other.execute("SELECT pg_notify($1, $2)", &[&channel, &token]).await.unwrap();
    until(&test.database, REQUESTS, 2).await;

    let end =
        "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE query LIKE 'LISTEN%'";
    assert_eq!(count(&test.database, end).await, 1);
    until(&test.database, REQUESTS, 3).await;
    assert!(!waiter.is_finished());
}

/// The queue of `own` has its holder in it, as after an operator has deleted the row of a lease that had waiters.
#[tokio::test]
async fn releases_a_batch_with_live_dead_and_no_waiters() {
    let (_server, database) = prepare(&[
        postgres::SCHEMA,
        "SELECT lock_runtime.acquire_all(ARRAY[key], ARRAY[key], '{t}', '{600000}', '{f}', '{NULL}', '', '0') \
         FROM unnest('{live, dead, none, own}'::text[]) AS key",
        "INSERT INTO lock_runtime.waiter (key, token, channel, poll_ms, alive_until) VALUES \
         ('live', 'late', 'inbox', 5000, now()), ('live', 'first', 'inbox', 5000, now() + '1h'), \
         ('live', 'second', 'inbox', 5000, now() + '1h'), ('dead', 'gone', 'inbox', 5000, now()), \
         ('own', 'own', 'inbox', 5000, now() + '1h')",
    ])
    .await;
    let release = "SELECT string_agg(claimant || ' ' || outcome, ', ' ORDER BY claimant) \
                   FROM lock_runtime.release_all('{live, dead, none, own}', '{live, dead, none, own}', \
                   '{t, t, t, t}', '{NULL, NULL, NULL, NULL}', '{f, f, f, f}')";
    let text = async |query| database.query_one(query, &[]).await.unwrap().get::<_, String>(0);
    assert_eq!(text(release).await, "dead held, live held, none held, own held");
    assert_eq!((count(&database, LEASES).await, count(&database, WAITERS).await), (1, 1));
    assert_eq!(text("SELECT token FROM lock_runtime.lease").await, "first");
    assert_eq!(text("SELECT token FROM lock_runtime.waiter").await, "second");
}
