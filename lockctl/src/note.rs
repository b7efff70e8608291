//! The note of a job, which says how its last run has ended. It is stored as a record, but unlike
//! other records, it does not mean that any work is done. `docs/maintainers/job-protocol.md` has
//! its format.

use std::time::{Duration, UNIX_EPOCH};

use humantime::format_rfc3339_seconds;
use lock_runtime::{Key, LockManager};
use serde_json::Value;

/// Returns the lines of `inspect` for the record under `key`, or `None` if that is not a note.
pub(crate) async fn lines_of(
    locks: &LockManager,
    key: &Key,
) -> Option<Vec<(&'static str, String)>> {
    let job = key.as_str().strip_suffix("#begun")?;
    let mut lines = vec![("note", format!("on the last run of the job {job:?}"))];
    match locks.record_value(key).await {
        Ok(value) => {
            let note: Value = serde_json::from_slice(value?.as_bytes()).ok()?;
            let time = |field: &str| {
                let time = UNIX_EPOCH + Duration::from_nanos(note[field].as_u64()?);
                Some(format_rfc3339_seconds(time).to_string())
            };
            let outcome = match note["outcome"].as_str() {
                Some(outcome @ ("succeeded" | "failed" | "stopped")) => outcome,
                Some(_) => "unknown: the run is still going, or has crashed or lost its lock",
                // A job would guess the outcome from the other fields. An operator should not get a guess.
                None => "unknown: the note does not say",
            };
            lines.push(("due", time("due")?));
            lines.push(("outcome", outcome.to_owned()));
            // A missed run leaves the note as it is, so only a time in the past shows it.
            let no_next = "unknown: the run was the last one, was made up by hand, or outlasted the next time";
            lines.push(("next", time("next").unwrap_or_else(|| no_next.to_owned())));
        }
        // A user that only looks at locks may lack the permission for values.
        Err(error) => lines.push(("outcome", format!("unknown: {error}"))),
    }
    Some(lines)
}
