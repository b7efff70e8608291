//! What the errors of etcd mean. Pure.

use std::error::Error;

use tonic::{Code, Status};

use crate::store::StoreError;

/// The error of a request under a lease that has ended.
const NO_LEASE: &str = "requested lease not found";
/// etcd may execute a request, and then report this.
const NO_SPACE: &str = "database space exceeded";

/// The typed cause of a [`StoreError`] that a new connection would meet as well.
#[derive(Debug, PartialEq, Eq)]
enum Cause {
    /// The lease of the request has ended.
    NoLease,
    /// The database has reached its quota.
    NoSpace,
}

/// Classifies an error.
pub(super) fn explain(status: &Status) -> StoreError {
    // tonic gives the errors of a connection the codes of replies, but a source as well.
    if let Some(source) = status.source() {
        return StoreError::disconnected(deepest(source));
    }
    let text = status.message().trim_start_matches("etcdserver: ");
    let says = |parts: &[&str]| parts.iter().any(|part| text.contains(part));
    let kind = match status.code() {
        _ if says(&["no leader", "too many requests", NO_LEASE]) => StoreError::NotExecuted,
        // A login expires, and the next connection has a new one.
        _ if says(&["invalid auth token", "auth store is old"]) => StoreError::Disconnected,
        Code::Unauthenticated | Code::Unavailable => StoreError::Disconnected,
        Code::PermissionDenied | Code::InvalidArgument | Code::Unimplemented => StoreError::Refused,
        _ => StoreError::Unknown,
    };
    let advice = match status.code() {
        Code::PermissionDenied => "; give the user a role with this prefix",
        _ if says(&[NO_SPACE]) => "; see `etcdctl alarm list`, and turn on automatic compaction",
        _ if says(&["user name is empty"]) => "; the URL needs a user and a password",
        _ => "",
    };
    let error = StoreError::new(kind, format!("{text}{advice}"));
    match status.code() {
        _ if says(&[NO_LEASE]) => error.with_cause(Cause::NoLease),
        _ if says(&[NO_SPACE]) => error.with_cause(Cause::NoSpace),
        _ => error,
    }
}

/// Whether the request named a lease that has ended.
pub(super) fn is_lease_gone(error: &StoreError) -> bool {
    error.find_cause() == Some(&Cause::NoLease)
}

/// Whether another member, or a new login, may do better.
pub(super) fn needs_new_connection(error: &StoreError) -> bool {
    !error.is_refused() && error.find_cause::<Cause>().is_none()
}

/// The innermost cause of an error, which is the part that says something.
pub(super) fn deepest(mut error: &(dyn Error + 'static)) -> String {
    while let Some(cause) = error.source() {
        error = cause;
    }
    error.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn takes_an_exhausted_resource_for_an_unknown_outcome() {
        for text in ["etcdserver: mvcc: database space exceeded", "h2 protocol error"] {
            assert!(explain(&Status::resource_exhausted(text)).may_have_run(), "{text}");
        }
    }
}
