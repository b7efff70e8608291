//! [`LockRequest`]: the options of one lock, and their checks.

mod attempts;

use std::fmt;
use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::time::Duration;

use tracing::Instrument as _;
use tracing::field::display;

use self::attempts::Attempts;
use crate::clock::now;
use crate::error::LockError;
use crate::guard::LockGuard;
use crate::key::Key;
use crate::lease::Lease;
use crate::lease::reentry;
use crate::lease::terms::Terms;
use crate::manager::LockManager;
use crate::text::{SHOWN, printable};

/// The default ttl of a lease.
const DEFAULT_TTL: Duration = Duration::from_secs(30);

/// A request for a lock: set its options, then `.await` it.
///
/// ```
/// # use std::time::Duration;
/// # use lock_runtime::{LockError, LockManager};
/// # async fn example(manager: LockManager) -> Result<(), LockError> {
/// let guard = manager.lock("order:42").ttl(Duration::from_secs(10)).wait(Duration::from_secs(2)).await?;
/// // … one holder at a time …
/// guard.release().await?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// Awaiting it returns a [`LockError`]: [`Busy`](LockError::Busy) when another holder has the lock
/// and the wait is over, [`Unavailable`](LockError::Unavailable) when the store cannot be used,
/// [`AlreadyHeld`](LockError::AlreadyHeld) inside a body that holds the same key,
/// [`KeyOccupied`](LockError::KeyOccupied) when the key holds other data, and
/// [`InvalidKey`](LockError::InvalidKey) or [`InvalidOption`](LockError::InvalidOption) when the
/// request itself is invalid.
///
/// If the store is silent, a request without a wait ends within three times the manager's
/// [timeout](crate::Builder::timeout). A request with a wait tolerates an outage of the store of up
/// to five times that long. In a burst, requests [wait for their turn](crate::Builder::timeout) to be sent.
///
/// # Cancel safety
///
/// When the future is dropped, a lock that it has taken or may have taken is released.
#[must_use = "a lock is requested when this is awaited"]
pub struct LockRequest(Box<Options>);

struct Options {
    manager: Result<LockManager, LockError>,
    key: Key,
    /// The error of a key with invalid values.
    key_error: Option<LockError>,
    template: Option<&'static str>,
    /// How long to wait while the lock is busy; `None`: without a limit.
    wait: Option<Duration>,
    terms: Terms,
    fenced: bool,
    lease: Lease,
}

impl LockManager {
    /// Requests the lock `key`: set the options of the request, then await it.
    pub fn lock(&self, key: impl Into<Key>) -> LockRequest {
        LockRequest::new(Ok(self.clone()), key.into())
    }
}

impl LockRequest {
    pub(crate) fn new(manager: Result<LockManager, LockError>, key: Key) -> Self {
        let key = match &manager {
            Ok(manager) => manager.prefixed(key),
            Err(_) => key,
        };
        let terms =
            Terms { ttl: DEFAULT_TTL, renew: true, max_hold: None, min_hold: Duration::ZERO };
        let wait = Some(Duration::ZERO);
        let lease = Lease::of(key.clone());
        Self(Box::new(Options {
            manager,
            key,
            key_error: None,
            template: None,
            wait,
            terms,
            fenced: false,
            lease,
        }))
    }

    /// The request of a locked function, whose key comes from a template.
    pub(crate) fn of_template(
        manager: Result<LockManager, LockError>,
        template: &'static str,
        key: Result<Key, LockError>,
    ) -> Self {
        let (key, key_error) = match key {
            Ok(key) => (key, None),
            Err(error) => (error.key().cloned().unwrap_or_else(|| template.into()), Some(error)),
        };
        let mut request = Self::new(manager, key);
        request.0.key_error = key_error;
        request.0.template = Some(template);
        request
    }

    /// How long the lease lives without renewal: 250 ms (100 ms with [`renew(false)`](Self::renew))
    /// to 24 hours, 30 s by default.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.0.terms.ttl = ttl;
        self
    }

    /// How long to wait while the lock is busy: by default, not at all.
    pub fn wait(mut self, limit: Duration) -> Self {
        self.0.wait = Some(limit);
        self
    }

    /// Names the lock in metrics and log events by a template such as `order:<id>`, the same for all ids. The
    /// attribute does this by itself.
    pub fn template(mut self, template: &'static str) -> Self {
        self.0.template = Some(template);
        self
    }

    /// Waits for the lock without a limit.
    pub fn wait_forever(mut self) -> Self {
        self.0.wait = None;
        self
    }

    /// Whether the lease is renewed while the lock is held: `true` by default. Without renewal, the
    /// lock is lost after its ttl.
    pub fn renew(mut self, renew: bool) -> Self {
        self.0.terms.renew = renew;
        self
    }

    /// Limits the whole hold, after which the lock is lost ([`LossCause::MaxHold`]). By default, there is no
    /// limit, and a holder that hangs keeps the lock as long as its process lives.
    ///
    /// [`LossCause::MaxHold`]: crate::LossCause::MaxHold
    pub fn max_hold(mut self, limit: Duration) -> Self {
        self.0.terms.max_hold = Some(limit);
        self
    }

    /// Keeps the key for at least this long after the grant, even if the lock is released earlier:
    /// for jobs that are shorter than the difference between their machines' clocks. At most the
    /// ttl.
    pub fn min_hold(mut self, least: Duration) -> Self {
        self.0.terms.min_hold = least;
        self
    }

    /// Requests a fence number with the lock, for [`LockGuard::fence`]. In Redis, it costs a script
    /// where a lock without a fence takes one `SET NX`.
    pub fn fenced(mut self) -> Self {
        self.0.fenced = true;
        self
    }

    /// A view of the lease that this request will be granted.
    pub(crate) fn lease(&self) -> Lease {
        self.0.lease.clone()
    }

    /// Takes the lock.
    pub(crate) async fn acquire(self) -> Result<LockGuard, LockError> {
        let Options { manager, key, key_error, template, wait, terms, fenced, lease } = *self.0;
        let checked = manager.and_then(|manager| {
            key_error.map_or(Ok(()), Err)?;
            let in_use = manager.activity().add_request();
            check(&manager, &key, &terms)?;
            Ok((manager, in_use))
        });
        let (manager, _in_use) = match checked {
            Ok(checked) => checked,
            Err(error) => {
                report_failure(&error, &key, template, Duration::ZERO);
                return Err(error);
            }
        };

        let started = now();
        let wait_until = wait.and_then(|limit| started.checked_add(limit));
        let manager = &manager;
        let attempts =
            Attempts { manager, key: &key, template, terms, fenced, started, wait_until };
        let waiting = manager.meter().request(template, started);
        let span = tracing::info_span!("lock.acquire", template);
        let result = tokio::select! {
            biased;
            result = attempts.run().instrument(span) => result,
            error = manager.activity().closed() => Err(error),
        };
        waiting.end(&result);
        match result {
            Ok(guard) => {
                guard.begin(&lease);
                manager.check_open()?; // it may have been shut down in the meantime
                Ok(guard)
            }
            Err(error) => {
                report_failure(&error, &key, template, now() - started);
                Err(error)
            }
        }
    }
}

/// Fails if the request can never succeed.
fn check(manager: &LockManager, key: &Key, terms: &Terms) -> Result<(), LockError> {
    if let Some(reason) = key.error().or_else(|| manager.store().key_error(key)) {
        return Err(LockError::invalid_key(key.clone(), reason));
    }
    if let Some(reason) = terms.error() {
        return Err(LockError::invalid_option(key.clone(), reason));
    }
    manager.check_process()?;
    manager.check_open()?;
    if reentry::holds(manager.id(), key) {
        return Err(LockError::AlreadyHeld { key: key.clone() });
    }
    Ok(())
}

fn report_failure(error: &LockError, key: &Key, template: Option<&'static str>, waited: Duration) {
    match error {
        LockError::Busy { holder, retry_after, .. } => {
            let holder = holder.as_deref().map(|holder| display(printable(holder, SHOWN)));
            tracing::debug!(key = %key.logged(), template, ?waited, holder, ?retry_after, "busy");
        }
        error => tracing::warn!(key = %key.logged(), template, ?waited, %error, "acquire failed"),
    }
}

impl IntoFuture for LockRequest {
    type Output = Result<LockGuard, LockError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.acquire())
    }
}

impl fmt::Debug for LockRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockRequest").field("key", &self.0.key).finish_non_exhaustive()
    }
}
