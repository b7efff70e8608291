//! [`KeyParts`]: how generated code builds a key, and escapes the values in it.
//!
//! Without escaping, `"<tenant>:<user>"` would give the same key for `("a:b", "c")` and `("a", "b:c")`, and one
//! customer could block another. Braces are escaped because they choose the slot in a Redis Cluster, `%` because it is
//! the escape character, and control characters because keys appear in logs and terminals.

use std::fmt::{self, Write as _};

use super::privacy::shown_end;
use super::{Flaw, Key, MAX_VALUE, Problem};

/// Room for most keys, such as one with three UUIDs, so that building one allocates only once.
const USUAL_KEY: usize = 160;

/// What JSON, Rust, Python, JavaScript and the `Debug` of `serde_json` print for a value that is missing or empty.
const NO_VALUE: [&str; 7] =
    ["null", "None", "undefined", r#""""#, r#"Some("")"#, "Null", r#"String("")"#];

/// Builds a key from the text and the values of a template, one part after the other.
///
/// Values are escaped, so that two different lists of values never yield the same key.
#[derive(Debug, Default)]
pub struct KeyParts {
    key: String,
    /// The [masked form](super::privacy) of the first `masked_until` bytes of the key. Empty until a value is masked.
    masked: String,
    masked_until: usize,
    flaw: Option<Flaw>,
}

impl KeyParts {
    /// A key without parts.
    #[must_use]
    pub fn new() -> Self {
        Self { key: String::with_capacity(USUAL_KEY), ..Self::default() }
    }

    /// Adds text of the template.
    #[must_use]
    pub fn text(mut self, text: &str) -> Self {
        self.key.push_str(text);
        self
    }

    /// Adds the value of the placeholder `name`, escaped.
    #[must_use]
    pub fn value(self, name: &str, value: fmt::Arguments<'_>) -> Self {
        self.add(name, value, push_escaped)
    }

    /// Adds the value of the placeholder `name` as it is.
    #[must_use]
    pub fn raw(self, name: &str, value: fmt::Arguments<'_>) -> Self {
        self.add(name, value, String::push_str)
    }

    fn add(mut self, name: &str, value: fmt::Arguments<'_>, push: fn(&mut String, &str)) -> Self {
        let start = self.key.len();
        let mut writer = Value { key: &mut self.key, bytes: 0, push };
        let written = writer.write_fmt(value);
        let bytes = writer.bytes;
        let problem = match written {
            _ if bytes > MAX_VALUE => Problem::TooLong,
            Err(_) => Problem::Unformatted,
            // An empty value is usually a missing id, and all such calls would share one lock.
            Ok(()) if self.key.len() == start => Problem::Empty,
            Ok(()) => return self.examine_value(start, bytes),
        };
        // Errors quote the key: a rejected value appears there as its placeholder.
        self.key.truncate(start);
        let _ = write!(self.key, "<{name}>");
        if !matches!(self.flaw, Some(Flaw::InvalidValue { .. })) {
            let at = u16::try_from(start).unwrap_or(u16::MAX);
            self.flaw = Some(Flaw::InvalidValue { at, problem });
        }
        self
    }

    /// Notes whether the value from the byte `start` on is missing, and masks it. It had `bytes` before escaping.
    fn examine_value(mut self, start: usize, bytes: usize) -> Self {
        let value = &self.key[start..];
        if NO_VALUE.contains(&value) {
            self.flaw.get_or_insert(Flaw::NoValue);
        }
        if let Some(end) = shown_end(value, value.len() - bytes) {
            self.masked.extend([&self.key[self.masked_until..start], "…", end]);
            self.masked_until = self.key.len();
        }
        self
    }

    /// The key. If a value was invalid, each use of it is an error.
    #[must_use]
    pub fn build(mut self) -> Key {
        if !self.masked.is_empty() {
            self.masked.push_str(&self.key[self.masked_until..]);
        }
        Key { flaw: self.flaw, ..Key::with_masked_form(self.key, &self.masked) }
    }
}

fn push_escaped(key: &mut String, text: &str) {
    let is_special = |c: char| matches!(c, ':' | '{' | '}' | '%') || c.is_control();
    // Most values are ids, which can be copied whole. That takes less than half the time of adding each character.
    if text.bytes().all(|byte| byte.is_ascii() && !is_special(byte.into())) {
        return key.push_str(text);
    }
    for c in text.chars() {
        if is_special(c) { escape(key, c) } else { key.push(c) }
    }
}

/// Percent-encodes the bytes of `c`.
pub fn escape(key: &mut String, c: char) {
    for byte in c.encode_utf8(&mut [0; 4]).bytes() {
        let _ = write!(key, "%{byte:02X}");
    }
}

/// Writes a value into a key, up to the longest value allowed.
struct Value<'a> {
    key: &'a mut String,
    bytes: usize,
    push: fn(&mut String, &str),
}

impl fmt::Write for Value<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.bytes += text.len();
        if self.bytes > MAX_VALUE {
            return Err(fmt::Error);
        }
        (self.push)(self.key, text);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::KeyExt as _;

    fn pair(a: &str, b: &str) -> String {
        let parts = KeyParts::new().value("a", format_args!("{a}")).text(":");
        parts.value("b", format_args!("{b}")).build().to_string()
    }

    #[test]
    fn keeps_ordinary_values_readable() {
        assert_eq!(
            pair("42", "6fa459ea-ee8a-3ca4-894e-db77e160355e").as_str(),
            "42:6fa459ea-ee8a-3ca4-894e-db77e160355e"
        );
        assert_eq!(pair("tag 7/é", "a@b.c"), "tag 7/é:a@b.c");
    }

    #[test]
    fn escapes_values_that_reach_into_the_template() {
        assert_eq!(pair("eu:1", "7"), "eu%3A1:7");
        assert_eq!(pair("eu", "1:7"), "eu:1%3A7");
        assert_eq!(pair("{a}", "%3A\n\u{85}"), "%7Ba%7D:%253A%0A%C2%85");
    }

    #[test]
    fn masks_each_value_but_a_short_number() {
        for (value, shown) in [
            ("123456789", "123456789"),
            ("-7", "-7"),
            ("1000000001", "…01"),
            ("ORD-2027-00123", "…123"),
            ("ada@a.b", "…"),
            ("ada@a.bc", "…bc"),
            ("6fa459ea-ee8a-3ca4-894e-db77e160355e", "…355e"),
            ("::::::", "…"),
            ("grace@example.org", "….org"),
            ("ääääääääääääääöü", "…ääöü"),
        ] {
            let parts = KeyParts::new().text("a:").value("x", format_args!("{value}")).text(":b:");
            let key = parts.value("y", format_args!("y")).text(":c").build();
            let whole = Key::from(key.as_str());
            assert_eq!(key, whole);
            assert_eq!(whole.logged().to_string(), key.to_string());
            let key = key.with_prefix("app:");
            assert_eq!(format!("{key:?}"), format!("\"app:a:{shown}:b:…:c\""));
            let longer = key.with_suffix(":60");
            assert_eq!(longer.logged().to_string(), format!("app:a:{shown}:b:…:c:60"));
            assert_eq!(longer.as_str(), format!("app:{whole}:60"));
        }
    }

    #[test]
    fn keeps_raw_values() {
        let key = KeyParts::new().raw("path", format_args!("a:{{b}}")).build();
        assert_eq!(key.as_str(), "a:{b}");
    }

    #[test]
    fn names_invalid_values() {
        let key =
            |value: &str| KeyParts::new().text("a:").value("id", format_args!("{value}")).build();
        let error = |value: &str| key(value).with_prefix("<app>:").error().unwrap();
        assert!(error("").contains("`<id>` is empty"), "{}", error(""));
        assert!(error(&"x".repeat(513)).contains("`<id>` is longer than 512 bytes"));
        assert!(key(&"x".repeat(512)).error().is_none());
    }
}
