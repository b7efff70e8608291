//! Text from users and servers, as logs and errors show it: on one line, and of a limited length.

use std::fmt::{self, Display, Write as _};

/// How many characters of a key or a value are shown.
pub const SHOWN: usize = 200;

/// Shows the first `limit` characters of a text, with escapes for those that end a line or control a terminal.
pub fn printable(text: &str, limit: usize) -> impl Display {
    Printable(cut(text, limit))
}

/// Shows the beginning of a text as a string literal.
pub fn quoted(text: &str) -> String {
    let (shown, ellipsis) = cut(text, SHOWN);
    format!("{shown:?}{ellipsis}")
}

fn cut(text: &str, limit: usize) -> (&str, &'static str) {
    text.char_indices().nth(limit).map_or((text, ""), |(end, _)| (&text[..end], "…"))
}

struct Printable<'a>((&'a str, &'static str));

impl Display for Printable<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (shown, ellipsis) = self.0;
        for c in shown.chars() {
            // Unicode's separators of lines, and its overrides of the direction of text.
            if c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
                c.escape_default().fmt(f)?;
            } else {
                f.write_char(c)?;
            }
        }
        f.write_str(ellipsis)
    }
}
