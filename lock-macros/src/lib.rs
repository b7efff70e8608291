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

#[doc = include_str!("../README.md")]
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
