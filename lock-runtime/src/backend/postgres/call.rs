//! [`Call`]: a request that shares a statement with others of its kind.

use std::sync::Arc;
use std::time::Duration;

use tokio_postgres::types::Type;

use super::schema::Dialect;
use super::statement::{Statement, millis};
use crate::key::Key;
use crate::store::{Limit, Release, Standing};
use crate::token::Token;

const ACQUIRE_MEMBERS: &str =
    "SELECT * FROM lock_runtime.acquire_members($1, $2, $3, $4, $5, $6, $7)";
const RELEASE_MEMBERS: &str = "SELECT * FROM lock_runtime.release_members($1, $2, $3)";
const READ_RECORDS: &str = "SELECT * FROM lock_runtime.read_records($1)";
const WRITE_RECORDS: &str = "SELECT * FROM lock_runtime.write_records($1, $2)";

#[derive(Clone)]
pub(super) enum Call {
    Acquire(Acquire),
    Release(Release),
    ReadRecord(Key),
    /// Keeps a record for this long, or deletes it.
    WriteRecord(Key, Option<Duration>),
}

/// A request for a lock.
#[derive(Clone)]
pub(super) struct Acquire {
    pub(super) key: Key,
    pub(super) token: Token,
    pub(super) ttl: Duration,
    pub(super) is_fenced: bool,
    pub(super) limit: Limit,
    /// The poll interval, if it may join the queue.
    pub(super) interval: Option<Duration>,
    /// The channel of the manager.
    pub(super) inbox: Arc<str>,
}

/// How a request behaves towards the others in its batch.
#[derive(Clone, Copy)]
pub(super) struct Manner {
    /// Whether it may delay them for a moment if its row is locked.
    pub(super) may_wait: bool,
    /// The size of the largest batch that it joins.
    pub(super) max_batch: usize,
    /// Repetitions travel apart from first tries, whose grants would send them back again.
    pub(super) is_repeated: bool,
}

impl Call {
    /// The statement that serves calls of this kind.
    pub(super) fn sql(&self, dialect: &Dialect) -> &'static str {
        match self {
            Self::Acquire(Acquire { limit: Limit::ONE, .. }) => dialect.acquire,
            Self::Acquire(_) => ACQUIRE_MEMBERS,
            Self::Release(Release { limit: Limit::ONE, .. }) => dialect.release,
            Self::Release(_) => RELEASE_MEMBERS,
            Self::ReadRecord(_) => READ_RECORDS,
            Self::WriteRecord(..) => WRITE_RECORDS,
        }
    }

    /// The column `claimant` of its row.
    pub(super) fn claimant(&self) -> &[u8] {
        match self {
            Self::Acquire(Acquire { token, .. }) | Self::Release(Release { token, .. }) => {
                token.as_bytes()
            }
            Self::ReadRecord(key) | Self::WriteRecord(key, _) => key.as_str().as_bytes(),
        }
    }

    /// Whether it travels in the lane of releases.
    pub(super) fn releases(&self) -> bool {
        !matches!(self, Self::Acquire(_))
    }
}

/// Makes one statement of calls that all have this [`sql`](Call::sql).
pub(super) fn statement<'a>(
    sql: &'static str,
    calls: impl Iterator<Item = &'a (Call, Manner)>,
) -> Statement {
    let (mut acquires, mut releases, mut records) = (Vec::new(), Vec::new(), Vec::new());
    for (call, manner) in calls {
        match call {
            Call::Acquire(acquire) => acquires.push((acquire, manner)),
            Call::Release(release) => releases.push((release, manner)),
            Call::ReadRecord(key) => records.push((key, None)),
            Call::WriteRecord(key, keep) => records.push((key, *keep)),
        }
    }
    if !acquires.is_empty() {
        acquire(sql, &acquires)
    } else if !releases.is_empty() {
        release(sql, &releases)
    } else {
        Statement::for_keys(sql, records.iter().map(|(key, _)| key.as_str()))
            .bind_all(Type::INT8_ARRAY, records.iter().map(|(_, keep)| keep.map(millis)))
    }
}

fn acquire(sql: &'static str, batch: &[(&Acquire, &Manner)]) -> Statement {
    let each = || batch.iter().map(|(acquire, _)| acquire);
    let statement = Statement::for_keys(sql, each().map(|acquire| acquire.key.as_str()))
        .bind_all(Type::TEXT_ARRAY, each().map(|acquire| acquire.token.to_string()))
        .bind_all(Type::BOOL_ARRAY, batch.iter().map(|(_, manner)| manner.may_wait))
        .bind_all(Type::INT8_ARRAY, each().map(|acquire| millis(acquire.ttl)));
    let statement = if sql == ACQUIRE_MEMBERS {
        let limits = each().map(|acquire| acquire.limit.permits().map(u32::cast_signed));
        statement.bind_all(Type::INT4_ARRAY, limits).flushed()
    } else {
        statement.bind_all(Type::BOOL_ARRAY, each().map(|acquire| acquire.is_fenced))
    };
    statement
        .bind_all(Type::INT8_ARRAY, each().map(|acquire| acquire.interval.map(millis)))
        .bind_text(each().next().map_or("", |acquire| &acquire.inbox))
}

fn release(sql: &'static str, batch: &[(&Release, &Manner)]) -> Statement {
    let each = || batch.iter().map(|(release, _)| release);
    Statement::for_keys(sql, each().map(|release| release.key.as_str()))
        .bind_all(Type::TEXT_ARRAY, each().map(|release| release.token.to_string()))
        .bind_all(Type::BOOL_ARRAY, batch.iter().map(|(_, manner)| manner.may_wait))
        .bind_all(Type::INT8_ARRAY, each().map(|release| release.keep().map(millis)))
        .bind_all(Type::BOOL_ARRAY, each().map(|release| release.standing == Standing::Revoked))
}
