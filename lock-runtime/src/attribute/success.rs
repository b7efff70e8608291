//! Decides which outputs `once` records as a success.
//!
//! A wrong "yes" loses work: the sender of a webhook repeats it after a 503, and the repetition would be skipped as a
//! duplicate. So an error status counts as a failure even inside `Ok`.
//!
//! Five traits have the same method. Rust tries the receivers `self`, `&self` and `&mut self` in this order, first on a
//! [`SuccessProbe`] and then on the [`Probe`] that it dereferences to. So it picks the first trait in this file that
//! fits the return type. [`hidden_status`](super::hidden_status) refuses the responses that none of them can judge.

use std::any::type_name;
use std::ops::{Deref, DerefMut};

use crate::attribute::outcome::Outcome;
use crate::attribute::output_probe::Probe;

/// How to tell a success of the return type `R`.
#[derive(Debug)]
pub struct Success<R> {
    pub(super) is_success: fn(&R) -> bool,
    /// The name of the type inside `Ok`, if `is_success` takes each of its values for a success.
    pub(super) unread: Option<&'static str>,
}

/// A [`Probe`] with room for more rules.
#[derive(Debug)]
pub struct SuccessProbe<R>(pub Probe<R>);

impl<R> Deref for SuccessProbe<R> {
    type Target = Probe<R>;

    fn deref(&self) -> &Probe<R> {
        &self.0
    }
}

impl<R> DerefMut for SuccessProbe<R> {
    fn deref_mut(&mut self) -> &mut Probe<R> {
        &mut self.0
    }
}

/// A `Result` with a response of a web framework.
pub trait ByStatus<R, Status> {
    /// An error status is a failure even inside `Ok`.
    fn success(self) -> Success<R>;
}

impl<T: HasStatus<S>, E, S> ByStatus<Result<T, E>, S> for SuccessProbe<Result<T, E>> {
    fn success(self) -> Success<Result<T, E>> {
        Success { is_success: |output| !output.is_error(), unread: None }
    }
}

/// A `Result` with another one inside, whose error is a response.
pub trait ByInnerError<R, Status> {
    /// Either `Err` is a failure.
    fn success(&self) -> Success<R>;
}

type Nested<T, Inner, Outer> = Result<Result<T, Inner>, Outer>;

impl<T, I: HasStatus<S>, E, S> ByInnerError<Nested<T, I, E>, S> for SuccessProbe<Nested<T, I, E>> {
    fn success(&self) -> Success<Nested<T, I, E>> {
        let is_success = |output: &Nested<T, I, E>| output.as_ref().is_ok_and(Result::is_ok);
        Success { is_success, unread: Some(type_name::<T>()) }
    }
}

/// Any other `Result` with another one inside. Its inner error may be a declined card, which must not be tried again, or
/// an outage, which must. Either guess would be wrong for some functions.
pub trait ByNesting<R> {
    /// Does not compile.
    fn success(&mut self) -> Success<R>
    where
        R: Unambiguous,
    {
        Success { is_success: |_| false, unread: None }
    }
}

impl<T, I, E> ByNesting<Nested<T, I, E>> for SuccessProbe<Nested<T, I, E>> {}

/// Implemented for no type.
#[diagnostic::on_unimplemented(
    message = "`once` cannot tell whether `Ok(Err(_))` is a success",
    label = "this has a `Result` inside a `Result`",
    note = "return a failure that should be retried as the outer `Err`, and a final outcome, such as a declined card, as a variant of an enum",
    note = "in async-graphql, write the return type out as `Result<T, E>`, because `#[Object]` wraps an alias in another `Ok`"
)]
pub trait Unambiguous {}

/// Any other `Result`.
pub trait ByResult<R> {
    /// Each `Ok` is a success.
    fn success(&self) -> Success<R>;
}

impl<T, E> ByResult<Result<T, E>> for Probe<Result<T, E>> {
    fn success(&self) -> Success<Result<T, E>> {
        Success { is_success: Result::is_ok, unread: Some(type_name::<T>()) }
    }
}

/// Any other type.
pub trait ByOutcome<R> {
    /// What the type says.
    fn success(&mut self) -> Success<R>
    where
        R: Fallible,
    {
        Success { is_success: |output| !output.has_failed(), unread: None }
    }
}

impl<R> ByOutcome<R> for Probe<R> {}

/// A response of a web framework. The type of its status keeps the tuples of two frameworks apart.
pub trait HasStatus<Status> {
    /// Whether the status is 4xx or 5xx.
    fn is_error(&self) -> bool;
}

impl<T: HasStatus<S>, E, S> HasStatus<S> for Result<T, E> {
    fn is_error(&self) -> bool {
        self.as_ref().map_or(true, T::is_error)
    }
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
