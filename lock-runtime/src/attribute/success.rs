//! Decides which outputs `once` records as a success.
//!
//! A wrong "yes" loses work: the sender of a webhook repeats it after a 503, and the repetition would be skipped as a
//! duplicate. So an error status counts as a failure even inside `Ok`.
//!
//! Three traits give a [`Probe`] the same method. Rust tries the receivers `self`, `&self` and `&mut self` in this
//! order, and so picks the most specific rule that fits the return type.

use crate::attribute::outcome::Outcome;
use crate::attribute::probe::Probe;

/// A `Result` with a response of a web framework.
pub trait ByStatus<R, Status> {
    /// An error status is a failure even inside `Ok`.
    fn success(self) -> fn(&R) -> bool;
}

impl<T: HasStatus<S>, E, S> ByStatus<Result<T, E>, S> for Probe<Result<T, E>> {
    fn success(self) -> fn(&Result<T, E>) -> bool {
        |output| output.as_ref().is_ok_and(|response| !response.is_error())
    }
}

/// Any other `Result`.
pub trait ByResult<R> {
    /// Each `Ok` is a success.
    fn success(&self) -> fn(&R) -> bool;
}

impl<T, E> ByResult<Result<T, E>> for Probe<Result<T, E>> {
    fn success(&self) -> fn(&Result<T, E>) -> bool {
        Result::is_ok
    }
}

/// Any other type.
pub trait ByOutcome<R> {
    /// What the type says.
    fn success(&mut self) -> fn(&R) -> bool
    where
        R: Fallible,
    {
        |output| !output.has_failed()
    }
}

impl<R> ByOutcome<R> for Probe<R> {}

/// A response of a web framework. The type of its status keeps the tuples of two frameworks apart.
pub trait HasStatus<Status> {
    /// Whether the status is 4xx or 5xx.
    fn is_error(&self) -> bool;
}

/// An [`Outcome`], with a message of its own for `once`.
#[diagnostic::on_unimplemented(
    message = "`once` cannot tell whether `{Self}` is a success",
    label = "only a success is recorded, so that a failed call can be repeated",
    note = "return a `Result`, or implement `lock_runtime::Outcome` for this type"
)]
pub trait Fallible {
    /// As [`Outcome::is_failure`].
    fn has_failed(&self) -> bool;
}

#[diagnostic::do_not_recommend]
impl<R: Outcome> Fallible for R {
    fn has_failed(&self) -> bool {
        self.is_failure()
    }
}
