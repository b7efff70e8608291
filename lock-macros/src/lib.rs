//! The `#[redis_lock]` attribute.
//!
//! An implementation detail of `lock-runtime`, which re-exports the attribute.

mod args;
mod duration;
mod errors;
mod expand;
mod func;
mod holders;
mod keys;
mod lookalikes;
mod model;
mod once;
mod placeholder;
#[cfg(test)]
mod properties;
mod suggest;
mod template;
mod times;

use proc_macro2::TokenStream;
use syn::parse2;

use crate::args::{Args, KeyArgs};
use crate::func::Func;
use crate::model::Lock;

/// Runs an `async fn` under a distributed lock.
///
/// The function acquires the lock, runs its body and releases the lock, even after an early
/// `return`, a `?` or a panic, and when the caller drops its future. The body never runs without
/// the lock: if the lock cannot be acquired, the function returns an error.
///
/// ```text
/// #[redis_lock(key = "order:<id>", ttl = "30s")]
/// async fn pay(id: u64) -> Result<Receipt, AppError> {
///     // one call at a time runs this for a given id
/// }
/// ```
///
/// # Arguments
///
/// | argument | meaning | default |
/// | --- | --- | --- |
/// | `key` | a template such as `"order:<id>"`, or an expression that gives a key | required |
/// | `keys` | instead of `key`: a list of up to 256 keys, or an iterator over them; all are held together | none |
/// | `ttl` | how long the lease lasts without renewal: `"500ms"`, `"30s"`, `"1m30s"`, `"2h"`, or an expression of type `Duration`; 250 ms (100 ms with `renew = false`) to 24 h | required |
/// | `wait` | how long to wait while another caller holds the lock; `"forever"` waits without limit | try once |
/// | `renew` | whether the lease is renewed while the body runs | `true` |
/// | `max_hold` | how long the lock is held at most; then the body is stopped | no limit |
/// | `min_hold` | how long the key is kept at least, even after a quick body; at most the ttl | none |
/// | `once` | for how long after a success the body does not run again for this key, such as `"3d"`; up to 400 days | none |
/// | `done` | with `once`: what a duplicate call returns, such as `Ok(())` | required with `once` |
/// | `permits` | how many calls may hold the lock together: a number up to 1,000,000, or an expression of type `u32` | `1` |
/// | `shared` | without a value: any number of such calls hold the lock together, but never with a plain call | not shared |
/// | `or_else` | a path or closure that turns the `LockError` into the function's return value | the return type's own conversion |
/// | `lease` | a name for the live lease in the body: `fence()`, `remaining()`, `is_lost()`, `lost()` | none |
/// | `manager` | the `LockManager` to use, such as `self.locks` | the installed one |
/// | `crate` | the path of `lock_runtime` if it has another name | `::lock_runtime` |
///
/// # Keys
///
/// In a template, `<id>` stands for a parameter, `<order.id>` or `<pair.0>` for a field of a
/// parameter, and `<self.shard>` for a field of the receiver. Names that a pattern binds, as in
/// `Path(id): Path<u64>`, are parameters, too. `<n:04>` and `<n:x>` format the value like `{:04}`
/// and `{:x}`; without a format, the value must implement `Display`. `<<` and `>>` are literal
/// angle brackets. Braces are literal, too: they mark the hash tag of a key in Redis Cluster. Text
/// that can only be meant as a placeholder, such as `{}`, `{id}` or `$id`, is an error.
///
/// ```text
/// #[redis_lock(key = "{tenant:<tenant>}:slot:<day:02>:<self.shard>", ttl = "5s")]
/// async fn book(&self, tenant: &str, day: u8) -> Result<(), AppError> { ... }
/// ```
///
/// Values are escaped (`:`, `{`, `}`, `%` and control characters), so that different lists of
/// arguments never give the same key; `<path:raw>` is inserted without escaping. For the same
/// reason, two values need a `:`, a brace or a control character between them. An empty value is an
/// error. For keys that no template can describe, `key` takes an expression:
///
/// ```text
/// #[redis_lock(key = format!("report:{}", day.iso_week()), ttl = "5s")]
/// async fn report(day: Date) -> Result<(), AppError> { ... }
/// ```
///
/// Only a string literal is a template. A `const` and `concat!(...)` are expressions, whose text is
/// the key as it is: with `<id>` in it, all ids have one lock, and a warning is logged.
/// `key!("order:<id>")` is a template as an expression.
///
/// # Several keys
///
/// `keys` takes its keys in sorted order and without duplicates, so such calls never deadlock each
/// other. One `wait` covers all keys, and the loss of one stops the body. An empty list is an error.
///
/// ```text
/// #[redis_lock(keys = ["account:<from>", "account:<to>"], ttl = "30s", wait = "5s")]
/// async fn transfer(from: u64, to: u64) -> Result<(), AppError> { ... }
///
/// #[redis_lock(keys = cart.iter().map(|item| key!("stock:<item.sku>")), ttl = "10s")]
/// async fn check_out(cart: Vec<Item>) -> Result<(), AppError> { ... }
/// ```
///
/// Each key has its own fence: the lease has `fence_of(key)` instead of `fence()`.
///
/// # Once
///
/// `once` records a success in the store, and later calls with the same key return `done` without
/// running the body. A crash between the body's effect and the record runs the body again.
///
/// ```text
/// #[redis_lock(key = "webhook:<event.id>", ttl = "30s", wait = "5s", once = "3d", done = Ok(()))]
/// async fn receive(event: Event) -> Result<(), AppError> { ... }
/// ```
///
/// - `done` is evaluated only for a duplicate, without the lock. It can use the parameters, `.await` and `?`.
/// - A call that arrives while the first one runs is busy, unless it has a `wait`.
/// - The function returns a `Result` or an `Outcome`. An `Err`, a panic and a body that was stopped leave no record.
///   With the features `axum` and `actix-web`, neither does an error status inside `Ok`: in a response, in a
///   `StatusCode`, or in a tuple with one. Any other `Ok` is a success.
/// - The key of a periodic job names the period: `"report:<day>"` with `once = "2d"`. With a constant key and
///   `"24h"`, a daily job would run every second day.
///
/// # Several holders
///
/// `permits` makes the lock a semaphore. `shared` makes a call a reader; a plain call with the same
/// key is a writer. Calls are admitted in their order, as long as no holder's limit is exceeded.
///
/// ```text
/// #[redis_lock(key = "export:<tenant.id>", ttl = "30s", permits = tenant.exports)]
/// async fn export(tenant: &Tenant) -> Result<(), AppError> { ... }
///
/// #[redis_lock(key = "catalogue", ttl = "30s", wait = "5s", shared)]
/// async fn browse() -> Result<Page, AppError> { ... }
/// ```
///
/// Fences, `min_hold` and `once` need a lock with one holder.
///
/// # Durations
///
/// A literal consists of whole numbers with the units `d`, `h`, `m`, `s` and `ms`, from large to small, and is at
/// most a day, except for `once`: `"500ms"`, `"30s"`, `"1m30s"`. The shortest `ttl` is `"250ms"`, or
/// `"100ms"` with `renew = false`. An expression has the type [`Duration`](std::time::Duration).
///
/// ```text
/// #[redis_lock(key = "import", ttl = LEASE, wait = self.patience, max_hold = "10m")]
/// async fn import(&self) -> Result<(), AppError> { ... }
/// ```
///
/// With `wait = "0s"`, the function tries once, as it does without `wait`. With `renew = false`,
/// the lock ends after its `ttl`, and a body that is still running is stopped.
///
/// # Failures
///
/// A function that returns a `Result`, under any alias, reports a lock that it could not acquire,
/// or that it lost, through the `From<LockError>` conversion of its error type. With the features
/// `axum` and `actix-web` of the runtime, a function can return their responses, too, and their
/// error types, such as `Result<Json<Order>, StatusCode>`. For any other type, `or_else` gives the
/// value to return:
///
/// ```text
/// #[redis_lock(key = "cleanup", ttl = "30s", or_else = Cleaned::without_lock)]
/// async fn clean_up() -> Cleaned { ... }
/// ```
///
/// # The lease
///
/// `lease = held` binds a handle to the lease in the body, for example to check whether the lease
/// was lost:
///
/// ```text
/// #[redis_lock(key = "stock:<sku>", ttl = "5s", lease = held)]
/// async fn count(shelf: &Shelf, sku: &str) -> Result<u32, AppError> {
///     shelf.count_while(sku, || !held.is_lost())
/// }
/// ```
///
/// # Other attributes
///
/// Attributes expand from top to bottom, and the lowest attribute is outermost at run time.
/// `#[redis_lock]` needs the function as written. It goes
///
/// - above an attribute that removes `async`, such as `#[tokio::test]`;
/// - below or above a route attribute, such as `#[post("/orders")]`;
/// - below `#[async_trait]`, on the methods of the implementation. There, the key cannot name a
///   parameter that is a pattern;
/// - above `#[axum::debug_handler]` if it has a `lease`, because that attribute copies the body.
///
/// If `#[tracing::instrument]` stands above `#[redis_lock]`, its span covers only the body; if it
/// stands below, the span also covers waiting and releasing.
///
/// # Limits
///
/// - Parameters that the body names are dropped before the release. Parameters that it never names,
///   such as `_permit`, live until the function returns.
/// - The return value is kept until the lock is released. If it is not `Send`, as with `Box<dyn Error>`, the future of
///   the function is not `Send` either, and cannot be spawned. Return `Box<dyn Error + Send + Sync>` instead.
/// - A function that calls itself with the same key finds its own lock held, which is an error at
///   once.
/// - `or_else` is evaluated after the parameters were moved into the body: it can use parameters
///   that are `Copy` or that the body does not name.
/// - Values are compared as text: `"01"` and `"1"` are two different strings, and two locks.
#[proc_macro_attribute]
pub fn redis_lock(
    args: proc_macro::TokenStream,
    item: proc_macro::TokenStream,
) -> proc_macro::TokenStream {
    expand(args.into(), &item.into()).into()
}

/// Expands `lock_runtime::key!`.
#[doc(hidden)]
#[proc_macro]
pub fn key_template(input: proc_macro::TokenStream) -> proc_macro::TokenStream {
    let key = syn::parse(input).and_then(|KeyArgs { runtime, template }| {
        Ok(expand::template(&template::parse_with_variables(&template)?, &runtime))
    });
    key.unwrap_or_else(expand::rejected_expression).into()
}

fn expand(args: TokenStream, item: &TokenStream) -> TokenStream {
    let func = match Func::parse(item.clone()) {
        Ok(func) => func,
        Err(error) => return expand::rejected(item, error),
    };
    let args: Args = match parse2(args) {
        Ok(args) => args,
        Err(error) => return expand::rejected(item, error),
    };
    match (Lock::check(&args, &func), model::lease(&args), model::runtime(&args)) {
        (Ok(lock), ..) => expand::locked(&lock, &func),
        (Err(error), Ok(Some(lease)), Ok(runtime)) => {
            expand::rejected(&expand::unlocked(&func, &lease, &runtime), error)
        }
        (Err(error), ..) => expand::rejected(item, error),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    /// Returns the lines of the table of arguments.
    fn table(text: &str) -> Vec<&str> {
        text.lines()
            .map(|line| line.trim_start_matches("/// "))
            .skip_while(|line| !line.starts_with("| argument |"))
            .take_while(|line| line.starts_with('|'))
            .collect()
    }

    #[test]
    fn lists_arguments_as_the_readme_does() {
        let expected = table(include_str!("lib.rs"));
        assert_eq!(expected.len(), 17);
        let readme = Path::new(env!("CARGO_MANIFEST_DIR")).join("../lock-runtime/README.md");
        // A packaged crate comes without it.
        if let Ok(text) = fs::read_to_string(readme) {
            assert_eq!(table(&text), expected);
        }
    }
}
