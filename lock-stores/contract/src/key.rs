//! [`Key`]: the name of a lock. [`escaping`] builds one from a template and its values.
//!
//! Building a key never fails, so that `key!` is a plain expression. If a value is empty or too long, the key remembers
//! that, and the request for it fails with `LockError::InvalidKey`. It also remembers its [`Origin`], for `once`.

pub(crate) mod escaping;

use std::any::type_name;
use std::hash::{Hash, Hasher};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::{cmp, fmt};

use crate::internal::sync::lock;
use crate::internal::text::{SHOWN, printable, quoted};

/// Longest key, in bytes. Keys often contain a client's input, which must not fill the store.
const MAX_KEY: usize = 4096;
/// Longest key or prefix of a look-up, in bytes. Stored names can be a little longer than [`MAX_KEY`], as that of a job's
/// note is. Without any limit, one look-up could make ZooKeeper close the connection that all calls share.
const MAX_LOOK_UP: usize = 2 * MAX_KEY;
/// Longest value of one placeholder, in bytes before escaping.
const MAX_VALUE: usize = 512;

/// Whether errors and logs leave keys out.
static HIDDEN: AtomicBool = AtomicBool::new(false);

/// Leaves the keys of locks out of error messages and log events from now on, in the whole process: for keys
/// that contain personal data. Log events still have the template, such as `order:<id>`.
///
/// Metrics and the fields of spans never contain keys. `LockError::key` still returns the key.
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
    HIDDEN.store(true, Ordering::Relaxed);
}

/// The name of a lock, such as `order:42`. Cheap to clone.
///
/// ```
/// use lock_runtime::{Key, key};
///
/// // One function names the lock, so that all callers agree on it.
/// fn order_key(id: u64) -> Key {
///     key!("order:<id>")
/// }
///
/// assert_eq!(order_key(42), Key::from("order:42"));
/// ```
#[derive(Clone)]
pub struct Key {
    text: Arc<str>,
    /// How many bytes of the text are the prefix of a manager.
    prefix: u16,
    invalid: Option<InvalidValue>,
    origin: Origin,
}

/// Whether a key may lack the value that tells its calls apart. Such calls share a lock, which only makes them wait. But
/// with `once`, they also share a record, and all but the first are skipped.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Origin {
    /// A `&str`, which is usually a literal or a `const`. A placeholder in it was never filled.
    Str,
    /// A template whose last value is a word for "no value", such as `null`.
    NoValue,
    #[default]
    Other,
}

/// The first value of a template that could not go into the key.
#[derive(Debug, Clone, Copy)]
struct InvalidValue {
    /// Where its placeholder stands instead, in bytes after the prefix.
    at: u16,
    problem: Problem,
}

#[derive(Debug, Clone, Copy)]
enum Problem {
    Empty,
    TooLong,
    Unformatted,
}

impl Key {
    /// The key as the store knows it.
    ///
    /// ```
    /// # use lock_runtime::{LockError, LockManager};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), LockError> {
    /// let locks = LockManager::builder().key_prefix("shop:").connect("memory://").await?;
    /// let guard = locks.lock("order:42").await?;
    /// assert_eq!(guard.key().as_str(), "shop:order:42");
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    fn unless_hidden(&self) -> &str {
        if HIDDEN.load(Ordering::Relaxed) { "(hidden)" } else { &self.text }
    }

    fn without_prefix(&self) -> &str {
        &self.text[self.prefix.into()..]
    }

    fn value_error(&self) -> Option<String> {
        let InvalidValue { at, problem } = self.invalid?;
        let rest = self.without_prefix().get(at.into()..).unwrap_or_default();
        let placeholder = rest.split_inclusive('>').next().unwrap_or_default();
        Some(match problem {
            Problem::Empty => format!("`{placeholder}` is empty"),
            Problem::TooLong => format!("`{placeholder}` is longer than {MAX_VALUE} bytes"),
            Problem::Unformatted => format!("`{placeholder}` could not be formatted"),
        })
    }

    fn length_error(&self, limit: usize) -> Option<String> {
        let length = self.text.len();
        (length > limit).then(|| format!("it has {length} bytes, and the limit is {limit}"))
    }

    /// Whether the key is a `&str` with text such as `<id>`, `<order.id>` or `<n:04>`.
    fn has_placeholder(&self) -> bool {
        let is_path = |text: &str| text.chars().all(|c| c.is_alphanumeric() || "_.:".contains(c));
        let mut texts =
            self.without_prefix().split('<').skip(1).filter_map(|text| text.split_once('>'));
        self.origin == Origin::Str
            && texts.any(|(text, _)| {
                text.starts_with(|c: char| c.is_alphabetic() || c == '_') && is_path(text)
            })
    }
}

/// The methods of [`Key`] that only our own crates use.
#[doc(hidden)]
pub trait KeyExt: Sized {
    /// Converts what a program has passed as a key, and remembers whether that was a `&str`.
    fn as_written<K: Into<Self>>(key: K) -> Self;

    /// The same key with the prefix of a manager, instead of that of another one. A key that has the prefix already,
    /// because it comes from a guard or an error, does not get it twice.
    fn with_prefix(self, prefix: &str) -> Self;

    /// The prefix of the manager that this key comes from.
    fn prefix(&self) -> &str;

    /// The key as log events show it.
    fn logged(&self) -> impl fmt::Display;

    /// What is wrong with the key, if anything.
    fn error(&self) -> Option<String>;

    /// What is wrong with the key of a look-up, if anything.
    fn look_up_error(&self) -> Option<String>;

    /// Why the key cannot name an operation with `once`, if it cannot.
    fn once_error(&self) -> Option<&'static str>;

    /// Logs a warning if the key is a `&str` with a placeholder, which only a template can have. Each
    /// expression is reported once.
    fn warn_about_placeholders(&self, expression: &'static str);
}

impl KeyExt for Key {
    fn as_written<K: Into<Self>>(key: K) -> Self {
        // `From<&str>` cannot do this, because `Key::from("…")` is the way to say that the text is meant. `TypeId` would
        // need a `'static` type.
        let is_str = [type_name::<&str>(), type_name::<&&str>()].contains(&type_name::<K>());
        let key = key.into();
        if is_str { Self { origin: Origin::Str, ..key } } else { key }
    }

    fn with_prefix(self, prefix: &str) -> Self {
        let (before, name) = self.text.split_at(self.prefix.into());
        if prefix.is_empty() || before == prefix {
            return self;
        }
        let text = [prefix, name].concat().into();
        Self { text, prefix: prefix.len().try_into().unwrap_or_default(), ..self }
    }

    fn prefix(&self) -> &str {
        &self.text[..self.prefix.into()]
    }

    fn logged(&self) -> impl fmt::Display {
        printable(self.unless_hidden(), SHOWN)
    }

    fn error(&self) -> Option<String> {
        if self.without_prefix().is_empty() {
            return Some("it is empty".to_owned());
        }
        self.length_error(MAX_KEY).or_else(|| self.value_error())
    }

    fn look_up_error(&self) -> Option<String> {
        self.length_error(MAX_LOOK_UP).or_else(|| self.value_error())
    }

    fn once_error(&self) -> Option<&'static str> {
        if self.origin == Origin::NoValue {
            return Some(
                "its last value is `null`, `None` or `undefined`, so with `once`, all calls that lack an id would \
                 count as duplicates; if that is a real id, write it as fixed text, as in `key!(\"pay:null\")`",
            );
        }
        self.has_placeholder().then_some(
            "a placeholder in a `&str` is not filled in, so with `once`, all calls would count as duplicates; build \
             the key with `key!(…)`, or if you mean this text, with `Key::from(…)`",
        )
    }

    fn warn_about_placeholders(&self, expression: &'static str) {
        static REPORTED: Mutex<Vec<&'static str>> = Mutex::new(Vec::new());
        if !self.has_placeholder() {
            return;
        }
        let mut reported = lock(&REPORTED);
        if !reported.contains(&expression) {
            reported.push(expression);
            drop(reported);
            tracing::warn!(
                expression,
                "the key contains a placeholder, which has a meaning only in a string literal"
            );
        }
    }
}

/// Keys are equal if the store knows them by the same name.
impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Key {}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Self) -> cmp::Ordering {
        self.text.cmp(&other.text)
    }
}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.text.hash(state);
    }
}

impl From<&str> for Key {
    fn from(key: &str) -> Self {
        Self { text: key.into(), prefix: 0, invalid: None, origin: Origin::Other }
    }
}

/// For the items of a `&[&str]`.
impl From<&&str> for Key {
    fn from(key: &&str) -> Self {
        (*key).into()
    }
}

impl From<String> for Key {
    fn from(key: String) -> Self {
        key.as_str().into()
    }
}

impl From<&String> for Key {
    fn from(key: &String) -> Self {
        key.as_str().into()
    }
}

impl From<&Key> for Key {
    fn from(key: &Key) -> Self {
        key.clone()
    }
}

impl AsRef<str> for Key {
    fn as_ref(&self) -> &str {
        &self.text
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Writes the key in quotes, and only the beginning of a long key, because errors quote it.
impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&quoted(self.unless_hidden()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_the_length_of_keys() {
        assert!(Key::from("").error().is_some());
        assert!(Key::from("k".repeat(4096)).error().is_none());
        assert!(Key::from("k".repeat(4097)).error().is_some());
    }

    #[test]
    fn fits_into_24_bytes() {
        assert!(size_of::<Key>() <= 24);
    }

    #[test]
    fn gets_a_prefix_once() {
        let key = Key::from("k").with_prefix("a:");
        assert_eq!(key.clone().with_prefix("a:").as_str(), "a:k");
        assert_eq!(key.clone().with_prefix("").as_str(), "a:k");
        assert_eq!(key.with_prefix("b:").as_str(), "b:k");
        assert_eq!(Key::from("a:k").with_prefix("a:").as_str(), "a:a:k");
        assert!(Key::from("").with_prefix("a:").error().is_some());
    }

    #[test]
    fn recognises_placeholders() {
        for key in ["order:<id>", "<order.id>", "a:<b:<n:04>", "<größe>", "<_n>"] {
            assert!(Key::as_written(key).has_placeholder(), "{key}");
        }
        for key in ["order:7", "a<b", "a>b", "<>", "< id >", "<1>", "a<-b>", "1<2:3>2", "<a b>"] {
            assert!(!Key::as_written(key).has_placeholder(), "{key}");
        }
    }
}
