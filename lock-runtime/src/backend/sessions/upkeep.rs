//! The work of [`Sessions`] on the manager's own thread: keeps sessions alive, and deletes what they must not keep.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::stream::{self, StreamExt as _};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::Sessions;
use super::backend::Backend;
use super::session::{MAX_IDLE, Session};
use crate::clock::now;
use crate::store::{Alarm, StoreError};
use crate::sync::lock;

/// How often to look for new sessions, and for entries that have run out.
const TICK: Duration = Duration::from_millis(100);
/// How many entries are deleted at a time.
const MAX_DELETIONS: usize = 256;

impl<B: Backend> Sessions<B> {
    /// Runs until the manager's thread ends. Raises the alarm when a session in use has ended.
    pub(in crate::backend) async fn run(self: Arc<Self>, alarm: Alarm) {
        let sessions = async {
            loop {
                sleep(TICK).await;
                self.seats.drop_ended();
                for session in self.seats.take_begun() {
                    tokio::spawn(Arc::clone(&self).maintain(session, Arc::clone(&alarm)));
                }
            }
        };
        let entries = async {
            loop {
                sleep(TICK).await;
                self.delete_overdue().await;
            }
        };
        tokio::join!(sessions, entries);
    }

    async fn delete_overdue(&self) {
        let now = now();
        let overdue: Vec<_> =
            lock(&self.entries).values().filter(|entry| entry.is_overdue(now)).cloned().collect();
        let deletions =
            stream::iter(overdue).for_each_concurrent(MAX_DELETIONS, |entry| async move {
                let _ = self.delete(&entry).await;
            });
        deletions.await;
    }

    async fn maintain(self: Arc<Self>, session: Arc<Session<B::Handle>>, alarm: Alarm) {
        tokio::select! {
            _ = session.until_end(self.keep_alive(&session)) => {}
            () = self.backend.ended(&session) => session.end(),
        }
        if session.has_users() {
            alarm();
        }
    }

    /// Refreshes a session for its waiters and for the next lock, and ends it when it is idle.
    async fn keep_alive(&self, session: &Session<B::Handle>) {
        let interval = (session.lifetime / 5).min(MAX_IDLE / 3);
        let mut due = Instant::now() + interval;
        loop {
            sleep_until(due).await;
            session.end_if_idle();
            due = Instant::now() + interval;
            match session.refresh(self.backend.refresh(session)).await {
                Ok(names) => drop(timeout_at(due, self.delete_strays(session, names)).await),
                Err(_) => due = Instant::now() + TICK,
            }
        }
    }

    /// Deletes the entries whose creation has reached the server after their deletion.
    async fn delete_strays(
        &self,
        session: &Session<B::Handle>,
        mut names: HashSet<String>,
    ) -> Result<(), StoreError> {
        for entry in lock(&self.entries).values() {
            if std::ptr::eq(Arc::as_ptr(entry.session()), session) {
                names.remove(entry.name.as_ref());
            }
        }
        let deletions = names.into_iter().map(|name| async move {
            // Since the refresh, another claim may have got the name.
            match self.backend.find(session, &name).await? {
                Some((token, number)) if self.entry(&token).is_none() => {
                    self.backend.delete(session, &name, token, Some(number)).await.map(drop)
                }
                _ => Ok(()),
            }
        });
        try_join_all(deletions).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;
    use std::future::pending;
    use std::sync::Mutex;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::sync::Notify;
    use tokio::time::timeout;

    use super::*;
    use crate::clock::lease::Clock;
    use crate::token::Token;

    const SECOND: Duration = Duration::from_secs(1);
    const TTL: Duration = Duration::from_secs(30);

    /// A store that does not notice the end of its session by itself.
    #[derive(Debug, Default)]
    struct Unwatched {
        entries: Mutex<HashMap<String, Token>>,
        refreshes: AtomicUsize,
    }

    impl Backend for Unwatched {
        type Handle = ();
        type Name = &'static str;

        fn timeout(&self) -> Duration {
            SECOND
        }

        async fn begin(&self, ttl: Duration) -> Result<Session<()>, StoreError> {
            Ok(Session::new((), ttl, Clock::Machine.now()))
        }

        async fn refresh(&self, _: &Session<()>) -> Result<Option<HashSet<String>>, StoreError> {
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

    fn start() -> (Arc<Sessions<Unwatched>>, Arc<Notify>) {
        let sessions = Arc::new(Sessions::new(Unwatched::default()));
        let alarmed = Arc::new(Notify::new());
        let notify = Arc::clone(&alarmed);
        tokio::spawn(Arc::clone(&sessions).run(Arc::new(move || notify.notify_one())));
        (sessions, alarmed)
    }

    #[tokio::test(start_paused = true)]
    async fn raises_the_alarm_when_a_request_notices_the_end_of_a_session() {
        let (sessions, alarmed) = start();
        let seat = sessions.seat(TTL, 1).await.unwrap();
        assert!(timeout(SECOND, alarmed.notified()).await.is_err());
        seat.session.end();
        timeout(SECOND, alarmed.notified()).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn drops_a_session_only_when_it_is_idle() {
        let (sessions, _) = start();
        let seat = sessions.seat(TTL, 1).await.unwrap();
        let session = Arc::downgrade(&seat.session);
        sleep(MAX_IDLE * 2).await;
        assert!(!seat.session.has_ended());
        drop(seat);
        sleep(MAX_IDLE * 2).await;
        assert!(sessions.backend.refreshes.swap(0, Ordering::Relaxed) > 0);
        sleep(MAX_IDLE).await;
        assert_eq!(sessions.backend.refreshes.load(Ordering::Relaxed), 0);
        assert!(session.upgrade().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn deletes_an_entry_that_is_created_after_its_deletion() {
        let (sessions, _) = start();
        let register = async |name| {
            sessions.register(Token::random().unwrap(), name, sessions.seat(TTL, 1).await.unwrap())
        };
        let (late, waiting) = (register("late").await, register("waiting").await);
        drop(late.entry.creation.begin());
        assert!(!sessions.delete(&late.entry).await.unwrap());
        for entry in [&late.entry, &waiting.entry] {
            lock(&sessions.backend.entries).insert(entry.name.to_owned(), entry.token);
        }
        sleep(TTL).await;
        assert_eq!(lock(&sessions.backend.entries).keys().collect::<Vec<_>>(), ["waiting"]);
    }
}
