//! How the key of a lock and the limit of a claim are written in stored names.
//!
//! This is a stored format. Processes of different versions exclude each other only if they write the same names.

use contract::internal::escape;
use contract::{Key, Limit};

use crate::address::decode;

const SHARED: &str = "-shared";
const PERMITS: &str = "-permits";

/// Percent-encodes a key as one segment of a path. Otherwise, the entries of the lock `a/b` would lie in the directory
/// of the lock `a`. `is_invalid` names further characters that the server does not accept.
pub fn encode_key(key: &str, is_invalid: fn(char) -> bool) -> String {
    let mut segment = String::with_capacity(key.len());
    for c in key.chars() {
        // `.` and `..` have a meaning in paths, and our own names that are not locks begin with a dot.
        let is_reserved = matches!(c, '/' | '%') || c == '.' && segment.is_empty();
        if is_reserved || c.is_control() || is_invalid(c) {
            escape(&mut segment, c);
        } else {
            segment.push(c);
        }
    }
    segment
}

/// Returns the key that a segment of a path stands for; `None` if the segment does not name a lock.
pub fn decode_key(segment: &str) -> Option<Key> {
    let is_lock = !segment.starts_with('.');
    is_lock.then(|| decode(segment).ok())?.map(Key::from)
}

/// Returns the part of an entry's name that states its limit. The limit stands in the name, so that a list of names is
/// enough to tell who holds the lock. A plain claim has no suffix.
pub fn limit_suffix(limit: Limit) -> String {
    match limit.permits() {
        Some(1) => String::new(),
        Some(permits) => format!("{PERMITS}{permits}"),
        None => SHARED.to_owned(),
    }
}

/// Splits the [`limit_suffix`] off a name, if it has one.
pub fn split_limit(name: &str) -> Option<(&str, Limit)> {
    match name.split_at(name.rfind('-')?) {
        (stem, SHARED) => Some((stem, Limit::SHARED)),
        (stem, suffix) => Some((stem, Limit::of(suffix.strip_prefix(PERMITS)?.parse().ok()?)?)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_only_the_limits_that_it_writes() {
        for limit in [Limit::SHARED, Limit::of(12).unwrap()] {
            assert_eq!(split_limit(&format!("a-0{}", limit_suffix(limit))), Some(("a-0", limit)));
        }
        assert_eq!(limit_suffix(Limit::ONE), "");
        for name in ["", "a-3", "a-permits", "a-permits0", "a-permits4294967295", "a-shared-1"] {
            assert_eq!(split_limit(name), None, "{name}");
        }
    }
}
