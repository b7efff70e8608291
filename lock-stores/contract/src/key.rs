//! [`Key`]: the name of a lock. [`escaping`] builds one from a template and its values.
//!
//! Building a key never fails, so that `key!` is a plain expression. The key remembers its [`Flaw`], such as an empty
//! value, and the request for it fails with `LockError::InvalidKey`. [`privacy`] decides what logs and errors show of it.

pub(crate) mod escaping;
pub(crate) mod privacy;

use std::any::type_name;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::{cmp, fmt};

use crate::internal::text::{SHOWN, printable, quoted};

/// Longest key, in bytes. Keys often contain a client's input, which must not fill the store.
const MAX_KEY: usize = 4096;
/// Longest key or prefix of a look-up, in bytes. Stored names can be a little longer than [`MAX_KEY`], as that of a job's
/// note is. Without any limit, one look-up could make ZooKeeper close the connection that all calls share.
const MAX_LOOK_UP: usize = 2 * MAX_KEY;
/// Longest value of one placeholder, in bytes before escaping.
const MAX_VALUE: usize = 512;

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
///
/// **With `once`, each operation needs its own key,** such as `order:<id>:ship`. If `charge` and `ship` both used `order_key`,
/// they would share a record, and the second would never run. The compiler cannot see that.
#[derive(Clone)]
pub struct Key {
    /// The name in the store, followed by its masked form if it has one. They share the allocation, so that a key stays
    /// as small as a `String`.
    text: Arc<str>,
    /// How many bytes at the start of the text are the prefix of a manager.
    prefix: u16,
    /// How many bytes at the end of the text are the masked form, which lacks the prefix.
    masked: u16,
    flaw: Option<Flaw>,
}

/// Why a key does not seem to be the one that the program means.
#[derive(Debug, Clone, Copy)]
enum Flaw {
    /// The first value of a template that could not go into the key. Its placeholder stands there instead, `at` this many
    /// bytes after the prefix.
    InvalidValue { at: u16, problem: Problem },
    /// A plain text has a placeholder, which nothing has filled in.
    Placeholder,
    /// A value of a template is a word for "no value", such as `null`. Such calls share a lock, which only makes them
    /// wait. But with `once`, they also share a record, and all but the first are skipped.
    NoValue,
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
    #[inline]
    pub fn as_str(&self) -> &str {
        &self.text[..self.text.len() - usize::from(self.masked)]
    }

    fn without_prefix(&self) -> &str {
        &self.as_str()[self.prefix.into()..]
    }

    fn value_error(&self) -> Option<String> {
        let Some(Flaw::InvalidValue { at, problem }) = self.flaw else { return None };
        let rest = self.without_prefix().get(at.into()..).unwrap_or_default();
        let placeholder = rest.split_inclusive('>').next().unwrap_or_default();
        Some(match problem {
            Problem::Empty => format!("`{placeholder}` is empty"),
            Problem::TooLong => format!("`{placeholder}` is longer than {MAX_VALUE} bytes"),
            Problem::Unformatted => format!("`{placeholder}` could not be formatted"),
        })
    }

    fn length_error(&self, limit: usize) -> Option<String> {
        let length = self.as_str().len();
        (length > limit).then(|| format!("it has {length} bytes, and the limit is {limit}"))
    }

    /// Marks the key if it has text such as `<id>`, `<order.id>` or `<n:04>`, and `is_mistake` holds for the first name in
    /// that text.
    fn with_placeholder_checked(self, is_mistake: impl Fn(&str) -> bool) -> Self {
        let is_placeholder = |text: &&str| {
            text.starts_with(|c: char| c.is_alphabetic() || c == '_')
                && text.chars().all(|c| c.is_alphanumeric() || "_.:".contains(c))
        };
        let texts =
            self.as_str().split('<').skip(1).filter_map(|text| Some(text.split_once('>')?.0));
        let mut names =
            texts.filter(is_placeholder).filter_map(|text| text.split(['.', ':']).next());
        if names.any(is_mistake) { Self { flaw: Some(Flaw::Placeholder), ..self } } else { self }
    }
}

/// Whether `K` is `T`, or a reference to it. `TypeId` would need a `'static` type.
fn is_type<K, T>() -> bool {
    [type_name::<T>(), type_name::<&T>()].contains(&type_name::<K>())
}

/// The methods of [`Key`] that only our own crates use.
#[doc(hidden)]
pub trait KeyExt: Sized {
    /// Converts what a program has passed as a key. A `&str` is usually a literal or a `const`, so a placeholder in it is
    /// a mistake. `From<&str>` cannot check that, because `Key::from("…")` is the way to say that the text is meant.
    fn as_written<K: Into<Self>>(key: K) -> Self;

    /// Converts the value of an expression in the attribute. Its text may come from a client, so a placeholder is a mistake
    /// only if it names one of the function's `params`. If the expression `is_constant`, a `&str` may have none at all.
    fn of_expression<K: Into<Self>>(key: K, params: &[&str], is_constant: bool) -> Self;

    /// Returns a new key that begins with this one, and masks the same values.
    fn with_suffix(&self, suffix: &str) -> Self;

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
}

impl KeyExt for Key {
    fn as_written<K: Into<Self>>(key: K) -> Self {
        if is_type::<K, &str>() {
            key.into().with_placeholder_checked(|_| true)
        } else {
            key.into()
        }
    }

    fn of_expression<K: Into<Self>>(key: K, params: &[&str], is_constant: bool) -> Self {
        let is_str = is_type::<K, &str>();
        if is_str && is_constant || !is_str && !is_type::<K, String>() {
            return Self::as_written(key);
        }
        // A parameter that only the key was meant to use has often been renamed to `_id`, to silence the compiler.
        let is_param =
            |name: &str| params.iter().any(|it| *it == name || it.strip_prefix('_') == Some(name));
        key.into().with_placeholder_checked(is_param)
    }

    fn with_suffix(&self, suffix: &str) -> Self {
        let masked = self.masked_form().map(|masked| [self.prefix(), masked, suffix].concat());
        Self::with_masked_form(
            [self.as_str(), suffix].concat(),
            masked.as_deref().unwrap_or_default(),
        )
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
        Logged(self)
    }

    fn error(&self) -> Option<String> {
        if self.without_prefix().is_empty() {
            return Some("it is empty".to_owned());
        }
        if let Some(Flaw::Placeholder) = self.flaw {
            return Some(
                "a placeholder in a plain text is not filled in, so this is not the lock of that value; build the key \
                 with `key!(…)`, or if you mean this text, as when it comes from a client, with `Key::from(…)`"
                    .to_owned(),
            );
        }
        self.length_error(MAX_KEY).or_else(|| self.value_error())
    }

    fn look_up_error(&self) -> Option<String> {
        self.length_error(MAX_LOOK_UP).or_else(|| self.value_error())
    }

    fn once_error(&self) -> Option<&'static str> {
        matches!(self.flaw, Some(Flaw::NoValue)).then_some(
            "one of its values means \"no value\", as `null`, `None`, `undefined` and `\"\"` do, so with `once`, all calls that \
             lack it would count as duplicates; if you mean that value, write it as fixed text, as in \
             `key!(\"event:None:<id>\")`",
        )
    }
}

/// Builds its text only if the event is really logged.
struct Logged<'a>(&'a Key);

impl fmt::Display for Logged<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        printable(&self.0.shown(), SHOWN).fmt(f)
    }
}

/// Keys are equal if the store knows them by the same name.
impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.as_str() == other.as_str()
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
        self.as_str().cmp(other.as_str())
    }
}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_str().hash(state);
    }
}

impl From<&str> for Key {
    fn from(key: &str) -> Self {
        Self { text: key.into(), prefix: 0, masked: 0, flaw: None }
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
        self.as_str()
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Writes the key as errors quote it: with masked values, and only the beginning of a long key.
impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&quoted(&self.shown()))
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
            assert!(Key::as_written(key).error().is_some(), "{key}");
        }
        for key in ["order:7", "a<b", "a>b", "<>", "< id >", "<1>", "a<-b>", "1<2:3>2", "<a b>"] {
            assert!(Key::as_written(key).error().is_none(), "{key}");
        }
    }
}
