//! [`Note`]: which run of a job has begun last. It is how an instance that starts learns of a run that was interrupted.
//!
//! The note is the value of a record under the key `<job>#begun`, as JSON with times in nanoseconds since 1970:
//!
//! ```text
//! {"due":1900000020000000000,"next":1900000080000000000,"owed":1900000020000000000,"crashes":1}
//! ```
//!
//! Only the holder of the job's lock writes it. No exclusion depends on it: whether a run is still to do is decided by
//! its record, under its locks. So a job works without a note, as beside processes of 0.1.2, which write none.

use std::str;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::times::unix_seconds;
use crate::clock::wall;
use crate::key::Key;
use crate::lease::spec::MAX_ONCE;
use crate::manager::LockManager;
use crate::store::reconnect::repeat_once;
use crate::store::{Record, RecordValue, StoreError};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Note {
    pub(super) due: SystemTime,
    /// The scheduled time after `due`, if there is one. `None` as well if it has passed during a run that succeeded.
    pub(super) next: Option<SystemTime>,
    /// The first scheduled time since the last success, which may be still to come. Without it, each restart would make
    /// a job that keeps failing look punctual.
    pub(super) owed: Option<SystemTime>,
    /// How many tries of the run have not reported an outcome, including one that is going on. A process cannot note
    /// its own crash, so it counts its try before the work, and takes that back after a failure.
    pub(super) crashes: u32,
}

impl Note {
    /// Reads the note of a job. Returns `None` as well for a value that is not a note, which the next run replaces.
    pub(super) async fn read(locks: &LockManager, job: &Key) -> Result<Option<Self>, StoreError> {
        let record = Record::read(locks.store(), &key_of(locks, job), true).await?;
        Ok(record.and_then(|record| Self::parse(record.value?.as_bytes())))
    }

    /// Writes the note. It is kept for `keep` beyond the next time, or that of a weekly job would expire between runs.
    pub(super) async fn write(
        self,
        locks: &LockManager,
        job: &Key,
        keep: Duration,
    ) -> Result<(), StoreError> {
        let until_next = self.next.and_then(|next| next.duration_since(wall::now()).ok());
        // In whole hours, because etcd needs a lease for each length.
        let hours = until_next.unwrap_or_default().as_secs().div_ceil(3_600);
        let keep = keep.saturating_add(Duration::from_secs(hours * 3_600)).min(MAX_ONCE);
        let (key, value) = (key_of(locks, job), RecordValue::from(self.json().into_bytes()));
        repeat_once(|| locks.store().set_record_with_value(&key, keep, &value)).await
    }

    /// Whether the note is about the run at `due`. A run is a whole second: the times of `at` may differ between the
    /// instances by the nanoseconds of `now()`.
    pub(super) fn is_of(self, due: SystemTime) -> bool {
        unix_seconds(self.due) == unix_seconds(due)
    }

    fn json(self) -> String {
        let nanos =
            |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        let [next, owed] = [self.next, self.owed]
            .map(|time| time.map_or("null".to_owned(), |time| nanos(time).to_string()));
        let (due, crashes) = (nanos(self.due), self.crashes);
        format!(r#"{{"due":{due},"next":{next},"owed":{owed},"crashes":{crashes}}}"#)
    }

    /// Ignores further fields, which a later version may add. The default build has no parser of JSON.
    fn parse(json: &[u8]) -> Option<Self> {
        let json = str::from_utf8(json).ok()?;
        let field = |name| json.split_once(&format!("\"{name}\":"))?.1.split([',', '}']).next();
        let time = |name| UNIX_EPOCH.checked_add(Duration::from_nanos(field(name)?.parse().ok()?));
        Some(Self {
            due: time("due")?,
            next: time("next"),
            owed: time("owed"),
            crashes: field("crashes")?.parse().ok()?,
        })
    }
}

/// Returns a key that is no longer than that of a run, and that the prefix of the runs, `<job>:`, does not match.
fn key_of(locks: &LockManager, job: &Key) -> Key {
    locks.prefixed(format!("{job}#begun").into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_its_stored_form() {
        let due = UNIX_EPOCH + Duration::new(1_900_000_020, 5);
        for (next, json) in [
            (None, r#"{"due":1900000020000000005,"next":null,"owed":null,"crashes":2}"#),
            (
                Some(due),
                r#"{"due":1900000020000000005,"next":1900000020000000005,"owed":1900000020000000005,"crashes":2}"#,
            ),
        ] {
            let note = Note { due, next, owed: next, crashes: 2 };
            assert_eq!(note.json(), json);
            assert_eq!(Note::parse(json.as_bytes()), Some(note));
            assert_eq!(Note::parse(json.replace('}', r#","more":1}"#).as_bytes()), Some(note));
        }
    }

    #[test]
    fn takes_no_other_value_for_a_note() {
        for value in [&b""[..], b"\xff", b"7", br#"{"due":-1,"crashes":0}"#, br#"{"due":1}"#] {
            assert_eq!(Note::parse(value), None);
        }
    }
}
