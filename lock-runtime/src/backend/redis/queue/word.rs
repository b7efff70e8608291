//! [`Word`]: what the key of a lock holds while a token holds the lock, and no client waits.

use std::time::Duration;

use crate::store::Holder;
use crate::token::{self, Token};

/// The beginning of a word. Tokens without it, such as those of Redlock, are never marked.
const PREFIX: &[u8; 2] = b"w1";

/// By how much a word with the mark outlives its lease: `GRACE` of `lua/word.lua`.
const GRACE: Duration = Duration::from_secs(1);

/// The word of a token: `w1<token>`. The scripts mark it while clients wait; see `lua/word.lua`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Word([u8; PREFIX.len() + token::LEN]);

impl Word {
    pub(super) fn of(token: Token) -> Self {
        let mut word = [0; PREFIX.len() + token::LEN];
        let (prefix, rest) = word.split_at_mut(PREFIX.len());
        prefix.copy_from_slice(PREFIX);
        rest.copy_from_slice(token.as_bytes());
        Self(word)
    }

    /// The token of a word; `None` if the text is not one.
    pub(super) fn token(text: &str) -> Option<Token> {
        Token::parse(text.strip_prefix(std::str::from_utf8(PREFIX).ok()?)?)
    }
}

/// Returns the token in the content of a key, with or without the suffixes; `None` if it is not a word.
fn token_in(content: &str) -> Option<Token> {
    Word::token(content.trim_end_matches(['~', '!']))
}

/// Whether a key holds a word, with or without the suffixes.
pub(super) fn is_word(content: &str) -> bool {
    token_in(content).is_some()
}

/// Returns the holder of a lock by the content of its key; `None` if only waiters can take the lock now.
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

impl AsRef<[u8]> for Word {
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
        let word = Word::of(token);
        let text = std::str::from_utf8(word.as_ref()).unwrap();
        assert_eq!(text, format!("w1{token}"));
        assert_eq!(Word::token(text), Some(token));
        let expires_in = Some(GRACE + Duration::from_millis(5));
        let left = |content: String| holder(content, expires_in).unwrap().expires_in.unwrap();
        assert_eq!(left(text.to_owned()), GRACE + Duration::from_millis(5));
        assert_eq!(left(format!("{text}~!")), Duration::from_millis(5));
        assert_eq!(holder(format!("{text}!"), Some(GRACE / 2)), None);
        for other in [&token.to_string(), &text[..46], &format!("w2{token}"), ""] {
            assert_eq!(Word::token(other), None, "{other}");
        }
    }
}
