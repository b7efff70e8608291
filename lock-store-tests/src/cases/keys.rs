//! Keys as users write them.

use std::iter::repeat_with;

use lock_runtime::LockError;

use crate::fixture::Fixture;
use crate::steps::{SOON, ms, token};

/// Syntax of paths, patterns, arrays and hash tags, and what a store might escape it to.
const PRINTABLE: &[&str] = &[
    "a",
    "A",
    "a ",
    "a/",
    "a/b",
    "a%2Fb",
    "/../b",
    "%",
    "_",
    "*",
    "[a]",
    "\\",
    "'\",",
    "{a}",
    "a}b",
    "中文",
    "é",
    "e\u{301}",
    "%00",
    "%F0%9F%8D%BA",
];

/// Characters that some servers refuse.
const REFUSED: &[&str] =
    &["🍺", "\u{20BB7}", "\u{FFFD}", "\u{F8FF}", "\u{99}", "\0", "\r\n", "\u{1b}"];

/// Each key is a separate lock on every path, or is invalid and never held.
pub async fn takes_or_refuses_odd_keys(store: &dyn Fixture) {
    let (locks, others) = (store.connect().await, store.connect().await);
    let mut random = fastrand::Rng::with_seed(1); // text that cannot be compressed
    let mut text = |length| repeat_with(|| random.alphanumeric()).take(length).collect::<String>();
    let long = [text(2_600), text(2_800), text(4_092), "/".repeat(4_092)];
    let mut held = Vec::new();
    for odd in PRINTABLE.iter().chain(REFUSED).copied().chain(long.iter().map(String::as_str)) {
        let key = format!("odd:{odd}");
        match locks.lock(&key).fenced().await {
            Ok(guard) => held.push((key, guard)),
            Err(LockError::InvalidKey { reason, .. }) if odd == "\0" || odd.len() > 2_600 => {
                assert!(odd == "\0" || reason.contains("limit"), "{reason}");
                // PostgreSQL's limit applies after compression, so only a write finds it.
                for is_held in [
                    others.lock(&key).wait(SOON).await.map(|_| true),
                    others.inspect(&key).await.map(|lock| lock.is_some()),
                    others.force_release(&key, &token(&held[0].1)).await,
                ] {
                    let is_right = matches!(is_held, Ok(false) | Err(LockError::InvalidKey { .. }));
                    assert!(is_right, "{is_held:?}");
                }
            }
            Err(error) => panic!("{error}"),
        }
    }
    held.sort_by(|a, b| a.0.cmp(&b.0));
    for (key, guard) in &held {
        let error = others.lock(key).wait(ms(20)).await.unwrap_err();
        assert!(error.is_busy(), "{error}");
        assert_eq!(*others.inspect(key).await.unwrap().expect(key).holder.token, token(guard));
        let listed = others.list(key).await.unwrap();
        let expected = held.iter().map(|(other, _)| other).filter(|other| other.starts_with(key));
        assert!(listed.iter().map(|(key, _)| key.as_str()).eq(expected), "{key:?}: {listed:?}");
    }
    for (key, guard) in held {
        guard.release().await.unwrap();
        let next = others.lock(&key).wait(SOON).await.unwrap();
        assert!(locks.force_release(&key, &token(&next)).await.unwrap(), "{key:?}");
    }
}
