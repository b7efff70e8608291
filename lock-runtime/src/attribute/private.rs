//! What generated code calls. Not part of the public interface.

use std::fmt;
use std::future::{Future, ready};
use std::num::{
    NonZeroI8, NonZeroI16, NonZeroI32, NonZeroI64, NonZeroI128, NonZeroIsize, NonZeroU8,
    NonZeroU16, NonZeroU32, NonZeroU64, NonZeroU128, NonZeroUsize,
};
use std::pin::Pin;

pub use contract::Key;
use contract::internal::KeyExt as _;
pub use contract::internal::KeyParts;
#[cfg(feature = "macros")]
pub use lock_macros::{claim_key, key_template};

pub use crate::attribute::conversion::{Conversion, Opaque, ToResponse, ToSame};
pub use crate::attribute::finish::{finish_on_cancel, movable, run_in_own_task};
use crate::attribute::hidden_status::unless_hidden;
pub use crate::attribute::hidden_status::{OfActix, OfAxum, OfNoFramework};
pub use crate::attribute::lease::{lease, lease_of_keys, lease_of_member};
pub use crate::attribute::outcome::Outcome;
pub use crate::attribute::output_probe::{AnyOutput, KnownOutput, Probe};
pub use crate::attribute::replay::{ByEquality, Requested, WithoutEquality, replay};
pub use crate::attribute::run::OnFailure;
use crate::attribute::run::{Acquiring, Run};
pub use crate::attribute::success::{
    ByInnerError, ByNesting, ByOutcome, ByResult, ByStatus, Success, SuccessProbe,
};
use crate::error::LockError;
use crate::guard::LockGuard;
use crate::lease::spec::OnLoss;
use crate::manager::LockManager;
pub use crate::request::LockRequest;

/// A request to the installed manager.
pub fn request(template: &'static str, target: impl Target) -> LockRequest {
    target.request(LockManager::for_attribute()).template(template)
}

/// A request to the given manager.
pub fn request_on(
    manager: &LockManager,
    template: &'static str,
    target: impl Target,
) -> LockRequest {
    target.request(Ok(manager.clone())).template(template)
}

/// Applies `on_loss = "finish"`.
pub fn finish_on_loss(request: LockRequest) -> LockRequest {
    request.on_loss(OnLoss::Finish)
}

/// What a function locks: one key or several.
pub trait Target {
    /// The request for it.
    fn request(self, manager: Result<LockManager, LockError>) -> LockRequest;
}

impl Target for Key {
    fn request(self, manager: Result<LockManager, LockError>) -> LockRequest {
        LockRequest::new(manager, self)
    }
}

/// Several keys.
#[derive(Debug)]
pub struct All<I>(pub I);

impl<I: IntoIterator<Item = Key>> Target for All<I> {
    fn request(self, manager: Result<LockManager, LockError>) -> LockRequest {
        LockRequest::of_all(manager, self.0)
    }
}

/// The names of a function's parameters, and whether the expression of its key is constant. No client chooses the text of a
/// constant, so any placeholder in it is a mistake.
type Origin = (&'static [&'static str], bool);

/// The keys that an expression evaluates to.
pub fn keys<'a>(origin: Origin, keys: impl Keys + 'a) -> All<Box<dyn Iterator<Item = Key> + 'a>> {
    // Boxed, so that a value of the wrong type is a single error.
    All(Box::new(keys.into_keys(origin)))
}

/// A type that can be the value of `keys`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a list of keys",
    label = "expected an iterator or a collection of keys or strings",
    note = "make a key of each item, as in `ids.iter().map(|id| lock_runtime::key!(\"order:<id>\"))`"
)]
pub trait Keys {
    /// The items as keys.
    fn into_keys(self, origin: Origin) -> impl Iterator<Item = Key>;
}

#[diagnostic::do_not_recommend]
impl<I: IntoIterator<Item: Into<Key>>> Keys for I {
    fn into_keys(self, origin: Origin) -> impl Iterator<Item = Key> {
        self.into_iter().map(move |item| key(origin, item))
    }
}

/// The key that an expression evaluates to.
pub fn key((params, is_constant): Origin, key: impl Into<Key>) -> Key {
    Key::of_expression(key, params, is_constant)
}

/// Checks that the value of a placeholder has a text.
pub fn text<'a, T: Text + ?Sized>(value: &'a &T) -> &'a dyn fmt::Display {
    value
}

/// A type that can be part of a key. Without this, rustc would recommend `{:?}`, and the key would be another one
/// than that of the value alone.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be part of a key",
    label = "it does not implement `Display`",
    note = "name a field, as in `<order.id>` or `<path.0>`, or with axum take the parameter apart, as in `Path(id): Path<u64>`",
    note = "for an `Option`, use a block as the key: `{{ let id = id.as_ref().map(ToString::to_string).unwrap_or_default(); lock_runtime::key!(\"user:<id>\") }}`; `None` then gives an empty value, and the call fails with `InvalidKey`"
)]
pub trait Text: fmt::Display {}

#[diagnostic::do_not_recommend]
impl<T: fmt::Display + ?Sized> Text for T {}

/// Checks that a placeholder with leading zeros is a number.
pub fn number<N: Number>(number: &N) -> &N {
    number
}

/// A type whose values are padded with leading zeros when they are formatted with a width. Values
/// of other types are padded with spaces, and two of them could yield the same key.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot have leading zeros",
    label = "not a number",
    note = "write the placeholder without `:0…`, or name a field that is a number"
)]
pub trait Number: fmt::Display {}

macro_rules! numbers {
    ($($number:ty)*) => { $(impl Number for $number {})* };
}
numbers! { u8 u16 u32 u64 u128 usize i8 i16 i32 i64 i128 isize f32 f64 }
numbers! { NonZeroU8 NonZeroU16 NonZeroU32 NonZeroU64 NonZeroU128 NonZeroUsize }
numbers! { NonZeroI8 NonZeroI16 NonZeroI32 NonZeroI64 NonZeroI128 NonZeroIsize }
impl<N: Number + ?Sized> Number for &N {}
impl<N: Number + ?Sized> Number for &mut N {}

/// What the function returns on a lock failure, by its return type.
#[must_use]
pub fn outcome<R: Outcome>() -> OnFailure<(), R> {
    OnFailure {
        or_else: (),
        make: |(), output, error| output.filter(R::is_failure).unwrap_or_else(|| R::failed(error)),
    }
}

/// What the function returns on a lock failure, by `or_else`.
pub fn or_else<F, E>(
    _body: &Pin<&mut Option<F>>,
    or_else: E,
    is_failure: fn(&F::Output) -> bool,
) -> OnFailure<OrElse<E, F::Output>, F::Output>
where
    F: Future,
    E: FnOnce(LockError) -> F::Output,
{
    OnFailure {
        or_else: (or_else, is_failure),
        make: |(or_else, is_failure), output, error| {
            output.filter(is_failure).unwrap_or_else(|| or_else(error))
        },
    }
}

type OrElse<E, R> = (E, fn(&R) -> bool);

/// Runs `body` under the lock. `acquiring` and `record` come from [`plain`], [`once`], or its counterpart for
/// `replay`.
///
/// The bounds on the types are stated where `on_failure` is made: stated here, rustc would report a
/// missing implementation once for each part of `run(…).await`.
pub fn run<F: Future, E>(
    (acquiring, record): (Acquiring, impl Fn(&F::Output, &LockGuard)),
    on_failure: OnFailure<E, F::Output>,
    body: Pin<&mut Option<F>>,
) -> impl Future<Output = F::Output> {
    Run::new(acquiring, on_failure, record, body)
}

/// Takes the lock of a function without `once`, and records nothing.
pub fn plain<R>(request: LockRequest) -> (Acquiring, impl Fn(&R, &LockGuard)) {
    (request.into_future(), |_: &R, _: &LockGuard| {})
}

/// Takes the lock of a function with `once`; `None` for a duplicate.
///
/// This is a step of its own because generated code has to evaluate the `done` expression for a duplicate, and only
/// then.
pub async fn acquire_unless_done(request: LockRequest) -> Option<Acquiring> {
    match request.await {
        Err(LockError::Done { .. }) => None,
        acquired => Some(Box::pin(ready(acquired))),
    }
}

/// Returns the lock of a function with `once`, and what records a success.
pub fn once<R>(
    acquired: Acquiring,
    Success { is_success, unread }: Success<R>,
    is_response: bool,
) -> (Acquiring, impl Fn(&R, &LockGuard)) {
    let acquired = match unread {
        Some(name) => unless_hidden(acquired, name, is_response),
        None => acquired,
    };
    let record = move |output: &R, guard: &LockGuard| {
        if is_success(output) {
            guard.mark_done();
        }
    };
    (acquired, record)
}
