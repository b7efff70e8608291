//! [`Lock`]: one use of the attribute, after all checks.
//!
//! Whatever the attribute can reject has been rejected once a `Lock` exists, so `expand` needs no
//! error handling. The larger groups of arguments are checked in `keys`, `times`, `holders`,
//! `hot`, `on_loss`, `on_cancel` and `once`, and the small ones here.

use proc_macro2::Span;
use quote::ToTokens as _;
use syn::{Error, Expr, ExprLit, Ident, Lit, Path, Result, parse_quote_spanned, parse2};

use crate::args::{Args, ungroup, without_quotes};
use crate::errors::{Errors, message};
use crate::func::{Func, Output};
use crate::holders::Holders;
use crate::hot;
use crate::keys::Keys;
use crate::on_cancel::OnCancel;
use crate::on_loss::OnLoss;
use crate::once::Duplicate;
use crate::times::Times;

/// What to lock, for how long, and what the function returns.
pub(crate) struct Lock {
    pub(crate) keys: Keys,
    pub(crate) times: Times,
    pub(crate) holders: Holders,
    pub(crate) is_hot: bool,
    pub(crate) on_loss: OnLoss,
    pub(crate) on_cancel: OnCancel,
    /// Present exactly with `once`.
    pub(crate) duplicate: Option<Duplicate>,
    pub(crate) or_else: Option<Expr>,
    /// The name under which the body sees its lease.
    pub(crate) lease: Option<Ident>,
    pub(crate) manager: Option<Expr>,
    /// The path with which generated code names `lock-runtime`.
    pub(crate) runtime: Path,
    pub(crate) output: Output,
}

impl Lock {
    /// Checks all arguments and the signature, and returns every error that it finds.
    pub(crate) fn check(args: &Args, func: &Func) -> Result<Self> {
        let mut errors = Errors::default();
        errors.add(args.wrong_names.clone());
        let keys = errors.note(Keys::check(args, func).unwrap_or_else(|| Err(missing_key(args))));
        let times = match (&args.ttl, args.key.as_ref().or(args.keys.as_ref())) {
            (Some(ttl), _) => errors.note(Times::check(ttl, args)),
            (None, Some(_)) => errors.note(Err(missing_ttl())),
            // Not reported, because the help for the missing key names `ttl` too.
            (None, None) => Err(missing_ttl()),
        };
        let holders = errors.note(Holders::check(args));
        let is_hot = errors.note(hot::check(args));
        let duplicate = errors.note(Duplicate::check(args));
        let lease = errors.note(lease(args));
        let runtime = errors.note(runtime(args));
        errors.add(without_quotes("or_else", args.or_else.as_ref(), "|_| 0").err());
        errors.add(without_quotes("manager", args.manager.as_ref(), "self.locks").err());
        let on_loss = errors.note(OnLoss::check(args));
        let on_cancel = errors.note(OnCancel::check(args, func));
        let output = errors.note(func.output());
        errors.into_result()?;
        Ok(Self {
            keys: keys?,
            times: times?,
            holders: holders?,
            is_hot: is_hot?,
            on_loss: on_loss?,
            on_cancel: on_cancel?,
            duplicate: duplicate?,
            or_else: args.or_else.clone(),
            lease: lease?,
            manager: args.manager.clone(),
            runtime: runtime?,
            output: output?,
        })
    }
}

fn missing_key(args: &Args) -> Error {
    let help = match args.ttl {
        Some(_) => "say what to lock, as in `key = \"order:<id>\"`",
        None => "say what to lock and for how long, as in `key = \"order:<id>\", ttl = \"30s\"`",
    };
    missing("argument `key` is required", help)
}

fn missing_ttl() -> Error {
    missing(
        "argument `ttl` is required: without it, the lock would never expire",
        "say how long the lease lasts without renewal, as in `ttl = \"30s\"`",
    )
}

/// Reports a missing argument. It has no tokens to underline, so the error points at the attribute.
fn missing(wrong: &str, help: &str) -> Error {
    Error::new(Span::call_site(), message(wrong, help))
}

/// Returns the name of the lease in the body.
pub(crate) fn lease(args: &Args) -> Result<Option<Ident>> {
    let Some(value) = &args.lease else {
        return Ok(None);
    };
    // syn does not parse keywords, such as `self`, as identifiers.
    parse2(value.to_token_stream()).map(Some).map_err(|_| {
        let help = match ungroup(value) {
            // Other libraries call the ttl a lease.
            Expr::Lit(ExprLit { lit: Lit::Str(text), .. })
                if text.value().starts_with(char::is_numeric) =>
            {
                format!(
                    "to say how long the lock lasts without renewal, write `ttl = {}` instead",
                    text.token()
                )
            }
            _ => "write `lease = held`, and use `held` in the body, as in `held.is_lost()`"
                .to_owned(),
        };
        Error::new_spanned(value, message("`lease` must be a name", help))
    })
}

/// Returns the path of the runtime crate. An attribute has no `$crate`, so a user who renames the
/// dependency has to give the new name with `crate = …`.
pub(crate) fn runtime(args: &Args) -> Result<Path> {
    match args.runtime.as_ref().map(ungroup) {
        None => Ok(parse_quote_spanned!(Span::mixed_site()=> ::lock_runtime)),
        Some(Expr::Path(path)) if path.qself.is_none() => Ok(path.path.clone()),
        Some(value) => Err(Error::new_spanned(
            value,
            message("`crate` must be a path", "write it without quotes, as in `crate = ::locks`"),
        )),
    }
}

#[cfg(test)]
mod tests {
    use proc_macro2::TokenStream;
    use quote::quote;

    use super::*;
    use crate::keys::Key;

    fn check(args: TokenStream) -> Result<Lock> {
        let func = Func::parse(quote!(
            async fn f(&self, id: u64) {}
        ))?;
        Lock::check(&parse2(args)?, &func)
    }

    fn wrong(args: TokenStream) -> Vec<String> {
        let errors = check(args).err().unwrap().into_iter().map(|error| error.to_string());
        errors.map(|error| error.lines().next().unwrap().to_owned()).collect()
    }

    #[test]
    fn takes_a_string_for_a_template_and_the_rest_for_expressions() {
        let key = |args| check(args).unwrap().keys;
        let template = key(quote!(key = "a:<id>", ttl = "5s"));
        assert!(matches!(template, Keys::One(Key::Template(_, it)) if it.parts.len() == 2));
        assert!(matches!(
            key(quote!(key = format!("a"), ttl = "5s")),
            Keys::One(Key::Expr(Expr::Macro(_)))
        ));
    }

    #[test]
    fn requires_a_key_and_a_ttl() {
        let no_ttl = "argument `ttl` is required: without it, the lock would never expire";
        assert_eq!(wrong(quote!()), ["argument `key` is required"]);
        assert_eq!(wrong(quote!(ttl = "5s")), ["argument `key` is required"]);
        assert_eq!(wrong(quote!(key = "a")), [no_ttl]);
        assert_eq!(wrong(quote!(key = 5, ttl = "5s")), ["expected a string, found `5`"]);
    }

    #[test]
    fn refuses_the_key_of_an_attribute_below() {
        let check = |args, below| {
            let func = Func::parse(quote!(#below async fn f(id: u64) {})).unwrap();
            Lock::check(&parse2(args).unwrap(), &func).is_ok()
        };
        let same = quote!(#[lock_runtime::redis_lock(ttl = "9s", key = "a:<id>")]);
        assert!(!check(quote!(key = "a:<id>", ttl = "5s"), same.clone()));
        assert!(check(quote!(key = "b:<id>", ttl = "5s"), same.clone()));
        assert!(check(quote!(key = "a:<id>", ttl = "5s", manager = other), same));
        assert!(check(quote!(key = KEY, ttl = "5s"), quote!(#[redis_lock] #[cached(key = KEY)])));
        assert!(!check(quote!(key = KEY, ttl = "5s"), quote!(#[redis_lock(key = KEY)])));
        assert!(check(quote!(key = next(), ttl = "5s"), quote!(#[redis_lock(key = next())])));
    }

    #[test]
    fn refuses_a_list_of_more_than_256_keys() {
        let list = |count| {
            let keys = (0..count).map(|n: u16| n.to_string());
            quote!(keys = [#(#keys),*], ttl = "5s")
        };
        assert!(check(list(256)).is_ok());
        assert_eq!(wrong(list(257)), ["`keys` has more than 256 keys"]);
    }

    #[test]
    fn requires_a_name_as_lease() {
        let lease = |args| check(args).unwrap().lease.unwrap().to_string();
        assert_eq!(lease(quote!(key = "a", ttl = "5s", lease = held)), "held");
        assert_eq!(lease(quote!(key = "a", ttl = "5s", lease = r#type)), "r#type");
        for value in [quote!("held"), quote!(self), quote!(a::b), quote!(a.b), quote!(_)] {
            let args = quote!(key = "a", ttl = "5s", lease = #value);
            assert_eq!(wrong(args), ["`lease` must be a name"], "{value}");
        }
    }

    #[test]
    fn requires_a_path_as_runtime() {
        let runtime = |args| check(args).unwrap().runtime.to_token_stream().to_string();
        assert_eq!(runtime(quote!(key = "a", ttl = "5s")), ":: lock_runtime");
        assert_eq!(runtime(quote!(key = "a", ttl = "5s", crate = crate::locks)), "crate :: locks");
        for value in [quote!("locks"), quote!(locks()), quote!(<T as U>::locks)] {
            let args = quote!(key = "a", ttl = "5s", crate = #value);
            assert_eq!(wrong(args), ["`crate` must be a path"], "{value}");
        }
    }

    #[test]
    fn reports_every_mistake_at_once() {
        let args = quote! {
            kye = "a:<idd>", ttl = "5", wait = 3, lease = 5, crate = 6, renew = 7, retries = 8
        };
        assert_eq!(
            wrong(args),
            [
                "unknown argument `kye`",
                "unknown argument `retries`",
                "no parameter named `idd`",
                "duration `5` has no unit",
                "expected a string, found `3`",
                "`renew` must be `true` or `false`",
                "`lease` must be a name",
                "`crate` must be a path",
            ]
        );
    }
}
