//! Instance A dies while it holds a lock. Instance B has been waiting, and gets the lock when A's lease runs out.
//!
//! With Redis, A is a process of its own, and is killed. Locks in memory cannot be shared with another process, so A
//! is then a task. It is cut off from the store before it is dropped, and so can no more release its lock than a dead
//! process could.

use std::env;
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context as _;
use lock_runtime::testing::TestStore;
use lock_runtime::{LockError, LockManager, redis_lock};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::events::Events;

#[redis_lock(key = "export:<id>", ttl = "3s", wait = "1m")]
async fn export(id: u128, report: impl Fn(&str)) -> Result<(), LockError> {
    report("holds the lock");
    for page in 1..=4 {
        sleep(Duration::from_millis(500)).await;
        report(&format!("has exported page {page} of 4"));
    }
    Ok(())
}

/// The report of A after which it dies.
const LAST_WORDS: &str = "has exported page 2 of 4";

/// The whole life of instance A as a process. It prints its reports.
pub(crate) async fn run_instance_a(redis_url: &str, id: u128) -> anyhow::Result<()> {
    LockManager::builder().key_prefix("").connect(redis_url).await?.install();
    Ok(export(id, |text| println!("{text}")).await?)
}

pub(super) async fn play(
    redis_url: Option<String>,
    id: u128,
    events: Events,
) -> anyhow::Result<()> {
    let (store, a_has_begun) = (TestStore::new(), Notify::new());
    let locks = match &redis_url {
        Some(url) => LockManager::builder().key_prefix("").connect(url).await?,
        None => store.peer().manager(),
    };
    let report = |text: &str| {
        events.send("A", text);
        a_has_begun.notify_one();
    };
    let a = async {
        match &redis_url {
            Some(url) => run_and_kill(url, id, report).await,
            None => run_and_cut_off(&store, id, report).await,
        }
    };
    let b = async {
        a_has_begun.notified().await;
        events.send("B", "asks for the lock, and waits");
        Ok(locks.scope(export(id, |text| events.send("B", text))).await?)
    };
    tokio::try_join!(a, b)?;
    events.send("", "B has done the export from its beginning.");
    locks.shutdown_within(Duration::from_secs(9)).await;
    Ok(())
}

async fn run_and_kill(redis_url: &str, id: u128, report: impl Fn(&str)) -> anyhow::Result<()> {
    let mut command = Command::new(env::current_exe()?);
    // In the environment, because other users can see the arguments of a process, and the URL may have a password.
    command.env("REDIS_URL", redis_url).args(["--instance-a", &id.to_string()]);
    let mut process = command.stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let mut lines = BufReader::new(process.stdout.take().context("no output")?).lines();
    while let Some(line) = lines.next_line().await? {
        report(&line);
        if line == LAST_WORDS {
            process.kill().await?;
            report("is killed, and releases nothing");
            return Ok(());
        }
    }
    anyhow::bail!("instance A has ended too early; see the shop's log")
}

async fn run_and_cut_off(store: &TestStore, id: u128, report: impl Fn(&str)) -> anyhow::Result<()> {
    let (locks, has_died) = (store.manager(), Notify::new());
    let work = export(id, |text| {
        report(text);
        if text == LAST_WORDS {
            store.disconnect();
            has_died.notify_one();
        }
    });
    tokio::select! {
        result = locks.scope(work) => result?,
        () = has_died.notified() => report("dies (simulated), and releases nothing"),
    }
    Ok(())
}
