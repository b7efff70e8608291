//! What a function locks: the argument `key` or `keys`.
//!
//! A string literal is a template, which `template` parses. Anything else is an expression that
//! each call evaluates. The checks here catch keys that would compile, but lock the wrong thing or
//! never be granted.

use proc_macro2::{TokenStream, TokenTree};
use quote::ToTokens as _;
use syn::{Block, Expr, ExprArray, ExprIf, ExprMacro, FnArg, Lit, LitStr, Result, Stmt};

use crate::args::{Args, string, ungroup};
use crate::errors::{all, both, refuse};
use crate::func::Func;
use crate::placeholder::Scope;
use crate::template::{self, Part, Template};

/// The runtime's limit for the keys of one call, repeated so that a longer list fails at compile
/// time.
const MAX_KEYS: usize = 256;

/// The example in help texts.
const LIST: &str = "keys = [\"account:<from>\", \"account:<to>\"]";

pub(crate) enum Keys {
    /// `key = …`
    One(Key),
    /// `keys = […]`, whose strings are templates.
    List(Vec<Key>),
    /// Any other `keys = …`. The number of keys is known only at run time.
    Iterator(Expr),
}

pub(crate) enum Key {
    /// The literal is kept beside its parts, because it names the lock in logs and metrics.
    Template(LitStr, Template),
    Expr(Expr),
}

impl Keys {
    /// Checks `key` or `keys`, if there is such an argument.
    pub(crate) fn check(args: &Args, func: &Func) -> Option<Result<Self>> {
        let params = Scope::params(func.params().into_iter().map(|param| param.ident));
        let keys = match (args.key.as_ref(), args.keys.as_ref()) {
            (None, None) => return None,
            (Some(key), Some(_)) => {
                refuse(key, "`key` cannot be combined with `keys`", "move this key into `keys`")
            }
            (Some(list), None) if matches!(ungroup(list), Expr::Array(_)) => {
                refuse(list, "`key` cannot be a list", "write `keys = [...]`")
            }
            (Some(value), None) => key(value, &params, "key = \"order:<id>\"")
                .and_then(|key| if args.once.is_some() { for_once(key, func) } else { Ok(key) })
                .map(Self::One),
            (None, Some(value)) => match ungroup(value) {
                Expr::Array(array) => list(array, &params).map(Self::List),
                Expr::Lit(_) | Expr::Tuple(_) => {
                    let help = suggest_iterator(value, &params)
                        .unwrap_or_else(|| format!("write `{LIST}`, or `key = ...` for one key"));
                    refuse(value, "`keys` must be a list or an iterator", help)
                }
                _ => without_templates(value.to_token_stream())
                    .map(|()| Self::Iterator(value.clone())),
            },
        };
        Some(both(keys, not_locked_twice(args, func)).map(|(keys, ())| keys))
    }
}

fn key(value: &Expr, params: &Scope, example: &str) -> Result<Key> {
    Ok(match string(value, example)? {
        Some(lit) => Key::Template(lit.clone(), template::parse(lit, params)?),
        None => Key::Expr(value.clone()),
    })
}

/// Whether `value` is a constant, or a choice between literals and constants, as in `if is_live { LIVE } else { TEST }`.
pub(crate) fn is_constant(value: &Expr) -> bool {
    let of_block =
        |block: &Block| matches!(&block.stmts[..], [Stmt::Expr(value, None)] if is_constant(value));
    match ungroup(value) {
        Expr::Lit(_) => true,
        Expr::Path(name) => name
            .path
            .segments
            .last()
            .is_some_and(|it| !it.ident.to_string().contains(char::is_lowercase)),
        Expr::Reference(inner) => is_constant(&inner.expr),
        Expr::Block(inner) => of_block(&inner.block),
        Expr::If(ExprIf { then_branch, else_branch: Some((_, other)), .. }) => {
            of_block(then_branch) && is_constant(other)
        }
        Expr::Match(choice) => choice.arms.iter().all(|arm| is_constant(&arm.body)),
        _ => false,
    }
}

/// Rejects a key that seems to lack its value. With `once`, all calls would share one record, and each after the first
/// would be skipped.
fn for_once(key: Key, func: &Func) -> Result<Key> {
    let has_params = func.sig.inputs.iter().any(|input| matches!(input, FnArg::Typed(_)));
    let check = |lit: &LitStr, template: &Template, is_whole_key: bool| {
        let is_doubtful = (has_params && is_whole_key) || !template.warnings.is_empty();
        let ([Part::Text(text)], true) = (&template.parts[..], is_doubtful) else { return Ok(()) };
        let wrong =
            "this key has no placeholder, so with `once`, every call after the first is skipped";
        // The runtime refuses a `&str` that seems to have a placeholder.
        let key = if text.contains('<') { "lock_runtime::Key::from(KEY)" } else { "KEY" };
        let help = format!(
            "add what tells the calls apart, as in `<id>`; if all calls are one operation, write \
             `const KEY: &str = {text:?};` and `key = {key}`, which keeps its records"
        );
        refuse(lit, wrong, help)
    };
    match &key {
        Key::Template(lit, template) => check(lit, template, true)?,
        Key::Expr(expr) => {
            for lit in templates_in(expr) {
                // `key!` reports its own errors.
                let Ok(template) = template::parse_with_variables(&lit) else { continue };
                check(
                    &lit,
                    &template,
                    matches!(ungroup(expr), Expr::Macro(call) if is_key_macro(call)),
                )?;
            }
        }
    }
    Ok(key)
}

fn is_key_macro(call: &ExprMacro) -> bool {
    call.mac.path.segments.last().is_some_and(|last| last.ident == "key")
}

/// Returns the template of each `key!` in an expression, without repetitions.
pub(crate) fn templates_in(expr: &Expr) -> Vec<LitStr> {
    let mut templates = Vec::new();
    collect_templates(expr.to_token_stream(), &mut templates);
    templates
}

/// The search goes by tokens, because `key!` may stand inside another macro, such as `vec!`.
fn collect_templates(tokens: TokenStream, templates: &mut Vec<LitStr>) {
    let tokens = Vec::from_iter(tokens);
    for last in 0..tokens.len() {
        match &tokens[..=last] {
            [.., TokenTree::Ident(name), TokenTree::Punct(mark), TokenTree::Group(input)]
                if name == "key" && mark.as_char() == '!' =>
            {
                // `key!` itself reports an input that is no template.
                let first = syn::parse2::<LitStr>(input.stream().into_iter().take(1).collect());
                let is_new = |new: &LitStr| templates.iter().all(|lit| lit.value() != new.value());
                templates.extend(first.ok().filter(is_new));
            }
            [.., TokenTree::Group(group)] => collect_templates(group.stream(), templates),
            _ => {}
        }
    }
}

fn list(array: &ExprArray, params: &Scope) -> Result<Vec<Key>> {
    if array.elems.is_empty() {
        let help = format!("say what to lock, as in `{LIST}`");
        return refuse(array, "`keys` is empty", help);
    }
    if let Some(surplus) = array.elems.iter().nth(MAX_KEYS) {
        let wrong = format!("`keys` has more than {MAX_KEYS} keys");
        return refuse(surplus, wrong, "lock one key that stands for all of them");
    }
    all(array.elems.iter().enumerate().map(|(position, value)| {
        if array.elems.iter().take(position).any(|earlier| is_same(earlier, value)) {
            return refuse(value, "this key is listed twice", "change or remove one of the two");
        }
        key(value, params, LIST)
    }))
}

/// Returns the help for a template that was given as `keys`, such as `"seat:<seats>"`.
///
/// The macro cannot see types, so it takes the last placeholder for the collection: a key usually
/// goes from the general to the particular, as in `"seat:<show>:<seats>"`.
fn suggest_iterator(value: &Expr, params: &Scope) -> Option<String> {
    let Key::Template(lit, Template { parts, .. }) = key(value, params, LIST).ok()? else {
        return None;
    };
    let name = parts.iter().rev().find_map(|part| match part {
        Part::Value(value) => Some(&value.name),
        Part::Text(_) => None,
    })?;
    let template = lit.value();
    let of_item =
        template.replace(&format!("<{name}>"), "<item>").replace(&format!("<{name}:"), "<item:");
    Some(format!(
        "write `keys = {name}.iter().map(|item| lock_runtime::key!({of_item:?}))` to lock each item, \
         or `key = {template:?}` for one key"
    ))
}

/// Reports strings with placeholders in an expression: they are not templates there, and would give
/// all calls one lock.
fn without_templates(tokens: TokenStream) -> Result<()> {
    let tokens = Vec::from_iter(tokens);
    let checked = (0..tokens.len()).map(|last| match &tokens[..=last] {
        // The input of a macro is skipped, because the macro may be `key!` under another name. Only
        // `vec!` and `format!` are known not to fill in placeholders.
        [.., TokenTree::Ident(name), TokenTree::Punct(mark), TokenTree::Group(_)]
            if mark.as_char() == '!' && name != "vec" && name != "format" =>
        {
            Ok(())
        }
        [.., TokenTree::Group(group)] => without_templates(group.stream()),
        [.., TokenTree::Literal(text)] if has_placeholder(&Lit::new(text.clone())) => {
            let wrong = "a string in an expression is literal text, not a template";
            refuse(text, wrong, format_args!("write `lock_runtime::key!({text})`"))
        }
        _ => Ok(()),
    });
    all(checked).map(drop)
}

fn has_placeholder(lit: &Lit) -> bool {
    let Lit::Str(lit) = lit else { return false };
    let Ok(template) = template::parse_with_variables(lit) else { return false };
    template.parts.iter().any(|part| matches!(part, Part::Value(_)))
}

/// Rejects a key that another `#[redis_lock]` on this function locks too. Locks are not reentrant,
/// so every call would fail.
///
/// Only the attributes below this one are visible, which is enough: the upper one of any pair sees
/// the lower. Two managers may use different stores, so their keys are not compared.
fn not_locked_twice(args: &Args, func: &Func) -> Result<()> {
    let manager = |args: &Args| args.manager.to_token_stream().to_string();
    let below = func.locks_below().filter_map(|attr| attr.parse_args().ok());
    let below: Vec<Args> = below.filter(|other| manager(other) == manager(args)).collect();
    let is_below =
        |key: &&Expr| below.iter().flat_map(key_expressions).any(|other| is_same(other, key));
    let Some(key) = key_expressions(args).into_iter().find(is_below) else { return Ok(()) };
    let wrong = "another `#[redis_lock]` of this function has the same key";
    refuse(
        key,
        wrong,
        "remove one of the two: each call would fail, because it already holds the key",
    )
}

/// Returns the keys of an attribute as they are written.
fn key_expressions(args: &Args) -> Vec<&Expr> {
    match args.keys.as_ref().map(ungroup) {
        Some(Expr::Array(array)) => array.elems.iter().collect(),
        keys => args.key.iter().chain(keys).collect(),
    }
}

/// Returns whether two expressions are written alike, and so give the same key. Function calls
/// never count as the same, because they can return another key each time.
fn is_same(a: &Expr, b: &Expr) -> bool {
    !matches!(ungroup(a), Expr::Call(_) | Expr::MethodCall(_))
        && a.to_token_stream().to_string() == b.to_token_stream().to_string()
}
