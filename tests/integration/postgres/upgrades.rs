//! Migrations of the schema.

use harness::eventually;
use lock_runtime::{LockManager, postgres};
use tokio::time::sleep;

use super::{
    APP, VERSION_3, WAITERS, client, count, prepare, release_all, run_once, take_all, until,
    url_as, version_4,
};
use crate::support::{Capture, SOON, in_own_process, ms};

const VERSION: &str = "SELECT lock_runtime.version()::bigint";

#[tokio::test]
async fn migrates_while_locks_and_transactions_are_open() {
    let take = "SELECT number FROM lock_runtime.acquire('k', 'old', 60000, true, NULL, '')";
    let (server, old) = prepare(&[VERSION_3]).await;
    let fence = count(&old, take).await;
    let transaction = client(&server.url()).await;
    transaction.batch_execute("BEGIN; SELECT lock_runtime.hold('k', 'old')").await.unwrap();

    let locks = LockManager::connect(server.url()).await.unwrap();
    assert_eq!(count(&old, VERSION).await, 5);
    let waiting = tokio::spawn(locks.lock("k").fenced().wait(SOON * 4).into_future());
    until(&old, WAITERS, 1).await;
    let renew = "SELECT count(*) FROM lock_runtime.renew('{k}', '{old}', '{0}')";
    assert_eq!(count(&old, renew).await, 1);
    let holder = locks.holder("k").await.unwrap().unwrap();
    assert_eq!(holder.kept_by.as_deref(), Some("an open transaction"));

    transaction.batch_execute("COMMIT").await.unwrap();
    let guard = waiting.await.unwrap().unwrap();
    assert!(guard.fence().unwrap().get() > fence.unsigned_abs());
    assert_eq!(count(&old, &take.replace("number", "granted::int::bigint")).await, 0);
}

#[tokio::test]
async fn keeps_a_later_version_that_is_installed_meanwhile() {
    let install = "BEGIN; SELECT pg_advisory_xact_lock(7523846123)";
    let later = "CREATE OR REPLACE FUNCTION lock_runtime.version() RETURNS integer \
                 LANGUAGE sql AS 'SELECT 1000'";
    let (server, owner) = prepare(&[install, postgres::SCHEMA, later]).await;
    let connecting = tokio::spawn(LockManager::builder().timeout(SOON).connect(server.url()));
    until(&owner, "SELECT count(*) FROM pg_locks WHERE NOT granted", 1).await;
    owner.batch_execute("COMMIT").await.unwrap();
    connecting.await.unwrap().unwrap();
    assert_eq!(count(&owner, VERSION).await, 1000);
    owner.batch_execute(postgres::SCHEMA).await.unwrap();
    assert_eq!(count(&owner, VERSION).await, 1000);
}

#[tokio::test]
async fn recovers_from_the_script_of_version_3() {
    let (server, owner) = prepare(&[]).await;
    let locks = LockManager::connect(server.url()).await.unwrap();
    let guard = locks.lock("k").await.unwrap();
    owner.batch_execute(VERSION_3).await.unwrap();
    guard.release().await.unwrap();
    locks.lock("k").fenced().await.unwrap().release().await.unwrap();
    LockManager::connect(server.url()).await.unwrap();
    assert_eq!(count(&owner, VERSION).await, 5);
}

#[tokio::test]
async fn fills_an_empty_schema_that_the_user_owns() {
    let schema = "CREATE ROLE app LOGIN; CREATE SCHEMA lock_runtime AUTHORIZATION app";
    let (server, _) = prepare(&[schema]).await;
    let locks = LockManager::connect(url_as(&server, "app")).await.unwrap();
    locks.lock("k").fenced().await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn creates_the_schema_whenever_it_is_missing() {
    let (server, owner) = prepare(&[]).await;
    let locks = LockManager::builder().connect_lazy(server.url()).unwrap();
    for _ in 0..2 {
        locks.lock("k").await.unwrap().release().await.unwrap();
        owner.batch_execute("DROP SCHEMA lock_runtime CASCADE").await.unwrap();
    }
}

#[tokio::test]
async fn keeps_the_owner_and_the_privileges_of_functions() {
    let (server, owner) = prepare(&[
        "CREATE ROLE admin; GRANT CREATE ON DATABASE postgres TO admin; SET ROLE admin",
        VERSION_3,
        "RESET ROLE; REVOKE ALL ON ALL FUNCTIONS IN SCHEMA lock_runtime FROM PUBLIC",
        APP,
    ])
    .await;
    let grant = "GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA lock_runtime TO";
    let error = LockManager::connect(url_as(&server, "app")).await.unwrap_err();
    assert!(error.to_string().contains(grant), "{error}");
    owner.batch_execute(&format!("{grant} app")).await.unwrap();

    owner.batch_execute(postgres::SCHEMA).await.unwrap();
    let locks = LockManager::connect(url_as(&server, "app")).await.unwrap();
    locks.lock("k").fenced().await.unwrap().release().await.unwrap();
    locks.lock("k").shared().await.unwrap().release().await.unwrap();
    run_once(&locks, "k").await.unwrap();
    let kinds = "SELECT count(DISTINCT (proowner, proacl::text)) FROM pg_proc \
                 WHERE pronamespace = 'lock_runtime'::regnamespace";
    assert_eq!(count(&owner, kinds).await, 1);
}

#[tokio::test]
async fn goes_on_with_version_3_and_warns_once() {
    if !in_own_process("postgres::upgrades::goes_on_with_version_3_and_warns_once").await {
        return;
    }
    let events = Capture::install();
    let (server, owner) = prepare(&[VERSION_3, APP]).await;
    let eager = LockManager::connect(url_as(&server, "app")).await.unwrap();
    assert_eq!(events.containing("postgres::SCHEMA").len(), 1);
    let lazy = LockManager::builder().connect_lazy(url_as(&server, "app")).unwrap();
    let guards = take_all((0..40).map(|n| lazy.lock(format!("k{n}")).ttl(ms(3_000)))).await;
    assert!(eager.lock("k0").await.unwrap_err().is_busy());
    let waiting = tokio::spawn(eager.lock("k0").fenced().wait(SOON * 4).into_future());
    guards[0].run(sleep(ms(3_100))).await.unwrap();
    assert_eq!(eager.list("").await.unwrap().len(), 40);
    release_all(guards).await;
    let guard = waiting.await.unwrap().unwrap();
    assert_eq!(count(&owner, VERSION).await, 3);
    assert_eq!(events.containing("postgres::SCHEMA").len(), 2, "one for each manager");

    owner.batch_execute(postgres::SCHEMA).await.unwrap();
    guard.release().await.unwrap();
}

#[tokio::test]
async fn migrates_version_4_while_its_tables_are_in_use() {
    let take = "SELECT lock_runtime.acquire('k', 'old', 60000, true, NULL, '')";
    let open = "BEGIN; SELECT lock_runtime.hold('k', 'old'); \
                LOCK lock_runtime.lease, lock_runtime.waiter, lock_runtime.fence IN ROW EXCLUSIVE MODE";
    let (server, old) = prepare(&[&version_4(), take, open]).await;
    assert_eq!(count(&old, VERSION).await, 4);
    let locks = LockManager::connect(server.url()).await.unwrap();
    let reader = tokio::spawn(locks.lock("k").shared().wait(SOON * 4).into_future());
    until(&old, WAITERS, 1).await;
    old.batch_execute("COMMIT; SELECT lock_runtime.release('k', 'old', NULL, false)")
        .await
        .unwrap();
    reader.await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test]
async fn refuses_groups_and_records_until_the_owner_upgrades() {
    for schema in [VERSION_3, &version_4()] {
        let (server, owner) = prepare(&[schema, APP]).await;
        let locks = LockManager::connect(url_as(&server, "app")).await.unwrap();
        let plain = locks.lock("plain").await.unwrap();
        for request in
            [locks.lock("a").shared(), locks.lock("b").permits(2), locks.lock("c").once(SOON)]
        {
            let error = request.wait(SOON).await.unwrap_err();
            assert!(error.to_string().contains("need version 5 of the schema"), "{error}");
        }
        assert_eq!(locks.inspect("plain").await.unwrap().unwrap().members.unwrap(), []);

        owner.batch_execute(postgres::SCHEMA).await.unwrap();
        locks.lock("a").shared().await.unwrap().release().await.unwrap();
        run_once(&locks, "d").await.unwrap();
        plain.release().await.unwrap();
    }
}

#[tokio::test]
async fn repeats_a_migration_after_a_temporary_failure() {
    let full = "CREATE FUNCTION fail() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN RAISE disk_full; END'; \
                CREATE EVENT TRIGGER fail ON ddl_command_start EXECUTE FUNCTION fail()";
    let (server, owner) = prepare(&[&version_4(), full]).await;
    let locks = LockManager::connect(server.url()).await.unwrap();
    let plain = locks.lock("plain").await.unwrap();
    assert!(locks.lock("k").shared().await.unwrap_err().is_unavailable());

    owner.batch_execute("DROP EVENT TRIGGER fail").await.unwrap();
    eventually("it migrates", SOON * 4, async || locks.lock("k").shared().await.is_ok()).await;
    plain.release().await.unwrap();
}
