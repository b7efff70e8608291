//! `lockctl list` and `lockctl watch`: the locks that are held, once or continuously.
//!
//! `watch` lists the locks again and again and prints the differences, so it misses a hold that
//! begins and ends between two lists.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal as _};
use std::time::{Duration, SystemTime};

use anyhow::Error;
use humantime::format_rfc3339_millis;
use indicatif::ProgressBar;
use lock_runtime::{Holder, Key, LockError, LockManager};
use serde_json::json;
use tokio::time::sleep;
use wildmatch::WildMatch;

use crate::log::report_error;
use crate::output::{TITLE, cut, ends_in, holder_json, holder_name, json_line, print, printable};

/// The shortest interval of [`watch`]. Without it, `--interval 0s` would search the store without a
/// break.
const SHORTEST_INTERVAL: Duration = Duration::from_millis(10);

/// Prints the held locks: as a table on a terminal, and otherwise in lines that a script can split.
pub(crate) async fn list(locks: &LockManager, pattern: &str, json: bool) -> Result<u8, Error> {
    let progress = ProgressBar::new_spinner().with_message("searching all keys");
    progress.enable_steady_tick(Duration::from_millis(100));
    let held = matching(locks, pattern).await;
    progress.finish_and_clear();
    let held = held?;
    let width = held.iter().map(|(key, _)| key.as_str().chars().count()).max().unwrap_or_default();
    let is_table = !json && io::stdout().is_terminal();
    if is_table && !held.is_empty() {
        let titles = format!("{:width$}  {:45}  ENDS IN", "KEY", "HOLDER");
        print(&format!("{TITLE}{titles}{TITLE:#}"))?;
    }
    for (key, holder) in &held {
        print(&if is_table {
            format!(
                "{:width$}  {:45}  {}",
                printable(key.as_str()),
                holder_name(holder),
                end(holder)
            )
        } else {
            line(key, holder, json)
        })?;
    }
    Ok(0)
}

/// Returns the held locks whose keys match a pattern.
async fn matching(locks: &LockManager, pattern: &str) -> Result<Vec<(Key, Holder)>, LockError> {
    // The store can filter only by a prefix. The rest of the pattern is matched here.
    let prefix = pattern.split(['*', '?']).next().unwrap_or_default();
    let pattern = WildMatch::new(pattern);
    let mut held = locks.list(prefix).await?;
    held.retain(|(key, _)| pattern.matches(key.as_str()));
    Ok(held)
}

/// Prints the changes of holders, until the process is interrupted.
pub(crate) async fn watch(
    locks: &LockManager,
    pattern: &str,
    interval: Duration,
    json: bool,
) -> Result<u8, Error> {
    let mut before = BTreeMap::new();
    loop {
        match matching(locks, pattern).await {
            Ok(held) => {
                let held: BTreeMap<_, _> = held.into_iter().collect();
                let token = |locks: &BTreeMap<Key, Holder>, key| {
                    locks.get(key).map(|holder: &Holder| holder.token.clone())
                };
                for (event, from, to) in [("released", &before, &held), ("taken", &held, &before)] {
                    for (key, holder) in from {
                        if token(to, key).as_ref() != Some(&holder.token) {
                            print(&change(event, key, holder, json))?;
                        }
                    }
                }
                before = held;
            }
            // Keep watching during an outage. `before` stays as it is, so the next list shows what
            // has changed meanwhile.
            Err(error @ LockError::Unavailable { .. }) => report_error(&error),
            Err(error) => return Err(error.into()),
        }
        sleep(interval.max(SHORTEST_INTERVAL)).await;
    }
}

/// Describes a lock for programs: with tabs, or as JSON.
fn line(key: &Key, holder: &Holder, json: bool) -> String {
    if json {
        json_line(&holder_json(key, holder))
    } else {
        format!("{}\t{}\t{}", printable(key.as_str()), holder_name(holder), end(holder))
    }
}

/// Formats one line of `watch`.
fn change(event: &str, key: &Key, holder: &Holder, json: bool) -> String {
    let time = format_rfc3339_millis(SystemTime::now()).to_string();
    if json {
        let holder = cut(&holder.token);
        json_line(&json!({"event": event, "key": key.as_str(), "holder": holder, "time": time}))
    } else {
        format!("{event}\t{}\t{}\t{time}", printable(key.as_str()), holder_name(holder))
    }
}

/// Returns the last column of a list: when the lock ends, or what keeps it.
fn end(holder: &Holder) -> String {
    let kept = |keeper: &str| format!("kept by {}", printable(keeper));
    holder.kept_by.as_deref().map_or_else(|| ends_in(holder), kept)
}
