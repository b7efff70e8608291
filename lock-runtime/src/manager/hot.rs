//! `hot`: the calls of one manager for one key line up in the process, and share the grants of the store.
//!
//! A hand-over in the store costs a round trip or more, during which no body runs. In a rush on one key, most waiters
//! are in the same few processes. So a process that gets the lock serves the calls that were already waiting in it, and
//! only then releases the lock. The store sees one ordinary holder, which is why these calls exclude all others, on
//! every store.
//!
//! | part | job |
//! | --- | --- |
//! | [`line`](mod@line) | decides which call acts next; start reading there |
//! | this file | keeps a line for each key, wakes its calls, and releases a grant that no call takes |
//! | `request/attempts/hot.rs` | waits in the line, takes the lock from it or from the store, and runs the placeholder |
//! | `guard/release.rs` | passes the lock on, instead of releasing it |

pub(crate) mod line;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use contract::internal::{lock, now};
use contract::{Key, Release, Standing};
use tokio::sync::Notify;

use self::line::{Line, Step, Ticket};
use super::LockManager;
use crate::lease::granted::Grant;
use crate::lease::release::ReleaseJob;
use crate::lease::spec::Spec;

/// The line of each key for which a manager has `hot` calls.
#[derive(Debug, Default)]
pub(crate) struct HotLines(Mutex<HashMap<Key, KeyLine>>);

#[derive(Debug, Default)]
struct KeyLine {
    line: Line<Passed>,
    /// Wakes each call that has a [`Place`]. Sorted, so that an outage sends them to the store in order of arrival.
    wakers: BTreeMap<Ticket, Arc<Notify>>,
    /// The last time that a call has found the store unavailable.
    outage: Option<Outage>,
}

/// A grant on its way from one call to the next. No guard owns it, so it is not renewed meanwhile.
#[derive(Debug, Clone, Copy)]
struct Passed {
    grant: Grant,
    ttl: Duration,
}

#[derive(Debug, Clone, Copy)]
struct Outage {
    began: Instant,
    /// The calls with earlier tickets were in the line when the outage was found.
    end: Ticket,
}

/// What a call does next.
pub(crate) enum Next {
    Wait,
    /// Ask the store. If that fails, the outage counts from this instant.
    Ask(Instant),
    /// Start a placeholder that has this place, and go on waiting.
    StartPlaceholder(Place),
    Take(Grant),
}

/// The place of a call in its line, from its request to the end of its hold. Dropping it makes room for the next call.
#[derive(Debug)]
pub(crate) struct Place {
    manager: LockManager,
    key: Key,
    ticket: Ticket,
    ttl: Duration,
    template: Option<&'static str>,
    waker: Arc<Notify>,
}

impl Place {
    pub(crate) fn join(manager: &LockManager, key: &Key, spec: &Spec) -> Self {
        let waker = Arc::new(Notify::new());
        let mut lines = lock(&manager.0.hot_lines.0);
        let KeyLine { line, wakers, .. } = lines.entry(key.clone()).or_default();
        let ticket = line.draw_ticket();
        wakers.insert(ticket, Arc::clone(&waker));
        let Spec { template, terms, .. } = *spec;
        Self { manager: manager.clone(), key: key.clone(), ticket, ttl: terms.ttl, template, waker }
    }

    /// Returns what the call does next. A waiting call has to ask this regularly, or it is skipped.
    pub(crate) fn check_in(&self) -> Next {
        loop {
            let (step, outage) = self.change(|it, now| {
                let step = it.line.check_in(self.ticket, self.ttl, now);
                let outage = it.outage.filter(|outage| self.ticket < outage.end);
                // Under the same mutex, or the holder could pass the lock to a call that is on its way to the store.
                if outage.is_some() && matches!(step, Step::Wait) {
                    it.line.note_asking(self.ticket, self.ttl, now);
                }
                (step, outage)
            });
            match (step, outage) {
                (Step::Take(passed), _) => return Next::Take(passed.grant),
                (Step::Release(passed), _) => self.release(passed),
                (Step::StartPlaceholder(ticket), _) => {
                    return Next::StartPlaceholder(self.of_placeholder(ticket));
                }
                (_, Some(outage)) => return Next::Ask(outage.began),
                (Step::Ask, None) => return Next::Ask(now()),
                (Step::Wait, None) => return Next::Wait,
            }
        }
    }

    fn of_placeholder(&self, ticket: Ticket) -> Self {
        let waker = Arc::new(Notify::new());
        self.change(|it, _| it.wakers.insert(ticket, Arc::clone(&waker)));
        Self { manager: self.manager.clone(), key: self.key.clone(), ticket, waker, ..*self }
    }

    /// Waits until no call is left for this placeholder to serve.
    pub(crate) async fn idle(&self) {
        while self.change(|it, _| it.line.idle_placeholder()) != Some(self.ticket) {
            self.woken().await;
        }
    }

    /// Leaves the line for a last try at the store. In the line, the call would end each run that reaches it, because a
    /// call that asks cannot be passed the lock.
    pub(crate) fn step_aside(&self) {
        if let Some(passed) = self.change(|it, _| it.line.leave(self.ticket)) {
            self.release(passed);
        }
    }

    /// Waits until the call may have something to do.
    pub(crate) async fn woken(&self) {
        self.waker.notified().await;
    }

    /// Records that the call is polled while it asks the store.
    pub(crate) fn note_asking(&self) {
        self.change(|it, now| it.line.note_asking(self.ticket, self.ttl, now));
    }

    /// Sends all calls of the line to the store, each by itself. In the line, they would sit out the same outage one
    /// after another.
    pub(crate) fn report_outage(&self, began: Instant) {
        let wakers: Vec<_> = self.change(|it, _| {
            // This call was itself sent to the store by a reported outage, so it does not report that outage again.
            // Otherwise, each failing call would wake all the others.
            if it.outage.is_some_and(|outage| self.ticket < outage.end) {
                return Vec::new();
            }
            it.outage = Some(Outage { began, end: it.line.draw_ticket() });
            it.wakers.values().cloned().collect()
        });
        for waker in wakers {
            waker.notify_one();
        }
    }

    /// Records that the store has granted the lock to this call.
    pub(crate) fn begin_run(&self) {
        if let Some(earlier) = self.change(|it, now| it.line.begin_run(self.ticket, self.ttl, now))
        {
            self.release(earlier);
        }
    }

    /// Passes the lock to the next call of the run, if there is one.
    pub(crate) fn pass_on(&self, grant: Grant) -> bool {
        let passed = Passed { grant, ttl: self.ttl };
        self.change(|it, now| it.line.pass_on(self.ticket, passed, now))
    }

    /// Releases a grant that was passed to this call, and that it cannot use.
    pub(crate) fn refuse(&self, grant: Grant) {
        self.release(Passed { grant, ttl: self.ttl });
        self.change(|it, _| it.line.leave(self.ticket));
    }

    /// Changes the line, and wakes the call or the placeholder that has something to do afterwards.
    fn change<T>(&self, change: impl FnOnce(&mut KeyLine, Instant) -> T) -> T {
        let mut lines = lock(&self.manager.0.hot_lines.0);
        let key_line = lines.entry(self.key.clone()).or_default();
        let now = now();
        let result = change(key_line, now);
        let next = [key_line.line.next_to_wake(now), key_line.line.idle_placeholder()];
        let wakers = next.map(|next| key_line.wakers.get(&next?).cloned());
        // Otherwise, the map would grow with every key that was ever hot.
        if key_line.wakers.is_empty() {
            lines.remove(&self.key);
        }
        // Waking a task runs the application's code, so the mutex is unlocked first.
        drop(lines);
        for waker in wakers.into_iter().flatten() {
            waker.notify_one();
        }
        result
    }

    fn release(&self, Passed { grant, ttl }: Passed) {
        let standing = if grant.contended { Standing::Contended } else { Standing::Uncontended };
        let release = Release::new(self.key.clone(), grant.token, standing);
        self.manager.watchdog().release(ReleaseJob::new(release, self.template, ttl));
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        // A forked child has a copy of the line, but the lock belongs to the parent.
        if self.manager.is_inherited() {
            return;
        }
        let passed = self.change(|it, _| {
            it.wakers.remove(&self.ticket);
            it.line.leave(self.ticket)
        });
        if let Some(passed) = passed {
            self.release(passed);
        }
    }
}
