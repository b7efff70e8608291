//! [`Sentinels`]: finds the master of a service, and stops the use of a master that was replaced.
//!
//! After a failover, the old master may accept writes for about ten more seconds. A holder that went on renewing there
//! would keep a lock that the new master can grant again. So the sentinels' *epoch*, which grows with each failover, is
//! tracked:
//!
//! - Each new connection asks the sentinels for the master, and remembers its epoch.
//! - The manager's thread [listens to each sentinel](follow) for failovers, and publishes the newest epoch.
//! - A connection from another epoch is stale, and its replies no longer count (see `client/state.rs`).
//!
//! If the sentinels name different masters, [`known`] decides which one to believe.

mod follow;
mod known;
mod query;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Instant;
use std::{fmt, mem};

use contract::internal::{StoreErrorExt as _, Throttle, lock};
use contract::{BoxFuture, StoreError};
use redis::{AsyncConnectionConfig, ConnectionInfo, RedisError};
use tokio::sync::watch;
use transport::{
    Latency, NO_BACKEND, Need, Purpose, authority, current_runtime, reply_timer, trust_advice,
};

use self::known::{KnownMaster, Master, elect};
use self::query::{connect, in_time, query};
use crate::client::Pool;
use crate::client::config::{Config, Epoch};
use crate::client::connection::Connection;
use crate::client::connector::Resolver;
use crate::client::error;
use crate::client::fan_out;
use crate::client::pause::Pause;
use crate::client::url::{self, SentinelSettings};

/// The sentinels of a service.
pub(crate) struct Sentinels {
    settings: SentinelSettings,
    /// The reply times of the sentinels, which say nothing about those of the master.
    latency: Latency,
    /// See [`Config::has_own_roots`].
    has_own_roots: bool,
    known: Mutex<KnownMaster>,
    /// Publishes the epoch of the known master to the connections.
    newest_epoch: watch::Sender<Epoch>,
    pause: Arc<Pause>,
    /// The indices of the sentinels whose first report the first requests still wait for.
    unheard: watch::Sender<BTreeSet<usize>>,
    /// Limits the warning that a sentinel refuses a subscription.
    no_pause_warning: Throttle,
    /// Limits the warning that the URL names only some of the sentinels.
    unnamed_warning: Throttle,
}

impl Sentinels {
    pub(super) fn new(
        settings: SentinelSettings,
        config: &Config,
        newest_epoch: watch::Sender<Epoch>,
    ) -> Self {
        Self {
            unheard: watch::Sender::new((0..settings.sentinels.len()).collect()),
            settings,
            latency: Latency::new("sentinels", config.limits),
            has_own_roots: config.has_own_roots,
            newest_epoch,
            known: Mutex::default(),
            pause: Arc::clone(&config.pause),
            no_pause_warning: Throttle::once(),
            unnamed_warning: Throttle::once(),
        }
    }

    /// Returns the pool's connection to the master, once no planned failover is in progress.
    pub(super) async fn connection(
        &self,
        pool: &Pool,
        need: Need,
    ) -> Result<Connection, StoreError> {
        if self.unheard.borrow().is_empty() && !self.pause.is_on() {
            let connection = pool.connection_for(need).await;
            // Connecting takes time, in which a pause may begin.
            if !self.pause.is_on() {
                return connection;
            }
        }
        // Boxed, because few requests wait, and this would be part of the future of each.
        Box::pin(async {
            current_runtime()?;
            self.await_first_reports().await;
            self.pause.over().await;
            pool.connection_for(need).await
        })
        .await
    }

    /// Waits until each sentinel has reported once, or has failed. A manager that starts in the middle of a planned
    /// failover has missed the announcement, and the majority that names the master need not include the one sentinel
    /// that knows. A silent sentinel causes this short delay only once.
    async fn await_first_reports(&self) {
        let mut unheard = self.unheard.subscribe();
        let all_heard = async { _ = unheard.wait_for(BTreeSet::is_empty).await };
        if reply_timer::timeout(self.latency.limit(Purpose::Optional), all_heard).await.is_err() {
            self.unheard.send_modify(BTreeSet::clear);
        }
    }

    /// Returns how to connect to the master, and its epoch.
    async fn master(&self) -> Result<(ConnectionInfo, Epoch), StoreError> {
        // A majority comes first, so that a silent sentinel causes no delay. All are awaited only if that majority
        // contradicts what we know.
        let known = lock(&self.known).master().cloned();
        let majority = self.settings.sentinels.len() / 2 + 1;
        let (master, _) = self.query(majority, known.as_ref()).await?;
        let (master, epoch) = match self.update(|known| known.record(&master)) {
            Some(epoch) => (master, epoch),
            None => self.ask_all().await?,
        };
        Ok((url::at(&self.settings.master, &master.host, master.port), epoch))
    }

    /// Asks all sentinels, after some have contradicted the known master. They can be right: they may have been set up
    /// anew, or the one that led a failover may have been cut off before it told the others.
    async fn ask_all(&self) -> Result<(Master, Epoch), StoreError> {
        let all = self.settings.sentinels.len();
        let before = lock(&self.known).master().cloned();
        let (master, replies) = self.query(all, before.as_ref()).await?;
        let epoch = self.update(|known| {
            if known.master() == before.as_ref() {
                known.overrule(&master, replies, all, Instant::now())
            } else {
                // The replies may be older than that change, and must not undo a real failover.
                known.record(&master)
            }
        });
        let older =
            || StoreError::not_executed("the sentinels that reply know only an older master");
        Ok((master, epoch.ok_or_else(older)?))
    }

    /// Returns the master that the first `enough` sentinels [elect], and how many have reported one.
    async fn query(
        &self,
        enough: usize,
        known: Option<&Master>,
    ) -> Result<(Master, usize), StoreError> {
        let SentinelSettings { sentinels, service, .. } = &self.settings;
        let query = |sentinel: &ConnectionInfo| {
            let sentinel = sentinel.clone();
            let service = service.clone();
            let latency = self.latency.of_member(&sentinel.addr().to_string());
            async move {
                let configure = || (AsyncConnectionConfig::new(), ());
                let (connection, ()) =
                    connect(&sentinel, configure, &latency).await.map_err(Some)?;
                let report = in_time(&latency, async move { query(connection, &service).await })
                    .await
                    .map_err(Some)?;
                report.map(|report| report.master).ok_or(None) // others may know the service
            }
        };
        let (masters, errors) = fan_out::collect(sentinels.iter().map(query), enough).await;
        if let Some(elected) = elect(&masters, known) {
            return Ok((elected.clone(), masters.len()));
        }
        // No sentinel has named a master. The rest picks the error that helps the operator most. `None` stands for a
        // sentinel that replied, but does not know the service.
        let is_unknown = errors.iter().any(Option::is_none);
        let errors: Vec<RedisError> = errors.into_iter().flatten().collect();
        if errors.iter().any(error::is_resp3_unknown) {
            let what = "the sentinels do not support RESP3; they need Redis 6 or newer";
            return Err(StoreError::refused(what));
        }
        if errors.iter().any(error::is_rejected) {
            let what = "the hosts in the URL are not sentinels; use redis:// for a single server";
            return Err(StoreError::refused(what));
        }
        let has_password = |error: &RedisError| {
            sentinels.iter().any(|sentinel| error::quotes_password(error, sentinel))
        };
        if errors.iter().any(has_password) {
            return Err(StoreError::refused("the sentinels do not accept the login"));
        }
        let refusal = errors.iter().find(|error| error::is_refusal(error));
        let error = refusal.or(errors.first());
        let error = error.map_or_else(String::new, |error| {
            let down = if error::is_closed(error) { &format!("; {NO_BACKEND}") } else { "" };
            format!(": {}{}{down}", error::text(error), trust_advice(error, self.has_own_roots))
        });
        let needs_login =
            |error: &RedisError| matches!(error.code(), Some("WRONGPASS" | "NOAUTH" | "NOPERM"));
        Err(if refusal.is_some_and(needs_login) {
            StoreError::refused(format!(
                "the sentinels refuse the login{error}; set `sentinel_username` and \
                 `sentinel_password` in the URL"
            ))
        } else if refusal.is_some() {
            StoreError::refused(format!("the sentinels refuse the connection{error}"))
        } else if is_unknown {
            StoreError::refused(format!(
                "the sentinels know no service `{service}`; its name follows the hosts in the URL"
            ))
        } else {
            StoreError::not_executed(format!("no sentinel replies{error}"))
                .timeout_if(errors.first().is_some_and(RedisError::is_timeout))
        })
    }

    /// Changes the known master with `judge`, and makes the connections to an earlier one stale. Returns the epoch for
    /// new connections if `judge` returns `true`.
    fn update(&self, judge: impl FnOnce(&mut KnownMaster) -> bool) -> Option<Epoch> {
        let mut known = lock(&self.known);
        let old = known.master().cloned();
        let is_accepted = judge(&mut known);
        let (new, epoch) = (known.master().cloned(), known.epoch());
        // Under the mutex, or two threads could publish their epochs in the wrong order.
        self.newest_epoch.send_if_modified(|newest| mem::replace(newest, epoch) != epoch);
        drop(known);
        if let Some((old, new)) = old.zip(new) {
            if new.epoch > old.epoch || !new.has_address_of(&old) {
                // Only now that the old connections are stale, or the requests that wake up would use them.
                self.pause.end_all();
                let master = authority(&new.host, new.port);
                tracing::info!(epoch = new.epoch, ?master, "the sentinels report a new master");
            } else if new.epoch < old.epoch {
                tracing::info!(epoch = new.epoch, "the sentinels count their failovers anew");
            }
        }
        is_accepted.then_some(epoch)
    }
}

impl Resolver for Sentinels {
    fn resolve(&self) -> BoxFuture<'_, Result<(ConnectionInfo, Epoch), StoreError>> {
        Box::pin(self.master())
    }
}

/// Omits the settings, which include passwords.
impl fmt::Debug for Sentinels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sentinels").field("service", &self.settings.service).finish_non_exhaustive()
    }
}
