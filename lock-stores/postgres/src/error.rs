//! Classifies the errors of the server by their SQLSTATE. Their messages depend on the server's language.
//!
//! [`StatementError`] sets apart the two cases that this backend handles itself. [`explain`] turns all others into a
//! [`StoreError`], whose variant says whether the statement may have run.

use std::error::Error as _;

use contract::StoreError;
use contract::internal::{StoreErrorExt as _, Variant};
use tokio_postgres::Error;
use tokio_postgres::error::{DbError, Severity, SqlState};

/// What to append to the message of a missing privilege.
pub const GRANT_ADVICE: &str = "; run `GRANT USAGE ON SCHEMA lock_runtime TO` this user, and, if `PUBLIC` may \
    not execute functions, `GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA lock_runtime TO` this user";

/// Why a statement failed.
#[derive(Debug, Clone)]
pub(super) enum StatementError {
    /// Another transaction was in the way, and nothing has changed.
    Conflict,
    /// The database cannot store one of the keys, for this reason, and nothing has changed.
    InvalidKey(String),
    Other(StoreError),
}

impl StatementError {
    pub(super) fn new(error: &Error) -> Self {
        match error.code() {
            Some(
                &(SqlState::LOCK_NOT_AVAILABLE
                | SqlState::T_R_DEADLOCK_DETECTED
                | SqlState::T_R_SERIALIZATION_FAILURE),
            ) => Self::Conflict,
            // With the name of an index, this code means that an entry is too large for that index.
            Some(&SqlState::PROGRAM_LIMIT_EXCEEDED)
                if error.as_db_error().and_then(DbError::constraint).is_some() =>
            {
                let limit = "the limit for keys in PostgreSQL is 2684 bytes, after compression";
                Self::InvalidKey(limit.to_owned())
            }
            Some(&(SqlState::UNTRANSLATABLE_CHARACTER | SqlState::CHARACTER_NOT_IN_REPERTOIRE)) => {
                Self::InvalidKey(text(error))
            }
            // The schema was dropped after the handshake. As `Disconnected`, the request is repeated on a new
            // connection, whose handshake creates the schema again.
            _ if is_missing(error) => StoreError::disconnected(text(error)).into(),
            _ => explain(error).into(),
        }
    }

    /// Converts the failure of a step after the commit. The request has taken effect, so it must not count as "not
    /// executed".
    pub(super) fn after_commit(self) -> Self {
        let error = StoreError::from(self);
        Self::Other(if error.may_have_run() {
            error
        } else {
            error.with_variant(StoreError::Unknown)
        })
    }
}

impl From<StoreError> for StatementError {
    fn from(error: StoreError) -> Self {
        Self::Other(error)
    }
}

#[doc(hidden)] // or the docs of `lock-runtime` would list it
impl From<StatementError> for StoreError {
    fn from(failure: StatementError) -> Self {
        match failure {
            StatementError::Conflict => {
                Self::not_executed("another transaction keeps the lock's row or table locked")
            }
            StatementError::InvalidKey(reason) => Self::refused(reason),
            StatementError::Other(error) => error,
        }
    }
}

/// Whether the schema, or a function in it, does not exist.
pub(super) fn is_missing(error: &Error) -> bool {
    matches!(error.code(), Some(&(SqlState::INVALID_SCHEMA_NAME | SqlState::UNDEFINED_FUNCTION)))
}

/// Whether the connection has to be replaced, because it is ending or because its handshake is out of date: the schema
/// is gone, the server has become read-only, or the isolation level is stricter than was found.
pub(super) fn is_stale(error: &Error) -> bool {
    let changed = [SqlState::READ_ONLY_SQL_TRANSACTION, SqlState::T_R_SERIALIZATION_FAILURE];
    is_fatal(error) || is_missing(error) || error.code().is_some_and(|code| changed.contains(code))
}

fn is_fatal(error: &Error) -> bool {
    let severity = error.as_db_error().and_then(DbError::parsed_severity);
    matches!(severity, Some(Severity::Fatal | Severity::Panic))
}

/// Classifies the error of a statement, and adds advice. [`login`](super::login) does that for a failed login.
pub(super) fn explain(error: &Error) -> StoreError {
    let text = text(error);
    // An error without a code comes from the driver, so the statement may have run. One with a code comes from the
    // server, which has rolled the statement back, except in the cases marked `Disconnected` below.
    let Some(code) = error.code() else {
        let variant =
            if error.is_closed() { StoreError::Disconnected } else { StoreError::Unknown };
        return StoreError::new(variant, text);
    };
    let class = code.code().get(..2).unwrap_or_default();
    let (variant, advice): (Variant, _) = match class {
        _ if *code == SqlState::READ_ONLY_SQL_TRANSACTION => (
            StoreError::NotExecuted,
            "; this server is a standby, or read-only; add `?target_session_attrs=read-write` and all hosts to \
             the URL",
        ),
        _ if *code == SqlState::INSUFFICIENT_PRIVILEGE => (StoreError::Refused, GRANT_ADVICE),
        // Connection exception: a pooler has lost the server, which may have executed the statement.
        "08" => (StoreError::Disconnected, ""),
        // A feature that the server lacks, or a pooler whose own login has failed: for its user, or for its database.
        "0A" | "28" | "3D" => (StoreError::Refused, ""),
        // Syntax error or access rule violation. Our SQL is fixed, so the tables are not the ones that it expects.
        "42" => (StoreError::Refused, "; the schema `lock_runtime` is used for something else"),
        // The server is closing the connection. It may have sent this long before the statement, or during its commit.
        _ if is_fatal(error) => (StoreError::Disconnected, ""),
        _ => (StoreError::NotExecuted, ""),
    };
    StoreError::new(variant, text + advice).with_cause(code.clone())
}

/// Makes the error of a read-only server final.
pub(super) fn refuse_if_read_only(error: StoreError) -> StoreError {
    if error.find_cause::<SqlState>() == Some(&SqlState::READ_ONLY_SQL_TRANSACTION) {
        error.with_variant(StoreError::Refused)
    } else {
        error
    }
}

/// Returns the message of an error. The driver's own names only the kind, such as "db error".
pub(super) fn text(error: &Error) -> String {
    match (error.as_db_error(), error.source()) {
        (Some(error), _) => error.message().to_owned(),
        (None, Some(cause)) => cause.to_string(),
        (None, None) => error.to_string(),
    }
}
