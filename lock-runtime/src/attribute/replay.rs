//! The flag `replay`: records the `Ok` of a function, and returns it to duplicates.
//!
//! This module exists without the feature `serde` too. [`Replayable`] then has no implementation, and its message
//! names the feature. Otherwise, rustc would only report an unknown function in generated code.

use std::future::ready;

use crate::attribute::output_probe::Probe;
use crate::attribute::run::Acquiring;
use crate::error::LockError;
use crate::guard::LockGuard;
use crate::request::LockRequest;

/// A return type whose success can be recorded.
#[cfg_attr(
    feature = "serde",
    diagnostic::on_unimplemented(
        message = "`replay` cannot record `{Self}`",
        label = "a duplicate call gets the value in `Ok`, which is kept as JSON",
        note = "return a `Result<T, _>`, and add `#[derive(Serialize, Deserialize)]` to `T`",
        note = "for a response such as `Json<T>` or `HttpResponse`, return the data from an inner function with `replay`"
    )
)]
#[cfg_attr(
    not(feature = "serde"),
    diagnostic::on_unimplemented(
        message = "`replay` needs the feature `serde` of `lock-runtime`",
        label = "a duplicate call gets the value in `Ok`, which is kept as JSON",
        note = "run `cargo add lock-runtime --features serde`"
    )
)]
pub trait Replayable: Sized {
    /// Marks the work as done if the output is a success.
    fn record(&self, guard: &LockGuard);

    /// Returns the recorded output, if the error of a duplicate has one.
    fn restore(done: &LockError) -> Option<Self>;
}

#[cfg(feature = "serde")]
#[diagnostic::do_not_recommend]
impl<T: serde::Serialize + serde::de::DeserializeOwned, E> Replayable for Result<T, E> {
    fn record(&self, guard: &LockGuard) {
        if let Ok(value) = self {
            guard.mark_done_checked(value);
        }
    }

    fn restore(done: &LockError) -> Option<Self> {
        done.replayed().map(Ok)
    }
}

/// Marks the work as done if the output is a success.
type Recorder<R> = fn(&R, &LockGuard);

/// A [`Probe`] for a result that implements `PartialEq`.
pub trait ByEquality<R> {
    /// Returns a replacement for `Replayable::record` that accepts each result which comes back equal.
    fn recorder(&self) -> Option<Recorder<R>>;
}

#[cfg(feature = "serde")]
impl<T, E> ByEquality<Result<T, E>> for Probe<Result<T, E>>
where
    T: serde::Serialize + serde::de::DeserializeOwned + PartialEq,
{
    fn recorder(&self) -> Option<Recorder<Result<T, E>>> {
        Some(|output, guard| {
            if let Ok(value) = output {
                guard.mark_done_encoded(|| crate::json::encode_compared(value));
            }
        })
    }
}

/// The fallback for all other types. It needs one more reference than [`ByEquality`], which therefore takes precedence.
pub trait WithoutEquality<R> {
    /// Returns no replacement.
    fn recorder(&self) -> Option<Recorder<R>> {
        None
    }
}

impl<R> WithoutEquality<R> for &Probe<R> {}

/// The methods of [`Replayable`] for one type. Generated code states the bound only where it makes this value, so that
/// a wrong type is a single error.
#[derive(Debug)]
pub struct Replay<R> {
    record: Recorder<R>,
    restore: fn(&LockError) -> Option<R>,
}

/// How a function with `replay` goes on after its request.
#[expect(missing_debug_implementations, reason = "a future has no `Debug`")]
pub enum Requested<R> {
    /// There is no record. The future yields the lock, or the reason why it was not granted.
    First(Acquiring),
    /// The output of the first call.
    Replayed(R),
    /// There is a record without a usable value. The future yields [`LockError::Done`], for a function without `done`.
    Done(Acquiring),
}

/// Returns how the outputs of a function are recorded.
#[must_use]
pub fn replay<R: Replayable>() -> Replay<R> {
    Replay { record: R::record, restore: R::restore }
}

impl<R> Replay<R> {
    /// Takes the lock, unless the call is a duplicate.
    pub async fn request(&self, request: LockRequest) -> Requested<R> {
        match request.with_values().await {
            Err(done) if done.is_done() => match (self.restore)(&done) {
                Some(output) => Requested::Replayed(output),
                None => Requested::Done(Box::pin(ready(Err(done)))),
            },
            acquired => Requested::First(Box::pin(ready(acquired))),
        }
    }

    /// Returns the lock, and what records a success: the `recorder` of its [`Probe`] if there is one.
    pub fn record(
        self,
        acquired: Acquiring,
        recorder: Option<Recorder<R>>,
    ) -> (Acquiring, Recorder<R>) {
        (acquired, recorder.unwrap_or(self.record))
    }
}
