//! Money moves between two accounts, and the process that moves it stands still before its last step, for
//! longer than its lease. The lock and the accounts are in the same PostgreSQL database, so the next holder
//! waits until the first transaction has ended.
//!
//! ```text
//! cargo run -p examples --bin transfer -- --database-url postgres://postgres@localhost/postgres
//! ```
//!
//! With `--no-hold`, the transactions do not rely on the lease, and the account is overdrawn.

use std::thread;
use std::time::Duration;

use clap::Parser;
use lock_runtime::{LockError, LockManager, postgres, redis_lock};
use tokio::task::block_in_place;
use tokio::time::sleep;
use tokio_postgres::{Client, NoTls};

/// Moves 60 out of 100 twice, of which only one can succeed
#[derive(Debug, Parser)]
struct Args {
    /// Database that stores the accounts and the lock
    #[arg(long, env, hide_env_values = true)]
    database_url: String,

    /// Do not rely on the lease in the transactions, to see what goes wrong
    #[arg(long)]
    no_hold: bool,
}

/// The reasons why a transfer fails.
#[derive(Debug, thiserror::Error)]
enum TransferError {
    #[error("the balance is too low")]
    TooLow,
    #[error(transparent)]
    Lock(#[from] LockError),
    #[error(transparent)]
    Database(#[from] tokio_postgres::Error),
}

/// One transfer.
struct Order {
    from: &'static str,
    to: &'static str,
    amount: i64,
    /// For how long the process stands still before the last step.
    pause: Duration,
    /// Whether the transaction relies on the lease.
    holds: bool,
}

/// Moves money, one transfer at a time for each account. Transfers in opposite directions do not deadlock.
///
/// Without renewal, the lease ends as it does for a process that is suspended.
#[redis_lock(
    keys = ["account:<order.from>", "account:<order.to>"],
    ttl = "2s",
    renew = false,
    wait = "30s",
    lease = lease
)]
async fn transfer(database: &mut Client, order: Order) -> Result<(), TransferError> {
    let transaction = database.transaction().await?;
    if order.holds {
        postgres::hold(&transaction, &lease).await?;
    }
    let balance = "SELECT balance FROM account WHERE name = $1";
    let balance: i64 = transaction.query_one(balance, &[&order.from]).await?.get(0);
    if balance < order.amount {
        return Err(TransferError::TooLow);
    }
    let change = "UPDATE account SET balance = balance + $2 WHERE name = $1";
    transaction.execute(change, &[&order.from, &-order.amount]).await?;
    transaction.execute(change, &[&order.to, &order.amount]).await?;
    block_in_place(|| thread::sleep(order.pause)); // as a suspended process does
    transaction.commit().await?;
    Ok(())
}

async fn connect(url: &str) -> Result<Client, tokio_postgres::Error> {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

const ACCOUNTS: &str = "
    DROP TABLE IF EXISTS account;
    CREATE TABLE account (name text PRIMARY KEY, balance bigint NOT NULL);
    INSERT INTO account VALUES ('anna', 100), ('ben', 0)";

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt::init();
    let Args { database_url: url, no_hold } = Args::parse();
    let locks = LockManager::builder().key_prefix("lock:").connect(&url).await?;
    locks.install();
    let database = connect(&url).await?;
    database.batch_execute(ACCOUNTS).await?;

    let transfers = [("first", 3), ("second", 0)].map(|(name, pause)| {
        let (url, pause) = (url.clone(), Duration::from_secs(pause));
        let order = Order { from: "anna", to: "ben", amount: 60, pause, holds: !no_hold };
        tokio::spawn(async move {
            if name == "second" {
                sleep(Duration::from_millis(300)).await;
            }
            match transfer(&mut connect(&url).await?, order).await {
                Ok(()) => println!("transfer: the {name} one is done"),
                Err(error) => println!("transfer: the {name} one has failed: {error}"),
            }
            anyhow::Ok(())
        })
    });
    for transfer in transfers {
        transfer.await??;
    }

    let accounts = database.query("SELECT name, balance FROM account ORDER BY name", &[]).await?;
    for account in accounts {
        let (name, balance): (&str, i64) = (account.get(0), account.get(1));
        println!("transfer: {name} has {balance}");
    }
    locks.shutdown_within(Duration::from_secs(9)).await;
    Ok(())
}
