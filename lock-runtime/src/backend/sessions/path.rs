//! The key of a lock as one part of a path. Pure.

use crate::backend::remote::address::decode;
use crate::key::Key;
use crate::key::escaping::escape;

/// Encodes a key, so that everything below it belongs to this lock. `is_invalid` names further characters that
/// the store does not accept.
pub(in crate::backend) fn segment(key: &str, is_invalid: fn(char) -> bool) -> String {
    let mut segment = String::with_capacity(key.len());
    for c in key.chars() {
        // `.` and `..` have a meaning in paths, and names that are not locks begin with a dot.
        let is_reserved = matches!(c, '/' | '%') || c == '.' && segment.is_empty();
        if is_reserved || c.is_control() || is_invalid(c) {
            escape(&mut segment, c);
        } else {
            segment.push(c);
        }
    }
    segment
}

/// Returns the lock that a part of a path belongs to; `None` if the part does not name a lock.
pub(in crate::backend) fn key_of(segment: &str) -> Option<Key> {
    let is_lock = !segment.starts_with('.');
    is_lock.then(|| decode(segment).ok())?.map(Key::from)
}
