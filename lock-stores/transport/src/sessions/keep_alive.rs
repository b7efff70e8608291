//! The background work on the manager's own thread: refreshes sessions, ends idle ones, and deletes left-over entries.
//!
//! Renewals refresh a session too, but only holders renew. Without the task here, a waiter would lose its position when
//! the session expired, and each lock after a pause would have to begin a new session.

use std::sync::Arc;
use std::time::Duration;

use contract::internal::{Throttle, patience, restart_after_panic};
use contract::{Alarm, StoreError};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::registry::Sessions;
use super::session::{IDLE_TIMEOUT, Session, SessionBackend};

/// How often to look for new sessions and for overdue entries. An entry is deleted up to this much too late.
const TICK: Duration = Duration::from_millis(100);
/// How often a session is refreshed within its lifetime. With five, a new lock finds at least four fifths of the
/// lifetime left, and several refreshes in a row may fail before the session expires.
const REFRESHES_PER_LIFETIME: u32 = 5;
/// The delay after a failed refresh. It is short and does not grow, because the session is running out meanwhile.
const REFRESH_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Logs the failures of the background work. The throttles are shared, because an outage hits all sessions at once.
#[derive(Default)]
struct Failures {
    store: String,
    refreshes: Throttle,
    elections: Throttle,
    deletions: Throttle,
}

impl Failures {
    fn refresh(&self, error: &StoreError) {
        if self.refreshes.allows() {
            tracing::warn!(store = self.store, %error, "a session was not refreshed, and may expire");
        }
    }

    fn election(&self, error: &StoreError) {
        if self.elections.allows() {
            tracing::warn!(store = self.store, %error, "a session was not moved after an election");
        }
    }

    fn deletion(&self, error: &StoreError) {
        if self.deletions.allows() {
            tracing::warn!(store = self.store, %error, "an entry was not deleted, and may block its lock");
        }
    }
}

/// Runs until the manager's thread ends. Calls `alarm` when a session with entries has ended.
pub(super) async fn run<B: SessionBackend>(sessions: Arc<Sessions<B>>, alarm: Alarm) {
    let failures = Arc::new(Failures { store: sessions.store.clone(), ..Failures::default() });
    let adopt_sessions = async {
        loop {
            sleep(TICK).await;
            sessions.pool.drop_ended();
            for session in sessions.pool.take_new() {
                let shared = (Arc::clone(&sessions), Arc::clone(&failures), Arc::clone(&alarm));
                tokio::spawn(async move {
                    let (sessions, failures, alarm) = &shared;
                    let supervise = || supervise(sessions, &session, failures, alarm);
                    restart_after_panic("session", supervise).await;
                });
            }
        }
    };
    // A loop of its own, because a deletion may wait for a timeout, and a new session needs its refreshes before that.
    let delete_entries = async {
        loop {
            sleep(TICK).await;
            sessions.delete_overdue(|error| failures.deletion(&error)).await;
        }
    };
    tokio::join!(adopt_sessions, delete_entries);
}

/// Keeps one session alive until it ends, whether the server ends it or this client.
async fn supervise<B: SessionBackend>(
    sessions: &Sessions<B>,
    session: &Session<B::Handle>,
    failures: &Failures,
    alarm: &Alarm,
) {
    let follow_elections = async {
        loop {
            if let Err(error) = patience::unlimited(sessions.backend.follow_election(session)).await
            {
                failures.election(&error);
            }
        }
    };
    tokio::select! {
        () = follow_elections => {}
        _ = session.until_end(refresh_until_idle(sessions, session, failures)) => {}
        () = sessions.backend.ended(session) => session.end(),
    }
    // The alarm makes the manager renew all leases now. Holders then learn of the loss at once, instead of working on
    // until their next renewal.
    if session.has_users() {
        alarm();
    }
}

/// Refreshes a session at intervals, and ends it once it is idle. The caller drops this future when the session ends.
async fn refresh_until_idle<B: SessionBackend>(
    sessions: &Sessions<B>,
    session: &Session<B::Handle>,
    failures: &Failures,
) {
    // The bound is for long ttls: each round also checks for idleness, and looks for stray entries.
    let interval = (session.lifetime / REFRESHES_PER_LIFETIME).min(IDLE_TIMEOUT / 3);
    let mut due = Instant::now() + interval;
    loop {
        sleep_until(due).await;
        session.end_if_idle();
        due = Instant::now() + interval;
        match session.refresh(patience::unlimited(sessions.backend.refresh(session))).await {
            // The clean-up must not delay the next refresh. That one lists any remaining strays again.
            Ok(names) => {
                if let Ok(Err(error)) =
                    timeout_at(due, sessions.delete_strays(session, names)).await
                {
                    failures.deletion(&error);
                }
            }
            Err(error) => {
                failures.refresh(&error);
                due = Instant::now() + REFRESH_RETRY_DELAY;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{HashMap, HashSet};
    use std::future::pending;
    use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
    use std::sync::{LazyLock, Mutex};

    use contract::internal::{Clock, lock, now};
    use contract::{Claim, Token};
    use tokio::sync::Notify;
    use tokio::time::timeout;

    use super::*;
    use crate::latency::{Latency, Limits};

    const SECOND: Duration = Duration::from_secs(1);
    const TTL: Duration = Duration::from_secs(30);

    /// A store that does not notice the end of its session by itself.
    #[derive(Debug, Default)]
    struct Unwatched {
        entries: Mutex<HashMap<String, Token>>,
        refreshes: AtomicUsize,
        panics_once: AtomicBool,
    }

    impl SessionBackend for Unwatched {
        type Handle = ();
        type Name = &'static str;

        fn latency(&self) -> &Latency {
            static LATENCY: LazyLock<Latency> =
                LazyLock::new(|| Latency::new("server", Limits::new(SECOND, SECOND)));
            &LATENCY
        }

        async fn begin(&self, ttl: Duration) -> Result<Session<()>, StoreError> {
            Ok(Session::new((), ttl, Clock::Machine.now()))
        }

        async fn refresh(&self, _: &Session<()>) -> Result<Option<HashSet<String>>, StoreError> {
            assert!(!self.panics_once.swap(false, Ordering::Relaxed), "as the test has asked");
            self.refreshes.fetch_add(1, Ordering::Relaxed);
            Ok(Some(lock(&self.entries).keys().cloned().collect()))
        }

        async fn ended(&self, _: &Session<()>) {
            pending::<()>().await;
        }

        async fn find(
            &self,
            _: &Session<()>,
            name: &str,
        ) -> Result<Option<(Token, i64)>, StoreError> {
            Ok(lock(&self.entries).get(name).map(|token| (*token, 1)))
        }

        async fn delete(
            &self,
            _: &Session<()>,
            name: &str,
            _: Token,
            _: Option<i64>,
        ) -> Result<bool, StoreError> {
            Ok(lock(&self.entries).remove(name).is_some())
        }
    }

    fn claim(token: Token) -> Claim {
        Claim::new("k".into(), token, TTL, None)
    }

    fn start() -> (Arc<Sessions<Unwatched>>, Arc<Notify>) {
        let sessions = Arc::new(Sessions::new("test".to_owned(), Arc::<Unwatched>::default()));
        let alarmed = Arc::new(Notify::new());
        let notify = Arc::clone(&alarmed);
        tokio::spawn(run(Arc::clone(&sessions), Arc::new(move || notify.notify_one())));
        (sessions, alarmed)
    }

    #[tokio::test(start_paused = true)]
    async fn raises_the_alarm_when_a_request_notices_the_end_of_a_session() {
        let (sessions, alarmed) = start();
        let reservation = sessions.reserve(TTL, 1).await.unwrap();
        assert!(timeout(SECOND, alarmed.notified()).await.is_err());
        reservation.session.end();
        timeout(SECOND, alarmed.notified()).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn refreshes_a_session_again_after_a_panic() {
        let (sessions, _) = start();
        let _reservation = sessions.reserve(TTL, 1).await.unwrap();
        sessions.backend.panics_once.store(true, Ordering::Relaxed);
        sleep(TTL / 2).await;
        assert!(sessions.backend.refreshes.load(Ordering::Relaxed) > 0);
    }

    #[tokio::test(start_paused = true)]
    async fn drops_a_session_only_when_it_is_idle() {
        let (sessions, _) = start();
        let reservation = sessions.reserve(TTL, 1).await.unwrap();
        let session = Arc::downgrade(&reservation.session);
        sleep(IDLE_TIMEOUT * 2).await;
        assert!(!reservation.session.has_ended());
        drop(reservation);
        sleep(IDLE_TIMEOUT * 2).await;
        assert!(sessions.backend.refreshes.swap(0, Ordering::Relaxed) > 0);
        sleep(IDLE_TIMEOUT).await;
        assert_eq!(sessions.backend.refreshes.load(Ordering::Relaxed), 0);
        assert!(session.upgrade().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn deletes_an_entry_that_is_created_after_its_deletion() {
        let (sessions, _) = start();
        let register = async |name| {
            sessions.register(
                Token::random().unwrap(),
                name,
                sessions.reserve(TTL, 1).await.unwrap(),
            )
        };
        let (late, waiting) = (register("late").await, register("waiting").await);
        drop(late.entry.creation.begin());
        assert!(!sessions.delete(&late.entry).await.unwrap());
        for entry in [&late.entry, &waiting.entry] {
            lock(&sessions.backend.entries).insert(entry.name.to_owned(), entry.token);
        }
        sessions.keep_while_polled(&claim(waiting.entry.token), sleep(TTL * 3)).await;
        assert_eq!(lock(&sessions.backend.entries).keys().collect::<Vec<_>>(), ["waiting"]);
    }

    #[tokio::test(start_paused = true)]
    async fn refuses_the_grant_of_a_waiter_that_has_hung() {
        let (sessions, _) = start();
        let claim = claim(Token::random().unwrap());
        let waiter =
            sessions.register(claim.token, "hung", sessions.reserve(TTL, 1).await.unwrap());
        waiter.entry.creation.begin().unwrap().settle(Ok(Some(1)));
        lock(&sessions.backend.entries).insert("hung".to_owned(), claim.token);
        sleep(TTL + SECOND).await;
        assert!(lock(&sessions.backend.entries).is_empty());
        assert!(waiter.grant(&claim, now(), 1).is_err());
    }
}
