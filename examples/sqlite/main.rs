//! Counts in a text file, under a lock that is kept in SQLite. Start several at once, and no step is lost:
//!
//! ```sh
//! cargo run -p examples --bin sqlite -- /tmp/locks.db /tmp/counter.txt
//! ```
//!
//! The store is in `store.rs`.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use clap::Parser;
use examples::sqlite_store::SqliteStore;
use lock_runtime::{LockManager, redis_lock};
use tokio::fs;

/// Adds 100 to the number in a file, in steps of one.
#[derive(Parser)]
struct Args {
    /// The SQLite file that keeps the locks.
    database: PathBuf,
    /// The file with the number.
    counter: PathBuf,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let Args { database, counter } = Args::parse();
    let store = SqliteStore::new(database)?;
    LockManager::builder().connect_store(store).await?.install();
    for _ in 0..100 {
        println!("{}", increment(&counter).await?);
    }
    Ok(())
}

#[redis_lock(key = "counter", ttl = "10s", wait = "60s")]
async fn increment(counter: &Path) -> anyhow::Result<u64> {
    let before: u64 = match fs::read_to_string(counter).await {
        Err(error) if error.kind() == ErrorKind::NotFound => 0,
        text => text?.trim().parse()?,
    };
    fs::write(counter, (before + 1).to_string()).await?;
    Ok(before + 1)
}
