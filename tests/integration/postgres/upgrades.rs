//! Migrations of the schema.

use std::collections::BTreeSet;

use harness::Postgres;
use lock_runtime::{LockError, LockManager, postgres};
use tokio_postgres::Client;

use super::{
    APP, VERSION_3, VERSION_5, VERSION_6, VERSION_7, WAITERS, client, count, prepare, release_all,
    run_once, take_all, until, url_as,
};
use crate::support::{
    Capture, PATIENCE, RENEWED_TTL, assert_fails, connect, outlast_ttl, patient, take_turn,
    wait_until,
};

const VERSION: &str = "SELECT lock_runtime.version()::bigint";
const CURRENT: i64 = 7;
const UNUSED: [&str; 3] = ["lock_runtime.acquire(", "lock_runtime.renew(", "lock_runtime.holder("];

/// Returns the scripts with which an existing database may have been set up, each with a name for that database.
fn earlier_scripts() -> [(&'static str, String); 5] {
    [
        ("version_3", VERSION_3.to_owned()),
        ("version_5", VERSION_5.to_owned()),
        ("version_6", VERSION_6.to_owned()),
        ("version_7", VERSION_7.to_owned()),
        ("version_5_then_3", format!("{VERSION_5}{VERSION_3}")),
    ]
}

/// Creates a database, and returns its URL and a connection of the superuser.
async fn create_database(server: &Postgres, name: &str) -> (String, Client) {
    let create = format!("CREATE DATABASE {name}");
    client(&server.url()).await.batch_execute(&create).await.unwrap();
    let url = format!("postgres://postgres@{}/{name}", server.addr());
    let superuser = client(&url).await;
    (url, superuser)
}

/// Returns a line for each fact about the schema.
async fn describe(database: &Client) -> BTreeSet<String> {
    let rows = database.query(include_str!("describe_schema.sql"), &[]).await.unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}

/// Installs each earlier version and a new schema between these statements, and compares them after an upgrade.
async fn assert_upgrades_equal_a_new_schema(server: &Postgres, before: &str, after: &str) {
    let (_, new) = create_database(server, "new").await;
    new.batch_execute(&format!("{before}; {}; {after}", postgres::SCHEMA)).await.unwrap();
    let expected = describe(&new).await;
    for kind in ["schema", "relation", "column", "constraint", "index", "sequence", "function"] {
        assert!(expected.iter().any(|line| line.starts_with(kind)), "no {kind} is described");
    }

    for (name, script) in earlier_scripts() {
        let (_, old) = create_database(server, name).await;
        old.batch_execute(&format!("{before}; {script}; {after}")).await.unwrap();
        for run in ["first", "second"] {
            old.batch_execute(postgres::SCHEMA).await.unwrap();
            let found = describe(&old).await;
            let missing: Vec<_> = expected.difference(&found).collect();
            // The script does nothing at version 7, so such a database keeps three functions that no client calls.
            let is_unused =
                |line: &&String| name == "version_7" && UNUSED.iter().any(|it| line.contains(it));
            let extra: Vec<_> =
                found.difference(&expected).filter(|line| !is_unused(line)).collect();
            assert!(
                missing.is_empty() && extra.is_empty(),
                "{name} after the {run} run lacks {missing:#?}\nand has {extra:#?}"
            );
        }
    }
}

/// A database that has the current version is not upgraded. So this also fails if the code of a function changes
/// without a new version.
#[tokio::test]
async fn upgrades_each_version_to_the_schema_of_a_new_database() {
    assert_upgrades_equal_a_new_schema(&Postgres::start().await, "", "").await;
}

#[tokio::test]
async fn upgrades_each_version_with_its_owner_and_grants() {
    let (server, _) = prepare(&["CREATE ROLE admin; CREATE ROLE app"]).await;
    let as_admin = "CREATE SCHEMA lock_runtime AUTHORIZATION admin; \
                    DO $$ BEGIN EXECUTE format('GRANT CREATE ON DATABASE %I TO admin', current_database()); END $$; \
                    SET ROLE admin";
    let restrict = "REVOKE ALL ON ALL FUNCTIONS IN SCHEMA lock_runtime FROM PUBLIC; \
                    GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA lock_runtime TO app; \
                    GRANT USAGE ON SCHEMA lock_runtime TO app; \
                    GRANT SELECT ON lock_runtime.lease TO app; \
                    COMMENT ON FUNCTION lock_runtime.hold IS 'a note of the operator'; \
                    RESET ROLE";
    assert_upgrades_equal_a_new_schema(&server, as_admin, restrict).await;
}

#[tokio::test]
async fn keeps_holders_waiters_and_fences_of_each_version() {
    // Far ahead of the clock, which would otherwise hide the loss of the last fence.
    const FLOOR: i64 = 1 << 62;
    let server = Postgres::start().await;
    for (name, script) in earlier_scripts() {
        let (url, old) = create_database(&server, name).await;
        let floor =
            format!("INSERT INTO lock_runtime.fence SELECT generate_series(0, 1023), {FLOOR}");
        old.batch_execute(&format!("{script}; {floor}")).await.unwrap();
        let take = |token| {
            format!(
                "SELECT number FROM lock_runtime.acquire('k', '{token}', 600000, true, 5000, 'inbox')"
            )
        };
        let release = |token| {
            format!("SELECT lock_runtime.release('k', '{token}', NULL, false)::int::bigint")
        };
        assert_eq!(count(&old, &take("holder")).await, FLOOR + 1);
        old.batch_execute(&take("waiter")).await.unwrap();

        let locks = connect(url).await;
        assert_eq!(count(&old, VERSION).await, CURRENT, "{name}");
        assert!(locks.lock("k").await.unwrap_err().is_busy(), "{name}");
        let holder = locks.holder("k").await.unwrap().unwrap();
        assert_eq!(holder.fence.unwrap().get(), FLOOR.unsigned_abs() + 1, "{name}");

        assert_eq!(count(&old, &release("holder")).await, 1, "{name}");
        assert_eq!(&*locks.holder("k").await.unwrap().unwrap().token, "waiter", "{name}");
        let poll = "SELECT number FROM lock_runtime.acquire_all(\
                    '{k}', '{waiter}', '{f}', '{600000}', '{t}', '{5000}', 'inbox', '0')";
        assert_eq!(count(&old, poll).await, FLOOR + 2, "{name}");
        assert_eq!(count(&old, &release("waiter")).await, 1, "{name}");
        let guard = locks.lock("k").fenced().await.unwrap();
        assert_eq!(guard.fence().unwrap().get(), FLOOR.unsigned_abs() + 3, "{name}");
        guard.release().await.unwrap();
    }
}

#[tokio::test]
async fn gives_new_functions_the_grants_of_their_predecessors() {
    let (_server, owner) = prepare(&[
        VERSION_3,
        "CREATE ROLE watcher; REVOKE ALL ON ALL FUNCTIONS IN SCHEMA lock_runtime FROM PUBLIC",
        // The upgrade drops this function, but has to copy its grants first.
        "GRANT EXECUTE ON FUNCTION lock_runtime.holder TO watcher",
        postgres::SCHEMA,
    ])
    .await;
    let allowed = "SELECT string_agg(proname, ' ' ORDER BY proname) FROM pg_proc \
                   WHERE pronamespace = 'lock_runtime'::regnamespace \
                   AND has_function_privilege('watcher', oid, 'EXECUTE')";
    let allowed: String = owner.query_one(allowed, &[]).await.unwrap().get(0);
    assert_eq!(allowed, "first_deadline group_of inspect keeper members read_records");
}

#[test]
fn defines_each_function_once() {
    let mut names = BTreeSet::new();
    for definition in postgres::SCHEMA.split("CREATE OR REPLACE FUNCTION ").skip(1) {
        let (name, _) = definition.split_once('(').unwrap();
        assert!(names.insert(name), "{name} is defined twice");
    }
    assert!(names.contains("lock_runtime.leave"));
}

#[tokio::test]
async fn migrates_while_locks_and_transactions_are_open() {
    let take = "SELECT number FROM lock_runtime.acquire('k', 'old', 60000, true, NULL, '')";
    let (server, old) = prepare(&[VERSION_3]).await;
    let fence = count(&old, take).await;
    let transaction = client(&server.url()).await;
    transaction.batch_execute("BEGIN; SELECT lock_runtime.hold('k', 'old')").await.unwrap();

    let locks = connect(server.url()).await;
    assert_eq!(count(&old, VERSION).await, CURRENT);
    let waiting = tokio::spawn(locks.lock("k").fenced().wait(PATIENCE).into_future());
    until(&old, WAITERS, 1).await;
    let renew = "SELECT count(*) FROM lock_runtime.renew_all('{k}', '{old}', '{0}', false) WHERE outcome = 'held'";
    assert_eq!(count(&old, renew).await, 1);
    let holder = locks.holder("k").await.unwrap().unwrap();
    assert_eq!(holder.kept_by.as_deref(), Some("an open transaction"));

    transaction.batch_execute("COMMIT").await.unwrap();
    let guard = waiting.await.unwrap().unwrap();
    assert!(guard.fence().unwrap().get() > fence.unsigned_abs());
}

#[tokio::test]
async fn keeps_a_later_version_that_is_installed_meanwhile() {
    let install = "BEGIN; SELECT pg_advisory_xact_lock(7523846123)";
    let later = "CREATE OR REPLACE FUNCTION lock_runtime.version() RETURNS integer \
                 LANGUAGE sql AS 'SELECT 1000'";
    let (server, owner) = prepare(&[install, postgres::SCHEMA, later]).await;
    let connecting = tokio::spawn(patient().connect(server.url()));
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
    let locks = connect(server.url()).await;
    let guard = locks.lock("k").await.unwrap();
    owner.batch_execute(VERSION_3).await.unwrap();
    guard.release().await.unwrap();
    take_turn(locks.lock("k").fenced()).await;
    connect(server.url()).await;
    assert_eq!(count(&owner, VERSION).await, CURRENT);
}

#[tokio::test]
async fn fills_an_empty_schema_that_the_user_owns() {
    let schema = "CREATE ROLE app LOGIN; CREATE SCHEMA lock_runtime AUTHORIZATION app";
    let (server, _) = prepare(&[schema]).await;
    let locks = connect(url_as(&server, "app")).await;
    take_turn(locks.lock("k").fenced()).await;
}

#[tokio::test]
async fn creates_the_schema_whenever_it_is_missing() {
    let (server, owner) = prepare(&[]).await;
    let locks = patient().connect_lazy(server.url()).unwrap();
    for _ in 0..2 {
        take_turn(locks.lock("k")).await;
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
    let locks = connect(url_as(&server, "app")).await;
    take_turn(locks.lock("k").fenced()).await;
    take_turn(locks.lock("k").shared()).await;
    run_once(&locks, "k").await.unwrap();
    let kinds = "SELECT count(DISTINCT (proowner, proacl::text)) FROM pg_proc \
                 WHERE pronamespace = 'lock_runtime'::regnamespace";
    assert_eq!(count(&owner, kinds).await, 1);
}

#[tokio::test]
async fn goes_on_with_version_6_and_warns_once() {
    if !harness::in_own_process().await {
        return;
    }
    let events = Capture::install();
    let (server, owner) = prepare(&[VERSION_6, APP]).await;
    let eager = connect(url_as(&server, "app")).await;
    assert_eq!(events.containing("stays at version 6").len(), 1);
    let lazy = patient().connect_lazy(url_as(&server, "app")).unwrap();
    let guards = take_all((0..40).map(|n| lazy.lock(format!("k{n}")).ttl(RENEWED_TTL))).await;
    assert!(eager.lock("k0").await.unwrap_err().is_busy());
    let waiting = tokio::spawn(eager.lock("k0").fenced().wait(PATIENCE).into_future());
    outlast_ttl(&guards[0]).await;
    assert_eq!(eager.list("").await.unwrap().len(), 40);
    release_all(guards).await;
    let guard = waiting.await.unwrap().unwrap();
    take_turn(eager.lock("read").shared()).await;
    run_once(&eager, "job").await.unwrap();
    assert_eq!(count(&owner, VERSION).await, 6);
    assert_eq!(events.containing("postgres::SCHEMA").len(), 2, "one for each manager");

    owner.batch_execute(postgres::SCHEMA).await.unwrap();
    guard.release().await.unwrap();
    assert_eq!(eager.records("").await.unwrap().len(), 1);
}

#[tokio::test]
async fn adds_no_table_to_a_publication() {
    const TABLES: &str = "SELECT count(*) FROM pg_tables WHERE schemaname = 'lock_runtime'";
    let server = Postgres::start().await;
    for (name, script, tables, is_upgraded) in [
        ("orders", "", "TABLE orders", true),
        ("new", "", "ALL TABLES", false),
        ("version_5", VERSION_5, "ALL TABLES", false),
        ("version_6", VERSION_6, "ALL TABLES", true), // which has all tables
    ] {
        let (url, owner) = create_database(&server, name).await;
        let publish =
            format!("{script}; CREATE TABLE orders (); CREATE PUBLICATION of_{name} FOR {tables}");
        owner.batch_execute(&publish).await.unwrap();
        let before = count(&owner, TABLES).await;
        let (connected, lazy) =
            (patient().connect(&url).await, patient().connect_lazy(&url).unwrap());
        if !is_upgraded {
            for error in [connected.unwrap_err(), lazy.lock("k").await.unwrap_err()] {
                let LockError::UnfitServer { reason, .. } = error else { panic!("{error}") };
                assert!(
                    reason.contains(&format!("`of_{name}`")) && reason.contains("subscriber"),
                    "{reason}"
                );
            }
            assert_eq!(count(&owner, TABLES).await, before, "{name}");
            owner.batch_execute(postgres::SCHEMA).await.unwrap();
        }
        take_turn(lazy.lock("k")).await;
        assert_eq!(count(&owner, VERSION).await, CURRENT, "{name}");
    }
}

#[tokio::test]
async fn migrates_while_the_tables_are_in_use() {
    let take = "SELECT lock_runtime.acquire('k', 'old', 60000, true, NULL, '')";
    let open = "BEGIN; SELECT lock_runtime.hold('k', 'old'); \
                LOCK lock_runtime.lease, lock_runtime.waiter, lock_runtime.fence IN ROW EXCLUSIVE MODE";
    for (version, script) in [(3, VERSION_3), (5, VERSION_5)] {
        let (server, old) = prepare(&[script, take, open]).await;
        assert_eq!(count(&old, VERSION).await, version);
        let locks = connect(server.url()).await;
        let reader = tokio::spawn(locks.lock("k").shared().wait(PATIENCE).into_future());
        until(&old, WAITERS, 1).await;
        old.batch_execute("COMMIT; SELECT lock_runtime.release('k', 'old', NULL, false)")
            .await
            .unwrap();
        reader.await.unwrap().unwrap().release().await.unwrap();
    }
}

#[tokio::test]
async fn refuses_an_older_schema_until_the_owner_upgrades() {
    for schema in [VERSION_3, VERSION_5] {
        let (server, owner) = prepare(&[schema, APP]).await;
        assert_fails(patient().connect(url_as(&server, "app")).await, "connect once as the owner");
        let lazy = patient().connect_lazy(url_as(&server, "app")).unwrap();
        assert_fails(lazy.lock("k").await, "connect once as the owner");

        owner.batch_execute(postgres::SCHEMA).await.unwrap();
        wait_until("it connects", async || lazy.lock("k").shared().await.is_ok()).await;
    }
}

#[tokio::test]
async fn repeats_a_migration_after_a_temporary_failure() {
    let full = "CREATE FUNCTION fail() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN RAISE disk_full; END'; \
                CREATE EVENT TRIGGER fail ON ddl_command_start EXECUTE FUNCTION fail()";
    let (server, owner) = prepare(&[VERSION_6, full]).await;
    let locks = connect(server.url()).await;
    take_turn(locks.lock("k")).await;
    assert_eq!(count(&owner, VERSION).await, 6);

    let reconnect = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
                     WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()";
    owner.batch_execute(&format!("DROP EVENT TRIGGER fail; COMMIT; {reconnect}")).await.unwrap();
    take_turn(locks.lock("k").wait(PATIENCE)).await;
    until(&owner, VERSION, CURRENT).await;
}
