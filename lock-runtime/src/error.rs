//! [`LockError`]: why a lock could not be taken or kept.

use std::borrow::Cow;
use std::error::Error;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use contract::internal::{SHOWN, TokenExt as _, printable};
use contract::{Key, RecordValue, StoreError, Token};

/// Why a lock could not be taken or kept.
///
/// Each variant says what is known about the lock. If that is the function's own lock, its body did not run, except
/// after [`Lost`](Self::Lost). A body can also return the error of another lock; [`key`](Self::key) says which lock
/// the error is about.
///
/// The message includes the error of the store, so [`source`](Error::source) returns only what caused that
/// error, and a report of the whole chain prints each cause once. `Debug` gives the same message, because
/// that is what a failed `main` prints.
///
/// ```
/// # use lock_runtime::{LockError, LockManager};
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), LockError> {
/// # let locks = LockManager::in_memory();
/// # let _other = locks.lock("report").await?;
/// let message = match locks.lock("report").await {
///     Ok(_guard) => "the report is being created",
///     Err(LockError::Busy { .. }) => "another instance is creating the report",
///     Err(error) => return Err(error),
/// };
/// assert_eq!(message, "another instance is creating the report");
/// # Ok(())
/// # }
/// ```
#[non_exhaustive]
pub enum LockError {
    /// Another holder has the lock, and still had it when the wait was over.
    #[non_exhaustive]
    Busy {
        /// The lock.
        key: Key,
        /// How long this call waited for it.
        waited: Duration,
        /// The content of the key: the token of the holder, or what another program wrote. The message of the error
        /// shows only a token, because any other value may be confidential.
        holder: Option<Box<str>>,
        /// How long until the lock expires if its holder does not renew it. `None` for a key
        /// without an expiry, which this crate never writes, and with `kept_by`.
        retry_after: Option<Duration>,
        /// What keeps the lock although its lease is over, such as an open transaction in PostgreSQL.
        kept_by: Option<Box<str>>,
    },

    /// The lock was held and then lost. The body may have run in part, or even to its end, and
    /// another holder may have started in the meantime.
    #[non_exhaustive]
    Lost {
        /// The lock.
        key: Key,
        /// How the lock was lost.
        cause: LossCause,
    },

    /// The store could not be used, or did not reply in time. If the lock was taken all the same,
    /// it is being released in the background.
    #[non_exhaustive]
    Unavailable {
        /// The lock; `None` if the request was not about a single lock.
        key: Option<Key>,
        /// The operation that failed.
        step: Step,
        /// The store's address, without its password.
        store: Arc<str>,
        /// The cause.
        source: StoreError,
    },

    /// This call chain already holds the lock: waiting for it would never end.
    #[non_exhaustive]
    AlreadyHeld {
        /// The lock.
        key: Key,
    },

    /// The key cannot name a lock.
    #[non_exhaustive]
    InvalidKey {
        /// The key, or as much of it as could be built.
        key: Key,
        /// What is wrong with the key.
        reason: Cow<'static, str>,
    },

    /// The key holds other data, which is left alone.
    #[non_exhaustive]
    KeyOccupied {
        /// The key.
        key: Key,
        /// The type of the data, such as `hash`.
        kind: Box<str>,
    },

    /// An option of this lock is out of range, contradicts another one, or is not supported by the store.
    #[non_exhaustive]
    InvalidOption {
        /// The lock.
        key: Key,
        /// What is wrong, with the values that are allowed.
        reason: Cow<'static, str>,
    },

    /// There is no store to keep locks in: no manager is installed, the URL is invalid, an option is missing, or the
    /// manager was shut down.
    #[non_exhaustive]
    NotConfigured {
        /// What is missing, and how to provide it.
        reason: Cow<'static, str>,
    },

    /// The server is set up in a way that would lose work, such as a Redis that may evict locks. An operator can mend
    /// that while the service runs. It is no outage, so never go on without the lock.
    #[non_exhaustive]
    UnfitServer {
        /// The store's address, without its password.
        store: Arc<str>,
        /// What is wrong, and how to mend it.
        reason: Box<str>,
    },

    /// The work was done before: the request has [`once`](crate::LockRequest::once), and found its record.
    #[non_exhaustive]
    Done {
        /// The lock.
        key: Key,
        /// For how much longer the record is kept.
        expires_in: Duration,
        /// The result of the work, if the request has `replay` and the record has a value. The method `replayed`
        /// converts it to its type.
        value: Option<RecordValue>,
    },
}

impl LockError {
    pub(crate) fn invalid_key(key: Key, reason: impl Into<Cow<'static, str>>) -> Self {
        Self::InvalidKey { key, reason: reason.into() }
    }

    pub(crate) fn invalid_option(key: Key, reason: impl Into<Cow<'static, str>>) -> Self {
        Self::InvalidOption { key, reason: reason.into() }
    }

    pub(crate) fn not_configured(reason: impl Into<Cow<'static, str>>) -> Self {
        Self::NotConfigured { reason: reason.into() }
    }

    /// The lock that the error is about, if there is one.
    ///
    /// ```
    /// # use lock_runtime::{Key, LockError, LockManager};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), LockError> {
    /// # let locks = LockManager::in_memory();
    /// let _other = locks.lock("account:7").await?;
    /// let error = locks.lock_all(["account:3", "account:7"]).await.unwrap_err();
    /// assert_eq!(error.key().map(Key::as_str), Some("account:7"));
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn key(&self) -> Option<&Key> {
        match self {
            Self::Busy { key, .. }
            | Self::Lost { key, .. }
            | Self::Done { key, .. }
            | Self::AlreadyHeld { key }
            | Self::InvalidKey { key, .. }
            | Self::KeyOccupied { key, .. }
            | Self::InvalidOption { key, .. } => Some(key),
            Self::Unavailable { key, .. } => key.as_ref(),
            Self::NotConfigured { .. } | Self::UnfitServer { .. } => None,
        }
    }

    /// Whether another holder has the lock.
    ///
    /// ```
    /// # use lock_runtime::{LockError, LockManager};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), LockError> {
    /// # let locks = LockManager::in_memory();
    /// let _other = locks.lock("report").await?;
    /// assert!(locks.lock("report").await.unwrap_err().is_busy());
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn is_busy(&self) -> bool {
        matches!(self, Self::Busy { .. })
    }

    /// Whether the lock was held and then lost.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use lock_runtime::{LockError, LockManager};
    /// # use tokio::time::sleep;
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), LockError> {
    /// # let locks = LockManager::in_memory();
    /// let guard = locks.lock("import").max_hold(Duration::from_secs(60)).await?;
    /// let error = guard.run(sleep(Duration::from_secs(90))).await.unwrap_err();
    /// assert!(error.is_lost()); // the import may be half done
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn is_lost(&self) -> bool {
        matches!(self, Self::Lost { .. })
    }

    /// Whether the work was done before.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use lock_runtime::{LockError, LockManager};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), LockError> {
    /// # let locks = LockManager::in_memory();
    /// let delivery = || locks.lock("webhook:81").once(Duration::from_secs(3_600));
    /// let guard = delivery().await?;
    /// guard.mark_done();
    /// guard.release().await?;
    /// assert!(delivery().await.unwrap_err().is_done()); // a duplicate, which can be acknowledged
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn is_done(&self) -> bool {
        matches!(self, Self::Done { .. })
    }

    /// Returns the result of the first call, if this is the [`Done`](Self::Done) of a request with
    /// [`replay`](crate::LockRequest::replay).
    ///
    /// Returns `None` for any other error, for a record without a value, and for a value that is not a `T`. The last
    /// case is logged as a warning. `None` never means that the work has to run again.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use lock_runtime::{LockError, LockManager};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), LockError> {
    /// # let locks = LockManager::in_memory();
    /// let charge = || locks.lock("charge:81").once(Duration::from_secs(3_600)).replay();
    /// # let guard = charge().await?;
    /// # guard.mark_done_with("receipt 4711");
    /// # guard.release().await?;
    /// // The first call has recorded its receipt, and this is a duplicate.
    /// let error = charge().await.unwrap_err();
    /// assert_eq!(error.replayed::<String>().as_deref(), Some("receipt 4711"));
    /// # Ok(())
    /// # }
    /// ```
    #[cfg(feature = "serde")]
    #[must_use]
    pub fn replayed<T: serde::de::DeserializeOwned>(&self) -> Option<T> {
        use contract::internal::KeyExt as _;

        let Self::Done { key, value: Some(value), .. } = self else { return None };
        let warn = |reason: &String| {
            tracing::warn!(key = %key.logged(), reason, "the recorded result cannot be replayed");
        };
        crate::json::decode(value).inspect_err(warn).ok()
    }

    /// Whether the store could not be used.
    ///
    /// ```
    /// # use lock_runtime::{LockError, LockManager};
    /// fn should_requeue(error: &LockError) -> bool {
    ///     error.is_busy() || error.is_unavailable()
    /// }
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), LockError> {
    /// # let locks = LockManager::in_memory();
    /// // An empty key is no outage, so a retry would fail again.
    /// assert!(!should_requeue(&locks.lock("").await.unwrap_err()));
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn is_unavailable(&self) -> bool {
        matches!(self, Self::Unavailable { .. })
    }
}

impl fmt::Display for LockError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Busy { key, waited, holder, retry_after, kept_by } => {
                write!(f, "lock {key:?} is busy")?;
                if !waited.is_zero() {
                    write!(f, " after a wait of {waited:.1?}")?;
                }
                write_holder(f, holder.as_deref(), *retry_after, kept_by.as_deref())
            }
            Self::Lost { key, cause } => write!(f, "lock {key:?} was lost: {cause}"),
            Self::Unavailable { key, step, store, source } => {
                if let Some(key) = key {
                    write!(f, "lock {key:?}: ")?;
                }
                write!(f, "{step} failed at {store}: {source}")
            }
            Self::Done { key, expires_in, .. } => write!(
                f,
                "the work of lock {key:?} is already done; its record expires in {expires_in:.0?}"
            ),
            Self::AlreadyHeld { key } => write!(
                f,
                "lock {key:?} is already held by this call chain; take it in one place, or move the \
                 inner work to a function without the lock"
            ),
            Self::InvalidKey { key, reason } => {
                write!(f, "lock {key:?} cannot be used: {reason}")
            }
            Self::KeyOccupied { key, kind } => {
                write!(
                    f,
                    "lock {key:?} cannot be used: it holds a {kind}; use another key, or another `key_prefix`"
                )
            }
            Self::InvalidOption { key, reason } => {
                write!(f, "lock {key:?} cannot be requested: {reason}")
            }
            Self::NotConfigured { reason } => write!(f, "no lock store: {reason}"),
            Self::UnfitServer { store, reason } => write!(f, "{store} is refused: {reason}"),
        }
    }
}

impl fmt::Debug for LockError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Error for LockError {
    /// The cause of the store's error, which is part of the message.
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Unavailable { source, .. } => source.source(),
            _ => None,
        }
    }
}

/// For locked functions that return [`io::Result`].
impl From<LockError> for io::Error {
    fn from(error: LockError) -> Self {
        let kind = match error {
            LockError::Busy { .. } => io::ErrorKind::WouldBlock,
            LockError::InvalidKey { .. } | LockError::InvalidOption { .. } => {
                io::ErrorKind::InvalidInput
            }
            LockError::Done { .. } => io::ErrorKind::AlreadyExists,
            _ => io::ErrorKind::Other,
        };
        io::Error::new(kind, error)
    }
}

/// Why a lease ended before its holder was done.
///
/// ```
/// # use std::time::Duration;
/// # use lock_runtime::{LockError, LockManager};
/// use lock_runtime::LossCause;
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), LockError> {
/// # let locks = LockManager::in_memory();
/// let guard = locks.lock("import").max_hold(Duration::from_secs(60)).await?;
/// let advice = match guard.lost().await {
///     LossCause::MaxHold => "split the import",
///     LossCause::ShutDown => "go on after the restart",
///     _ => "check the store",
/// };
/// assert_eq!(advice, "split the import");
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum LossCause {
    /// No renewal was confirmed before the lease ran out on this machine's own clock.
    Expired,
    /// The key is gone, or holds something else.
    Taken,
    /// The lock was held for as long as `max_hold` allows.
    MaxHold,
    /// The manager was [shut down](crate::LockManager::shutdown_within) while the lock was held.
    ShutDown,
    /// The holder has released the lock. Only a [`Lease`](crate::Lease) can see this, because it
    /// may outlive the hold.
    Released,
    /// The call was not polled for about a ttl while it held the lock without running its work: it was waiting for
    /// further keys, or for the record of [`once`](crate::LockRequest::once). The executor was blocked, or the future
    /// was put aside. A body is never stopped for this reason.
    Stalled,
}

impl fmt::Display for LossCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Expired => "its lease ran out before a renewal was confirmed",
            Self::Taken => "its key was deleted, has expired, or now belongs to another holder",
            Self::MaxHold => "it was held for as long as `max_hold` allows",
            Self::ShutDown => "its manager was shut down",
            Self::Released => "its holder has released it",
            Self::Stalled => "its call was not polled for about a ttl",
        })
    }
}

/// The operation during which the store failed.
///
/// ```
/// # use lock_runtime::{LockError, LockManager};
/// use lock_runtime::Step;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), LockError> {
/// # let locks = LockManager::in_memory();
/// # let guard = locks.lock("import").await?;
/// match guard.release().await {
///     // The work is done, and the release goes on in the background.
///     Ok(()) | Err(LockError::Unavailable { step: Step::Release, .. }) => {}
///     Err(error) => return Err(error),
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// Making the first connection.
    Connect,
    /// Taking a lock, or waiting for it.
    Acquire,
    /// Releasing a lock. The release is retried in the background until the lease has run out, except after
    /// `force_release`.
    Release,
    /// Looking up the holder of a lock.
    Inspect,
    /// Relying on a lock in a transaction.
    Hold,
    /// Reading, writing or deleting the record of [`once`](crate::LockRequest::once).
    Record,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Connect => "connect",
            Self::Acquire => "acquire",
            Self::Release => "release",
            Self::Inspect => "look-up",
            Self::Hold => "hold",
            Self::Record => "access to the record",
        })
    }
}

/// Writes what is known about the holder of a busy lock.
fn write_holder(
    f: &mut fmt::Formatter<'_>,
    holder: Option<&str>,
    retry_after: Option<Duration>,
    kept_by: Option<&str>,
) -> fmt::Result {
    // The token of a group belongs to no process, so it would only mislead the reader.
    if holder.and_then(Token::parse).is_some_and(|token| token.is_group()) {
        return f
            .write_str("; all of its permits are in use, or this call may not join its holders");
    }
    if let Some(keeper) = kept_by {
        return write!(f, "; its lease is over, but it is kept by {}", printable(keeper, SHOWN));
    }
    let Some(holder) = holder else { return Ok(()) };
    // Only a token is shown. Any other value may be data, such as a cached response, and services log this error.
    let token = Token::parse(holder);
    let holder = token.map_or_else(|| "another program".to_owned(), |token| format!("\"{token}\""));
    match retry_after {
        Some(left) => write!(f, "; held by {holder}, whose lease ends in {left:.1?} unless renewed")?,
        None => f.write_str(
            "; its key holds a value without an expiry, so it is not a lock of this crate; delete the key if it is \
             not needed",
        )?,
    }
    if token.is_none() {
        f.write_str(
            "; if the key holds your own data, such as a cache entry, use another `key_prefix`",
        )?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stays_small_inside_application_errors() {
        // clippy::result_large_err complains from 128 bytes on.
        assert!(size_of::<LockError>() <= 88, "{}", size_of::<LockError>());
    }

    #[test]
    fn names_the_kind_the_key_and_the_operation() {
        let down = LockError::Unavailable {
            key: Some("order:1".into()),
            step: Step::Acquire,
            store: "redis://127.0.0.1:6379/0".into(),
            source: StoreError::NotExecuted("connection refused".into()),
        };
        assert!(down.is_unavailable() && !down.is_busy() && !down.is_lost());
        assert_eq!(
            down.to_string(),
            r#"lock "order:1": acquire failed at redis://127.0.0.1:6379/0: connection refused"#
        );
    }

    #[test]
    fn prints_each_cause_once() {
        #[derive(Debug, thiserror::Error)]
        #[error("inner")]
        struct Inner(#[source] io::Error);

        let inner = Inner(io::Error::other("root"));
        let down = LockError::Unavailable {
            key: None,
            step: Step::Connect,
            store: "custom".into(),
            source: StoreError::NotExecuted(inner.into()),
        };
        let message = "connect failed at custom: inner";
        assert_eq!([down.to_string(), format!("{down:?}")], [message; 2]);
        assert_eq!(down.source().unwrap().to_string(), "root");
        assert_eq!(io::Error::from(down).source().unwrap().to_string(), "root");
    }

    #[test]
    fn busy_describes_the_holder() {
        let busy = |holder: Option<&str>, retry_after| LockError::Busy {
            kept_by: None,
            key: "k".into(),
            waited: Duration::ZERO,
            holder: holder.map(Into::into),
            retry_after,
        };
        assert_eq!(busy(None, None).to_string(), r#"lock "k" is busy"#);
        let token = Token::random().unwrap().to_string();
        let three_seconds = Some(Duration::from_secs(3));
        assert_eq!(
            busy(Some(&token), three_seconds).to_string(),
            format!(
                r#"lock "k" is busy; held by "{token}", whose lease ends in 3.0s unless renewed"#
            )
        );
        for (retry_after, beginning) in [
            (three_seconds, "held by another program, whose lease ends in 3.0s unless renewed"),
            (None, "its key holds a value without an expiry"),
        ] {
            let message = busy(Some("ab"), retry_after).to_string();
            assert!(message.starts_with(&format!(r#"lock "k" is busy; {beginning}"#)), "{message}");
            assert!(message.ends_with("another `key_prefix`"), "{message}");
        }
    }
}
