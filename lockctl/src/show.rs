//! `lockctl list`, `watch`, `release` and `forget`.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal as _, Write as _};
use std::time::{Duration, SystemTime};

use anstyle::Style;
use anyhow::Error;
use humantime::format_rfc3339_millis;
use indicatif::ProgressBar;
use lock_runtime::{Holder, Key, LockError, LockManager};
use serde_json::{Value, json};
use tokio::time::sleep;
use wildmatch::WildMatch;

use crate::log::{report, report_error};
use crate::text::{cut, json_line, printable};

/// The style of titles.
pub(crate) const TITLE: Style = Style::new().bold();
/// The shortest interval of [`watch`].
const SHORTEST_INTERVAL: Duration = Duration::from_millis(10);

/// Prints the held locks.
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
            format!("{:width$}  {:45}  {}", printable(key.as_str()), name(holder), end(holder))
        } else {
            line(key, holder, json)
        })?;
    }
    Ok(0)
}

/// Returns the held locks whose keys match a pattern.
async fn matching(locks: &LockManager, pattern: &str) -> Result<Vec<(Key, Holder)>, LockError> {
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
            Err(error @ LockError::Unavailable { .. }) => report_error(&error),
            Err(error) => return Err(error.into()),
        }
        sleep(interval.max(SHORTEST_INTERVAL)).await;
    }
}

/// Takes a lock away from the holder with this token, or from any.
pub(crate) async fn release(
    locks: &LockManager,
    key: String,
    token: Option<String>,
) -> Result<u8, Error> {
    let key = Key::from(key);
    let token = match token {
        Some(token) => token,
        None => match locks.holder(&key).await? {
            Some(holder) if is_confirmed(&key, &holder)? => holder.token.into(),
            Some(_) => return Ok(1),
            None => {
                report(&format!("the lock {key:?} is free"));
                return Ok(1);
            }
        },
    };
    let is_released = locks.force_release(&key, &token).await?;
    if !is_released {
        report(&format!("the lock {key:?} is not held by {token}"));
    }
    Ok(u8::from(!is_released))
}

/// Deletes the record of `once`.
pub(crate) async fn forget(locks: &LockManager, key: String) -> Result<u8, Error> {
    let key = Key::from(key);
    let was_done = locks.forget(&key).await?;
    if !was_done {
        report(&format!("the lock {key:?} has no record"));
    }
    Ok(u8::from(!was_done))
}

/// Asks for a confirmation, if there is a terminal.
fn is_confirmed(key: &Key, holder: &Holder) -> io::Result<bool> {
    if !io::stdin().is_terminal() {
        return Ok(true);
    }
    eprint!(
        "Take the lock {key:?} away from {}? Its work goes on for a while. [y/N] ",
        name(holder)
    );
    let mut reply = String::new();
    io::stdin().read_line(&mut reply)?;
    Ok(matches!(reply.trim(), "y" | "Y" | "yes"))
}

/// Describes a lock for programs: with tabs, or as JSON.
fn line(key: &Key, holder: &Holder, json: bool) -> String {
    if json {
        json_line(&object(key, holder))
    } else {
        format!("{}\t{}\t{}", printable(key.as_str()), name(holder), end(holder))
    }
}

pub(crate) fn object(key: &Key, holder: &Holder) -> Value {
    let (ends_in_ms, fence) =
        (holder.expires_in.map(|left| left.as_millis()), holder.fence.map(u64::from));
    json!({
        "key": key.as_str(),
        "holder": cut(&holder.token),
        "ends_in_ms": ends_in_ms,
        "fence": fence,
        "kept_by": holder.kept_by,
    })
}

fn change(event: &str, key: &Key, holder: &Holder, json: bool) -> String {
    let time = format_rfc3339_millis(SystemTime::now()).to_string();
    if json {
        let holder = cut(&holder.token);
        json_line(&json!({"event": event, "key": key.as_str(), "holder": holder, "time": time}))
    } else {
        format!("{event}\t{}\t{}\t{time}", printable(key.as_str()), name(holder))
    }
}

/// The token of a holder, or the beginning of what another program wrote.
fn name(holder: &Holder) -> String {
    printable(&cut(&holder.token))
}

/// The last column of a list: when the lock ends, or what keeps it.
fn end(holder: &Holder) -> String {
    let kept = |keeper: &str| format!("kept by {}", printable(keeper));
    holder.kept_by.as_deref().map_or_else(|| ends_in(holder), kept)
}

/// When the lease of a holder ends unless it is renewed.
pub(crate) fn ends_in(holder: &Holder) -> String {
    let seconds = |left: Duration| format!("{:.1}s", left.as_secs_f64());
    match (&holder.kept_by, holder.expires_in) {
        (Some(_), _) => "unknown".to_owned(),
        (None, Some(left)) => seconds(left),
        (None, None) => "never".to_owned(),
    }
}

/// Prints a line, without styles if it does not go to a terminal. A closed pipe is an error, not a panic.
pub(crate) fn print(line: &str) -> io::Result<()> {
    writeln!(anstream::stdout(), "{line}")
}
