//! [`Call`]: each kind of call that a service makes, for the tests that try all of them.

use std::time::Duration;

use lock_runtime::{LockError, LockManager, LockRequest};

use crate::{DAY, SOON, Store};

/// A lock that a call leaves behind outlasts the test.
const TTL: Duration = SOON.saturating_mul(3);

/// A valid token that holds no lock.
const STRANGER: &str = "0123456789ab-0123456789ab7def8123456789abcdef";

/// The largest result that `replay` keeps: with its quotes, it has 256 KiB.
const LARGEST: usize = 256 * 1024 - 2;

/// A kind of call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Call {
    Free,
    Fenced,
    /// All calls of this kind want the same key.
    Contended,
    /// The same with `hot`.
    Hot,
    SeveralKeys,
    Permit,
    /// The first call with `once` for its key.
    Delivery,
    /// The first call with `replay` for its key.
    Payment,
    /// A call with `once` whose record exists.
    Duplicate,
    /// A call with `replay` whose record exists, and has the largest value.
    LargeReplay,
    Check,
    Holder,
    List,
    ForcedRelease,
}

impl Call {
    /// Returns the kinds that a store offers.
    pub(crate) fn offered(store: &dyn Store) -> Vec<Self> {
        let mut all = vec![Self::Free, Self::Fenced, Self::Contended, Self::Hot, Self::SeveralKeys];
        all.extend([Self::Check, Self::Holder, Self::List, Self::ForcedRelease]);
        if store.offers("permits") {
            all.push(Self::Permit);
        }
        if store.offers("once") {
            all.extend([Self::Delivery, Self::Payment, Self::Duplicate, Self::LargeReplay]);
        }
        all
    }

    /// Whether the call takes a `wait`.
    pub(crate) fn can_wait(self) -> bool {
        !matches!(self, Self::Check | Self::Holder | Self::List | Self::ForcedRelease)
    }

    /// Whether the call finds a record.
    fn is_duplicate(self) -> bool {
        matches!(self, Self::Duplicate | Self::LargeReplay)
    }

    /// Whether a success of the call leaves a record.
    pub(crate) fn is_recorded(self) -> bool {
        matches!(self, Self::Delivery | Self::Payment)
    }

    /// Returns the key of the call with this number. With several keys, that is the last one.
    pub(crate) fn key(self, prefix: &str, number: u64) -> String {
        let is_shared = matches!(self, Self::Contended | Self::Hot) || self.is_duplicate();
        format!("{prefix}:{self:?}:{}", if is_shared { 0 } else { number })
    }

    /// Returns all keys of the call with this number.
    pub(crate) fn keys(self, prefix: &str, number: u64) -> Vec<String> {
        let key = self.key(prefix, number);
        if self == Self::SeveralKeys {
            vec![format!("{prefix}:A:{number}"), key]
        } else {
            vec![key]
        }
    }

    /// Writes the record that calls of this kind expect to find.
    pub(crate) async fn prepare(self, locks: &LockManager, prefix: &str) {
        if self.is_duplicate() {
            let guard = self.request(locks, prefix, 0).await.unwrap();
            match self {
                Self::LargeReplay => guard.mark_done_with(&"x".repeat(LARGEST)),
                _ => guard.mark_done(),
            }
            guard.release().await.unwrap();
        }
    }

    /// Makes a call, and fails unless it has its usual result.
    pub(crate) async fn make(
        self,
        locks: &LockManager,
        prefix: &str,
        number: u64,
    ) -> Result<(), LockError> {
        let key = self.key(prefix, number);
        match self {
            Self::Check => locks.check().await,
            Self::Holder => locks.holder(key).await.map(|holder| assert_eq!(holder, None)),
            Self::List => locks.list(&key).await.map(|held| assert_eq!(held, [])),
            Self::ForcedRelease => locks.force_release(key, STRANGER).await.map(|it| assert!(!it)),
            Self::Duplicate | Self::LargeReplay => {
                match self.request(locks, prefix, number).await.expect_err("the work runs again") {
                    LockError::Done { value, .. } => {
                        let length = value.map(|value| value.as_bytes().len());
                        assert_eq!(length, (self == Self::LargeReplay).then_some(LARGEST + 2));
                        Ok(())
                    }
                    error => Err(error),
                }
            }
            _ => {
                let guard = self.request(locks, prefix, number).await?;
                match self {
                    Self::Delivery => guard.mark_done(),
                    Self::Payment => guard.mark_done_with(&number),
                    _ => {}
                }
                // As with the attribute, a release without a reply is no failure. It goes on in the background.
                guard
                    .release()
                    .await
                    .or_else(|it| if it.is_unavailable() { Ok(()) } else { Err(it) })
            }
        }
    }

    /// Returns the request of a call that [can wait](Self::can_wait).
    pub(crate) fn request(self, locks: &LockManager, prefix: &str, number: u64) -> LockRequest {
        let request = || locks.lock(self.key(prefix, number));
        let request = match self {
            Self::Fenced => request().fenced(),
            Self::SeveralKeys => locks.lock_all(self.keys(prefix, number)),
            Self::Hot => request().hot(),
            Self::Permit => request().permits(2),
            Self::Delivery | Self::Duplicate => request().once(DAY),
            Self::Payment | Self::LargeReplay => request().once(DAY).replay(),
            _ => request(),
        };
        request.ttl(TTL).wait(SOON * 12)
    }
}
