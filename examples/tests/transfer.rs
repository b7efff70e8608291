//! Transfers by a process that stands still for longer than its lease.

use std::process::Command;
use std::time::Duration;

use harness::{Child, Postgres, eventually};
use lock_runtime::LockManager;

/// Returns the balances of both accounts.
async fn transfer(options: &[&str]) -> Vec<String> {
    let server = Postgres::start().await;
    let mut command = Command::new(env!("CARGO_BIN_EXE_transfer"));
    let process = Child::spawn(command.args(["--database-url", &server.url()]).args(options));
    assert!(process.exited(Duration::from_secs(60)).await.success(), "{:#?}", process.lines());
    let lines = process.lines().into_iter();
    lines.filter(|line| line.contains(" has ") && !line.contains("failed")).collect()
}

#[tokio::test]
async fn moves_money_once_when_transactions_rely_on_the_lease() {
    assert_eq!(transfer(&[]).await, ["transfer: anna has 40", "transfer: ben has 60"]);
}

#[tokio::test]
async fn overdraws_an_account_when_transactions_ignore_the_lease() {
    assert_eq!(transfer(&["--no-hold"]).await, ["transfer: anna has -20", "transfer: ben has 120"]);
}

#[tokio::test]
async fn waits_for_the_lock_of_the_receiving_account() {
    let server = Postgres::start().await;
    let locks = LockManager::builder().key_prefix("lock:").connect(server.url()).await.unwrap();
    let _guard = locks.lock("account:ben").await.unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_transfer"));
    let _process = Child::spawn(command.args(["--database-url", &server.url()]));
    eventually("a transfer waits", Duration::from_secs(30), async || {
        !locks.inspect("account:ben").await.unwrap().unwrap().waiters.is_empty()
    })
    .await;
    assert!(locks.holder("account:anna").await.unwrap().is_some());
}
