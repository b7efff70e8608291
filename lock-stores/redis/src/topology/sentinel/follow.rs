//! Follows the announcements of each sentinel, so that the manager learns of a failover without asking.
//!
//! A failover that an operator has ordered begins a [`Pause`](super::Pause). Only the sentinel that got the order knows
//! of it until the promotion. The pause ends when that sentinel reports an abort, or when any sentinel reports a newer
//! epoch.
//!
//! A failover that the sentinels begin themselves needs no pause, because they have found the master down. A pause
//! would even do harm: a sentinel that is cut off starts one failover after another, and each would stop the requests
//! to a healthy master.
//!
//! A sentinel that refuses the subscription is polled instead. The manager then still follows each failover, but its
//! pause may begin too late.

use std::time::{Duration, Instant};

use contract::StoreError;
use contract::internal::{StoreErrorExt as _, Throttle, events};
use futures_util::future::join_all;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, ConnectionInfo, PushInfo, PushKind, RedisError};
use tokio::sync::mpsc;
use tokio::time::sleep;
use transport::reply_timer::measure;
use transport::{Latency, ReplyTimer};

use super::Sentinels;
use super::query::{Report, connect, in_time, query};
use crate::client::{error, pubsub};

/// The channel on which a sentinel announces a new master.
const SWITCH: &str = "+switch-master";
/// The channel on which a sentinel announces that it begins a failover.
const TRY_FAILOVER: &str = "+try-failover";
/// The delay before listening to a sentinel again. No request waits for this, and the other sentinels announce the same
/// failovers meanwhile.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// How often a sentinel that announces nothing is asked for the master. A firewall may have dropped the connection
/// unnoticed, or an announcement may not have arrived as a push message. Either way, we would miss a failover.
const QUERY_INTERVAL: Duration = Duration::from_secs(10);
/// How often a sentinel is asked during a pause, which is about as often as its state changes. The promotion and each
/// kind of abort are announced too, but a user would need a permission for each of those channels. A sentinel that
/// refuses the subscription is always asked this often.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often all sentinels are asked while one of them contradicts the known master. That takes new connections.
const DISPUTE_INTERVAL: Duration = Duration::from_secs(1);

/// What arrives on the connection to a followed sentinel.
enum Announcement {
    FailoverBegun,
    MasterSwitched,
    Disconnected,
}

impl Sentinels {
    /// Follows all sentinels. Runs on the manager's own thread, until it ends.
    pub(crate) async fn follow(&self) {
        let followers = self.settings.sentinels.iter().enumerate().map(|(index, sentinel)| {
            let latency = self.latency.of_member(&sentinel.addr().to_string());
            Follower { sentinels: self, index, sentinel, latency, failures: Throttle::default() }
                .run()
        });
        join_all(followers).await;
    }
}

/// Follows one sentinel.
struct Follower<'a> {
    sentinels: &'a Sentinels,
    /// The position of the sentinel in the URL.
    index: usize,
    sentinel: &'a ConnectionInfo,
    latency: Latency,
    failures: Throttle,
}

/// The connection to a followed sentinel.
struct Subscription {
    connection: MultiplexedConnection,
    announcements: mpsc::UnboundedReceiver<Announcement>,
    /// Whether a new master will be announced.
    is_subscribed: bool,
}

impl Follower<'_> {
    async fn run(self) {
        loop {
            // The pause of this sentinel goes on, because a sentinel that we cannot reach may still promote a replica.
            let ended = self.listen().await;
            self.record_heard();
            // A connection that merely ends is no fault yet. If the sentinel is gone, the next attempt shows it.
            if let Err(error) = ended {
                self.warn(&self.explain(&error));
            }
            sleep(RECONNECT_DELAY).await;
        }
    }

    /// Follows the announcements of the sentinel until its connection breaks.
    async fn listen(&self) -> Result<(), RedisError> {
        let Sentinels { settings, pause, .. } = self.sentinels;
        let Subscription { mut connection, mut announcements, mut is_subscribed } =
            self.open().await?;
        let mut subscribed_at = Instant::now();
        let mut last_dispute = None;
        loop {
            // The operator may have added the permission, as the warning asks.
            if !is_subscribed && subscribed_at.elapsed() > QUERY_INTERVAL {
                is_subscribed = self.subscribe(&connection).await?;
                subscribed_at = Instant::now();
            }
            // The query comes first, because an announcement may have preceded the subscription. It also follows each
            // announcement, which contains neither the epoch nor whether an operator has ordered the failover.
            let report = tokio::select! {
                biased;
                report = measure(&self.latency, query(connection.clone(), &settings.service)) => report?,
                replacement = Box::pin(self.replace_when_overdue()) => {
                    Subscription { connection, announcements, is_subscribed } = replacement;
                    continue;
                }
            };
            let until_next_query = async {
                let interval = self.record(report.as_ref(), &mut last_dispute).await;
                sleep(if is_subscribed && !pause.is_on() { interval } else { POLL_INTERVAL }).await;
            };
            // An announcement interrupts `record`, which may be waiting for a silent sentinel.
            let announcement = tokio::select! {
                biased;
                () = until_next_query => continue,
                announcement = announcements.recv() => announcement,
            };
            match announcement {
                // Pause before the query. Its round trip would use up the little time that is left until the promotion.
                Some(Announcement::FailoverBegun) => pause.restart(self.index),
                Some(Announcement::MasterSwitched) => last_dispute = None,
                Some(Announcement::Disconnected) | None => return Ok(()),
            }
        }
    }

    async fn open(&self) -> Result<Subscription, RedisError> {
        let service = self.sentinels.settings.service.clone();
        let configure = move || {
            let (service, (sender, announcements)) = (service.clone(), mpsc::unbounded_channel());
            let config = AsyncConnectionConfig::new().set_push_sender(move |push: PushInfo| {
                let Some(announcement) = Announcement::read(&push, &service) else { return Ok(()) };
                sender.send(announcement).map_err(|_| redis::aio::SendError)
            });
            (config, announcements)
        };
        let (connection, announcements) = connect(self.sentinel, configure, &self.latency).await?;
        let is_subscribed = self.subscribe(&connection).await?;
        Ok(Subscription { connection, announcements, is_subscribed })
    }

    /// Opens another subscription once a reply is overdue. The sentinel may only be slow, so the present one is kept
    /// until that has succeeded.
    async fn replace_when_overdue(&self) -> Subscription {
        ReplyTimer::new(&self.latency).expired().await;
        loop {
            match self.open().await {
                Ok(subscription) => return subscription,
                Err(error) => self.warn(&self.explain(&error)),
            }
            sleep(RECONNECT_DELAY).await;
        }
    }

    /// Subscribes to both channels, and returns whether a new master will be announced.
    async fn subscribe(&self, connection: &MultiplexedConnection) -> Result<bool, RedisError> {
        // One command for each, because a user that may not use the second channel can still follow failovers.
        let needed = [
            (SWITCH, "permissions `+subscribe &+switch-master &+try-failover`"),
            (TRY_FAILOVER, "permission `&+try-failover`"),
        ];
        for (channel, permissions) in needed {
            let mut connection = connection.clone();
            match in_time(&self.latency, async move { connection.subscribe(channel).await }).await {
                Ok(()) => {}
                Err(error) if error.code() == Some("NOPERM") || error::is_rejected(&error) => {
                    if self.sentinels.no_pause_warning.allows() {
                        tracing::warn!(
                            name: events::SETUP,
                            error = error::text(&error),
                            "a planned failover may lose locks and records; give the user of the \
                             sentinels the {permissions}"
                        );
                    }
                    return Ok(channel != SWITCH);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    /// Records what the sentinel reports, and returns when to ask it again. `last_dispute` is when a report of this
    /// sentinel last made us ask all of them.
    async fn record(
        &self,
        report: Option<&Report>,
        last_dispute: &mut Option<Instant>,
    ) -> Duration {
        let Self { sentinels, index, .. } = *self;
        let Some(report) = report else {
            sentinels.pause.end(index);
            self.record_heard();
            let service = &sentinels.settings.service;
            self.warn(&StoreError::refused(format!("it knows no service `{service}`")));
            return QUERY_INTERVAL;
        };
        let is_known = sentinels.update(|known| known.record(&report.master)).is_some();
        if report.is_being_replaced {
            sentinels.pause.begin(index);
        }
        self.record_heard();
        self.warn_of_unnamed(report.sentinels);

        let mut interval = QUERY_INTERVAL;
        if !is_known {
            if last_dispute.is_some_and(|last| last.elapsed() < DISPUTE_INTERVAL) {
                return DISPUTE_INTERVAL;
            }
            let asked = sentinels.ask_all().await;
            *last_dispute = Some(Instant::now());
            if let Err(error) = asked {
                self.warn(&error);
                interval = DISPUTE_INTERVAL;
            }
        }
        // Only now, because a report that we did not believe at once may be that of the promotion.
        if !report.is_being_replaced {
            sentinels.pause.end(index);
        }
        interval
    }

    fn record_heard(&self) {
        self.sentinels.unheard.send_if_modified(|unheard| unheard.remove(&self.index));
    }

    /// Logs once that the order for a failover may go to a sentinel that the manager does not follow.
    fn warn_of_unnamed(&self, known: usize) {
        let named = self.sentinels.settings.sentinels.len();
        if named < known && self.sentinels.unnamed_warning.allows() {
            tracing::warn!(
                name: events::SETUP,
                named,
                known,
                "a planned failover may lose locks and records; name all sentinels in the URL, or if one was \
                 removed, run `SENTINEL RESET` on the others"
            );
        }
    }

    /// Returns an error without the password, and without the advice that is meant for the connection to a master.
    fn explain(&self, error: &RedisError) -> StoreError {
        if error::quotes_password(error, self.sentinel) {
            return StoreError::refused("it does not accept the login");
        }
        StoreError::not_executed(error::text(error))
    }

    /// No call fails while its connection to the master works, so only this shows that a failover may be missed.
    fn warn(&self, error: &StoreError) {
        if self.failures.allows() {
            let sentinel = self.sentinel.addr();
            tracing::warn!(%sentinel, %error, "a sentinel cannot be followed");
        }
    }
}

impl Announcement {
    /// Reads a push message, unless it is about another service.
    fn read(push: &PushInfo, service: &str) -> Option<Self> {
        if push.kind == PushKind::Disconnection {
            return Some(Self::Disconnected);
        }
        let (channel, text) = pubsub::message(push)?;
        // The texts begin with `<service>` and `master <service>`.
        let (announcement, position) = match str::from_utf8(channel).ok()? {
            SWITCH => (Self::MasterSwitched, 0),
            TRY_FAILOVER => (Self::FailoverBegun, 1),
            _ => return None,
        };
        let named = text.split(|byte| *byte == b' ').nth(position)?;
        (named == service.as_bytes()).then_some(announcement)
    }
}
