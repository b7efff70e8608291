//! The commands of `lockctl`. Each cost includes the start of the process and its connection.

use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use futures_util::FutureExt as _;
use futures_util::future::try_join_all;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::task::JoinSet;

use crate::guard;
use crate::load::{BUSY, Cost, PREFIX, Row, Store, burst, finish, let_waiters_queue};

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/lockctl");

pub(crate) const ROWS: &[Row] = &[
    ("runs for free keys", 10, |it, n| runs(it, n, "--key invoice:ID").boxed()),
    ("runs with `--min-hold` and `--max-hold`", 10, |it, n| {
        runs(it, n, "--key invoice:ID --min-hold 10s --max-hold 1m").boxed()
    }),
    ("runs with `--once`", 10, |it, n| runs(it, n, "--key mail:ID --once 1m").boxed()),
    ("runs that `--once` skips", 10, |it, n| skipped(it, n).boxed()),
    ("keys in one run", 25, |it, n| several(it, n).boxed()),
    ("runs that wait for one key", 10, |it, n| runs(it, n, "--key k --wait 1m").boxed()),
    ("runs with 8 `--permits`", 10, |it, n| runs(it, n, "--key k --wait 1m --permits 8").boxed()),
    ("runs with `--shared`", 10, |it, n| runs(it, n, "--key k --wait 1m --shared").boxed()),
    ("locks in `list`", 1_000, |it, n| listing(it, n, "list --json").boxed()),
    ("locks in `list --long`", 1_000, |it, n| listing(it, n, "list --json --long").boxed()),
    ("locks in the first round of `watch`", 1_000, |it, n| watch(it, n).boxed()),
    ("records in `records`", 1_000, |it, n| records(it, n).boxed()),
    // A manager puts at most 128 waiters into PostgreSQL's queue, so `inspect` would not show a larger number.
    ("waiters in `inspect --long`", 10, |it, n| waiters(it, n).boxed()),
    ("bytes in `inspect --value`", 20_000, |it, n| value(it, n).boxed()),
    ("holders in `release --force`", 100, |it, n| release(it, n).boxed()),
    ("other records during `forget`", 1_000, |it, n| forget(it, n).boxed()),
];

/// Builds the `lockctl` of this checkout, because the one on the `PATH` may be of another version.
pub(crate) fn install() -> Result<()> {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/../lockctl");
    let install = ["install", "--quiet", "--locked", "--path", source, "--root", FOLDER];
    ensure!(Command::new(env!("CARGO")).args(install).status()?.success(), "cannot build lockctl");
    Ok(())
}

/// Measures runs that begin at once. `ID` in their options stands for the number of each.
async fn runs(store: Store, count: u32, options: &str) -> Result<Cost> {
    Cost::of(async {
        let lines =
            (0..count).map(|id| format!("run {options} -- true").replace("ID", &id.to_string()));
        try_join_all(lines.map(async |line| output(&store, &line).await)).await?;
        Ok(())
    })
    .await
}

async fn skipped(store: Store, count: u32) -> Result<Cost> {
    burst(store.locks.clone(), count, guard::once).await?;
    runs(store, count, "--key mail:ID --once 1m").await
}

async fn several(store: Store, count: u32) -> Result<Cost> {
    let keys: Vec<_> = (0..count).map(|item| format!("--key cart:{item}")).collect();
    runs(store, 1, &keys.join(" ")).await
}

async fn listing(store: Store, count: u32, line: &str) -> Result<Cost> {
    let _held = store.hold(count).await?;
    printing(&store, line, "held:", count).await
}

async fn watch(store: Store, count: u32) -> Result<Cost> {
    let _held = store.hold(count).await?;
    Cost::of(async {
        let mut watch = command(&store, "watch").stdout(Stdio::piped()).spawn()?;
        let mut lines = BufReader::new(watch.stdout.take().context("no output")?).lines();
        for _ in 0..count {
            lines.next_line().await?.context("`watch` has ended early")?;
        }
        Ok(watch.kill().await?)
    })
    .await
}

async fn records(store: Store, count: u32) -> Result<Cost> {
    burst(store.locks.clone(), count, guard::once).await?;
    printing(&store, "records", "mail:", count).await
}

async fn waiters(store: Store, count: u32) -> Result<Cost> {
    let holder = store.locks.lock(BUSY).await?;
    let calls: JoinSet<_> =
        (0..count).map(|_| guard::take_turn(guard::waiter(&store.locks))).collect();
    let_waiters_queue(count).await;
    let cost = printing(&store, &format!("inspect {BUSY} --long"), "waiter", count).await;
    holder.release().await?;
    finish(calls).await?;
    cost
}

async fn value(store: Store, bytes: u32) -> Result<Cost> {
    guard::replayed(store.locks.clone(), 0, bytes).await?;
    // `inspect` exits with 1 if the lock is free.
    let _held = store.locks.lock("receipt:0").await?;
    printing(&store, "inspect receipt:0 --value", "x", bytes).await
}

async fn release(store: Store, count: u32) -> Result<Cost> {
    let readers = (0..count).map(|_| guard::waiter(&store.locks).shared().into_future());
    let _held = try_join_all(readers).await?;
    Cost::of(output(&store, &format!("release {BUSY} --force")).map(|it| it.map(drop))).await
}

async fn forget(store: Store, count: u32) -> Result<Cost> {
    burst(store.locks.clone(), count, guard::once).await?;
    Cost::of(output(&store, "forget mail:0").map(|it| it.map(drop))).await
}

/// Measures a command that has to print a text at least `count` times.
async fn printing(store: &Store, line: &str, text: &str, count: u32) -> Result<Cost> {
    Cost::of(async {
        let found = output(store, line).await?.matches(text).count();
        ensure!(found >= count as usize, "`{line}` has printed {text:?} only {found} times");
        Ok(())
    })
    .await
}

/// Runs a command to its end, and returns its standard output.
async fn output(store: &Store, line: &str) -> Result<String> {
    let output = command(store, line).output().await?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`{line}` has ended with {}: {errors}", output.status);
    Ok(String::from_utf8(output.stdout)?)
}

fn command(store: &Store, line: &str) -> tokio::process::Command {
    let mut command = tokio::process::Command::new(format!("{FOLDER}/bin/lockctl"));
    command.args(line.split(' ')).env("LOCK_URL", &store.url).env("LOCKCTL_PREFIX", PREFIX);
    command.env("LOCKCTL_ALLOW_NO_PERSISTENCE", "1");
    command.stdin(Stdio::null()).kill_on_drop(true);
    command
}
