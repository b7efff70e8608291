//! Compile errors: the form of their messages, and several errors at once.
//!
//! A message reads like one of rustc: lower case, no full stop, first what is wrong and then a
//! `help:` with something to type. Checks are combined with [`Errors`], [`both`] and [`all`], because `?` would
//! stop at the first mistake, and the user would compile once for each.

use std::fmt::Display;
use std::ops::Range;

use quote::ToTokens;
use syn::{Error, Result};

/// A range of a template, and the message of the compile error for it.
#[derive(Debug)]
pub(crate) struct Mistake(pub(crate) Range<usize>, pub(crate) String);

/// Formats a message in two paragraphs: what is wrong, and what to type instead.
pub(crate) fn message(wrong: impl Display, help: impl Display) -> String {
    format!("{}\n\nhelp: {}", in_one_line(wrong), in_one_line(help))
}

/// Fails with a [`message`] at `tokens`.
pub(crate) fn refuse<T>(
    tokens: impl ToTokens,
    wrong: impl Display,
    help: impl Display,
) -> Result<T> {
    Err(Error::new_spanned(tokens, message(wrong, help)))
}

/// Escapes control characters. A message may quote a literal, and a line break from there would
/// tear it apart.
fn in_one_line(text: impl Display) -> String {
    let mut line = String::new();
    for c in text.to_string().chars() {
        if c.is_control() {
            line.extend(c.escape_default());
        } else {
            line.push(c);
        }
    }
    line
}

/// The errors of several checks, in their order.
#[derive(Default)]
pub(crate) struct Errors(Vec<Error>);

impl Errors {
    pub(crate) fn add(&mut self, error: Option<Error>) {
        self.0.extend(error);
    }

    /// Adds the error of a check, if it has one, and returns its result.
    pub(crate) fn note<T>(&mut self, result: Result<T>) -> Result<T> {
        self.add(result.as_ref().err().cloned());
        result
    }

    /// Fails with all errors, if there are any.
    pub(crate) fn into_result(self) -> Result<()> {
        let mut errors = self.0.into_iter();
        let Some(mut first) = errors.next() else { return Ok(()) };
        first.extend(errors);
        Err(first)
    }
}

/// Returns both values, or all errors.
pub(crate) fn both<A, B>(a: Result<A>, b: Result<B>) -> Result<(A, B)> {
    match (a, b) {
        (Ok(a), Ok(b)) => Ok((a, b)),
        (Err(mut a), Err(b)) => {
            a.combine(b);
            Err(a)
        }
        (Err(error), Ok(_)) | (Ok(_), Err(error)) => Err(error),
    }
}

/// Returns all values, or all errors.
pub(crate) fn all<T>(results: impl IntoIterator<Item = Result<T>>) -> Result<Vec<T>> {
    let mut errors = Errors::default();
    let values = results.into_iter().filter_map(|result| errors.note(result).ok()).collect();
    errors.into_result().map(|()| values)
}

#[cfg(test)]
mod tests {
    use proc_macro2::Span;

    use super::*;

    fn error(text: &str) -> Result<u8> {
        Err(Error::new(Span::call_site(), text))
    }

    fn texts(error: Error) -> Vec<String> {
        error.into_iter().map(|error| error.to_string()).collect()
    }

    #[test]
    fn escapes_control_characters_in_quotations() {
        assert_eq!(
            message("no `a\n`", "write `\0\u{85}é`"),
            "no `a\\n`\n\nhelp: write `\\u{0}\\u{85}é`"
        );
    }

    #[test]
    fn returns_both_values_or_all_errors() {
        assert_eq!(both(Ok(1), Ok('b')).unwrap(), (1, 'b'));
        assert_eq!(texts(both(error("a"), Ok('b')).unwrap_err()), ["a"]);
        assert_eq!(texts(both(Ok('a'), error("b")).unwrap_err()), ["b"]);
        assert_eq!(texts(both(error("a"), error("b")).unwrap_err()), ["a", "b"]);
    }

    #[test]
    fn returns_all_values_or_all_errors() {
        assert_eq!(all([Ok(1), Ok(2)]).unwrap(), [1, 2]);
        let errors = all([error("a"), Ok(1), error("b"), Ok(2)]).unwrap_err();
        assert_eq!(texts(errors), ["a", "b"]);
    }
}
