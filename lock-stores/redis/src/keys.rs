//! [`Keys`]: the names of the keys of one lock.
//!
//! The lock itself has exactly the name that the application gave it, so that other libraries exclude it too. A cluster
//! runs a script only if all its keys are in one slot, so each helper key has a hash tag (the part in braces) that
//! leads to the lock's slot. The names are the same without a cluster.
//!
//! These names are a stored format: a process with other names would not see the waiters or fences of older ones.

use std::fmt::Write as _;

use contract::{Key, Limit, Token};

use super::topology::slot::{self, Slot};

/// The prefix of the fence counters, which a tag of the slot follows. There is one for each slot. A counter has to
/// outlive its locks, so one for each lock would pile up for ever, and a single one would be in the wrong slot.
const COUNTERS: &str = "lock-runtime:fence:";

/// The single fence counter that a server outside a cluster may have stored. It is only read, so that fences stay above it.
pub(crate) const LEGACY_COUNTER: &str = "lock-runtime:fence";

/// The key with the time, in microseconds, since which a server of Redlock has persisted every write. After a
/// restart, it proves that the server has not lost its votes.
pub(crate) const DURABLE_SINCE: &str = "lock-runtime:fence:durable-since";

/// The keys of a lock, its queue, the state of its waiters, and the fence counter, in the order in
/// which the scripts expect them.
#[derive(Debug)]
pub(crate) struct Keys {
    key: Key,
    queue: String,
    waiting: String,
    fence: String,
    /// The members of a group, and the limits of the waiters.
    group: Option<[String; 2]>,
}

impl Keys {
    pub(crate) fn of(key: &Key) -> Self {
        let fence = counter(key.as_str());
        let helper = |name: &str| helper(key.as_str(), name);
        Self {
            key: key.clone(),
            queue: helper("queue"),
            waiting: helper("waiting"),
            fence,
            group: None,
        }
    }

    /// Returns the keys for a claim with this limit. A plain lock leaves out those of a group, because Redis checks the
    /// permission for every declared key, even if the script never uses it.
    pub(crate) fn with_limit(key: &Key, limit: Limit) -> Self {
        let group =
            (limit != Limit::ONE).then(|| [members(key), namespaced(key.as_str(), "limits")]);
        Self { group, ..Self::of(key) }
    }

    /// Returns the keys in the order of the scripts' `KEYS`.
    pub(crate) fn all(&self) -> Vec<&str> {
        let mut all = vec![self.key.as_str(), &self.queue, &self.waiting, &self.fence];
        all.extend(self.group.iter().flatten().map(String::as_str));
        all
    }

    pub(crate) fn queue(&self) -> &str {
        &self.queue
    }

    pub(crate) fn waiting(&self) -> &str {
        &self.waiting
    }

    /// Returns the lock and its fence counter, for Redlock. Each further key would cost the server half a microsecond.
    pub(crate) fn without_queue(&self) -> [&str; 2] {
        [self.key.as_str(), &self.fence]
    }
}

/// Returns why a lock cannot have this name: it is its own fence counter, or one of the `reserved` keys. Taking such a
/// lock would overwrite that data.
pub(crate) fn key_error(key: &Key, reserved: &[&str]) -> Option<String> {
    let key = key.as_str();
    let collides = reserved.contains(&key) || key.starts_with(COUNTERS) && key == counter(key);
    collides.then(|| "the store keeps its own data under this name".to_owned())
}

/// Returns the key with the members of the group that holds a lock.
pub(crate) fn members(key: &Key) -> String {
    namespaced(key.as_str(), "members")
}

/// Returns the key of the record that the work of a lock is done.
pub(crate) fn record_key(key: &Key) -> String {
    namespaced(key.as_str(), "done")
}

/// Returns the lock that a key is the [`record_key`] of; `None` for any other key.
pub(crate) fn recorded_lock(name: &str) -> Option<Key> {
    let (_, key) = name.split_once("}:")?;
    Some(Key::from(key)).filter(|key| record_key(key) == name)
}

/// Returns the key of the value of that record. It has a prefix of its own, so that the permission to look at records
/// does not include the application's data.
pub(crate) fn value_key(key: &Key) -> String {
    namespaced(key.as_str(), "value")
}

/// Returns the key that marks a token of Redlock as released by force. Every user of locks has the permission for its
/// prefix.
pub(crate) fn revoked(token: Token) -> String {
    format!("{COUNTERS}revoked:{token}")
}

/// Returns the fence counter in the slot of a key.
fn counter(key: &str) -> String {
    format!("{COUNTERS}{{{}}}", Slot::of(key).tag())
}

/// Returns a helper key of a lock, in the slot of its key. The helper keys of different locks
/// differ.
fn helper(key: &str, name: &str) -> String {
    match slot::hash_tag(key) {
        // The key has a tag, and a suffix does not change its slot.
        Some(tag) if tag.len() + 2 != key.len() => [key, ":", name].concat(),
        // The whole key decides the slot, so it becomes the tag.
        None if !key.contains('}') => ["{", key, "}:", name].concat(),
        // With a suffix, `{a}` would share its helpers with `a`. A key such as `a}b` cannot be a tag at all.
        _ => namespaced(key, name),
    }
}

/// Returns a helper key of a lock below `lock-runtime:`, in the slot of its key.
fn namespaced(key: &str, name: &str) -> String {
    // `format!` would grow its text twice, in each of the three requests that a call with `once` sends for its record.
    let mut text = String::with_capacity(key.len() + 32);
    let _ = write!(text, "lock-runtime:{name}:{{{}}}:{key}", Slot::of(key).tag());
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(key: &str) -> Vec<String> {
        let keys = Keys::with_limit(&key.into(), Limit::SHARED);
        keys.all().into_iter().map(str::to_owned).chain([record_key(&key.into())]).collect()
    }

    #[test]
    fn keys_of_a_lock_share_its_slot() {
        let odd =
            ["order:{}", "a}b", "}{", "a{}b{c}d", "{", "}", "{}", "a{b", "{a}{b}", "é}", "a b"];
        for key in ["order:42", "order:{42}:x"].into_iter().chain(odd) {
            for helper in keys(key) {
                assert_eq!(Slot::of(&helper), Slot::of(key), "{helper:?} of {key:?}");
            }
        }
    }

    #[test]
    fn keys_of_different_locks_differ() {
        let locks = ["a", "{a}", "a}", "{a", "}a", "a{}", "{}a", "{a}a"];
        let mut all: Vec<_> = locks.into_iter().flat_map(|key| keys(key)[..3].to_vec()).collect();
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), 3 * locks.len());
    }

    #[test]
    fn keys_of_ordinary_locks_are_readable() {
        let keys = Keys::of(&"order:42".into());
        let expected =
            ["order:42", "{order:42}:queue", "{order:42}:waiting", "lock-runtime:fence:{633}"];
        assert_eq!(keys.all(), expected);
    }
}
