//! `lockctl list`, `watch` and `records`: the locks that are held, once or continuously, and the records of `once`.
//!
//! `watch` lists the locks again and again and prints the differences, so it misses a hold that
//! begins and ends between two lists.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use anyhow::Error;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use humantime::format_rfc3339_millis;
use lock_runtime::store::StoreError;
use lock_runtime::{Holder, Key, LockError, LockManager};
use serde_json::json;
use tokio::time::sleep;

use crate::client::Client;
use crate::log::report_error;
use crate::output::{
    count_text, cut, ends_in, holder_json, holder_name, json_line, print, print_rows, printable,
    short_duration,
};
use crate::search::{matching, matching_or_hint};

/// The shortest interval of [`watch`]. Without it, `--interval 0s` would search the store without a
/// break.
const SHORTEST_INTERVAL: Duration = Duration::from_millis(10);
/// How many queues are looked up at a time. One by one would cost a round trip for each lock.
const AT_ONCE: usize = 64;

/// Prints the held locks, in the order of their keys.
pub(crate) async fn list(
    locks: &LockManager,
    key_prefix: &str,
    pattern: &str,
    json: bool,
) -> Result<u8, Error> {
    let held =
        matching_or_hint(pattern, key_prefix, async |prefix| locks.list(prefix).await).await?;
    if json {
        held.iter().try_for_each(|(key, holder)| print(&json_line(&holder_json(key, holder))))?;
    } else {
        let rows: Vec<_> = held.iter().map(|(key, holder)| row(key, holder)).collect();
        print_rows(&["KEY", "HOLDER", "ENDS IN"], &rows)?;
    }
    Ok(0)
}

/// Prints the held locks with the columns that show a stuck one, the oldest first.
pub(crate) async fn list_long(
    locks: &LockManager,
    key_prefix: &str,
    pattern: &str,
    json: bool,
) -> Result<u8, Error> {
    let held =
        matching_or_hint(pattern, key_prefix, async |prefix| locks.list(prefix).await).await?;
    let counts = stream::iter(&held).map(|(key, _)| count_waiters(locks, key));
    let counts: Vec<_> = counts.buffered(AT_ONCE).try_collect().await?;
    let tokens: Vec<_> = held.iter().map(|(_, holder)| &*holder.token).collect();
    let clients = Client::look_up(locks, &tokens).await;
    let mut all: Vec<_> = held.iter().zip(clients).zip(counts).collect();
    all.sort_by_key(|((_, client), _)| Reverse(client.age));

    let mut rows = Vec::new();
    for (((key, holder), client), waiters) in all {
        if json {
            let mut fields = holder_json(key, holder);
            client.add_to(&mut fields);
            fields["waiter_count"] = json!(waiters);
            print(&json_line(&fields))?;
        } else {
            let more = vec![client.age_text(), count_text(waiters), client.connected_text().into()];
            rows.push([row(key, holder), more].concat());
        }
    }
    print_rows(&["KEY", "HOLDER", "ENDS IN", "AGE", "WAITERS", "CONNECTED"], &rows)?;
    Ok(0)
}

/// Returns how many clients wait for a lock; `None` if the store has no queue, or this user may not read it.
async fn count_waiters(locks: &LockManager, key: &Key) -> Result<Option<usize>, LockError> {
    match locks.waiters(key).await {
        Err(LockError::Unavailable { source: StoreError::Refused(_), .. }) => Ok(None),
        waiters => Ok(waiters?.map(|waiters| waiters.len())),
    }
}

/// Prints the records of `once`, in the order of their keys.
pub(crate) async fn records(
    locks: &LockManager,
    key_prefix: &str,
    pattern: &str,
    json: bool,
) -> Result<u8, Error> {
    let records =
        matching_or_hint(pattern, key_prefix, async |prefix| locks.records(prefix).await).await?;
    if json {
        for (key, left) in records {
            print(&json_line(&json!({"key": key.as_str(), "done_for_ms": left.as_millis()})))?;
        }
    } else {
        let row = |(key, left): (Key, _)| vec![printable(key.as_str()), short_duration(left)];
        print_rows(&["KEY", "ENDS IN"], &records.into_iter().map(row).collect::<Vec<_>>())?;
    }
    Ok(0)
}

/// Prints the changes of holders, until the process is interrupted.
pub(crate) async fn watch(
    locks: &LockManager,
    key_prefix: &str,
    pattern: &str,
    interval: Duration,
    json: bool,
) -> Result<u8, Error> {
    let mut before = BTreeMap::new();
    let with_prefix = async |prefix: &str| locks.list(prefix).await;
    let mut held = matching_or_hint(pattern, key_prefix, &with_prefix).await;
    loop {
        match held {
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
        held = matching(pattern, &with_prefix).await;
    }
}

/// Returns the columns of a lock that every list has.
fn row(key: &Key, holder: &Holder) -> Vec<String> {
    vec![printable(key.as_str()), holder_name(holder), end(holder)]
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

/// Returns the third column of a list: when the lock ends, or what keeps it.
fn end(holder: &Holder) -> String {
    let kept = |keeper: &str| format!("kept by {}", printable(keeper));
    holder.kept_by.as_deref().map_or_else(|| ends_in(holder), kept)
}
