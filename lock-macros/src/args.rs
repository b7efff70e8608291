//! The arguments of the attribute, as written.
//!
//! This step knows the names of the arguments, and takes any expression as a value. `model` decides
//! whether the values make sense.

use proc_macro2::TokenStream;
use quote::ToTokens as _;
use syn::ext::IdentExt as _;
use syn::parse::{Parse, ParseStream};
use syn::punctuated::Punctuated;
use syn::{Error, Expr, ExprLit, Ident, Lit, LitStr, Path, Result, Token, parse_str};

use crate::errors::{all, message};
use crate::suggest;

/// Names that other libraries give to an argument, each with our name for it. They are errors all
/// the same. The table only lets the help suggest a name whose spelling is too different to guess.
const OTHER_NAMES: [(&str, &str); 14] = [
    ("name", "key"),
    ("resource", "key"),
    ("expire", "ttl"),
    ("expiry", "ttl"),
    ("lease_time", "ttl"),
    ("blocking_timeout", "wait"),
    ("max_wait", "wait"),
    ("wait_timeout", "wait"),
    ("auto_renew", "renew"),
    ("concurrency", "permits"),
    ("limit", "permits"),
    ("fallback", "or_else"),
    ("on_error", "or_else"),
    ("locks", "manager"),
];

/// The arguments that take no value.
const FLAGS: [&str; 3] = ["replay", "shared", "hot"];

/// The value of each argument that is given.
///
/// A flag that is written correctly, without a value, is stored as its own name in an
/// [`Expr::Verbatim`], so that an error can point at it.
#[derive(Default)]
pub(crate) struct Args {
    pub(crate) key: Option<Expr>,
    pub(crate) keys: Option<Expr>,
    pub(crate) ttl: Option<Expr>,
    pub(crate) wait: Option<Expr>,
    pub(crate) renew: Option<Expr>,
    pub(crate) max_hold: Option<Expr>,
    pub(crate) min_hold: Option<Expr>,
    pub(crate) on_loss: Option<Expr>,
    pub(crate) on_cancel: Option<Expr>,
    pub(crate) once: Option<Expr>,
    pub(crate) done: Option<Expr>,
    pub(crate) replay: Option<Expr>,
    pub(crate) permits: Option<Expr>,
    pub(crate) shared: Option<Expr>,
    pub(crate) hot: Option<Expr>,
    pub(crate) or_else: Option<Expr>,
    pub(crate) lease: Option<Expr>,
    pub(crate) manager: Option<Expr>,
    /// The argument `crate`.
    pub(crate) runtime: Option<Expr>,
    /// All arguments as they are written.
    pub(crate) tokens: TokenStream,
    /// The errors for unknown and repeated names. They are stored, not returned, so that the same
    /// compilation also checks the values.
    pub(crate) wrong_names: Option<Error>,
}

impl Parse for Args {
    fn parse(input: ParseStream<'_>) -> Result<Self> {
        let mut args = Self { tokens: input.cursor().token_stream(), ..Self::default() };
        let mut slots = [
            ("key", &mut args.key),
            ("keys", &mut args.keys),
            ("ttl", &mut args.ttl),
            ("wait", &mut args.wait),
            ("renew", &mut args.renew),
            ("max_hold", &mut args.max_hold),
            ("min_hold", &mut args.min_hold),
            ("on_loss", &mut args.on_loss),
            ("on_cancel", &mut args.on_cancel),
            ("once", &mut args.once),
            ("done", &mut args.done),
            ("replay", &mut args.replay),
            ("permits", &mut args.permits),
            ("shared", &mut args.shared),
            ("hot", &mut args.hot),
            ("or_else", &mut args.or_else),
            ("lease", &mut args.lease),
            ("manager", &mut args.manager),
            ("crate", &mut args.runtime),
        ];
        let known = slots.each_ref().map(|(name, _)| *name);
        let mut names = Vec::new();
        for Arg { name, value } in Punctuated::<Arg, Token![,]>::parse_terminated(input)? {
            let text = name.to_string();
            let other = OTHER_NAMES.iter().find(|(other, _)| *other == text);
            let meant = other.map_or(text.as_str(), |(_, meant)| meant);
            // A wrong name stands for the name that was probably meant, so that its value is
            // checked, too.
            let slot = suggest::nearest(meant, &known).map(|position| &mut *slots[position].1);
            let twice = slot.is_some_and(|slot| slot.replace(value).is_some());
            let message = if !known.contains(&text.as_str()) {
                let help = own_help(&text).map_or_else(
                    || suggest::names(meant, &known, "argument", str::to_owned),
                    str::to_owned,
                );
                message(format_args!("unknown argument `{text}`"), help)
            } else if twice {
                message(format_args!("argument `{text}` is given twice"), "remove one of the two")
            } else {
                continue;
            };
            names.push(Err::<(), _>(Error::new(name.span(), message)));
        }
        args.wrong_names = all(names).err();
        Ok(args)
    }
}

/// Returns the help for an argument of other libraries that no single argument of ours replaces.
fn own_help(name: &str) -> Option<&'static str> {
    match name {
        "timeout" => Some(
            "write `wait` to limit how long a call waits for the lock, or `max_hold` to \
             limit how long its body runs",
        ),
        "reentrant" => Some(
            "remove it, because a lock is never re-entrant; move the work that both functions share into a \
             function without the attribute",
        ),
        _ => None,
    }
}

/// One `name = value`, or a flag.
struct Arg {
    name: Ident,
    value: Expr,
}

impl Parse for Arg {
    fn parse(input: ParseStream<'_>) -> Result<Self> {
        if !input.peek(Ident::peek_any) {
            return Err(input.error(message(
                "expected an argument name",
                "arguments are named, as in `key = \"order:<id>\"`",
            )));
        }
        // `parse_any` also accepts keywords, and `crate` is one.
        let name = input.call(Ident::parse_any)?;
        let equals: Option<Token![=]> = input.parse()?;
        // A misspelt flag counts as a flag too. The error then suggests the right name, and
        // does not demand a value. The same goes for `reentrant`, which no value would make right.
        let is_flag = name == "reentrant" || suggest::nearest(&name.to_string(), &FLAGS).is_some();
        let value = if is_flag && equals.is_none() {
            Expr::Verbatim(name.to_token_stream())
        } else if equals.is_none() || input.is_empty() || input.peek(Token![,]) {
            let wrong = format!("argument `{name}` has no value");
            let help = format!("write `{name} = ...`");
            return Err(Error::new(name.span(), message(wrong, help)));
        } else {
            input.parse()?
        };
        if !input.is_empty() && !input.peek(Token![,]) {
            let help =
                "separate arguments with commas, as in `key = \"order:<id>\", ttl = \"30s\"`";
            return Err(input.error(message("expected `,`", help)));
        }
        Ok(Self { name, value })
    }
}

/// The input of `key!`, after the path of the runtime that the macro adds.
pub(crate) struct KeyArgs {
    pub(crate) runtime: Path,
    pub(crate) template: LitStr,
}

impl Parse for KeyArgs {
    fn parse(input: ParseStream<'_>) -> Result<Self> {
        let wrong = |span| {
            let help = "name the values in the template, as in `key!(\"stock:<item.sku>\")`";
            Error::new(span, message("`key!` takes one string literal", help))
        };
        let runtime = input.call(Ident::parse_any)?.into();
        let template = input.parse().map_err(|error| wrong(error.span()))?;
        input.parse::<Option<Token![,]>>()?;
        if input.is_empty() { Ok(Self { runtime, template }) } else { Err(wrong(input.span())) }
    }
}

/// Strips the invisible groups in which a `macro_rules!` macro passes on an `$expr` or a
/// `$literal`. With them, a literal would be taken for an arbitrary expression, and a template for
/// plain text.
pub(crate) fn ungroup(mut value: &Expr) -> &Expr {
    while let Expr::Group(group) = value {
        value = &group.expr;
    }
    value
}

/// Rejects a string where an expression of another type belongs, as in `manager = "self.locks"`.
/// Other attributes take code in quotes, so this is an easy mistake, and the compiler would only
/// report a mismatch of types.
///
/// The help shows the content of the string, or `example` if that is not an expression.
pub(crate) fn without_quotes(name: &str, value: Option<&Expr>, example: &str) -> Result<()> {
    let Some(Expr::Lit(ExprLit { lit: Lit::Str(lit), .. })) = value.map(ungroup) else {
        return Ok(());
    };
    let text = lit.value();
    let meant = if parse_str::<Expr>(&text).is_ok() { &text } else { example };
    let wrong = format!("`{name}` cannot be a string");
    let help = format!("write it without quotes, as in `{name} = {meant}`");
    Err(Error::new(lit.span(), message(wrong, help)))
}

/// Returns a string literal, or `None` for an expression that is not a literal.
///
/// For other literals, the error suggests `example`.
pub(crate) fn string<'a>(value: &'a Expr, example: &str) -> Result<Option<&'a LitStr>> {
    match ungroup(value) {
        Expr::Lit(ExprLit { lit: Lit::Str(lit), .. }) => Ok(Some(lit)),
        Expr::Lit(other) => {
            let wrong = format!("expected a string, found `{}`", other.to_token_stream());
            let help = format!("write `{example}`");
            Err(Error::new(other.lit.span(), message(wrong, help)))
        }
        _ => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use proc_macro2::Span;
    use quote::quote;
    use syn::{parse_quote, parse2};

    use super::*;

    fn first_lines(error: Error) -> Vec<String> {
        let lines = error.into_iter().map(|error| error.to_string());
        lines.filter_map(|text| text.lines().next().map(String::from)).collect()
    }

    #[test]
    fn keeps_values_as_written() {
        let args: Args =
            parse2(quote!(ttl = 2 * MINUTE, crate = ::locks, or_else = |_| 0,)).unwrap();
        assert!(args.wrong_names.is_none());
        let value = |value: Option<Expr>| value.map(|value| value.into_token_stream().to_string());
        assert_eq!(value(args.ttl).as_deref(), Some("2 * MINUTE"));
        assert!(matches!(args.runtime, Some(Expr::Path(_))));
        assert!(matches!(args.or_else, Some(Expr::Closure(_))));
        assert!(args.key.is_none());
    }

    #[test]
    fn parses_an_empty_list_of_arguments() {
        assert!(parse2::<Args>(quote!()).is_ok_and(|args| args.key.is_none()));
    }

    #[test]
    fn reports_every_unknown_or_repeated_name() {
        let args: Args = parse2(quote!(key = "a", tll = "1s", key = "b", retries = 3)).unwrap();
        assert_eq!(
            first_lines(args.wrong_names.unwrap()),
            [
                "unknown argument `tll`",
                "argument `key` is given twice",
                "unknown argument `retries`",
            ]
        );
    }

    #[test]
    fn takes_a_misspelt_argument_for_the_nearest_name() {
        let args: Args = parse2(quote!(key = "a", tll = "30s")).unwrap();
        assert!(args.ttl.is_some());
        let message = args.wrong_names.unwrap().to_string();
        assert!(message.contains("did you mean `ttl`?"), "{message}");
        assert!(message.contains("`key`, `keys`, `ttl`, `wait`"), "{message}");
    }

    #[test]
    fn takes_a_name_of_another_library_for_ours() {
        for (name, meant) in OTHER_NAMES {
            let name = Ident::new(name, Span::call_site());
            let args: Args = parse2(quote!(#name = "30s")).unwrap();
            let message = args.wrong_names.unwrap().to_string();
            assert!(message.contains(&format!("did you mean `{meant}`?")), "{message}");
        }
        let args: Args = parse2(quote!(expire = "30s")).unwrap();
        assert!(args.ttl.is_some());
    }

    #[test]
    fn refuses_strings_for_other_expressions() {
        let help = |text: &str| {
            let value = parse_quote!(#text);
            let error = without_quotes("manager", Some(&value), "self.locks").unwrap_err();
            error.to_string().lines().last().unwrap().to_owned()
        };
        assert!(help("state.locks").ends_with("`manager = state.locks`"));
        assert!(help("redis://localhost").ends_with("`manager = self.locks`"));
        assert!(without_quotes("manager", Some(&parse_quote!(self.locks)), "").is_ok());
        assert!(without_quotes("manager", None, "").is_ok());
    }

    #[test]
    fn refuses_arguments_without_a_name_or_a_value() {
        for (tokens, wrong) in [
            (quote!("order:<id>"), "expected an argument name"),
            (quote!(key), "argument `key` has no value"),
            (quote!(key: "a"), "argument `key` has no value"),
            (quote!(key("a")), "argument `key` has no value"),
            (quote!(key = ), "argument `key` has no value"),
            (quote!(key = , ttl = "1s"), "argument `key` has no value"),
        ] {
            let error = parse2::<Args>(tokens).err().unwrap();
            assert_eq!(first_lines(error), [wrong]);
        }
    }
}
