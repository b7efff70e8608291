//! The core of `lock-runtime` imports no backend, and no backend imports another.
//!
//! They are modules of one crate, so the compiler does not enforce that. The check reads tokens, and so also sees the
//! arguments of macros and the code of all features, but no comments or strings.

use std::fs;
use std::path::Path;

use proc_macro2::{Delimiter, TokenStream, TokenTree};

use crate::root;

/// The modules in `backend` that the backends share. Any other module there counts as a backend.
const SHARED: [&str; 5] = ["options", "remote", "sessions", "url", "waiter"];

/// Whether the code in `module` may name `target`. Both paths begin at the root of the crate.
fn may_import(module: &[&str], target: &[&str]) -> bool {
    match (module, target) {
        // `url` chooses the backend, and the builder calls it. `internals` opens private items to our own tests.
        (["backend", "url", ..] | ["internals", ..], _)
        | (["builder", ..], ["backend", "options" | "url", ..]) => true,
        // These would give the backends further names, which this check does not follow.
        (_, ["backend" | "*"] | ["backend", "*"] | ["internals", ..]) => false,
        _ if backend_of(target).is_some() => backend_of(module) == backend_of(target),
        (_, ["backend", ..]) => module.starts_with(&["backend"]),
        _ => true,
    }
}

fn backend_of<'a>(path: &[&'a str]) -> Option<&'a str> {
    match path {
        ["backend", name, ..] if !SHARED.contains(name) => Some(name),
        // The public API of that backend.
        ["postgres", ..] => Some("postgres"),
        _ => None,
    }
}

#[test]
fn keeps_the_core_and_the_backends_apart() {
    assert_eq!(check_folder(&root().join("lock-runtime/src"), &[]), [""; 0]);
}

#[test]
fn finds_each_form_of_a_forbidden_import() {
    for (module, code) in [
        (&["guard"][..], "use crate::backend::redis::keys;"),
        (&["guard"], "use crate::{key::Key, backend::{redis::{self as store}}};"),
        (&["guard"], "use {std::fmt, crate::backend::redis};"),
        (&["guard"], "use crate::backend as stores;"),
        (&["guard"], "use crate::backend::remote::pool;"),
        (&["guard"], "use super::*;"),
        (&["guard"], "fn f(keys: crate::backend::redis::Keys) {}"),
        (&["guard"], "fn f() { dbg!(super::postgres::SCHEMA); }"),
        (&["builder"], "fn f() { crate::backend::redis::open::<u8>(); }"),
        (&[], "pub use backend::redis::Keys;"),
        (&["backend"], "pub(crate) use self::redis::Keys;"),
        (&["backend", "etcd"], "use super::{remote::pool, zookeeper::wire};"),
        (&["backend", "etcd"], "use super::*;"),
        (&["backend", "etcd"], "mod tests { use super::super::redis; }"),
        (&["backend", "remote", "pool"], "use super::super::redis::*;"),
    ] {
        assert_eq!(check(code.parse().unwrap(), module).len(), 1, "{code}");
    }
}

/// Returns the forbidden imports in the folder of the module `parent`.
fn check_folder(folder: &Path, parent: &[&str]) -> Vec<String> {
    let mut forbidden = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let module = match path.file_stem().unwrap().to_str().unwrap() {
            "lib" | "mod" => parent.to_vec(),
            name => [parent, &[name]].concat(),
        };
        if path.is_dir() {
            forbidden.extend(check_folder(&path, &module));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            forbidden.extend(check(fs::read_to_string(&path).unwrap().parse().unwrap(), &module));
        }
    }
    forbidden
}

/// Returns the forbidden imports in the code of `module`.
fn check(code: TokenStream, module: &[&str]) -> Vec<String> {
    use TokenTree::{Group, Ident};

    let tokens: Vec<_> = code.into_iter().collect();
    let (mut rest, mut forbidden) = (&tokens[..], Vec::new());
    loop {
        rest = match rest {
            [] => return forbidden,
            // `pub(in crate::backend)` imports nothing.
            [Ident(word), Group(_), after @ ..] if word == "pub" => after,
            [Ident(word), Ident(name), Group(body), after @ ..] if word == "mod" => {
                forbidden.extend(check(body.stream(), &[module, &[&name.to_string()]].concat()));
                after
            }
            [Group(group), after @ ..] => {
                forbidden.extend(check(group.stream(), module));
                after
            }
            [Ident(_), after @ ..] if strip_colons(after).is_some() => {
                let (paths, after) = read_paths(rest);
                for path in paths.iter().filter(|path| !may_import(module, &resolve(module, path)))
                {
                    forbidden.push(format!("`{}` imports `{path}`", module.join("::")));
                }
                after
            }
            [_, after @ ..] => after,
        };
    }
}

/// Reads the path at the start of `tokens`, and also returns the tokens after it. `a::{b, c}` yields `a::b` and `a::c`.
fn read_paths(tokens: &[TokenTree]) -> (Vec<String>, &[TokenTree]) {
    match tokens {
        [] => (Vec::new(), tokens),
        [TokenTree::Group(group), after @ ..] if group.delimiter() == Delimiter::Brace => {
            let items: Vec<_> = group.stream().into_iter().collect();
            let items = items.split(|token| is_punct(token, ','));
            (items.flat_map(|item| read_paths(item).0).collect(), after)
        }
        [segment, after @ ..] => match strip_colons(after).map(read_paths) {
            Some((ends, after)) => {
                (ends.iter().map(|end| format!("{segment}::{end}")).collect(), after)
            }
            None => (vec![segment.to_string()], after),
        },
    }
}

/// Returns the segments of `path` from the root of the crate. A path into another crate ends up below `module`.
fn resolve<'a>(module: &[&'a str], path: &'a str) -> Vec<&'a str> {
    let mut resolved = module.to_vec();
    for segment in path.split("::") {
        match segment {
            "crate" => resolved.clear(),
            "super" => _ = resolved.pop(),
            "self" => {}
            name => resolved.push(name),
        }
    }
    resolved
}

fn strip_colons(tokens: &[TokenTree]) -> Option<&[TokenTree]> {
    let (colons, after) = tokens.split_at_checked(2)?;
    colons.iter().all(|token| is_punct(token, ':')).then_some(after)
}

fn is_punct(token: &TokenTree, expected: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == expected)
}
