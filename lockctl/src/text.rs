//! Keys and values as a terminal shows them. They may come from the requests of strangers, and control characters
//! could forge lines or change the screen.

use serde_json::Value;

/// How many characters of a value are shown.
const SHOWN: usize = 200;

/// Replaces the characters that a terminal would obey.
pub(crate) fn printable(text: &str) -> String {
    text.replace(is_control, "\u{fffd}")
}

/// Returns the beginning of a value.
pub(crate) fn cut(text: &str) -> String {
    match text.char_indices().nth(SHOWN) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// Writes JSON with escapes for all control characters; JSON itself demands them only below the space.
pub(crate) fn json_line(value: &Value) -> String {
    let escape =
        |c: char| if is_control(c) { format!("\\u{:04x}", u32::from(c)) } else { c.into() };
    value.to_string().chars().map(escape).collect()
}

/// Includes Unicode's separators of lines, and its overrides of the direction of text.
fn is_control(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}
