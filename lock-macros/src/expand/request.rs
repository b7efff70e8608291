//! The expansion of a lock's request: its keys and its options.

use proc_macro2::{Span, TokenStream};
use quote::{ToTokens as _, quote_spanned};
use syn::ext::IdentExt as _;
use syn::spanned::Spanned as _;
use syn::{Error, Expr, Ident, LitStr, Path};

use crate::func::{Func, mentions};
use crate::holders::Holders;
use crate::keys::{Key, Keys, is_constant, templates_in};
use crate::model::Lock;
use crate::on_cancel::OnCancel;
use crate::on_loss::OnLoss;
use crate::placeholder::Value;
use crate::template::{Part, Template};
use crate::times::{Time, Times, Wait};

// request("order:<id>", KeyParts::new()….build()).ttl(…)
pub(super) fn request(lock: &Lock, func: &Func) -> TokenStream {
    let site = Span::mixed_site();
    let Lock { keys, times, holders, is_hot, manager, runtime, .. } = lock;
    let (name, keys) = self::keys(keys, func, runtime);
    let times = self::times(times);
    let holders = match holders {
        Holders::One => None,
        Holders::Permits(permits) => Some(quote_spanned!(site=> .permits(#permits))),
        Holders::Shared => Some(quote_spanned!(site=> .shared())),
    };
    let hot = is_hot.then(|| quote_spanned!(site=> .hot()));
    let manager = manager.as_ref().map(|manager| {
        let at_manager = site.located_at(manager.span());
        // The tuple hides the expected type from the expression. Otherwise each branch of an `if`,
        // a `match` or a `?` would have to be a `LockManager`, and could not be a reference to one.
        quote_spanned!(at_manager=> (&(#manager),).0,)
    });
    let request = Ident::new(if manager.is_some() { "request_on" } else { "request" }, site);
    let request = quote_spanned!(site=> #runtime::__private::#request(#manager #name, #keys)#times #holders #hot);
    let request = match lock.on_loss {
        OnLoss::Stop => request,
        OnLoss::Finish => quote_spanned!(site=> #runtime::__private::finish_on_loss(#request)),
    };
    match lock.on_cancel {
        OnCancel::Stop => request,
        OnCancel::Finish => quote_spanned!(site=> #runtime::__private::finish_on_cancel(#request)),
    }
}

/// Generates the name of the lock, and its keys.
///
/// The name appears in metrics and logs. It consists of templates, because real keys would give a
/// metric an unbounded number of labels.
fn keys(keys: &Keys, func: &Func, runtime: &Path) -> (TokenStream, TokenStream) {
    let site = Span::mixed_site();
    match keys {
        Keys::One(one) => key(one, func, runtime),
        Keys::List(list) => {
            let (names, keys): (Vec<_>, Vec<_>) =
                list.iter().map(|one| key(one, func, runtime)).unzip();
            let first = names.first();
            let others = names.iter().skip(1);
            (
                quote_spanned!(site=> ::core::concat!(#first #(, ", ", #others)*)),
                quote_spanned!(site=> #runtime::__private::All([#(#keys),*])),
            )
        }
        Keys::Iterator(expr) => {
            let origin = origin(expr, func);
            (name_of(expr), quote_spanned!(site=> #runtime::__private::keys(#origin, #expr)))
        }
    }
}

fn key(key: &Key, func: &Func, runtime: &Path) -> (TokenStream, TokenStream) {
    let site = Span::mixed_site();
    match key {
        Key::Template(lit, checked) => (lit.to_token_stream(), template(checked, runtime)),
        Key::Expr(expr) => {
            let origin = origin(expr, func);
            (name_of(expr), quote_spanned!(site=> #runtime::__private::key(#origin, #expr)))
        }
    }
}

/// Generates what the check of placeholders needs at run time: the names of the parameters, and whether none of them can
/// supply the text of `expr`.
fn origin(expr: &Expr, func: &Func) -> TokenStream {
    let params: Vec<_> = func.params().iter().map(|param| param.ident.unraw()).collect();
    let uses_param = params.iter().any(|param| mentions(expr.to_token_stream(), param));
    let is_constant = !uses_param || is_constant(expr);
    let names = params.iter().map(Ident::to_string);
    quote_spanned!(Span::mixed_site()=> (&[#(#names),*], #is_constant))
}

/// Generates the name of a lock whose keys an expression computes: the templates of its `key!`
/// calls, such as `stock:<sku>`. Without any, only the source text is left to go by.
fn name_of(expr: &Expr) -> TokenStream {
    let site = Span::mixed_site();
    let templates: Vec<String> = templates_in(expr).iter().map(LitStr::value).collect();
    if templates.is_empty() {
        return quote_spanned!(site=> ::core::stringify!(#expr));
    }
    LitStr::new(&templates.join(", "), site).to_token_stream()
}

/// Generates the key of a template.
///
/// The `let` drops the arguments of the formatting, which are not `Send`, before an `await` in the
/// surrounding statement.
pub(crate) fn template(template: &Template, runtime: &Path) -> TokenStream {
    let warnings = template.warnings.iter().map(warning);
    let parts = template.parts.iter().map(|part| self::part(part, runtime));
    quote_spanned! {Span::mixed_site()=> {
        #(#warnings)*
        let __redis_lock_key = #runtime::__private::KeyParts::new()#(#parts)*;
        __redis_lock_key.build()
    }}
}

/// Makes the compiler warn at a key. Stable Rust gives a macro no way to emit a warning, so this uses
/// a deprecated constant whose note is the message.
fn warning(warning: &Error) -> TokenStream {
    let note = warning.to_string();
    quote_spanned! {Span::mixed_site().located_at(warning.span())=> {
        #[deprecated(note = #note)]
        const KEY_WITHOUT_PLACEHOLDER: () = ();
        let () = KEY_WITHOUT_PLACEHOLDER;
    }}
}

fn part(part: &Part, runtime: &Path) -> TokenStream {
    let site = Span::mixed_site();
    match part {
        Part::Text(text) => quote_spanned!(site=> .text(#text)),
        Part::Value(Value { name, param, fields, format, raw }) => {
            let at_key = site.located_at(param.span());
            let mut value = quote_spanned!(at_key=> #param #(.#fields)*);
            // `number` and `text` only check the type. A width pads anything but a number with
            // spaces, so two values could give one key. And for a type without `Display`, the
            // compiler would recommend `{:?}`, which gives another key than the user expects.
            if format.contains('0') && format.ends_with(|c: char| c.is_ascii_digit()) {
                value = quote_spanned!(at_key=> #runtime::__private::number(&#value));
            } else if format.is_empty() {
                value = quote_spanned!(at_key=> #runtime::__private::text(&&#value));
            }
            let format = if format.is_empty() { "{}".to_owned() } else { format!("{{:{format}}}") };
            let method = Ident::new(if *raw { "raw" } else { "value" }, site);
            quote_spanned!(site=> .#method(#name, ::core::format_args!(#format, #value)))
        }
    }
}

fn times(times: &Times) -> TokenStream {
    let site = Span::mixed_site();
    let Times { ttl, wait, renew, max_hold, min_hold, once } = times;
    let ttl = time(ttl);
    let wait = wait.as_ref().map(|wait| match wait {
        Wait::Limit(limit) => {
            let limit = time(limit);
            quote_spanned!(site=> .wait(#limit))
        }
        Wait::Forever => quote_spanned!(site=> .wait_forever()),
    });
    let renew = (!renew).then(|| quote_spanned!(site=> .renew(false)));
    let max_hold = max_hold.as_ref().map(time).map(|time| quote_spanned!(site=> .max_hold(#time)));
    let min_hold = min_hold.as_ref().map(time).map(|time| quote_spanned!(site=> .min_hold(#time)));
    let once = once.as_ref().map(time).map(|time| quote_spanned!(site=> .once(#time)));
    quote_spanned!(site=> .ttl(#ttl)#wait #renew #max_hold #min_hold #once)
}

fn time(time: &Time) -> TokenStream {
    match time {
        Time::Literal(duration) => {
            let millis = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
            quote_spanned!(Span::mixed_site()=> ::core::time::Duration::from_millis(#millis))
        }
        Time::Expr(expr) => expr.to_token_stream(),
    }
}

#[cfg(test)]
mod tests {
    use syn::{parse_quote, parse2};

    use super::*;

    #[test]
    fn names_an_expression_by_its_templates() {
        let name = |expr: Expr| parse2::<LitStr>(name_of(&expr)).ok().map(|lit| lit.value());
        let cart = parse_quote!(cart.iter().map(|sku| key!("stock:<sku>")));
        assert_eq!(name(cart).unwrap(), "stock:<sku>");
        let list = parse_quote!(vec![key!("a:<id>"), lock_runtime::key!("b"), key!("a:<id>")]);
        assert_eq!(name(list).unwrap(), "a:<id>, b");
        assert_eq!(name(parse_quote!(order.key("a:<id>"))), None);
    }
}
