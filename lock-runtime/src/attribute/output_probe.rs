//! [`Probe`]: decides which outputs of a body are failures, by the most specific rule that fits their type.
//!
//! This matters when the lock is lost just as the body ends. The body's own failure is then returned as it is, while
//! a success is replaced by [`LockError::Lost`](crate::LockError::Lost). With `or_else`, the return type can be
//! anything, so there is no single trait to ask.
//!
//! Stable Rust has no specialisation, but method lookup has the same effect: it prefers an inherent method to that of
//! a trait, and a receiver as written to one that needs another `&`. Generated code calls `is_failure` on a `Probe` of
//! the concrete return type, and so gets the first rule that applies: `Result`, then [`Outcome`], then "never".

use std::marker::PhantomData;
use std::pin::Pin;

use crate::attribute::outcome::Outcome;

/// Decides whether an output is a failure where the return type need not be an [`Outcome`].
#[derive(Debug)]
pub struct Probe<R>(PhantomData<fn() -> R>);

// Derived, these would require the same of `R`.
impl<R> Copy for Probe<R> {}
impl<R> Clone for Probe<R> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<R> Probe<R> {
    /// A probe for the output of `body`.
    #[must_use]
    pub fn of<F: Future<Output = R>>(_body: &Pin<&mut Option<F>>) -> Self {
        Self(PhantomData)
    }
}

impl<T, E> Probe<Result<T, E>> {
    /// An `Err` is a failure. As an inherent method, this takes precedence over those of the traits.
    #[must_use]
    pub fn is_failure(&self) -> fn(&Result<T, E>) -> bool {
        Result::is_err
    }
}

/// A [`Probe`] for a type that is an [`Outcome`].
pub trait KnownOutput<R> {
    /// What the type says.
    fn is_failure(&self) -> fn(&R) -> bool;
}

impl<R: Outcome> KnownOutput<R> for Probe<R> {
    fn is_failure(&self) -> fn(&R) -> bool {
        R::is_failure
    }
}

/// The fallback of a [`Probe`] for all other types: no value is known to be a failure. It needs one more reference
/// than [`KnownOutput`], which therefore takes precedence.
pub trait AnyOutput<R> {
    /// Never a failure.
    fn is_failure(&self) -> fn(&R) -> bool;
}

impl<R> AnyOutput<R> for &Probe<R> {
    fn is_failure(&self) -> fn(&R) -> bool {
        |_| false
    }
}
