//! Refuses `once` for a response whose status cannot be read, because its 503 would be recorded as a success.
//!
//! This happens before the body runs, and not at compile time. To the compiler, the application's own response type looks
//! just like `Json<T>`, which has no status, and an `impl Trait` or a type parameter may be either. Only the name of the
//! type tells them apart, and stable Rust has that only at run time.

use contract::internal::KeyExt as _;

use crate::attribute::output_probe::Probe;
use crate::attribute::run::Acquiring;
use crate::error::LockError;

/// The modules whose types have a status. They show a response even without the feature of its framework.
const WITH_STATUS: [&str; 3] = ["http::status::", "http::response::", "actix_web::response::"];

/// The modules of bodies, headers and redirects. Rust does not promise the form of a type's name. If that changes, these
/// types are refused, and no work is lost.
const WITHOUT_STATUS: [&str; 17] = [
    "alloc::",
    "core::convert::",
    "core::option::",
    "core::result::",
    "bytes::",
    "http::extensions::",
    "http::header::",
    "axum::extension::",
    "axum::form::",
    "axum::json::",
    "axum::response::",
    "axum_core::body::",
    "axum_core::response::append_headers::",
    "axum_extra::extract::cookie::",
    "axum_extra::typed_header::",
    "actix_web::redirect::",
    "actix_web::types::",
];

/// The types whose arguments are only data, even if they have a status.
const CONTAINERS: [&str; 9] =
    ["Json", "Form", "Html", "Sse", "Extension", "TypedHeader", "Vec", "HashMap", "BTreeMap"];

/// A `Result` with a value that axum can turn into a response.
pub trait OfAxum {
    /// Whether the value in `Ok` is a response.
    #[expect(
        clippy::wrong_self_convention,
        reason = "the receiver decides which trait Rust tries first"
    )]
    fn is_response(self) -> bool;
}

/// A `Result` with a value that actix-web can turn into a response. Its receiver differs from that of [`OfAxum`], because
/// some types, such as `String`, fit both frameworks.
pub trait OfActix {
    /// As [`OfAxum::is_response`].
    fn is_response(&self) -> bool {
        true
    }
}

/// The fallback for all other types, whose receiver Rust tries last.
pub trait OfNoFramework {
    /// As [`OfAxum::is_response`].
    fn is_response(&mut self) -> bool {
        false
    }
}

impl<R> OfNoFramework for Probe<R> {}

/// Returns the lock of a call, or an error in its place if the type with this name may hide an error status.
pub(super) fn unless_hidden(
    acquired: Acquiring,
    name: &'static str,
    is_response: bool,
) -> Acquiring {
    if !may_hide_status(name, is_response) {
        return acquired;
    }
    Box::pin(async move {
        let guard = acquired.await?;
        let reason = format!(
            "`once` cannot read the status of `{name}`, and would record an error response as done; turn on the \
             feature `axum` or `actix-web`, and return the framework's `Response` or `HttpResponse`, or return \
             failures as `Err` and successes in a type without a status, such as `Json`"
        );
        let error = LockError::invalid_option(guard.key().clone(), reason);
        // The client gets only a 500, so the log has to have the reason.
        tracing::error!(key = %guard.key().logged(), %error, "acquire failed");
        // Awaited, so that the next call gets this error too, and not `Busy`. The guard logs a failure.
        let _ = guard.release().await;
        Err(error)
    })
}

fn may_hide_status(name: &str, is_response: bool) -> bool {
    let is_in = |path: &str, modules: &[&str]| modules.iter().any(|it| path.starts_with(it));
    // In actix-web, `None` is a 404. An `Option<String>` is more likely not to be a response at all.
    name.starts_with("core::option::Option<actix_web::")
        || paths(name)
            .any(|path| is_in(path, &WITH_STATUS) || (is_response && !is_in(path, &WITHOUT_STATUS)))
}

/// Returns the paths in the name of a type, except for those in the arguments of [`CONTAINERS`].
fn paths(name: &str) -> impl Iterator<Item = &str> {
    let is_delimiter = |c: char| !c.is_alphanumeric() && !"_:".contains(c);
    // How many angle brackets are open since the outermost container.
    let mut depth = 0_usize;
    name.split_inclusive(is_delimiter).filter_map(move |piece| {
        let path = piece.trim_end_matches(is_delimiter);
        let is_data = depth > 0;
        let is_container = path.rsplit("::").next().is_some_and(|it| CONTAINERS.contains(&it));
        if piece.ends_with('<') && (is_data || is_container) {
            depth += 1;
        } else if piece.ends_with('>') {
            depth = depth.saturating_sub(1);
        }
        (!is_data && path.contains("::")).then_some(path)
    })
}
