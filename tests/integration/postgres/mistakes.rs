//! Mistakes that no retry can mend. Each has to be reported as `Refused`, which ends a `wait` at once.

use std::fs;
use std::process::Command;

use harness::{PgBouncer, Postgres};
use lock_runtime::store::StoreError;
use lock_runtime::{LockError, postgres};

use super::{APP, LEASES, WAITERS, client, count, end_backends, prepare, until, url_as};
use crate::support::{
    Capture, LONG_TTL, PATIENCE, SHORTLY, connect, ms, patient, take_turn, wait_until,
};

/// Returns a description of the error unless it is a refusal with this advice, and without a password.
fn complaint(case: &str, error: Option<LockError>, advice: &str) -> Option<String> {
    let text = format!("{error:?}");
    let is_refused = error.is_some_and(|error| {
        matches!(error, LockError::Unavailable { source: StoreError::Refused(_), .. })
    });
    (!is_refused || !text.contains(advice) || text.contains("s3cret"))
        .then(|| format!("{case}: refused: {is_refused}, {text}"))
}

/// Tries each kind of request with a manager of its own, and returns the complaints.
async fn try_each_request(url: &str, advice: &str) -> Vec<String> {
    let lazy = || patient().connect_lazy(url).unwrap();
    let errors = tokio::join!(
        async { patient().connect(url).await.err() },
        async { lazy().lock("k").await.err() },
        async { lazy().lock("k").wait(SHORTLY).await.err() },
        async { lazy().lock("k").permits(2).wait(SHORTLY).await.err() },
        async { lazy().record("k").await.err() },
        async { lazy().list("").await.err() },
    );
    let errors: [_; 6] = errors.into();
    let requests = ["connect", "lock", "wait", "permits", "record", "list"].into_iter().zip(errors);
    requests
        .filter_map(|(name, error)| complaint(&format!("{name} {url}"), error, advice))
        .collect()
}

/// Starts a server that asks all users but its superuser for a password.
async fn start_with_passwords() -> Postgres {
    let (mut server, _) = prepare(&[
        postgres::SCHEMA,
        // Logins with SCRAM are slow in a debug build.
        "SET password_encryption = md5",
        "CREATE USER app PASSWORD 's3cret'; CREATE USER changed PASSWORD 'another'",
        "CREATE ROLE disabled PASSWORD 's3cret'",
        "CREATE DATABASE empty",
        "CREATE DATABASE closed",
        "REVOKE CONNECT ON DATABASE closed FROM PUBLIC",
    ])
    .await;
    let rules = "host all postgres all trust\nhost all all all md5\n";
    fs::write(server.dir().join("data/pg_hba.conf"), rules).unwrap();
    server.restart().await;
    server
}

async fn assert_refuses_wrong_logins(server: &Postgres) {
    let logins = ["app", "changed", "disabled"].map(|user| (user, "s3cret"));
    let databases = ["postgres", "empty", "closed", "dropped"];
    let pooler = PgBouncer::start_with_logins(server, &databases, &logins).await;
    let long_user = format!("app%3As3cret{}:x", "x".repeat(52));
    let mut complaints = Vec::new();
    for (login, path, advice) in [
        ("app:wrong-s3cret", "postgres", "check the user"),
        ("nobody:s3cret", "postgres", "check the user"),
        // A login that was encoded as a whole has its password in the name of the user, which the server may truncate.
        ("app%3As3cret:x", "postgres", "check the user"),
        (&long_user, "postgres", "the user"),
        ("changed:s3cret", "postgres", "check the user"),
        ("disabled:s3cret", "postgres", "check the user"),
        ("app:s3cret", "unknown", "database"),
        ("app:s3cret", "dropped", "database"),
        ("app:s3cret", "closed", "`CONNECT`"),
        ("app:s3cret", "postgres?options=-c%20unknown%3D1", "`options`"),
        ("app:s3cret", "postgres?options=-c%20work_mem%3Dmuch", "`options`"),
        ("app:s3cret", "postgres", "GRANT USAGE ON SCHEMA"),
        ("app:s3cret", "empty", "postgres::SCHEMA"),
    ] {
        for address in [server.addr(), pooler.addr()] {
            let url = format!("postgres://{login}@{address}/{path}");
            let locks = patient().connect_lazy(&*url).unwrap();
            complaints.extend(complaint(&url, locks.lock("k").wait(SHORTLY).await.err(), advice));
        }
    }
    let url = format!("postgres://app:wrong-s3cret@{}/postgres", pooler.addr());
    complaints.extend(try_each_request(&url, "check the user").await);
    assert_eq!(complaints.join("\n"), "");
}

#[tokio::test]
async fn refuses_wrong_logins_also_behind_a_pooler() {
    assert_refuses_wrong_logins(&start_with_passwords().await).await;
}

#[tokio::test]
#[ignore = "needs `localedef`, and a server with translations"]
async fn nightly_refuses_wrong_logins_in_other_languages() {
    let server = start_with_passwords().await;
    let owner = client(&server.url()).await;
    for (language, word) in [("de_DE", "durch Null"), ("fr_FR", "par zéro"), ("ja_JP", "除算")] {
        let locale = format!("{language}.UTF-8");
        let mut compile = Command::new("localedef");
        compile.args(["-i", language, "-f", "UTF-8"]).arg(server.dir().join(&locale));
        assert!(compile.status().unwrap().success());
        owner.batch_execute(&format!("ALTER SYSTEM SET lc_messages = '{locale}'")).await.unwrap();
        owner.batch_execute("SELECT pg_reload_conf()").await.unwrap();
        wait_until(word, async || {
            let error = owner.batch_execute("SELECT 1 / 0").await.unwrap_err();
            error.as_db_error().unwrap().message().contains(word)
        })
        .await;
        assert_refuses_wrong_logins(&server).await;
    }
}

#[tokio::test]
async fn refuses_each_step_after_privileges_are_revoked() {
    let (server, owner) = prepare(&[postgres::SCHEMA, APP]).await;
    let url = url_as(&server, "app");
    let locks = connect(&url).await;
    let (guard, job) =
        (locks.lock("k").await.unwrap(), locks.lock("job").once(LONG_TTL * 5).await.unwrap());
    let waiter = tokio::spawn(locks.lock("k").wait(PATIENCE).into_future());
    until(&owner, WAITERS, 1).await;
    owner.batch_execute("REVOKE USAGE ON SCHEMA lock_runtime FROM app").await.unwrap();

    let mut database = client(&url).await;
    let transaction = database.transaction().await.unwrap();
    job.mark_done();
    for (step, error) in [
        ("wait", waiter.await.unwrap().err()),
        ("hold", postgres::hold(&transaction, &guard.lease()).await.err()),
        ("record", job.release().await.err()),
        ("release", guard.release().await.err()),
    ] {
        assert_eq!(complaint(step, error, "GRANT USAGE ON SCHEMA"), None);
    }
}

#[tokio::test]
async fn refuses_a_standby_until_it_is_promoted() {
    let (server, _) = prepare(&[postgres::SCHEMA, "CREATE DATABASE empty"]).await;
    let standby = server.start_standby().await;
    let pooler = PgBouncer::start(&standby).await;
    let mut managers = Vec::new();
    for address in [standby.addr(), pooler.addr()] {
        let empty = format!("postgres://postgres@{address}/empty");
        assert_eq!(try_each_request(&empty, "is a standby").await.join("\n"), "");

        let url = format!("postgres://postgres@{address}/postgres");
        let locks = connect(url).await;
        assert_eq!(locks.list("").await.unwrap(), []);
        for request in [locks.lock("k"), locks.lock("k").wait(PATIENCE), locks.lock("k").shared()] {
            assert_eq!(complaint("lock", request.await.err(), "is a standby"), None);
        }
        managers.push(locks);
    }
    standby.promote().await;
    for locks in managers {
        take_turn(locks.lock("k").wait(PATIENCE)).await;
    }
}

/// A server that has accepted writes before is probably in a failover.
#[tokio::test]
async fn retries_a_server_that_has_become_read_only() {
    let (server, owner) = prepare(&[]).await;
    let locks = connect(server.url()).await;
    owner
        .batch_execute("ALTER ROLE postgres SET default_transaction_read_only = on")
        .await
        .unwrap();
    end_backends(&owner).await;
    let error = locks.lock("k").wait(ms(300)).await.unwrap_err();
    assert!(
        matches!(error, LockError::Unavailable { source: StoreError::NotExecuted(_), .. }),
        "{error}"
    );

    let waiting = tokio::spawn(locks.lock("k").wait(PATIENCE).into_future());
    owner.batch_execute("ALTER ROLE postgres RESET default_transaction_read_only").await.unwrap();
    let _guard = waiting.await.unwrap().unwrap();
    assert_eq!(count(&owner, LEASES).await, 1);
}

#[tokio::test]
async fn logs_why_notifications_fail() {
    if !harness::in_own_process().await {
        return;
    }
    let events = Capture::install();
    let is_logged =
        async |text| wait_until(text, async || !events.containing(text).is_empty()).await;
    let (server, owner) = prepare(&[]).await;
    let connect = |user| patient().notifications(url_as(&server, user)).connect(server.url());
    let (locks, mistaken) = (connect("postgres").await.unwrap(), connect("nobody").await.unwrap());
    let _guard = locks.lock("k").await.unwrap();

    let _waiter = tokio::spawn(locks.lock("k").wait(LONG_TTL).into_future());
    let listening =
        "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'LISTEN%' AND state = 'idle'";
    until(&owner, listening, 1).await;
    count(&owner, &listening.replacen('*', "pg_terminate_backend(pid)", 1)).await;
    is_logged("notifications are interrupted").await;

    let _waiter = tokio::spawn(mistaken.lock("k").wait(LONG_TTL).into_future());
    is_logged("the connection for notifications is refused").await;

    // By these names, `lockctl run --quiet` prints only the first.
    let names = ["are interrupted", "is refused"].map(|text| {
        events
            .containing(text)
            .iter()
            .find(|it| it.message().starts_with("waiters poll"))
            .unwrap()
            .name
    });
    assert_eq!(names, ["polling for now", "always polling"]);
}
