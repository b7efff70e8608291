//! [`KeyNames`]: chooses the name of a claim's key, `<directory><manager>-<generation>-<number><limit>`.
//!
//! The token would be the obvious name. But until etcd is compacted, reading a directory also takes time for every key
//! that was ever deleted in it, so a busy lock would become slower with each call. Therefore, a manager numbers its
//! claims for each lock, and reuses the lowest free number. The token is the value of the key instead.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use contract::Limit;
use contract::internal::lock;
use transport::sessions::names;

/// The names that a manager's claims are using.
#[derive(Debug)]
pub(super) struct KeyNames {
    /// A random number that keeps the names of different managers apart.
    manager: u64,
    /// Part of all new keys. It grows when it is unknown whether a key was created: the request may still
    /// arrive, so the key must not be used again.
    generation: AtomicU64,
    /// By directory.
    numbers: Mutex<HashMap<String, Numbers>>,
}

/// The numbers below `next` are in use, except for the free ones.
#[derive(Debug, Default)]
struct Numbers {
    next: usize,
    free: BTreeSet<usize>,
}

/// The name of a key. Another claim may get it after this is dropped, so the entry keeps it until the key is deleted.
pub(super) struct AssignedKey {
    key: String,
    /// The length of the directory in the key.
    directory: usize,
    number: usize,
    keys: Arc<KeyNames>,
}

impl KeyNames {
    pub(super) fn new(manager: u64) -> Arc<Self> {
        Arc::new(Self { manager, generation: AtomicU64::new(0), numbers: Mutex::default() })
    }

    pub(super) fn assign(self: &Arc<Self>, directory: &str, limit: Limit) -> AssignedKey {
        let mut numbers = lock(&self.numbers);
        let numbers = numbers.entry(directory.to_owned()).or_default();
        let number = numbers.free.pop_first().unwrap_or(numbers.next);
        numbers.next = numbers.next.max(number + 1);
        let generation = self.generation.load(Ordering::Relaxed);
        let key = format!("{directory}{:016x}-{generation}-{number}", self.manager)
            + &names::limit_suffix(limit);
        AssignedKey { key, directory: directory.len(), number, keys: Arc::clone(self) }
    }

    /// Retires all names that have been assigned so far.
    pub(super) fn begin_generation(&self) {
        self.generation.fetch_add(1, Ordering::Relaxed);
    }
}

impl AssignedKey {
    pub(super) fn directory(&self) -> &str {
        &self.key[..self.directory]
    }
}

impl AsRef<str> for AssignedKey {
    fn as_ref(&self) -> &str {
        &self.key
    }
}

impl fmt::Debug for AssignedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.key.fmt(f)
    }
}

impl Drop for AssignedKey {
    fn drop(&mut self) {
        let mut all = lock(&self.keys.numbers);
        let Some(numbers) = all.get_mut(self.directory()) else { return };
        numbers.free.insert(self.number);
        // Without this, the map would grow with every lock that was ever taken.
        if numbers.free.len() == numbers.next {
            all.remove(self.directory());
        }
    }
}

/// The limit of a request, by the last part of its key.
pub(super) fn limit(name: &str) -> Limit {
    names::split_limit(name).filter(|_| is_assigned(name)).map_or(Limit::ONE, |(_, limit)| limit)
}

/// Whether the last part of a key has the form that [`KeyNames`] gives it.
pub(super) fn is_assigned(name: &str) -> bool {
    let parts: Vec<_> =
        names::split_limit(name).map_or(name, |(stem, _)| stem).split('-').collect();
    let is_number = |part: &&str| u64::from_str_radix(part, 16).is_ok();
    matches!(parts[..], [manager, _, _] if manager.len() == 16) && parts.iter().all(is_number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uses_the_keys_of_earlier_requests_again() {
        let keys = KeyNames::new(10);
        let (first, second) = (keys.assign("k/", Limit::ONE), keys.assign("k/", Limit::ONE));
        assert_eq!(first.key, "k/000000000000000a-0-0");
        assert_eq!(second.key, "k/000000000000000a-0-1");
        assert_eq!(keys.assign("other/", Limit::ONE).key, "other/000000000000000a-0-0");
        drop(first);
        assert_eq!(keys.assign("k/", Limit::ONE).key, "k/000000000000000a-0-0");
        drop(second);
        assert!(lock(&keys.numbers).is_empty());
    }

    #[test]
    fn does_not_use_a_key_again_that_a_late_request_may_change() {
        let keys = KeyNames::new(10);
        let first = keys.assign("k/", Limit::ONE);
        keys.begin_generation();
        drop(first);
        assert_eq!(keys.assign("k/", Limit::ONE).key, "k/000000000000000a-1-0");
    }
}
