//! `lockctl check`: finds out whether a store is fit for an application, by doing what the application would do.
//!
//! `trials` does each thing, through the public API and under random keys. This file runs the trials, prints their
//! rows in a fixed order, and decides the exit code. Apart from the advice on the settings of Redis, neither knows a
//! particular store: what a store never offers shows as [`LockError::InvalidOption`].

mod trials;

use std::time::Duration;

use anyhow::Error;
use contract::internal::events;
use lock_runtime::{LockError, LossCause};
use serde_json::json;
use tokio::signal::ctrl_c;
use tokio::{join, select};

use self::trials::{SecondHolder, Trials, Unknown};
use crate::exit::{INTERRUPTED, UNAVAILABLE, Usage};
use crate::log::{has_logged, report, with_causes};
use crate::output::{json_line, print, printable};
use crate::store::Store;

/// The description of `lockctl check`.
pub(crate) const ABOUT: &str = "\
Check that a store is fit to keep the locks of an application

Pass the URL, the prefix and the ttl that the application uses. The check takes, hands over, renews and lists locks, and tries \
fences, `once`, `replay`, `permits` and `shared`. It prints a row for each, and takes a few seconds.

It is safe in production. Its keys are random, and begin with the prefix and `lockctl-check:`. It leaves only fence counters behind. What it \
cannot delete expires after a minute, or after `--ttl` if that is longer. With PostgreSQL, it may create the schema.

It does not try a restart or a failover. If the settings of Redis show that one would lose locks, it adds the row \
`crash` or `failover` with the result `warning`, which does not change the exit code.

Exit codes:
  0    all that this kind of store offers works
  1    plain locks work, but something else fails
  69   the server is refused, or a plain lock cannot be taken, renewed or released, or does not keep others out";

/// The exit code if plain locks work, and something else fails.
const INCOMPLETE: u8 = 1;

/// What it means if a lock has a second holder, or vanishes while it is held.
const SEVERAL_STORES: &str = "the URL probably leads to several unrelated servers, as behind a load balancer, and \
    each of them grants the same lock; every connection has to reach the same master or cluster";

/// The detail of the rows `once` and `replay` on a server for which the application would get an error.
const ONCE_IS_REFUSED: &str = "Redis shows no append-only file, so calls with `once` are refused, \
    and only jobs keep records; see the row `crash`, or accept the risk with `?allow_no_persistence=true` in the URL";

/// What the settings of Redis can show without a trial: the row, the event that shows it, and the detail.
const RISKS: [(&str, &str, &str); 2] = [
    (
        "crash",
        events::NO_APPEND_ONLY_FILE,
        "Redis shows no append-only file, so a crash may lose the locks and records since its last snapshot, and work can \
         run twice; set `appendonly yes`, or on a managed service, see docs/reference/managed.md",
    ),
    (
        "failover",
        events::UNAWAITED_REPLICAS,
        "Redis has replicas that a grant does not wait for, so a failover can lose the latest locks and records, and \
         work can run twice; set `--replicas`, and `replicas` in the application, to their number",
    ),
];

/// Runs the check, and returns the exit code.
pub(crate) async fn check(store: &Store, ttl: Duration, json: bool) -> Result<u8, Error> {
    let mut table = Table { json, code: 0 };
    let trials = match Trials::connect(store, ttl).await {
        Ok(trials) => trials,
        Err(error) => {
            // `main` does the same for the errors that are returned.
            #[cfg(feature = "tls")]
            let error = if is_in_arguments(&error) { error } else { store.name_file(error) };
            return table.add("lock", Err(error), UNAVAILABLE).map(|()| table.code);
        }
    };
    let code = select! {
        ended = run_all(store, &trials, &mut table) => ended.map(|()| table.code),
        Ok(()) = ctrl_c() => Ok(INTERRUPTED),
    };
    // Releases the locks of a trial that has failed or was interrupted.
    trials.shut_down().await;
    code
}

async fn run_all(store: &Store, trials: &Trials<'_>, table: &mut Table) -> Result<(), Error> {
    // Without these three, the others say nothing. On a silent store, each would also wait out its own time limit.
    table.add("lock", trials.lock().await, UNAVAILABLE)?;
    if table.code == 0 {
        table.add("exclusion", trials.exclusion().await, UNAVAILABLE)?;
    }
    if table.code == 0 {
        table.add("renewal", trials.renewal().await, UNAVAILABLE)?;
    }
    if table.code != 0 {
        return Ok(());
    }
    // Side by side, because each of these keeps its queues waiting for several seconds.
    let (hand_over, permits, shared) = join!(trials.hand_over(), trials.permits(), trials.shared());
    table.add("hand-over", hand_over, INCOMPLETE)?;
    table.add("fences", trials.fences().await, INCOMPLETE)?;
    // The trials run even on a Redis without persistence, because jobs work there, and need the same permissions.
    let is_refused =
        has_logged(events::NO_APPEND_ONLY_FILE) && !store.choices().allows_no_persistence();
    for (name, outcome) in [("once", trials.once().await), ("replay", trials.replay().await)] {
        match outcome {
            Ok(_) if is_refused => table.print(name, "warning", ONCE_IS_REFUSED, false)?,
            outcome => table.add(name, outcome, INCOMPLETE)?,
        }
    }
    table.add("permits", permits, INCOMPLETE)?;
    table.add("shared", shared, INCOMPLETE)?;
    table.add("list", trials.list().await, INCOMPLETE)?;
    // The rows may have failed because the store has gone down meanwhile, and then plain locks do not work either.
    if table.code == INCOMPLETE
        && let Err(error) = trials.lock().await
    {
        report(&format!("plain locks no longer work: {}", with_causes(error.as_ref())));
        table.code = UNAVAILABLE;
    }
    let mut unchecked = Vec::new();
    for (name, event, detail) in RISKS {
        if has_logged(event) {
            table.print(name, "warning", detail, false)?;
        } else {
            unchecked.push(name);
        }
    }
    if !unchecked.is_empty() {
        let faults = unchecked.join(" or a ");
        report(&format!("not checked: whether locks and records survive a {faults} of the store"));
    }
    Ok(())
}

/// Prints the rows, and keeps the exit code.
struct Table {
    json: bool,
    code: u8,
}

impl Table {
    /// Prints the row of a trial, whose failure leads to `failure_code`. Scripts depend on the names of the rows, the
    /// results and the fields of the JSON.
    fn add(
        &mut self,
        name: &str,
        outcome: Result<String, Error>,
        failure_code: u8,
    ) -> Result<(), Error> {
        let (result, detail, code) = match outcome {
            Ok(detail) => ("ok", detail, 0),
            // A mistake in the arguments says nothing about the store.
            Err(error) if is_in_arguments(&error) => return Err(error),
            Err(error) if error.is::<Unknown>() => ("unknown", error.to_string(), 0),
            Err(error) if error.is::<SecondHolder>() => {
                ("failed", format!("{error}; {SEVERAL_STORES}"), UNAVAILABLE)
            }
            Err(error) => match error.downcast_ref() {
                // The rows with this code use only plain locks, which every store offers. So the invalid option can
                // only be `--ttl`.
                Some(LockError::InvalidOption { reason, .. }) if failure_code == UNAVAILABLE => {
                    return Err(Usage::new(reason.to_string()).into());
                }
                Some(LockError::InvalidOption { reason, .. }) => {
                    ("unsupported", reason.to_string(), 0)
                }
                // Renewals have their own connection, which may have reached another server.
                Some(LockError::Lost { cause: LossCause::Taken, .. }) => {
                    ("failed", format!("{error}; {SEVERAL_STORES}"), UNAVAILABLE)
                }
                _ => ("failed", with_causes(error.as_ref()), failure_code),
            },
        };
        self.code = self.code.max(code);
        self.print(name, result, &(detail + further_users(name)), code != 0)
    }

    fn print(&self, name: &str, result: &str, detail: &str, has_failed: bool) -> Result<(), Error> {
        let line = if self.json {
            json_line(&json!({ "check": name, "result": result, "detail": detail }))
        } else {
            let result = if has_failed { result.to_uppercase() } else { result.to_owned() };
            format!("{name:10} {result:12} {}", printable(detail))
        };
        Ok(print(line.trim_end())?)
    }
}

/// Returns the end of a row whose feature is also needed by code that never names it.
fn further_users(row: &str) -> &'static str {
    match row {
        "fences" => "; jobs, leaders and `lockctl run` need this too",
        "once" | "replay" => "; jobs need this too",
        _ => "",
    }
}

fn is_in_arguments(error: &Error) -> bool {
    error.is::<Usage>()
        || matches!(
            error.downcast_ref(),
            Some(LockError::InvalidKey { .. } | LockError::NotConfigured { .. })
        )
}
