//! Finding keys by a pattern, and the hints for an operator who has found nothing.
//!
//! Three mistakes are easy to make, and each looks as if all were well:
//!
//! - A pattern has to match the whole key, so `export` misses `export:7`.
//! - The values in a key are escaped, so `webhook:<id>` with the id `evt:1` is `webhook:evt%3A1`.
//! - The log prints a key with its prefix. Copied from there, it gets `--prefix` a second time.
//!
//! Another spelling is suggested only if it does find something. Hints go to standard error, and a look-up that fails
//! just gives no hint, so that the output and the exit code stay the same for scripts.

use std::fmt::Write as _;
use std::time::Duration;

use indicatif::ProgressBar;
use lock_runtime::{Key, LockError, LockManager};
use wildmatch::WildMatch;

use crate::exit::Usage;
use crate::log::report;

/// The most spellings of a key that are tried. Each costs requests, and their number grows with the square of the
/// number of colons.
const MAX_SPELLINGS: usize = 16;
const ESCAPING: &str = "the values in a key are escaped";
const PREFIXING: &str = "the prefix is added automatically, so write the key without it";

/// Locks or records by their keys.
type Found<T> = Result<Vec<(Key, T)>, LockError>;

/// Returns those results of `with_prefix` whose keys match a pattern.
pub(crate) async fn matching<T>(
    pattern: &str,
    with_prefix: impl AsyncFn(&str) -> Found<T>,
) -> Found<T> {
    Ok(split(with_prefix(prefix_of(pattern)).await?, pattern).0)
}

/// Like [`matching`], with a spinner on a terminal, and with a hint if nothing matches.
pub(crate) async fn matching_or_hint<T>(
    pattern: &str,
    key_prefix: &str,
    with_prefix: impl AsyncFn(&str) -> Found<T>,
) -> Found<T> {
    let search = async |prefix: &str| {
        let progress = ProgressBar::new_spinner().with_message("searching all keys");
        progress.enable_steady_tick(Duration::from_millis(100));
        let found = with_prefix(prefix).await;
        progress.finish_and_clear();
        found
    };
    let (found, others) = split(search(prefix_of(pattern)).await?, pattern);
    if !found.is_empty() {
        return Ok(found);
    }
    let finds = |among: &[(Key, T)], pattern: &str| {
        let pattern = WildMatch::new(pattern);
        among.iter().any(|(key, _)| pattern.matches(key.as_str()))
    };
    let longer = format!("{pattern}*");
    let escaped = spellings(pattern);
    if finds(&others, &longer) {
        report(&format!("hint: a pattern has to match the whole key; try {}", quoted(&longer)));
    } else if let Some(shorter) = without_prefix(pattern, key_prefix)
        && finds(&search(prefix_of(shorter)).await.unwrap_or_default(), shorter)
    {
        report(&format!("hint: {PREFIXING}; try {}", quoted(shorter)));
    } else if !escaped.is_empty() {
        // An escaped key begins differently, so the first search has not seen it. All spellings agree up to here.
        let start = prefix_of(pattern).split_inclusive(':').next().unwrap_or_default();
        let all = search(start).await.unwrap_or_default();
        let mut patterns = escaped.into_iter().flat_map(|each| [each.clone(), each + "*"]);
        if let Some(better) = patterns.find(|pattern| finds(&all, pattern)) {
            report(&format!("hint: {ESCAPING}; try {}", quoted(&better)));
        }
    }
    Ok(found)
}

/// Fails for a key under which a command has found nothing, if it is masked as in a log. The command would otherwise
/// report a lock as free that is held under the whole key. `listing` is the command that takes a pattern.
pub(crate) fn refuse_masked(key: &Key, key_prefix: &str, listing: &str) -> Result<(), Usage> {
    if !key.as_str().contains('…') {
        return Ok(());
    }
    let pattern =
        without_prefix(key.as_str(), key_prefix).unwrap_or(key.as_str()).replace('…', "*");
    Err(Usage::new(format!(
        "the key {key:?} is masked, as in a log; to find the whole key, try {listing} {}",
        quoted(&pattern)
    )))
}

/// Gives a hint for a key under which a command has found nothing, if another spelling has a holder or a record.
/// If the key looks like a pattern, the hint names `listing`, the command that takes one.
pub(crate) async fn hint_for_key(locks: &LockManager, key: &Key, key_prefix: &str, listing: &str) {
    let shorter = without_prefix(key.as_str(), key_prefix).map(|key| (key.to_owned(), PREFIXING));
    let escaped = spellings(key.as_str()).into_iter().map(|key| (key, ESCAPING));
    for (other, reason) in shorter.into_iter().chain(escaped) {
        let is_used = match locks.holder(&*other).await {
            Ok(Some(_)) => true,
            Ok(None) => locks.record(&*other).await.is_ok_and(|record| record.is_some()),
            // The store may be down, and each further spelling would wait for its own timeout.
            Err(_) => return,
        };
        if is_used {
            return report(&format!("hint: {reason}; try {}", quoted(&other)));
        }
    }
    // The pattern is not tried, because that would scan all keys of Redis. A `?` is too common in real keys for a hint.
    if key.as_str().contains('*') {
        let pattern = quoted(key.as_str());
        report(&format!(
            "hint: this command takes one key, not a pattern; try {listing} {pattern}"
        ));
    }
}

/// Returns the rest of a key or a pattern that begins with `--prefix`.
fn without_prefix<'a>(text: &'a str, key_prefix: &str) -> Option<&'a str> {
    text.strip_prefix(key_prefix).filter(|rest| !key_prefix.is_empty() && !rest.is_empty())
}

/// Returns the part of a pattern before its first wildcard. The store can filter only by that.
fn prefix_of(pattern: &str) -> &str {
    pattern.split(['*', '?']).next().unwrap_or_default()
}

/// Returns the entries that match a pattern, and the others.
#[expect(clippy::type_complexity, reason = "two lists of the same kind")]
fn split<T>(all: Vec<(Key, T)>, pattern: &str) -> (Vec<(Key, T)>, Vec<(Key, T)>) {
    let pattern = WildMatch::new(pattern);
    all.into_iter().partition(|(key, _)| pattern.matches(key.as_str()))
}

/// Returns the keys that the application would have made if one stretch of `key`, from colon to colon, were a value.
///
/// The first part is taken for text of the template. So the usual `order:42` has no other spelling, and costs no
/// further request.
fn spellings(key: &str) -> Vec<String> {
    let colons: Vec<_> = key.match_indices(':').map(|(colon, _)| colon).collect();
    // Most templates end with a value, so those stretches come first.
    let ends = colons.iter().copied().chain([key.len()]).rev();
    let stretches = ends.flat_map(|end| {
        colons.iter().filter(move |colon| **colon < end).map(move |colon| (colon + 1, end))
    });
    let spell = |(start, end)| [&key[..start], &escape(&key[start..end]), &key[end..]].concat();
    stretches.map(spell).filter(|other| other != key).take(MAX_SPELLINGS).collect()
}

/// Escapes a value as `#[redis_lock]` does.
fn escape(value: &str) -> String {
    let mut escaped = String::new();
    for c in value.chars() {
        if matches!(c, ':' | '{' | '}' | '%') || c.is_control() {
            for byte in c.encode_utf8(&mut [0; 4]).bytes() {
                let _ = write!(escaped, "%{byte:02X}");
            }
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Quotes a key or a pattern, so that it can be pasted into a shell.
fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}
