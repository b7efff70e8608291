//! The `#[redis_lock]` attribute.
//!
//! This crate is an implementation detail of `lock-runtime`, which re-exports the attribute. Depend
//! on that crate, not on this one.
//!
//! # How the source is organised
//!
//! The attribute checks its arguments, and wraps the body of the function in a call to the runtime.
//! It does so in three steps:
//!
//! 1. **Parse.** `args` reads the arguments and `func` the function, both as they are written.
//! 2. **Check.** `model` turns them into a `Lock`, which is always valid. It has a module for each
//!    group of arguments: `keys`, `times` and `holders`. Key templates are parsed by `template`,
//!    `placeholder` and `lookalikes`, and durations by `duration`.
//! 3. **Expand.** `expand` prints the locked function, and cannot fail. The comment above
//!    `expand::locked` shows an input and its output, and is the best place to start.
//!
//! `errors` and `suggest` give all compile errors one form. The rules:
//!
//! - The generated code only calls the runtime. Logic belongs there, where it is type-checked,
//!   tested and compiled once.
//! - The body is never parsed, so any syntax that the compiler accepts works in it. Its tokens are
//!   changed in one case: under `#[async_trait]`, `expand::rebinding` adds `let _ = id;` for a
//!   parameter that the attribute uses, so that the compiler does not call it unused.
//! - Checks that do not depend on each other all run, so that one compilation shows all mistakes.
//! - Only literals can be checked here. An expression is passed on: the compiler checks its type,
//!   and the runtime its value, against the same limits.

mod args;
mod duration;
mod errors;
mod expand;
mod func;
mod holders;
mod hot;
mod keys;
mod lookalikes;
mod model;
mod on_cancel;
mod on_loss;
mod once;
mod placeholder;
#[cfg(test)]
mod properties;
mod suggest;
mod template;
mod times;
mod unique;

use proc_macro2::TokenStream;
use syn::parse2;

use crate::args::{Args, KeyArgs};
use crate::func::Func;
use crate::model::Lock;

/// Runs an `async fn` under a distributed lock.
///
/// The function acquires the lock, runs its body and releases the lock, even after an early
/// `return`, a `?` or a panic. The body never runs without the lock. If another call holds it, the
/// function fails at once, unless it has a `wait`.
///
/// **If the caller drops the future, the body stops at its current `await`.** axum does that when a
/// client disconnects, and so does a `timeout`. A payment can then stop between its charge and its
/// commit, and the client's retry charges again. [`on_cancel = "finish"`](#a-caller-that-is-dropped)
/// prevents that.
///
/// ```
/// use lock_runtime::{LockError, LockManager, redis_lock};
///
/// #[redis_lock(key = "order:<id>", ttl = "30s")]
/// async fn pay(id: u64) -> Result<String, LockError> {
///     Ok(format!("order {id} is paid"))
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), LockError> {
/// let locks = LockManager::connect("memory://").await?;
/// locks.install();
/// assert_eq!(pay(7).await?, "order 7 is paid");
///
/// let _held = locks.lock("order:7").await?;
/// assert!(pay(7).await.unwrap_err().is_busy());
/// # Ok(())
/// # }
/// ```
///
/// # Arguments
///
/// `key` (or `keys`) and `ttl` are required. The sections below explain the arguments:
///
/// - the name of the lock: [`key`](#keys), [`keys`](#several-keys)
/// - time: [`ttl`, `wait`, `renew`, `max_hold`, `min_hold`](#durations)
/// - work that must not be repeated: [`once`, `done`, `replay`](#once)
/// - concurrent calls: [`permits`, `shared`](#several-holders), [`hot`](#contention-on-one-key)
/// - failures: [`or_else`](#failures), [`on_cancel`](#a-caller-that-is-dropped), [`on_loss`](#finishing-after-a-loss),
///   [`lease`](#the-lease)
/// - setup: [`manager`, `crate`](#the-manager-and-the-crate)
///
/// A literal that is out of range is a compile error, which names the range. The page
/// `docs/reference/arguments.md` in the repository has a table of all arguments, with their
/// defaults, their limits and the combinations that are refused.
///
/// # Keys
///
/// In a template, `<id>` stands for a parameter, `<order.id>` or `<pair.0>` for a field of a
/// parameter, and `<self.shard>` for a field of the receiver. Names that a pattern binds, as in
/// `Path(id): Path<u64>`, are parameters, too. `<n:04>` and `<n:x>` format the value like `{:04}`
/// and `{:x}`; without a format, the value must implement `Display`. `<<` and `>>` are literal
/// angle brackets. Braces are literal, too: they mark the hash tag of a key in Redis Cluster. Text
/// that looks like a forgotten placeholder, such as `{}`, `{id}`, `$id` or `#event.id`, is an error.
/// Text that may also be a constant, such as `event.id`, gives a warning. If you do mean the text,
/// put the key into a `const`.
///
/// ```
/// # use lock_runtime::{LockError, redis_lock};
/// struct Calendar {
///     shard: u8,
/// }
///
/// impl Calendar {
///     // For example `{tenant:acme}:slot:07:3`.
///     #[redis_lock(key = "{tenant:<tenant>}:slot:<day:02>:<self.shard>", ttl = "5s")]
///     async fn book(&self, tenant: &str, day: u8) -> Result<(), LockError> {
///         Ok(())
///     }
/// }
/// ```
///
/// Values are escaped (`:`, `{`, `}`, `%` and control characters), so that different lists of
/// arguments never give the same key; `<path:raw>` is inserted without escaping. For the same
/// reason, two values need a `:`, a brace or a control character between them. An empty value is an
/// error.
///
/// If a value has to be computed, `key` takes an expression. Build the key with `key!`, whose
/// placeholders name variables. It escapes values as a template does, and `format!` does not. Its
/// template also names the lock in logs and metrics.
///
/// ```
/// # use lock_runtime::{LockError, key, redis_lock};
/// #[redis_lock(key = { let email = email.to_lowercase(); key!("sign-up:<email>") }, ttl = "5s")]
/// async fn sign_up(email: &str) -> Result<(), LockError> {
///     Ok(())
/// }
/// ```
///
/// Only a string literal is a template. A `const` and `concat!(...)` are expressions, whose text is
/// the key as it is. The call fails with `InvalidKey`
/// if a `const` contains a placeholder, or if another text contains one that names a parameter.
///
/// # Several keys
///
/// `keys` removes duplicates, and waits for its keys in sorted order, so such calls never deadlock each
/// other. One `wait` covers all keys, and the loss of one stops the body. An empty list is an error.
///
/// With a `wait`, free keys are requested together. Without one, each key costs a round trip to the store.
///
/// ```
/// # use lock_runtime::{LockError, key, redis_lock};
/// #[redis_lock(keys = ["account:<from>", "account:<to>"], ttl = "30s", wait = "5s")]
/// async fn transfer(from: u64, to: u64) -> Result<(), LockError> {
///     Ok(())
/// }
///
/// #[redis_lock(keys = cart.iter().map(|sku| key!("stock:<sku>")), ttl = "10s", wait = "5s")]
/// async fn check_out(cart: Vec<String>) -> Result<(), LockError> {
///     Ok(())
/// }
/// ```
///
/// Each key has its own fence: the lease has `fence_of(key)` instead of `fence()`.
///
/// # Once
///
/// With `once`, the store remembers that the body has returned `Ok`. Later calls with the same key
/// skip the body, and return the value of `done`. The record belongs to the key, so it is a compile
/// error if two functions of a crate have `once` and the same template. To share a record on
/// purpose, write `key = key!("…")`.
///
/// ```
/// # use lock_runtime::{LockError, LockManager, redis_lock};
/// #[redis_lock(
///     key = "webhook:<id>", ttl = "30s", wait = "5s", max_hold = "1m",
///     once = "3d", done = Ok("duplicate"), on_cancel = "finish",
/// )]
/// async fn receive(id: u64) -> Result<&'static str, LockError> {
///     Ok("applied")
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), LockError> {
/// # LockManager::in_memory().install();
/// assert_eq!(receive(81).await?, "applied");
/// assert_eq!(receive(81).await?, "duplicate");
/// # Ok(())
/// # }
/// ```
///
/// The function has to return a `Result` or another `Outcome`. After a crash between the work and
/// its record, the body runs again, unless it uses `postgres::mark_done`. If the function has
/// parameters, its template needs a placeholder, or all calls would be duplicates of the first.
/// `docs/reference/once.md` has all rules.
///
/// With `replay` in place of `done`, a duplicate returns what the first call has returned. This
/// needs the `serde` feature of `lock-runtime`, and a `Result` whose `Ok` can be kept as JSON.
///
/// ```
/// # use lock_runtime::{LockError, LockManager, redis_lock};
/// #[redis_lock(
///     key = "charge:<id>", ttl = "30s", wait = "10s", max_hold = "1m",
///     once = "1d", replay, on_cancel = "finish",
/// )]
/// async fn charge(id: u64, cents: u64) -> Result<String, LockError> {
///     Ok(format!("charged {cents} cents"))
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), LockError> {
/// # LockManager::in_memory().install();
/// assert_eq!(charge(7, 250).await?, "charged 250 cents");
/// assert_eq!(charge(7, 999).await?, "charged 250 cents"); // the key decides, not the arguments
/// # Ok(())
/// # }
/// ```
///
/// If the record has no usable value, a duplicate returns `done` if that is given too, and
/// otherwise fails with `LockError::Done`. See `docs/reference/replay.md`.
///
/// # Several holders
///
/// `permits` makes the lock a semaphore: with `permits = 3`, a call starts when fewer than three
/// hold the key. `shared` makes a call a reader, and a plain call with the same key is the writer.
/// A reader starts when no writer holds the key or waits ahead of it.
///
/// ```
/// # use lock_runtime::{LockError, redis_lock};
/// #[redis_lock(key = "export:<tenant>", ttl = "30s", permits = 3)]
/// async fn export(tenant: &str) -> Result<(), LockError> {
///     Ok(())
/// }
///
/// #[redis_lock(key = "catalogue", ttl = "30s", wait = "5s", shared)]
/// async fn browse() -> Result<(), LockError> {
///     Ok(())
/// }
/// ```
///
/// Fences, `min_hold` and `once` need a lock with one holder.
///
/// # Contention on one key
///
/// With `hot`, a process that gets the lock first serves the calls that were already waiting in it,
/// for up to 50 ms. They still run one at a time, but need no request to the store in between.
///
/// ```
/// # use lock_runtime::{LockError, redis_lock};
/// #[redis_lock(key = "coupon:<id>", ttl = "30s", wait = "5s", hot)]
/// async fn grab(id: u64) -> Result<(), LockError> {
///     Ok(())
/// }
/// ```
///
/// `hot` needs `wait` and a single `key`. See `docs/reference/hot.md`.
///
/// # Durations
///
/// - `ttl` is how long the lock stays taken without a renewal, as after a crash. It does not limit
///   the body, because the lock is renewed while the body runs.
/// - `wait` is how long a call waits while the lock is busy. Without it, the call fails at once.
/// - `max_hold` is how long the body may run before it is stopped. Without it, a body that hangs
///   keeps its lock for as long as the process lives.
/// - `min_hold` is how long the lock stays taken at least, even after a quick body.
///
/// A literal consists of whole numbers with the units `d`, `h`, `m`, `s` and `ms`, from large to
/// small: `"500ms"`, `"30s"`, `"1m30s"`. An expression has the type [`Duration`](std::time::Duration).
///
/// ```
/// # use std::time::Duration;
/// # use lock_runtime::{LockError, redis_lock};
/// const TTL: Duration = Duration::from_secs(30);
///
/// #[redis_lock(key = "import", ttl = TTL, wait = max_wait, max_hold = "10m")]
/// async fn import(max_wait: Duration) -> Result<(), LockError> {
///     Ok(())
/// }
/// ```
///
/// With `wait = "0s"`, the function tries once, as it does without `wait`. `wait = "forever"` waits
/// for a busy lock without a limit, but can still fail once the store has been down for five seconds.
/// With `renew = false`, the lock ends after its `ttl`, and a body that is still running is stopped.
///
/// # Failures
///
/// A function that returns a `Result`, under any alias, reports a lock that it could not acquire,
/// or that it lost, through the `From<LockError>` conversion of its error type. With the `axum`
/// and `actix-web` features of the runtime, a function can return their responses, too, and their
/// error types, such as `Result<Json<Order>, StatusCode>`. For any other type, `or_else` gives the
/// value to return:
///
/// ```
/// # use lock_runtime::{LockError, redis_lock};
/// enum Cleanup {
///     Done,
///     Skipped,
///     Failed(LockError),
/// }
///
/// fn not_done(error: LockError) -> Cleanup {
///     if error.is_busy() { Cleanup::Skipped } else { Cleanup::Failed(error) }
/// }
///
/// #[redis_lock(key = "cleanup", ttl = "30s", or_else = not_done)]
/// async fn clean_up() -> Cleanup {
///     Cleanup::Done
/// }
/// ```
///
/// `or_else` is a path or a closure, and gets every error of the lock. Do not treat them all as
/// "skipped": after `LockError::Lost`, the body may have done a part of its work.
///
/// # A caller that is dropped
///
/// With `on_cancel = "finish"`, the body runs in a task of its own once the lock is granted, together
/// with its record and its release. A caller that is dropped only stops waiting for it:
///
/// ```
/// # use std::time::Duration;
/// # use lock_runtime::{LockError, LockManager, redis_lock};
/// # use tokio::time::{sleep, timeout};
/// #[redis_lock(key = "order:<id>", ttl = "30s", max_hold = "1m", on_cancel = "finish")]
/// async fn pay(id: u64) -> Result<(), LockError> {
///     sleep(Duration::from_secs(2)).await; // the charge
///     Ok(())
/// }
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() {
/// # LockManager::in_memory().install();
/// assert!(timeout(Duration::from_secs(1), pay(7)).await.is_err());
/// assert!(pay(7).await.unwrap_err().is_busy()); // the first call is still at work
/// # }
/// ```
///
/// With `"stop"`, which is the default, the body is dropped with its caller. A function with `once`
/// or `on_loss = "finish"` has to name one of the two. For `"finish"`:
///
/// - Add a `max_hold`, because a timeout of the caller no longer ends a body that hangs.
/// - The body and its result have to be `Send`, and all parameters move into the task. A parameter may
///   be a reference only if it is `&'static`, or if only the arguments of the attribute use it.
/// - The task has the caller's span, tracing subscriber and manager, but no other task-local values.
/// - Under another lock, in a job or in a leader, the body keeps the outer locks until it has ended. If
///   one of them is lost, the body is stopped, unless it has `on_loss = "finish"`.
///
/// # Finishing after a loss
///
/// When a lock expires or is taken, its body is stopped at an `await`. If stopping halfway is worse
/// than an overlap with the next holder, let the body finish:
///
/// ```
/// # use lock_runtime::{LockError, redis_lock};
/// # async fn exchange(_: u64) -> String { String::new() }
/// # async fn save(_: u64, _: &str) {}
/// #[redis_lock(key = "token:<tenant>", ttl = "30s", max_hold = "1m", on_loss = "finish", on_cancel = "finish")]
/// async fn refresh(tenant: u64) -> Result<String, LockError> {
///     let token = exchange(tenant).await; // the old token is now invalid
///     save(tenant, &token).await;
///     Ok(token)
/// }
/// ```
///
/// The caller gets the body's own result, and the loss is logged and counted. `max_hold` and the
/// limit of a shutdown still stop the body.
///
/// # The lease
///
/// `lease = held` gives the body a variable `held`, from which it can read its fence, or whether it
/// still has the lock. Code without an `await` needs that check, because it cannot be stopped:
///
/// ```
/// # use lock_runtime::{LockError, redis_lock};
/// #[redis_lock(key = "import", ttl = "30s", lease = held)]
/// async fn import(files: &[&str]) -> Result<(), LockError> {
///     for file in files.iter().take_while(|_| !held.is_lost()) {
///         println!("importing {file}");
///     }
///     Ok(())
/// }
/// ```
///
/// # The manager and the crate
///
/// A call uses the installed `LockManager`, or that of an enclosing `LockManager::scope`. To use
/// another one, name it, as in `manager = self.locks`.
///
/// If your project has `lock_runtime` under another name, give its path, as in `crate = ::locks`.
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
/// stands below, the span also covers waiting and releasing, and `err` logs a failure of the lock
/// too. Both orders work under `#[async_trait]`.
///
/// # Limits
///
/// - Parameters that the body names are dropped before the release. Parameters that it never names,
///   such as `_permit`, live until the function returns, unless it has `on_cancel = "finish"`.
/// - The return value is kept until the lock is released. If it is not `Send`, as with `Box<dyn Error>`, the future of
///   the function is not `Send` either, and cannot be spawned. Return `Box<dyn Error + Send + Sync>` instead.
/// - A function that calls itself with the same key finds its own lock held, which is an error at
///   once.
/// - `or_else` is evaluated after the parameters were moved into the body: it can use parameters
///   that are `Copy` or that the body does not name. `#[async_trait]` moves all owned parameters into
///   the body, so there it cannot use a `String`, but it can use a `&str`.
/// - An unused parameter `amount` may get no warning if the body has that name elsewhere, as in
///   `order.amount`. Immutable numbers, strings and references do get one.
/// - In a function that returns `Pin<Box<dyn Future>>`, prefer `Box::pin(async move { add(n).await })`
///   to `Box::pin(add(n))`. An `#[instrument]` above covers only the first form. The second may also
///   fail to compile if `n` is a `&mut`, and the body uses an owned parameter of your own type.
/// - If such a function has a parameter that neither its body nor its key uses, `skip` that parameter
///   in an `#[instrument]` below. Otherwise, the span may cover only the creation of the future.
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

/// Expands the call that `unique::claim` has generated.
#[doc(hidden)]
#[proc_macro]
pub fn claim_key(input: proc_macro::TokenStream) -> proc_macro::TokenStream {
    unique::definition(input).unwrap_or_default().into()
}

/// Parses, checks and expands one use of the attribute. An error comes with the function, because
/// each of its callers would otherwise report that it does not exist.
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
        // The body uses the name given by `lease = …`. Without a binding for it, each use would add
        // a "cannot find value" to the real error.
        (Err(error), Ok(Some(lease)), Ok(runtime)) => {
            expand::rejected(&expand::unlocked(&func, &lease, &runtime), error)
        }
        (Err(error), ..) => expand::rejected(item, error),
    }
}
