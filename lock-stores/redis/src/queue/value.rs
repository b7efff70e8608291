//! [`LockValue`]: the string in the key of a lock.
//!
//! A client only ever writes `w1<token>`. The scripts append `~` while `min_hold` keeps a released lock, and `!` while
//! clients wait; `lua/value.lua` explains both. Look-ups have to read all of these forms.

use std::time::Duration;

use contract::internal::{TOKEN_LEN, TokenExt as _};
use contract::{Holder, Token};

/// Names the format. The scripts mark only values with this prefix. The holder of a bare token, as in Redlock,
/// compares it exactly, so a mark would make it lose the lock.
const PREFIX: &[u8; 2] = b"w1";

/// By how much a marked key outlives its lease. It has to equal `GRACE` in `lua/value.lua`.
const GRACE: Duration = Duration::from_secs(1);

/// The value of a lock that a token holds: `w1<token>`. The queue and the messages name a waiter in the same form.
#[derive(Debug, Clone, Copy)]
pub(super) struct LockValue([u8; PREFIX.len() + TOKEN_LEN]);

impl LockValue {
    pub(super) fn of(token: Token) -> Self {
        let mut value = [0; PREFIX.len() + TOKEN_LEN];
        let (prefix, rest) = value.split_at_mut(PREFIX.len());
        prefix.copy_from_slice(PREFIX);
        rest.copy_from_slice(token.as_bytes());
        Self(value)
    }

    /// Returns the token of a value without suffixes; `None` for any other text.
    pub(super) fn token(text: &str) -> Option<Token> {
        Token::parse(text.strip_prefix(std::str::from_utf8(PREFIX).ok()?)?)
    }
}

/// Returns the token in the content of a key, with or without the suffixes; `None` for foreign content.
fn token_in(content: &str) -> Option<Token> {
    LockValue::token(content.trim_end_matches(['~', '!']))
}

/// Returns whether the content of a key is a value of this protocol, with or without the suffixes.
pub(super) fn is_lock_value(content: &str) -> bool {
    token_in(content).is_some()
}

/// Returns the holder of a lock, given the content and the expiry of its key. Foreign content is reported as it is.
/// Returns `None` if only the grace is left: the lease is over, although the key still exists.
pub(super) fn holder(content: String, expires_in: Option<Duration>) -> Option<Holder> {
    let Some(token) = token_in(&content) else { return Some(Holder::new(content, expires_in)) };
    let grace = if content.ends_with('!') { GRACE } else { Duration::ZERO };
    match expires_in {
        None => Some(Holder::new(token.to_string(), None)),
        Some(left) => {
            left.checked_sub(grace).map(|left| Holder::new(token.to_string(), Some(left)))
        }
    }
}

impl AsRef<[u8]> for LockValue {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn begins_with_the_prefix() {
        let token = Token::random().unwrap();
        let value = LockValue::of(token);
        let text = std::str::from_utf8(value.as_ref()).unwrap();
        assert_eq!(text, format!("w1{token}"));
        assert_eq!(LockValue::token(text), Some(token));
        let expires_in = Some(GRACE + Duration::from_millis(5));
        let left = |content: String| holder(content, expires_in).unwrap().expires_in.unwrap();
        assert_eq!(left(text.to_owned()), GRACE + Duration::from_millis(5));
        assert_eq!(left(format!("{text}~!")), Duration::from_millis(5));
        assert_eq!(holder(format!("{text}!"), Some(GRACE / 2)), None);
        for other in [&token.to_string(), &text[..46], &format!("w2{token}"), ""] {
            assert_eq!(LockValue::token(other), None, "{other}");
        }
    }
}
