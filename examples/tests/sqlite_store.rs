//! The custom store on SQLite: the suite that every store has to pass, and what is particular to this one.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use examples::sqlite_store::SqliteStore;
use harness::Child;
use lock_runtime::store::{Acquired, Claim, Owned, Release, Renewal, Standing, Store, StoreError};
use lock_runtime::{LockError, LockManager, Step, Token};
use tempfile::{TempDir, tempdir};

use crate::support::LIMIT;

thread_local! {
    /// Each test runs on a thread of its own, and so has its own database.
    static FOLDER: TempDir = tempdir().unwrap();
}

fn new_store() -> SqliteStore {
    FOLDER.with(|folder| SqliteStore::new(folder.path().join("locks.db")).unwrap())
}

lock_store_tests::suite! {
    store: new_store(),
    queue: false,
    records: true,
    groups: false,
}

const TTL: Duration = Duration::from_secs(30);

/// Returns a claim under a new token. Its wait is over already, so the store tries once.
fn claim(key: &str) -> Claim {
    Claim::new(key.into(), Token::random().unwrap(), TTL, Some(Instant::now()))
}

#[tokio::test]
async fn releases_only_for_the_token_of_the_holder() {
    let store = new_store();
    let (first, second) = (claim("order:7"), claim("order:7"));
    assert!(matches!(store.acquire(&first).await, Ok(Acquired::Granted { .. })));
    assert!(matches!(store.acquire(&second).await, Ok(Acquired::Busy { .. })));

    let foreign = Release::new(second.key, second.token, Standing::Abandoned);
    assert_eq!(store.release(&foreign).await.unwrap(), Owned::No);
    let own = Release::new(first.key, first.token, Standing::Uncontended);
    assert_eq!(store.release(&own).await.unwrap(), Owned::Yes);
}

#[tokio::test]
async fn reports_each_renewal_of_a_batch() {
    let store = new_store();
    let claims = [claim("order:7"), claim("order:7"), claim("order:8")];
    store.acquire(&claims[1]).await.unwrap();

    let (sender, reports) = std::sync::mpsc::channel();
    let leases = claims.map(|claim| Renewal::new(claim.key, claim.token, TTL));
    store.renew(&leases, &|index, result| sender.send((index, result.unwrap())).unwrap()).await;

    let reports: Vec<_> = reports.try_iter().collect();
    assert_eq!(reports, [(0, Owned::No), (1, Owned::Yes), (2, Owned::No)]);
}

#[tokio::test]
async fn fails_to_connect_with_a_wrong_path() {
    let folder = tempdir().unwrap();
    let store = SqliteStore::new(folder.path().join("missing/locks.db")).unwrap();
    let error = LockManager::builder().connect_store(store).await.unwrap_err();
    let is_refused = matches!(
        error,
        LockError::Unavailable { step: Step::Connect, source: StoreError::Refused(_), .. }
    );
    assert!(is_refused, "{error:?}");
}

#[tokio::test]
async fn refuses_replay_before_the_work() {
    let locks = LockManager::builder().connect_store(new_store()).await.unwrap();
    let error = locks.lock("order:7").once(LIMIT).replay().await.unwrap_err();
    assert!(error.to_string().contains("does not support `replay`"), "{error}");
}

#[tokio::test]
async fn gives_up_while_another_client_locks_the_file() {
    let store = new_store();
    store.verify().await.unwrap();
    let other =
        FOLDER.with(|folder| rusqlite::Connection::open(folder.path().join("locks.db")).unwrap());
    other.execute_batch("BEGIN IMMEDIATE").unwrap();

    let blocked = store.acquire(&claim("order:7")).await;
    assert!(matches!(blocked, Err(StoreError::NotExecuted(_))), "{blocked:?}");

    other.execute_batch("COMMIT").unwrap();
    assert!(matches!(store.acquire(&claim("order:7")).await, Ok(Acquired::Granted { .. })));
}

#[tokio::test]
async fn loses_no_update_among_processes() {
    let folder = tempdir().unwrap();
    let counter = folder.path().join("counter.txt");
    let mut command = Command::new(env!("CARGO_BIN_EXE_sqlite"));
    command.arg(folder.path().join("locks.db")).arg(&counter);
    for process in [(); 4].map(|()| Child::spawn(&command)) {
        assert!(process.exited(LIMIT).await.success(), "{:?}", process.lines());
    }
    assert_eq!(fs::read_to_string(counter).unwrap(), "400");
}
