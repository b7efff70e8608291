//! The attempts of a call with `hot`, which waits in the line of `manager/hot.rs`.

use std::sync::Arc;
use std::time::Instant;

use contract::internal::patience::{self, Event};
use contract::internal::{KeyExt as _, noting_polls, now};
use tokio::time::timeout_at;

use super::{Attempts, Granted};
use crate::error::LockError;
use crate::guard::LockGuard;
use crate::lease::granted::{Grant, GrantedLease};
use crate::lease::spec::Spec;
use crate::lease::terms::Terms;
use crate::manager::hot::line::CHECK_IN;
use crate::manager::hot::{Next, Place};

impl Attempts<'_> {
    /// Waits until the call before this one passes the lock on, or until this one has to ask the store.
    pub(in crate::request) async fn run_hot(&self) -> Result<LockGuard, LockError> {
        let place = Place::join(self.manager, self.key, self.spec);
        loop {
            match place.check_in() {
                Next::Take(grant) => match self.take_over(grant) {
                    Some(guard) => return Ok(guard.in_line(place)),
                    None => place.refuse(grant),
                },
                Next::Ask(since) => return self.ask_for_line(place, since.max(self.started)).await,
                Next::StartPlaceholder(placeholder) => self.start_placeholder(placeholder)?,
                // The wait is over. One try without waiting remains, because only the store can say who holds the lock.
                Next::Wait if !self.can_wait() => {
                    place.step_aside();
                    let since = now();
                    return self.conclude(place, since, Box::pin(self.run_from(since)).await);
                }
                Next::Wait => {
                    let check_in = now() + CHECK_IN;
                    let until = self.wait_until.map_or(check_in, |until| until.min(check_in));
                    let _ = timeout_at(until.into(), place.woken()).await;
                }
            }
        }
    }

    /// Makes a lease of this call's own from a grant that was passed to it. So each call has its own `max_hold`, span
    /// and metrics. Returns `None` if the call was not polled for so long that the grant has run out.
    fn take_over(&self, grant: Grant) -> Option<LockGuard> {
        let Self { manager, key, spec, started, .. } = *self;
        let grant = Grant { arrived: grant.clock.now(), ..grant };
        let lease =
            GrantedLease::new(key.clone(), spec, grant, started, Arc::clone(manager.meter()));
        if lease.was_overdue(grant.arrived) {
            return None;
        }
        manager.meter().passed_on(spec.template);
        Some(LockGuard::new(manager.clone(), Arc::new(lease)))
    }

    /// Asks the store as a plain call does. A grant begins a run.
    async fn ask_for_line(&self, place: Place, since: Instant) -> Result<LockGuard, LockError> {
        // Boxed, because most calls of a rush never get here.
        let asked =
            Box::pin(noting_polls(CHECK_IN, || place.note_asking(), self.run_from(since))).await;
        self.conclude(place, since, asked)
    }

    /// Asks the store, and counts an outage from `since`. The call may have spent a long time in the line before.
    async fn run_from(&self, since: Instant) -> Result<Granted, LockError> {
        patience::note(Event::Restarted(since));
        self.run().await
    }

    /// Starts a request that waits in the store for the whole line, and passes its grant to the first call.
    ///
    /// It runs on the watchdog's thread. The runtime of this call may end or stand still as soon as the call has
    /// returned, and a request that is left there would be handed the lock, and keep it for a ttl.
    fn start_placeholder(&self, placeholder: Place) -> Result<(), LockError> {
        self.manager.start().map_err(|error| self.failed(error))?;
        let (manager, key) = (self.manager.clone(), self.key.clone());
        let spec = Spec { terms: Terms { max_hold: None, ..self.spec.terms }, ..*self.spec };
        // A shutdown has to wait until the placeholder has left the store's queue.
        let in_use = manager.activity().add_request();
        self.manager.watchdog().spawn(Box::pin(async move {
            let _in_use = in_use;
            let (manager, key, spec, started) = (&manager, &key, &spec, now());
            let attempts = Attempts { manager, key, spec, started, wait_until: None, is_duplicate: None };
            let ask = async {
                let asked = tokio::select! {
                    biased;
                    () = placeholder.idle() => return None,
                    asked = attempts.run() => asked,
                };
                Some(attempts.conclude(placeholder, started, asked))
            };
            let Some(asked) = attempts.with_patience(ask).await else { return };
            match asked {
                // This passes the lock on. If it releases the lock instead, the guard logs a failure.
                Ok(guard) => drop(guard.release().await),
                Err(error) => {
                    tracing::debug!(key = %key.logged(), %error, "the hot calls now ask the store themselves");
                }
            }
        }));
        Ok(())
    }

    /// Tells the line what the store has replied to a request that began at `since`.
    fn conclude(
        &self,
        place: Place,
        since: Instant,
        asked: Result<Granted, LockError>,
    ) -> Result<LockGuard, LockError> {
        match asked {
            Ok(granted) => {
                place.begin_run();
                Ok(granted.guard.in_line(place))
            }
            Err(error) => {
                if error.is_unavailable() {
                    place.report_outage(self.patience().outage_start_for_line(since, now()));
                }
                Err(error)
            }
        }
    }
}
