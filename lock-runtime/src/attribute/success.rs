//! Decides which outputs `once` records as a success.
//!
//! A wrong "yes" loses work: the sender of a webhook repeats it after a 503, and the repetition would be skipped as a
//! duplicate. So an error status counts as a failure even inside `Ok`.
//!
//! Six traits have the same method. Rust tries the receivers `self`, `&self` and `&mut self` in this order, first on a
//! [`SuccessProbe`] and then on the [`Probe`] that it dereferences to. So it picks the first trait in this file that
//! fits the return type.

use std::any::type_name;
use std::collections::BTreeSet;
use std::ops::{Deref, DerefMut};
use std::sync::Mutex;

use contract::internal::lock;

use crate::attribute::outcome::Outcome;
use crate::attribute::output_probe::Probe;

/// A [`Probe`] with room for three more rules.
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
    fn success(self) -> fn(&R) -> bool;
}

impl<T: HasStatus<S>, E, S> ByStatus<Result<T, E>, S> for SuccessProbe<Result<T, E>> {
    fn success(self) -> fn(&Result<T, E>) -> bool {
        |output| !output.is_error()
    }
}

/// A `Result` with another one inside, whose error is a response. Any other inner error, such as a declined card, is
/// an outcome of work that is done.
pub trait ByInnerError<R, Status> {
    /// Either `Err` is a failure.
    fn success(&self) -> fn(&R) -> bool;
}

type Nested<T, Inner, Outer> = Result<Result<T, Inner>, Outer>;

impl<T, I: HasStatus<S>, E, S> ByInnerError<Nested<T, I, E>, S> for SuccessProbe<Nested<T, I, E>> {
    fn success(&self) -> fn(&Nested<T, I, E>) -> bool {
        |output| output.as_ref().is_ok_and(is_ok_without_status)
    }
}

/// A `Result` with a value that axum can turn into a response.
pub trait ByAxumType<R> {
    /// Each `Ok` is a success, with a warning if it may hide a status.
    fn success(&mut self) -> fn(&R) -> bool;
}

/// A `Result` with a value that actix-web can turn into a response. It is a rule of its own because some types, such
/// as `String`, fit both frameworks.
pub trait ByActixType<R> {
    /// Each `Ok` is a success, with a warning if it may hide a status.
    fn success(self) -> fn(&R) -> bool;
}

/// Any other `Result`.
pub trait ByResult<R> {
    /// Each `Ok` is a success, with a warning if it turns out to be a response.
    fn success(&self) -> fn(&R) -> bool;
}

impl<T, E> ByResult<Result<T, E>> for Probe<Result<T, E>> {
    fn success(&self) -> fn(&Result<T, E>) -> bool {
        // The rules above do not apply in a generic function, or without the feature of the framework. The name of the
        // type still shows a response.
        const RESPONSES: [&str; 3] =
            ["http::status::", "http::response::", "actix_web::response::"];
        |output| {
            let is_response = RESPONSES.iter().any(|name| type_name::<T>().contains(name));
            if is_response { is_ok_without_status(output) } else { output.is_ok() }
        }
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

/// Returns whether a response whose status cannot be read is `Ok`. Logs one warning for each type that may hide an
/// error status. A warning of the compiler would break the builds that deny warnings.
pub(super) fn is_ok_without_status<T, E>(output: &Result<T, E>) -> bool {
    static SEEN: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());
    let response = type_name::<T>();
    if output.is_ok() && lock(&SEEN).insert(response) && may_hide_status(response) {
        tracing::warn!(
            response,
            "`once` cannot read the status of this type, and records it as done even if it is 4xx or 5xx; \
             return failures as `Err`, or name `Response` or `HttpResponse` in the signature, and enable the \
             framework's feature"
        );
    }
    output.is_ok()
}

/// Whether a value of the type with this name can choose an error status.
///
/// This goes by the name because that also shows what is behind an `impl Trait`, and because the runtime does not
/// depend on the crate of axum's `Json`. Rust does not promise the form of the name, but only a warning depends on it.
fn may_hide_status(name: &str) -> bool {
    /// The modules of bodies, headers and redirects.
    const WITHOUT_STATUS: [&str; 11] = [
        "alloc::",
        "core::option::",
        "bytes::",
        "http::header::",
        "axum::form::",
        "axum::json::",
        "axum::response::",
        "axum_core::body::",
        "axum_core::response::append_headers::",
        "actix_web::redirect::",
        "actix_web::types::",
    ];
    // What these wrap is only data.
    let end =
        ["::Json<", "::Form<", "::Html<", "::Sse<"].iter().filter_map(|it| name.find(it)).min();
    let name = end.map_or(name, |end| &name[..end + "::".len()]);
    let mut paths = name.split(|c: char| !c.is_alphanumeric() && !"_:".contains(c));
    // In actix-web, `None` is a 404. An `Option<String>` is more likely not to be a response at all.
    name.starts_with("core::option::Option<actix_web::")
        || paths.any(|path| {
            path.contains("::") && !WITHOUT_STATUS.iter().any(|it| path.starts_with(it))
        })
}
