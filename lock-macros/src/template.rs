//! Key templates: text with placeholders, such as `"order:<order.id>"`.
//!
//! A wrong key fails silently: calls that should exclude each other do not, or unrelated calls
//! share a lock. So a template passes four steps, each of which can reject it:
//!
//! 1. [`split`] cuts it into text and placeholders. `<<` and `>>` are literal angle brackets.
//! 2. `placeholder` resolves each placeholder to a parameter, its fields and a format.
//! 3. `lookalikes` finds text that was meant as a placeholder, such as `{id}`. Text that may also be
//!    a constant gets a warning instead of an error.
//! 4. [`missing_separators`] finds neighbouring values that could run into each other.

use std::mem;
use std::ops::Range;

use proc_macro2::Span;
use syn::{Error, LitStr};

use crate::errors::{Mistake, all, message, refuse};
use crate::lookalikes::{self, Lookalikes};
use crate::placeholder::{self, Scope, Value};

/// The runtime's limit for a key, in bytes, repeated so that a longer template fails at compile time.
const MAX_KEY: usize = 4096;

/// A checked template.
pub(crate) struct Template {
    pub(crate) parts: Vec<Part>,
    /// What the compiler is to warn of. An `Error` only carries the message and its span here.
    pub(crate) warnings: Vec<Error>,
}

/// A part of a checked template.
pub(crate) enum Part {
    Text(String),
    Value(Value),
}

/// Parses the template of `key!`, whose placeholders may name any variable.
///
/// A macro cannot see which variables exist. So every name in a placeholder is assumed to be one,
/// and the compiler reports those that are not. Words that look like variables are added, so that
/// `lookalikes` still catches `key!("order:{id}")`.
pub(crate) fn parse_with_variables(lit: &LitStr) -> syn::Result<Template> {
    pieces_of(lit)?;
    let template = lit.value();
    let roots = template.split('<').skip(1).filter_map(|rest| rest.split(['.', ':', '>']).next());
    let names = roots.chain(lookalikes::probable_variables(&template));
    parse(lit, &Scope::variables(names, lit.span()))
}

/// Parses a template whose placeholders name what is in `scope`.
pub(crate) fn parse(lit: &LitStr, scope: &Scope) -> syn::Result<Template> {
    let template = lit.value();
    let error = |Mistake(range, message)| Error::new(span_in(lit, range), message);
    let pieces = pieces_of(lit)?;
    // Mask the content of the placeholders, so that `lookalikes` searches only the literal text.
    // The mask has the same length, so the ranges that it finds are valid in the template.
    let mut text = template.clone();
    for piece in &pieces {
        if let Piece::Placeholder(range) = piece {
            text.replace_range(range.clone(), &"<".repeat(range.len()));
        }
    }
    let parts = pieces.into_iter().map(|piece| match piece {
        Piece::Text(text) => Ok(Part::Text(text)),
        Piece::Placeholder(range) => without_call(&template, &range)
            .and_then(|()| placeholder::parse(&template[range.clone()], scope, lit.span()))
            .map(Part::Value)
            .map_err(|message| error(Mistake(range, message))),
    });
    let parts = all(parts)?;
    let values = parts.iter().filter_map(|part| match part {
        Part::Value(value) => Some(value),
        Part::Text(_) => None,
    });
    let Lookalikes { mut errors, warnings } =
        lookalikes::find(&text, &values.collect::<Vec<_>>(), scope);
    errors.extend(missing_separators(&template, &parts));
    all(errors.into_iter().map(|mistake| Err::<(), _>(error(mistake))))?;
    Ok(Template { parts, warnings: warnings.into_iter().map(error).collect() })
}

/// Splits a template, and checks its length. That comes before the other steps, which take seconds for a huge template.
fn pieces_of(lit: &LitStr) -> syn::Result<Vec<Piece>> {
    let error = |Mistake(range, message)| Error::new(span_in(lit, range), message);
    let pieces = split(&lit.value()).map_err(error)?;
    // No value is empty.
    let least = |piece: &Piece| if let Piece::Text(text) = piece { text.len() } else { 1 };
    match pieces.iter().map(least).sum() {
        0 => refuse(lit, "the key is empty", "say what to lock, as in \"order:<id>\""),
        1..=MAX_KEY => Ok(pieces),
        length => refuse(
            lit,
            format_args!("the key has at least {length} bytes, and the limit is {MAX_KEY}"),
            "choose a shorter name",
        ),
    }
}

/// Rejects a placeholder with a call, such as `<user.id()>`, and shows the same key as a block.
fn without_call(template: &str, placeholder: &Range<usize>) -> Result<(), String> {
    let content = &template[placeholder.clone()];
    let Some(close) = content.rfind(')').filter(|&close| content[..close].contains('(')) else {
        return Ok(());
    };
    // A format, as in `<user.id():04>`, stays in the template.
    let call = &content[..content[close..].find(':').map_or(content.len(), |colon| close + colon)];
    let mut template = template.to_owned();
    template.replace_range(placeholder.start..placeholder.start + call.len(), "value");
    Err(message(
        format_args!("placeholder `<{content}>` cannot call a method or a function"),
        format_args!(
            "use a block as the key: `{{ let value = {call}; lock_runtime::key!({template:?}) }}`"
        ),
    ))
}

/// Returns the span of a range of the template. Falls back to the whole literal on stable Rust,
/// which cannot point inside a string, and when escapes have shifted the positions.
fn span_in(lit: &LitStr, range: Range<usize>) -> Span {
    let written = lit.token().to_string();
    match written.split_once(&lit.value()) {
        // A literal without escapes has its value, unchanged, between the quotes.
        Some((open, close)) if open.ends_with('"') && close.starts_with('"') => {
            let range = open.len() + range.start..open.len() + range.end;
            lit.token().subspan(range).unwrap_or_else(|| lit.span())
        }
        _ => lit.span(),
    }
}

/// A part of a template whose placeholders are not parsed yet.
enum Piece {
    Text(String),
    /// The range of its content.
    Placeholder(Range<usize>),
}

/// Cuts a template into text and placeholders, or reports the first bracket without a partner.
fn split(template: &str) -> Result<Vec<Piece>, Mistake> {
    let mut pieces = Vec::new();
    let mut text = String::new();
    let mut rest = template;
    while let Some(length) = rest.find(['<', '>']) {
        let (plain, marked) = rest.split_at(length);
        text += plain;
        let mark = template.len() - marked.len();
        if marked.starts_with("<<") || marked.starts_with(">>") {
            text += &marked[..1];
            rest = &marked[2..];
            continue;
        }
        let Some(inner) = marked.strip_prefix('<') else {
            let message = message("unmatched `>`", "write `>>` for a literal `>`");
            return Err(Mistake(mark..mark + 1, message));
        };
        match inner.split_once('>') {
            Some((content, after)) if !content.contains('<') => {
                if !text.is_empty() {
                    pieces.push(Piece::Text(mem::take(&mut text)));
                }
                pieces.push(Piece::Placeholder(mark + 1..mark + 1 + content.len()));
                rest = after;
            }
            _ => {
                let help = "write `<id>` for a placeholder, or `<<` for a literal `<`";
                return Err(Mistake(mark..mark + 1, message("unclosed `<`", help)));
            }
        }
    }
    text += rest;
    if !text.is_empty() {
        pieces.push(Piece::Text(text));
    }
    Ok(pieces)
}

/// Finds neighbouring values that have no separator between them.
///
/// A separator is a character that values contain only escaped. Without a separator, different
/// lists of arguments could give the same key: with `<a>-<b>`, the values `"1-2"` and `"3"` give
/// the same key as `"1"` and `"2-3"`. `%` is not a separator, because it begins every escape.
fn missing_separators(template: &str, parts: &[Part]) -> Vec<Mistake> {
    let mut mistakes = Vec::new();
    for i in 0..parts.len() {
        let (a, text, b) = match &parts[i..] {
            [Part::Value(a), Part::Value(b), ..] => (a, "", b),
            [Part::Value(a), Part::Text(text), Part::Value(b), ..] => (a, text.as_str(), b),
            _ => continue,
        };
        let escaped = |c: char| matches!(c, ':' | '{' | '}') || c.is_control();
        // No separator can protect a raw value, which may contain any character. With `:raw`, the
        // user has taken that on.
        if a.raw || b.raw || text.contains(escaped) {
            continue;
        }
        let a = &a.name;
        let b = &b.name;
        let message = message(
            format_args!("different values of `<{a}>` and `<{b}>` can give the same key"),
            format_args!("put a `:` between them, as in `<{a}>:<{b}>`"),
        );
        mistakes.push(Mistake(0..template.len(), message));
    }
    mistakes
}

#[cfg(test)]
mod tests {
    use quote::format_ident;
    use syn::parse_quote;

    use super::*;

    /// Parses a template, with `id`, `order`, `pair` and `r#type` as parameters.
    fn parts(template: &str) -> syn::Result<Vec<Part>> {
        let names = ["id", "order", "pair", "r#type"];
        let scope = Scope::params(names.map(|name| format_ident!("{name}")));
        Ok(parse(&parse_quote!(#template), &scope)?.parts)
    }

    /// Returns the texts, and the names of the placeholders in angle brackets.
    fn shown(template: &str) -> Vec<String> {
        let show = |part| match part {
            Part::Text(text) => text,
            Part::Value(value) => format!("<{}>", value.name),
        };
        parts(template).unwrap().into_iter().map(show).collect()
    }

    fn wrong(template: &str) -> Vec<String> {
        let errors = parts(template).err().unwrap().into_iter().map(|error| error.to_string());
        errors.map(|error| error.lines().next().unwrap().to_owned()).collect()
    }

    #[test]
    fn splits_texts_and_placeholders() {
        assert_eq!(shown("order:<id>:<pair.0:04>"), ["order:", "<id>", ":", "<pair.0>"]);
        assert_eq!(shown("<type>:x"), ["<type>", ":x"]);
        assert_eq!(wrong("<a>:<id>:<b>"), ["no parameter named `a`", "no parameter named `b`"]);
    }

    #[test]
    fn keeps_other_characters_literal() {
        let literal = "{tenant}:100%\\ \"quoted\" é日本 $";
        assert_eq!(shown(literal), [literal]);
        assert_eq!(shown("<<id>>"), ["<id>"]);
        assert_eq!(shown("<<<id>>>"), ["<", "<id>", ">"]);
        assert_eq!(shown("a<<b>>c<id>"), ["a<b>c", "<id>"]);
    }

    #[test]
    fn refuses_unpaired_angle_brackets() {
        assert_eq!(wrong("é<"), ["unclosed `<`"]);
        assert_eq!(wrong("<id"), ["unclosed `<`"]);
        assert_eq!(wrong("<id<id>"), ["unclosed `<`"]);
        assert_eq!(wrong("<日<<"), ["unclosed `<`"]);
        assert_eq!(wrong("id>"), ["unmatched `>`"]);
        assert_eq!(wrong("<id>>>>"), ["unmatched `>`"]);
        assert_eq!(wrong("a:<>"), ["placeholder `<>` is empty"]);
        assert_eq!(wrong(""), ["the key is empty"]);
    }

    #[test]
    fn refuses_a_key_that_is_too_long_for_any_value() {
        let too_long = ["the key has at least 4097 bytes, and the limit is 4096"];
        assert!(parts(&"<<".repeat(4096)).is_ok());
        assert_eq!(wrong(&"k".repeat(4097)), too_long);
        assert!(parts(&("k".repeat(4095) + "<id>")).is_ok());
        assert_eq!(wrong(&("k".repeat(4096) + "<id>")), too_long);
        let words = (0..10_000).map(|n| format!("w{n}")).collect::<Vec<_>>().join(":");
        assert!(parse_with_variables(&parse_quote!(#words)).is_err());
    }

    #[test]
    fn suggests_a_block_for_a_call() {
        for (template, block) in [
            (
                "a:<order.id()>:<id>",
                r#"{ let value = order.id(); lock_runtime::key!("a:<value>:<id>") }"#,
            ),
            (
                "é:<u64::from(id):04>",
                r#"{ let value = u64::from(id); lock_runtime::key!("é:<value:04>") }"#,
            ),
            (
                "<order.get(1, 2).id>",
                r#"{ let value = order.get(1, 2).id; lock_runtime::key!("<value>") }"#,
            ),
        ] {
            let error = parts(template).err().unwrap().to_string();
            assert!(error.ends_with(&format!("`{block}`")), "{error}");
        }
    }

    #[test]
    fn refuses_a_parameter_in_braces_unless_used_otherwise() {
        assert_eq!(wrong("order:{id}"), ["`{id}` is literal text, not a placeholder"]);
        assert_eq!(wrong("{type}:<id>"), ["`{type}` is literal text, not a placeholder"]);
        assert_eq!(shown("{order}:<order.id>").len(), 2);
        assert_eq!(shown("{<id>}"), ["{", "<id>", "}"]);
        assert_eq!(
            wrong("{order.id}:<order.id>"),
            ["`{order.id}` is literal text, not a placeholder"]
        );
        assert_eq!(shown("{idd}"), ["{idd}"]);
    }

    /// In `key!`, any word might be a variable, so a word alone shows no mistake.
    #[test]
    fn refuses_only_a_marked_id_among_unknown_variables() {
        let is_accepted = |template: &str| parse_with_variables(&parse_quote!(#template)).is_ok();
        for template in ["#general", "irc:#rust", "next_id", "db.next_id", "db.migrate"] {
            assert!(is_accepted(template), "{template}");
        }
        for template in ["#event.id", "'pay:' + #event.order_id"] {
            assert!(!is_accepted(template), "{template}");
        }
    }

    #[test]
    fn requires_an_escaped_character_between_values() {
        for between in [":", "{", "}", "-:-", "\n"] {
            assert_eq!(shown(&format!("<id>{between}<order>")).len(), 3, "{between:?}");
        }
        for between in ["", "-", "%", "%3A", "/", " ", "é", "<<"] {
            assert_eq!(
                wrong(&format!("a:<id>{between}<pair.0>")),
                ["different values of `<id>` and `<pair.0>` can give the same key"],
                "{between:?}"
            );
        }
        assert_eq!(wrong("<id>-<id>:<id>-<id>").len(), 2);
        assert_eq!(shown("<id:raw>-<order>").len(), 3);
        assert_eq!(shown("<id>-<order:raw>").len(), 3);
    }

    #[test]
    fn counts_ranges_in_bytes_of_the_template() {
        let placeholders = |template| {
            let pieces = split(template).unwrap().into_iter();
            let of_placeholder = |piece| match piece {
                Piece::Placeholder(range) => Some(&template[range]),
                Piece::Text(_) => None,
            };
            pieces.filter_map(of_placeholder).collect::<Vec<_>>()
        };
        assert_eq!(placeholders("é<a>>>日<b.c:04>"), ["a", "b.c:04"]);
        let Mistake(range, _) = split("日本:<<<").err().unwrap();
        assert_eq!(range, 9..10);
    }
}
