//! Replies to the scripts.

use std::time::{Duration, Instant};

use lock_runtime::Fence;
use lock_runtime::internals::waiter::{WaitTerms, Waiter};
use lock_runtime::internals::{Acquisition, Jitter, NodeEpoch, read_owned};
use lock_runtime::store::{Owned, StoreError};
use redis::Value;

/// Checks that a reply is read as the script means it, and that any other reply leaves open whether the
/// script ran.
///
/// # Panics
///
/// When a property is broken.
pub fn reply(bytes: &[u8]) {
    if let Ok(reply) = redis::parse_redis_value(bytes) {
        acquire(&reply);
        renew_or_release(&reply);
    }
}

fn acquire(reply: &Value) {
    let parts = match reply {
        Value::Array(parts) => parts.as_slice(),
        _ => &[],
    };
    match (Acquisition::read(reply), parts) {
        (
            Ok(Acquisition::Granted { fence, contended, epoch }),
            [Value::Int(0), Value::Int(number), Value::Int(waits), report @ ..],
        ) => {
            assert_eq!((*number, *waits), (fence.into(), contended.into()));
            match (report, epoch) {
                ([], None) => {}
                ([Value::BulkString(text)], Some(epoch)) => {
                    assert_eq!(node_epoch(text), Some(epoch));
                }
                other => panic!("granted: {other:?}"),
            }
        }
        (
            Ok(Acquisition::Queued(queued)),
            &[Value::Int(1), Value::Int(poll_in), Value::Int(free_in), Value::Int(place)],
        ) => {
            assert_eq!(queued.poll_in, ms(poll_in).expect("a poll interval"));
            assert_eq!(queued.free_in, ms(free_in));
            assert_eq!(i64::try_from(queued.position), Ok(place));
            let (now, ttl) = (Instant::now(), Duration::from_secs(30));
            let fence_above = Some(Fence::new(0));
            let terms = WaitTerms { ttl, fence_above, wait_until: None, trusts_messages: true };
            let mut waiter = Waiter::new(terms, now, Jitter::new(u64::MAX));
            waiter.queued(now, queued, now);
            assert!(waiter.poll_at() >= now);
        }
        (
            Ok(Acquisition::Busy { holder, free_in }),
            [Value::Int(2), content, Value::Int(millis)],
        ) => {
            assert_eq!(free_in, ms(*millis));
            match content {
                Value::Nil => assert_eq!(holder, None),
                Value::BulkString(text) => {
                    assert_eq!(holder.as_deref(), Some(&*String::from_utf8_lossy(text)));
                }
                other => panic!("busy: {other:?}"),
            }
        }
        (Ok(Acquisition::NotALock { kind }), [Value::Int(3), Value::BulkString(text)]) => {
            assert_eq!(kind, String::from_utf8_lossy(text));
        }
        (Ok(Acquisition::NotALock { kind }), [Value::Int(3), Value::SimpleString(text)]) => {
            assert_eq!(kind, *text);
        }
        (Ok(acquisition), _) => panic!("{acquisition:?} for {reply:?}"),
        (Err(error), parts) => {
            unexpected(&error);
            let is_valid = match parts {
                [Value::Int(0), Value::Int(fence), Value::Int(0 | 1)] => *fence >= 0,
                [Value::Int(0), Value::Int(fence), Value::Int(0 | 1), Value::BulkString(text)] => {
                    *fence >= 0 && node_epoch(text).is_some()
                }
                [Value::Int(1), Value::Int(poll_in), Value::Int(_), Value::Int(place)] => {
                    *poll_in >= 0 && *place >= 0
                }
                [Value::Int(2), Value::Nil | Value::BulkString(_), Value::Int(_)]
                | [Value::Int(3), Value::BulkString(_) | Value::SimpleString(_)] => true,
                _ => false,
            };
            assert!(!is_valid, "{reply:?} is a valid reply");
        }
    }
}

fn renew_or_release(reply: &Value) {
    match (read_owned(reply), reply) {
        (Ok(Owned::Yes), Value::Int(1)) | (Ok(Owned::No), Value::Int(0)) => {}
        (Ok(owned), _) => panic!("{owned:?} for {reply:?}"),
        (Err(error), _) => {
            unexpected(&error);
            assert!(!matches!(reply, Value::Int(0 | 1)));
        }
    }
}

/// Checks that the script may have run.
fn unexpected(error: &StoreError) {
    assert!(error.may_have_run(), "{error}");
    assert!(error.to_string().starts_with("unexpected reply from the server: "), "{error}");
}

/// An epoch and a time: two numbers.
fn node_epoch(text: &[u8]) -> Option<NodeEpoch> {
    let numbers: Option<Vec<u64>> = text
        .split(|byte| *byte == b' ')
        .map(|word| str::from_utf8(word).ok()?.parse().ok())
        .collect();
    let [epoch, at] = numbers?[..] else { return None };
    Some(NodeEpoch { epoch, at })
}

/// Milliseconds; `None` where they are negative.
fn ms(millis: i64) -> Option<Duration> {
    (millis >= 0).then(|| Duration::from_millis(millis.unsigned_abs()))
}
