//! [`Conversion`]: turns an `impl IntoResponse` into a response, so that `once` can read its status.
//!
//! If a handler gets its value from a helper that returns `impl IntoResponse`, only `into_response` reveals the status.
//! That consumes the value, so the function then has to return the response in its place. Its callers cannot tell the
//! difference if its own signature says `impl IntoResponse` too, and only then does the macro use this file.
//!
//! The body, `done` and `or_else` have to yield the same type, so all three are converted. Any one of them may leave
//! that type open, as `done = Err(…)` does. So the conversion is not a value but a type, which generated code uses
//! first and [chooses](ToResponse::choose) later, once the compiler has seen the body.

use std::marker::PhantomData;

use futures_util::FutureExt as _;

use crate::error::LockError;

/// Converts the outputs of a function from `From` to `To`, in the way that `How` stands for.
///
/// `Declared` is the return type as written, with [`Opaque`] in the place of `impl IntoResponse`. Behind an alias, only
/// the compiler knows whether that is the type in `Ok`.
#[derive(Debug)]
pub struct Conversion<Declared, From, To, How>(Types<(Declared, From, To, How)>);

/// Names types without owning them, so that they do not decide whether a future is `Send`.
type Types<T> = PhantomData<fn() -> T>;

/// Stands for `impl IntoResponse` in a return type.
#[derive(Debug)]
pub enum Opaque {}

impl<Declared, From, To, How: Convert<From, To>> Conversion<Declared, From, To, How> {
    /// A conversion that is still to be chosen.
    #[must_use]
    pub fn open() -> Self {
        Self(PhantomData)
    }

    /// Converts the value of `done`.
    pub fn done(&self, output: From) -> To {
        How::convert(output)
    }

    /// Converts the output of the body.
    pub fn body<F: Future<Output = From>>(
        &self,
        body: F,
    ) -> impl Future<Output = To> + use<Declared, From, To, How, F> {
        body.map(How::convert)
    }

    /// Converts what `or_else` returns.
    pub fn or_else<F: FnOnce(LockError) -> From>(
        &self,
        or_else: F,
    ) -> impl FnOnce(LockError) -> To + use<Declared, From, To, How, F> {
        |error| How::convert(or_else(error))
    }
}

/// A way to convert an output.
pub trait Convert<From, To> {
    /// Converts it.
    fn convert(output: From) -> To;
}

/// A [`Conversion`] that can yield a response. It is implemented with the `axum` feature.
pub trait ToResponse {
    /// Does nothing at run time. Calling it on a `&Conversion` makes the compiler infer `To` and `How` from the first
    /// implementation that fits, as for a [`Probe`](super::output_probe::Probe).
    fn choose(&self) {}
}

/// The fallback for all other types, which needs one more reference than [`ToResponse`].
pub trait ToSame {
    /// As [`ToResponse::choose`].
    fn choose(&self) {}
}

impl<Declared, R> ToSame for &Conversion<Declared, R, R, Unchanged> {}

/// Leaves an output as it is.
#[derive(Debug)]
pub enum Unchanged {}

impl<R> Convert<R, R> for Unchanged {
    fn convert(output: R) -> R {
        output
    }
}
