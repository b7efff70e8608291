//! [`StoreError`]: why a store did not carry out a request. Every store reports its failures with this one type.
//!
//! An error has three parts, each for another reader:
//!
//! - The **variant** is for the core. It says whether the request may have run, and whether a retry can help.
//! - The **typed cause** is for the backend that created the error, such as "the slot has moved to this node". The
//!   backend attaches it where it reads the server's reply, and looks it up where it decides what to do. Three
//!   causes are shared, because code above the backends reads them: a timeout, [`ForbiddenCommand`] and [`Unfit`].
//! - The **message** is for people. Code never searches it, so it can be reworded without changing behaviour.
//!
//! After a timeout, the message is followed by the time limit at which the caller gave up. That is a separate field, so
//! that `lockctl run` can name its own limit instead.

use std::any::Any;
use std::error::Error;
use std::fmt;
use std::sync::Arc;

use crate::internal::clock::timed_out;
use crate::internal::text::printable;

/// How many characters of a message are shown. A server may quote a whole command in its reply.
const MAX_MESSAGE: usize = 2000;

/// Why a store did not carry out a request.
///
/// The variant decides what the manager does next, so a store has to choose it with care. If it is not certain that
/// the request was never executed, the variant is [`Disconnected`](Self::Disconnected) or
/// [`Unknown`](Self::Unknown). Otherwise, a lock that the request has taken stays held until its ttl is over.
///
/// ```
/// use std::io::{Error, ErrorKind};
/// use lock_runtime::store::StoreError;
///
/// fn classify(error: Error) -> StoreError {
///     match error.kind() {
///         ErrorKind::ConnectionRefused => StoreError::NotExecuted(error.into()),
///         ErrorKind::ConnectionReset => StoreError::Disconnected(error.into()),
///         _ => StoreError::Unknown(error.into()),
///     }
/// }
///
/// assert!(!classify(ErrorKind::ConnectionRefused.into()).may_have_run());
/// assert!(classify(ErrorKind::TimedOut.into()).may_have_run());
/// ```
#[derive(Debug)]
#[non_exhaustive]
pub enum StoreError {
    /// The request was not executed, and a retry cannot help: wrong password, missing permission.
    Refused(Box<dyn Error + Send + Sync>),
    /// The request was not executed, and a retry may help: server down, loading, read-only.
    NotExecuted(Box<dyn Error + Send + Sync>),
    /// The connection broke before the reply, or was stale: the request may have been executed. The manager
    /// repeats it once.
    Disconnected(Box<dyn Error + Send + Sync>),
    /// The reply did not arrive in time, or makes no sense: the request may have been executed.
    Unknown(Box<dyn Error + Send + Sync>),
}

/// The constructor of a variant, such as `StoreError::Refused`.
pub type Variant = fn(Box<dyn Error + Send + Sync>) -> StoreError;

/// The typed cause of an error that means "the server has not replied in time".
struct TimedOut;

/// The typed cause of an error that means "this user may not run one of the commands". Other requests may still work.
#[derive(Debug)]
pub struct ForbiddenCommand;

/// The typed cause of an error that means "the server is set up in a way that we refuse". The caller gets
/// `UnfitServer`, because a program may take `Unavailable` for an outage, and go on without its lock.
#[derive(Debug)]
pub struct Unfit;

impl StoreError {
    /// Whether the request may have been executed, or may still be.
    #[must_use]
    pub fn may_have_run(&self) -> bool {
        matches!(self, Self::Disconnected(_) | Self::Unknown(_))
    }

    fn parts(&self) -> (Variant, &(dyn Error + 'static)) {
        match self {
            Self::Refused(inner) => (Self::Refused, &**inner),
            Self::NotExecuted(inner) => (Self::NotExecuted, &**inner),
            Self::Disconnected(inner) => (Self::Disconnected, &**inner),
            Self::Unknown(inner) => (Self::Unknown, &**inner),
        }
    }

    fn details(&self) -> Details {
        let inner = self.parts().1;
        let details = inner.downcast_ref::<Details>().cloned();
        details.unwrap_or_else(|| Details::new(inner.to_string()))
    }
}

/// The methods of [`StoreError`] that only our own crates use.
#[doc(hidden)]
pub trait StoreErrorExt: Sized {
    fn new(variant: Variant, message: impl Into<String>) -> Self;

    fn refused(message: impl Into<String>) -> Self;

    fn not_executed(message: impl Into<String>) -> Self;

    fn disconnected(message: impl Into<String>) -> Self;

    fn unknown(message: impl Into<String>) -> Self;

    /// Returns the error of a request that was sent, and whose reply did not arrive in time.
    fn no_reply() -> Self;

    /// Returns the error of a request that was never sent, because connecting took too long.
    fn no_connection() -> Self;

    fn is_refused(&self) -> bool;

    fn is_disconnected(&self) -> bool;

    /// Whether a server has not replied in time. Such a server may only be slow, like a database that wakes up.
    fn is_timeout(&self) -> bool;

    /// Returns the typed cause, if the error has one of this type.
    fn find_cause<C: Any>(&self) -> Option<&C>;

    /// Attaches a typed cause, in place of any earlier one.
    fn with_cause(self, cause: impl Any + Send + Sync) -> Self;

    /// Marks the error as a [timeout](Self::is_timeout) if the condition holds. For an error that sums up others.
    fn timeout_if(self, is_timeout: bool) -> Self;

    /// Changes the variant, and keeps the message and the cause.
    fn with_variant(self, variant: Variant) -> Self;

    /// Changes the message, and keeps the variant and the cause.
    fn map_message(self, change: impl FnOnce(String) -> String) -> Self;

    /// Sets or removes the description of the limit at which the caller has given up.
    fn with_time_limit(self, limit: Option<String>) -> Self;
}

impl StoreErrorExt for StoreError {
    fn new(variant: Variant, message: impl Into<String>) -> Self {
        variant(Box::new(Details::new(message.into())))
    }

    fn refused(message: impl Into<String>) -> Self {
        Self::new(Self::Refused, message)
    }

    fn not_executed(message: impl Into<String>) -> Self {
        Self::new(Self::NotExecuted, message)
    }

    fn disconnected(message: impl Into<String>) -> Self {
        Self::new(Self::Disconnected, message)
    }

    fn unknown(message: impl Into<String>) -> Self {
        Self::new(Self::Unknown, message)
    }

    fn no_reply() -> Self {
        Self::unknown(timed_out("no reply")).with_cause(TimedOut)
    }

    fn no_connection() -> Self {
        Self::not_executed(timed_out("no connection")).with_cause(TimedOut)
    }

    fn is_refused(&self) -> bool {
        matches!(self, Self::Refused(_))
    }

    fn is_disconnected(&self) -> bool {
        matches!(self, Self::Disconnected(_))
    }

    fn is_timeout(&self) -> bool {
        self.find_cause::<TimedOut>().is_some()
    }

    fn find_cause<C: Any>(&self) -> Option<&C> {
        self.parts().1.downcast_ref::<Details>()?.cause.as_ref()?.downcast_ref()
    }

    fn with_cause(self, cause: impl Any + Send + Sync) -> Self {
        self.parts().0(Box::new(Details { cause: Some(Arc::new(cause)), ..self.details() }))
    }

    fn timeout_if(self, is_timeout: bool) -> Self {
        if is_timeout { self.with_cause(TimedOut) } else { self }
    }

    fn with_variant(self, variant: Variant) -> Self {
        variant(Box::new(self.details()))
    }

    fn map_message(self, change: impl FnOnce(String) -> String) -> Self {
        let details = self.details();
        self.parts().0(Box::new(Details { message: change(details.message), ..details }))
    }

    fn with_time_limit(self, limit: Option<String>) -> Self {
        self.parts().0(Box::new(Details { limit, ..self.details() }))
    }
}

/// Copies the variant and the message, so that one failed batch can be reported for each of its requests. The copy
/// has no [`source`](Error::source).
impl Clone for StoreError {
    fn clone(&self) -> Self {
        self.parts().0(Box::new(self.details()))
    }
}

/// Writes the message on one line, because a server may quote a key with a line break in it.
impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        printable(&self.parts().1.to_string(), MAX_MESSAGE).fmt(f)
    }
}

impl Error for StoreError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.parts().1.source()
    }
}

/// What the built-in stores put into a variant.
#[derive(Clone, thiserror::Error)]
struct Details {
    message: String,
    cause: Option<Arc<dyn Any + Send + Sync>>,
    limit: Option<String>,
}

impl Details {
    fn new(message: String) -> Self {
        Self { message, cause: None, limit: None }
    }
}

impl fmt::Display for Details {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.limit {
            Some(limit) => write!(f, "{}; {limit}", self.message),
            None => f.write_str(&self.message),
        }
    }
}

impl fmt::Debug for Details {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.to_string(), f)
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn keeps_the_cause_through_changes_and_copies() {
        let error = StoreError::no_reply().map_message(|text| format!("a:6379: {text}"));
        let error = error.with_variant(StoreError::NotExecuted).clone();
        assert!(error.is_timeout() && !error.may_have_run());
        assert_eq!(error.to_string(), "a:6379: no reply in time");
    }

    #[test]
    fn prints_the_last_limit_after_the_message() {
        let error = StoreError::no_reply().with_time_limit(Some("first".into()));
        let error = error.with_time_limit(Some("last".into())).map_message(|text| text + " from a");
        assert_eq!(error.to_string(), "no reply in time from a; last");
        assert_eq!(error.with_time_limit(None).to_string(), "no reply in time from a");
    }

    #[test]
    fn takes_no_message_for_a_timeout() {
        assert!(!StoreError::unknown("no reply in time").is_timeout());
    }

    #[test]
    fn copies_the_error_of_a_custom_store() {
        let error = StoreError::Refused(io::Error::other("disk is read-only").into());
        let copy = error.clone();
        assert!(copy.is_refused());
        assert_eq!(copy.to_string(), error.to_string());
    }
}
