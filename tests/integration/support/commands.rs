//! The commands of a lock in the log of a server.
//!
//! A *word* is the value of a lock's key, `w1<token>`; a `!` follows while clients wait, and a `~` while `min_hold`
//! keeps the key.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use harness::{CommandLog, Entry};

use super::FENCES;

/// Returns whether a client runs a script.
pub(crate) fn is_script(entry: &Entry) -> bool {
    entry.is("EVALSHA") || entry.is("EVAL")
}

/// Returns the keys and the arguments of a script that a client runs on keys.
fn script(entry: &Entry) -> Option<(&[String], &[String])> {
    let count = entry.args.get(2).filter(|_| is_script(entry))?.parse().ok()?;
    entry.args[3..].split_at_checked(count).filter(|(keys, _)| !keys.is_empty())
}

/// Returns whether a client takes `key` if it is free.
pub(crate) fn is_try(entry: &Entry, key: &str) -> bool {
    entry.is("SET") && entry.args[1] == key && entry.has("NX") && !entry.from_script()
}

/// Returns the arguments of a script that uses the queue of `key`.
fn queue_script<'a>(entry: &'a Entry, key: &str) -> Option<&'a [String]> {
    let (keys, args) = script(entry)?;
    (keys[0] == key && keys.len() == 4 && keys[3].starts_with(FENCES)).then_some(args)
}

/// Returns whether a client calls the script that takes `key` or joins its queue, for the first time or
/// again.
///
/// The server may not know the script yet, and then grants nothing.
pub(crate) fn is_acquire(entry: &Entry, key: &str) -> bool {
    queue_script(entry, key).is_some_and(|args| args.len() == 7)
}

/// Returns whether a client releases `key`, or leaves its queue.
pub(crate) fn is_release(entry: &Entry, key: &str) -> bool {
    let is_short = |(keys, args): (&[String], &[String])| {
        keys.iter().any(|other| other == key)
            && args.len() == keys.len()
            && args.iter().all(|word| word.starts_with("w1"))
    };
    script(entry).is_some_and(is_short)
        || queue_script(entry, key).is_some_and(|args| args.len() == 6)
}

/// Returns whether a client renews a lock for `ttl` milliseconds.
pub(crate) fn is_renewal(entry: &Entry, ttl: &str) -> bool {
    entry.is_renewal() && script(entry).is_some_and(|(_, args)| args[1] == ttl)
}

/// Returns whether `key` is granted, or a client tries to take it.
pub(crate) fn is_grant(entry: &Entry, key: &str) -> bool {
    entry.is("SET") && entry.args[1] == key && (entry.from_script() || entry.has("NX"))
}

/// Returns what an entry writes or compares, without the marks that the queue adds to it.
pub(crate) fn has_word(entry: &Entry, word: &str) -> bool {
    entry.args.iter().any(|arg| arg.trim_end_matches(['!', '~']) == word)
}

/// Returns the words in the requests for `key`, in order and one per attempt.
pub(crate) fn words(log: &CommandLog, key: &str) -> Vec<String> {
    let mut words = Vec::new();
    for entry in log.entries() {
        if is_try(&entry, key) {
            words.push(entry.args[2].clone());
        } else if is_acquire(&entry, key) {
            words.push(entry.args[7].clone());
        }
    }
    words.dedup();
    words
}

/// Returns the grants of `key`, after checking that each went to the first waiter, or to a client
/// that does not wait while the queue was empty.
///
/// A waiter that has missed three polls may lose its place. If it gets no push messages, a stall of 300 ms is enough.
pub(crate) fn grants_in_order(log: &CommandLog, key: &str) -> Vec<Entry> {
    let entries = log.entries();
    // After a `SET NX` that found the lock held, the client runs the script with the same word.
    let has_failed = |word: &String| entries.iter().any(|e| is_acquire(e, key) && e.has(word));
    let mut waiting: VecDeque<String> = VecDeque::new();
    let mut grants: Vec<Entry> = Vec::new();
    let (mut caller, mut alive_until) = ("", HashMap::new());
    for entry in &entries {
        if is_acquire(entry, key) {
            let [word, _, pause, ..] = &entry.args[7..] else { unreachable!() };
            caller = word;
            let holds = grants.last().is_some_and(|grant| has_word(grant, word));
            if !(pause.is_empty() || holds || waiting.contains(word)) {
                waiting.push_back(word.clone());
            }
        } else if entry.is("HSET") && waiting.contains(&entry.args[2]) {
            let millis = entry.args[3].split(' ').next().unwrap().parse().unwrap();
            alive_until.insert(&entry.args[2], Duration::from_millis(millis));
        } else if entry.is("ZREM") {
            let is_late =
                |word: &String| alive_until.get(word).is_some_and(|until| *until <= entry.at);
            waiting.retain(|word| word == caller || !entry.has(word) || !is_late(word));
        } else if is_release(entry, key) {
            caller = "";
            waiting.retain(|word| !entry.has(word));
        } else if is_grant(entry, key)
            && !(is_try(entry, key) && has_failed(&entry.args[2]))
            && !entry.args[2].contains('~')
            && grants.last().is_none_or(|last| last.args != entry.args)
        {
            let first = waiting.pop_front();
            assert!(
                first.is_none_or(|first| has_word(entry, &first)),
                "{entry:?} before {waiting:#?}"
            );
            grants.push(entry.clone());
        }
    }
    grants
}

/// Returns the times from each grant to the release by its holder, sorted by length.
pub(crate) fn hold_times(log: &CommandLog, grants: &[Entry]) -> Vec<Duration> {
    let entries = log.entries();
    let hold = |grant: &Entry| {
        let (key, word) = (&grant.args[1], grant.args[2].trim_end_matches('!'));
        let end = entries.iter().find(|entry| is_release(entry, key) && entry.has(word))?;
        Some(end.at.saturating_sub(grant.at))
    };
    let mut holds: Vec<_> = grants.iter().filter_map(hold).collect();
    holds.sort_unstable();
    holds
}

/// Counts the commands that clients have sent about `key` or its record.
pub(crate) async fn requests(log: &CommandLog, key: &str) -> usize {
    log.settle().await;
    let helper = format!("}}:{key}");
    log.count(|entry| {
        !entry.from_script() && entry.args.iter().any(|arg| arg == key || arg.ends_with(&helper))
    })
}
