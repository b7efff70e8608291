//! Boxes the future of a function that returns `Pin<Box<dyn Future>>`. There are two forms, and they
//! differ in what an attribute below ours, such as `#[instrument]`, makes of them:
//!
//! | form | the attribute wraps |
//! | --- | --- |
//! | `Box::pin(async move { … })` | the future |
//! | `return Box::pin(async move { … });` | only the creation of the future |
//!
//! The first is what users of such an attribute want, but only the second compiles in every function.

use proc_macro2::{Group, Span, TokenStream, TokenTree};
use quote::{ToTokens as _, quote_spanned};
use syn::ext::IdentExt as _;
use syn::{Attribute, Ident, Meta};

use crate::func::{Func, Param, mentions, uses_variable};

/// Attributes of the compiler, which wrap nothing.
const BUILT_IN: [&str; 11] = [
    "allow",
    "cfg",
    "cold",
    "deny",
    "deprecated",
    "doc",
    "expect",
    "forbid",
    "inline",
    "must_use",
    "warn",
];

/// Generates the body of the function from the block of its future.
pub(super) fn box_future(block: &Group, func: &Func) -> TokenStream {
    let site = Span::mixed_site();
    let future = quote_spanned!(site=> ::std::boxed::Box::pin(async move #block));
    let may_wrap = |attr: &Attribute| !BUILT_IN.iter().any(|name| attr.path().is_ident(name));
    let blocks_wrapping = |param: &Param| {
        !fits_into_future(param, block, func) && func.attrs.iter().any(|attr| records(attr, param))
    };
    if func.attrs.iter().any(may_wrap) && !func.params().iter().any(blocks_wrapping) {
        // This `allow` is an error under `forbid(clippy::implicit_return)`, so a function gets this form
        // only if another attribute may wrap its future.
        quote_spanned!(site=> #[allow(clippy::implicit_return)] #future)
    } else {
        quote_spanned!(site=> return #future;)
    }
}

/// Returns whether the future should compile with `param` inside it, judging by names alone. A
/// reference may not live long enough, and a type that we do not know may not be `Send`.
fn fits_into_future(param: &Param, block: &Group, func: &Func) -> bool {
    // `#[async_trait]` bounds its future by this lifetime, which all parameters outlive.
    let lifetime = Ident::new("async_trait", Span::call_site());
    mentions(func.sig.output.to_token_stream(), &lifetime)
        || uses_variable(block, &param.ident.unraw())
        || func.body_formats(param)
        || (param.is_plain_data && !param.is_borrowed)
}

/// Returns whether `attr` is an `#[instrument]` whose span has a field from `param`. If it wraps the
/// future, it moves that parameter into it.
fn records(attr: &Attribute, param: &Param) -> bool {
    if attr.path().segments.last().is_none_or(|last| last.ident != "instrument") {
        return false;
    }
    let Meta::List(arguments) = &attr.meta else { return true };
    let name = param.ident.unraw();
    let mut tokens = arguments.tokens.clone().into_iter();
    let mut is_skipped = false;
    while let Some(token) = tokens.next() {
        let TokenTree::Ident(word) = token else { continue };
        let mut lists_param = || mentions(tokens.next().into_token_stream(), &name);
        if word == "fields" && lists_param() {
            return true;
        }
        is_skipped |= word == "skip_all" || (word == "skip" && lists_param());
    }
    !is_skipped
}
