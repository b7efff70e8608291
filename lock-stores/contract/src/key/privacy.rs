//! What errors and log events show of a key.
//!
//! The values of a template are often personal data or secrets, such as an e-mail address or a token. So a key also has a
//! *masked form*, in which `login:<address>` reads `login:….com`.

use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, Ordering};

use super::{Key, KeyExt as _};

/// A number with more digits may be that of a telephone or of a card.
const MAX_DIGITS: usize = 9;
/// A value with at least this many characters shows its last quarter, which leaves most of it unknown.
const LONG_VALUE: usize = 8;
/// The most characters that a value shows.
const SHOWN_END: usize = 4;

static HIDES_KEYS: AtomicBool = AtomicBool::new(false);
static SHOWS_VALUES: AtomicBool = AtomicBool::new(false);

/// Leaves the keys of locks out of error messages and log events from now on, in the whole process. Log events still have
/// the template, such as `order:<id>`.
///
/// The values of templates are [masked](show_keys) anyway. Call this if short numbers are sensitive too, or if you build
/// keys with personal data without a template. The fields of spans never contain keys, and `LockError::key` still returns
/// the key.
///
/// ```
/// # use lock_runtime::{LockError, LockManager};
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), LockError> {
/// # let locks = LockManager::in_memory();
/// lock_runtime::hide_keys();
/// let _guard = locks.lock("user:ada@example.com").await?;
/// let error = locks.lock("user:ada@example.com").await.unwrap_err();
/// assert!(!error.to_string().contains("ada@example.com"));
/// # Ok(())
/// # }
/// ```
pub fn hide_keys() {
    HIDES_KEYS.store(true, Ordering::Relaxed);
}

/// Shows whole keys in error messages and log events from now on, in the whole process, unless [`hide_keys`] is called too.
///
/// By default, they show the fixed text of a template, and numbers of up to nine digits. A value of eight characters or more
/// shows its last quarter, but at most four characters. Any other shows as `…`.
///
/// ```
/// # use lock_runtime::{LockError, LockManager, key};
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), LockError> {
/// # let locks = LockManager::in_memory();
/// let (shop, sku) = (7, "chair");
/// let _guard = locks.lock(key!("stock:<shop>:<sku>")).await?;
/// let error = locks.lock(key!("stock:<shop>:<sku>")).await.unwrap_err();
/// assert!(error.to_string().contains("stock:7:…"));
///
/// lock_runtime::show_keys();
/// assert!(error.to_string().contains("stock:7:chair"));
/// # Ok(())
/// # }
/// ```
pub fn show_keys() {
    SHOWS_VALUES.store(true, Ordering::Relaxed);
}

impl Key {
    /// Returns a key without a prefix. `masked` is empty if the whole name may be shown.
    pub(super) fn with_masked_form(mut name: String, masked: &str) -> Self {
        // A key with such a long form is refused anyway.
        let masked = if masked.len() > u16::MAX.into() { "…" } else { masked };
        name.push_str(masked);
        Self { masked: masked.len().try_into().unwrap_or_default(), ..name.into() }
    }

    pub(super) fn masked_form(&self) -> Option<&str> {
        (self.masked > 0).then(|| &self.text[self.as_str().len()..])
    }

    pub(super) fn shown(&self) -> Cow<'_, str> {
        match self.masked_form() {
            _ if HIDES_KEYS.load(Ordering::Relaxed) => "(hidden)".into(),
            Some(masked) if !SHOWS_VALUES.load(Ordering::Relaxed) => {
                [self.prefix(), masked].concat().into()
            }
            _ => self.as_str().into(),
        }
    }
}

/// Returns the end of an escaped value that may be shown after a `…`, or `None` if all of it may be shown. Escaping has
/// `added` this many characters, which must not make a short value count as long.
pub(super) fn shown_end(value: &str, added: usize) -> Option<&str> {
    let digits = value.strip_prefix('-').unwrap_or(value);
    if digits.len() <= MAX_DIGITS && digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let length = value.chars().count().saturating_sub(added);
    let shown = if length < LONG_VALUE { 0 } else { SHOWN_END.min(length / 4) };
    Some(value.char_indices().rev().take(shown).last().map_or("", |(start, _)| &value[start..]))
}
