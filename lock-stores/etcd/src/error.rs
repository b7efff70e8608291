//! Turns the errors of etcd into [`StoreError`]s.
//!
//! The gRPC code decides wherever it is specific enough. For a few errors it is not. `Unavailable`, for example, stands
//! both for "no leader", where the request was not executed, and for "request timed out", where it may have been. And
//! "too many requests" arrives without a code of its own. etcd has no finer codes, so [`KnownError::of`] compares the
//! whole message, as etcd's own client does. The messages are those of `api/v3rpc/rpctypes/error.go` in etcd's source.

use std::error::Error;

use contract::StoreError;
use contract::internal::StoreErrorExt as _;
use tonic::{Code, Status};

/// The typed cause of an error that comes from the connection, and is no reply of the server.
pub(super) struct BrokenConnection;

/// An error that its gRPC code does not identify. It is attached to the [`StoreError`] as the typed cause.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KnownError {
    NoLeader,
    TooManyRequests,
    /// The request named a lease that has ended.
    LeaseNotFound,
    /// The database has reached its quota.
    NoSpace,
    /// The login has expired, or users or roles have changed since.
    StaleLogin,
    /// The server requires a login, and the request had none.
    NoLogin,
    PermissionDenied,
    /// The request was a login, and the server has authentication turned off.
    LoginsAreOff,
    /// The login has a password, and its user has none.
    UserHasNoPassword,
}

impl KnownError {
    /// Recognises an error by its message. This is the only place that does so.
    ///
    /// The code is not compared as well, because `etcd grpc-proxy` passes on the message, but not always the code.
    fn of(status: &Status) -> Option<Self> {
        Some(match status.message() {
            "etcdserver: no leader" => Self::NoLeader,
            "etcdserver: too many requests" => Self::TooManyRequests,
            "etcdserver: requested lease not found" => Self::LeaseNotFound,
            "etcdserver: mvcc: database space exceeded" => Self::NoSpace,
            "etcdserver: invalid auth token"
            | "auth: revision in header is old"
            | "etcdserver: revision of auth store is old" => Self::StaleLogin,
            "etcdserver: user name is empty" => Self::NoLogin,
            "etcdserver: permission denied" => Self::PermissionDenied,
            "etcdserver: authentication is not enabled" => Self::LoginsAreOff,
            "auth: authentication failed, password was given for no password user" => {
                Self::UserHasNoPassword
            }
            _ => return None,
        })
    }
}

/// Decides whether a failed request may have run and whether a retry can help, and adds advice for the operator.
pub(super) fn classify(status: &Status) -> StoreError {
    use KnownError::{
        LeaseNotFound, NoLeader, NoLogin, NoSpace, StaleLogin, TooManyRequests, UserHasNoPassword,
    };

    // tonic reports a broken connection with the same codes as a reply. Only the source tells them apart.
    if let Some(source) = status.source() {
        return StoreError::disconnected(root_cause(source)).with_cause(BrokenConnection);
    }
    let known = KnownError::of(status);
    let variant = match (known, status.code()) {
        (Some(NoLeader | TooManyRequests | LeaseNotFound), _) => StoreError::NotExecuted,
        // A stale login counts as a disconnect, because the next connection logs in again.
        (Some(StaleLogin), _) | (_, Code::Unauthenticated | Code::Unavailable) => {
            StoreError::Disconnected
        }
        (Some(UserHasNoPassword), _)
        | (_, Code::PermissionDenied | Code::InvalidArgument | Code::Unimplemented) => {
            StoreError::Refused
        }
        // This includes `NoSpace`: etcd executes the request that exceeds the quota, and then reports the error.
        _ => StoreError::Unknown,
    };
    let advice = match (known, status.code()) {
        (_, Code::PermissionDenied) => "; give the user a role with this prefix",
        (Some(NoSpace), _) => "; see `etcdctl alarm list`, and turn on automatic compaction",
        (Some(NoLogin), _) => "; the URL needs a user and a password",
        (_, Code::Unimplemented) => "; check that the server is etcd",
        _ => "",
    };
    let text = status.message().trim_start_matches("etcdserver: ");
    let error = StoreError::new(variant, format!("{text}{advice}"));
    match known {
        Some(known) => error.with_cause(known),
        None => error,
    }
}

/// Fails unless a reply `is_own`. A proxy that mixes up replies could otherwise show another lock's record or holder.
/// The error makes the pool replace the connection.
pub(super) fn require_own(is_own: bool) -> Result<(), Status> {
    if is_own {
        return Ok(());
    }
    Err(Status::internal("unexpected reply from the server: it belongs to another request"))
}

/// Whether the request named a lease that has ended.
pub(super) fn is_lease_gone(error: &StoreError) -> bool {
    error.find_cause() == Some(&KnownError::LeaseNotFound)
}

/// Whether the request lacked a login or a permission.
pub(super) fn is_denied(error: &StoreError) -> bool {
    matches!(error.find_cause(), Some(KnownError::NoLogin | KnownError::PermissionDenied))
}

/// Whether the request was refused for its login, and a new connection would have a valid one. A denial counts as a
/// disconnect if authentication was turned on after the client had connected.
pub(super) fn is_login_stale(error: &StoreError) -> bool {
    error.find_cause() == Some(&KnownError::StaleLogin)
        || error.is_disconnected() && is_denied(error)
}

/// Returns the error for a token that a member neither accepts nor refuses.
pub(super) fn stale_login() -> StoreError {
    StoreError::disconnected("the login is out of date").with_cause(KnownError::StaleLogin)
}

/// Whether a request has failed because of the token that it carried.
pub(super) fn refuses_token(error: &StoreError) -> bool {
    matches!(
        error.find_cause(),
        Some(KnownError::StaleLogin | KnownError::NoLogin | KnownError::LoginsAreOff)
    )
}

/// Whether a login has failed only because the server requires none.
pub(super) fn are_logins_off(error: &StoreError) -> bool {
    error.find_cause() == Some(&KnownError::LoginsAreOff)
}

/// Whether the database has reached its quota.
pub(super) fn is_full(error: &StoreError) -> bool {
    error.find_cause() == Some(&KnownError::NoSpace)
}

/// Turns the error of a full database into a refusal, because only an operator can end that state. The request may have
/// been executed, so the caller has to make sure that it leaves no lock behind.
pub(super) fn refuse_if_full(error: StoreError) -> StoreError {
    if is_full(&error) { error.with_variant(StoreError::Refused) } else { error }
}

/// Whether another member, or a new login, may do better.
pub(super) fn needs_new_connection(error: &StoreError) -> bool {
    let is_the_same_everywhere =
        matches!(error.find_cause(), Some(KnownError::LeaseNotFound | KnownError::NoSpace));
    !error.is_refused() && !is_the_same_everywhere
}

/// Returns the message of the innermost cause. The outer ones say no more than "transport error".
pub(super) fn root_cause(mut error: &(dyn Error + 'static)) -> String {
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
            assert!(classify(&Status::resource_exhausted(text)).may_have_run(), "{text}");
        }
    }

    #[test]
    fn tells_apart_errors_that_share_a_code() {
        let no_leader = classify(&Status::unavailable("etcdserver: no leader"));
        assert!(!no_leader.may_have_run() && needs_new_connection(&no_leader));
        assert!(classify(&Status::unavailable("etcdserver: request timed out")).may_have_run());
        let old = classify(&Status::invalid_argument("etcdserver: revision of auth store is old"));
        assert!(old.is_disconnected());
        assert!(
            classify(&Status::invalid_argument("etcdserver: request is too large")).is_refused()
        );
    }

    #[test]
    fn recognises_only_the_whole_message() {
        let gone = classify(&Status::unknown("etcdserver: requested lease not found"));
        assert!(is_lease_gone(&gone) && !needs_new_connection(&gone));
        assert!(classify(&Status::unavailable("timed out, perhaps no leader")).may_have_run());
    }
}
