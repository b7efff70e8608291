//! [`Runner`]: the loop of a job. It carries out the steps of the [`Plan`], and reports what has happened.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::future::pending;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use tokio::time::timeout;

use super::attempt::Outcome;
use super::note::Note;
use super::plan::{Ending, Plan, Step};
use super::times::{Times, unix_seconds};
use super::{Job, Run};
use crate::clock::wall::{self, MAX_STEP, WallClock};
use crate::error::{self, LockError};
use crate::key::Key;
use crate::meter::{JobMeter, RunOutcome};
use crate::sync::lock;
use crate::tasks::{BACKOFF, End, Failure, end_at_mistake, panic_message, unless_stopping};

pub(super) struct Runner<'a, I> {
    job: &'a Job,
    clock: WallClock,
    times: Times<I>,
    plan: Plan,
    meter: JobMeter,
    /// `None` if all times had passed at the start, as when a run is made up by hand. That may happen beside the job
    /// itself, whose gauges it must not overwrite.
    schedule: Option<Registration>,
}

impl<'a, I: Iterator<Item = SystemTime>> Runner<'a, I> {
    /// Runs the job until its times end.
    pub(super) async fn follow<E: Display>(
        job: &'a Job,
        times: Times<I>,
        mut work: impl AsyncFnMut(Run) -> Result<(), E>,
    ) -> Result<(), End> {
        let mut runner = Self::start(job, times).await?;
        loop {
            runner.export();
            match runner.plan.step(BACKOFF.jittered(0)) {
                Step::Attempt { due, after } if runner.pause(after).await? => {
                    runner.attempt(due, &mut work).await?;
                }
                Step::Look { after } if runner.pause(after).await? => {
                    unless_stopping(&job.locks, runner.look()).await?;
                }
                Step::Attempt { .. } | Step::Look { .. } => {}
                Step::Sleep => unless_stopping(&job.locks, runner.await_next_time()).await?,
                Step::End => {
                    runner.resume_panic();
                    return Ok(());
                }
            }
        }
    }

    async fn start(job: &'a Job, mut times: Times<I>) -> Result<Self, End> {
        // Read before the trial, so that a time that passes during it gets its run.
        let clock = WallClock::new();
        let now = clock.steady();
        let latest = unless_stopping(&job.locks, times.take(now, now)).await?.pop();
        let plan = Plan::new(job.catch_up, job.once / 2, latest, times.upcoming());
        let key = job.locks.prefixed(job.key.clone());
        let meter = job.locks.meter().job(job.template, &key);
        let schedule = times.upcoming().map(|_| Registration::new(job.locks.id(), &key));
        let mut runner = Self { job, clock, times, plan, meter, schedule };
        match job.try_out().await {
            Ok(true) => {}
            Ok(false) => {
                let missed = runner.plan.note_outage(now);
                runner.report_missed(missed);
            }
            Err(end) => {
                // A job that ends with a mistake has to become overdue.
                if matches!(end, End::Mistake(_)) && runner.schedule.is_some() {
                    runner.meter.set_overdue_at(runner.plan.overdue_at());
                }
                return Err(end);
            }
        }
        Ok(runner)
    }

    /// Passes on a panic of the iterator, which has ended the times. That waits until now, or it would cut a run off.
    fn resume_panic(&mut self) {
        let Some(panic) = self.times.take_panic() else { return };
        let (key, message) = (self.job.key.logged(), panic_message(&*panic));
        tracing::error!(%key, panic = message, "the job has ended, because its times have panicked");
        self.meter.set_overdue_at(Some(self.clock.last()));
        resume_unwind(panic);
    }

    /// Waits for `delay`. Returns `false` if a scheduled time has come first, and has changed the plan.
    async fn pause(&mut self, delay: Duration) -> Result<bool, End> {
        let locks = &self.job.locks;
        if delay.is_zero() {
            return Ok(!unless_stopping(locks, self.follow_clock()).await?);
        }
        Ok(unless_stopping(locks, timeout(delay, self.await_next_time())).await?.is_err())
    }

    /// Queues for a run, and does it unless it is done by then.
    async fn attempt<E: Display>(
        &mut self,
        due: SystemTime,
        work: &mut impl AsyncFnMut(Run) -> Result<(), E>,
    ) -> Result<(), End> {
        let job = self.job;
        let next = self.plan.upcoming();
        self.plan.begin_attempt(due);
        let outcome = match unless_stopping(&job.locks, self.meanwhile(job.acquire(due))).await? {
            Ok((locks, note)) => {
                // The wait may have been long, or the machine may have been suspended.
                let now = unless_stopping(&job.locks, self.clock.now()).await?;
                if self.plan.is_too_late(due, now) {
                    locks.release().await;
                    Outcome::Refused(Failure::TooLate)
                } else {
                    self.meanwhile(job.run((due, next), (locks, note), work)).await?
                }
            }
            Err(LockError::Done { .. }) => Outcome::FoundDone,
            Err(error) => Outcome::Unavailable(end_at_mistake(error)?),
        };
        let ending = self.conclude(due, outcome);
        // Work that blocks its thread has kept `meanwhile` from seeing the times that have passed.
        let followed = unless_stopping(&job.locks, self.follow_clock()).await;
        let missed = self.plan.end_attempt(ending);
        self.report_missed(missed);
        self.export();
        followed.map(drop)
    }

    /// Counts and reports the outcome of an attempt.
    fn conclude(&self, due: SystemTime, outcome: Outcome) -> Ending {
        let (ending, counted, failure) = match outcome {
            Outcome::Succeeded { loss } => {
                (Ending::Done, Some(RunOutcome::Succeeded), loss.map(Failure::Lock))
            }
            Outcome::FoundDone => (Ending::Done, None, None),
            Outcome::Failed(failure) => (Ending::Failed, Some(RunOutcome::Failed), Some(failure)),
            Outcome::Interrupted(lost) => {
                (Ending::Interrupted, Some(RunOutcome::Interrupted), Some(lost.into()))
            }
            Outcome::Refused(failure) => (Ending::Failed, Some(RunOutcome::Missed), Some(failure)),
            // Not counted yet, because the run may still happen.
            Outcome::Unavailable(error) => (Ending::NotBegun, None, Some(error.into())),
        };
        if let Some(outcome) = counted {
            self.meter.count(outcome);
        }
        if ending == Ending::Done {
            self.export_success(due);
        }
        if let Some(failure) = failure {
            self.report(due, &failure);
        }
        ending
    }

    /// Reads what the store has about the current run.
    async fn look(&mut self) {
        let now = self.clock.now().await;
        let missed = self.read_store(now).await.unwrap_or_else(|error| {
            if !self.plan.is_in_outage() {
                tracing::warn!(key = %self.job.key.logged(), %error, "the job waits for the store");
            }
            self.plan.note_outage(now)
        });
        self.report_missed(missed);
    }

    async fn read_store(&mut self, now: SystemTime) -> Result<Option<SystemTime>, LockError> {
        let Job { locks, key, .. } = self.job;
        let note = match Note::read(locks, key).await {
            Ok(note) => note,
            // The user may lack the permission for values. The first run logs that.
            Err(error) if error.is_refused() => None,
            Err(error) => {
                return Err(locks.unavailable(Some(key.clone()), error::Step::Record, error));
            }
        };
        let mut is_done = false;
        if let Some(due) = self.plan.see_note(note, now)
            && locks.record(self.job.key_of(due)).await?.is_some()
        {
            is_done = true;
            self.export_success(due);
        }
        Ok(self.plan.end_look(note, is_done, now))
    }

    /// Awaits a step of an attempt, and reports the times that pass meanwhile.
    async fn meanwhile<T>(&mut self, step: impl Future<Output = T>) -> T {
        let follow = async {
            loop {
                self.export();
                self.await_next_time().await;
            }
        };
        tokio::select! {
            biased;
            output = step => output,
            never = follow => never,
        }
    }

    /// Waits until the clock has changed the plan.
    async fn await_next_time(&mut self) {
        while !self.follow_clock().await {
            let Some(upcoming) = self.times.upcoming() else { return pending().await };
            wall::sleep_at_most(upcoming.duration_since(self.clock.last()).unwrap_or_default())
                .await;
        }
    }

    /// Passes the times that have come to the plan. Returns whether that has changed it.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    async fn follow_clock(&mut self) -> bool {
        let now = self.clock.now().await;
        let steady = self.clock.steady();
        let upcoming = self.times.upcoming();
        // A clock that was ahead has returned. Only times that it had jumped over come again, and not those that this
        // process has lived through: their records may have expired.
        if self.plan.due().is_some_and(|due| due > now + MAX_STEP) {
            self.times.rewind(now.max(steady));
        }
        if self.times.upcoming() != upcoming {
            self.plan.rewind(self.times.upcoming());
            return true;
        }
        let passed = self.times.take(now, steady).await;
        for due in &passed {
            let missed = self.plan.arrive(*due, self.times.upcoming());
            self.report_missed(missed);
        }
        !passed.is_empty()
    }

    fn export(&self) {
        if self.schedule.is_some() && self.plan.is_informed() {
            self.meter.set_overdue_at(self.plan.overdue_at());
        }
    }

    fn export_success(&self, due: SystemTime) {
        if self.schedule.is_some() {
            self.meter.set_last_success(due);
        }
    }

    fn report_missed(&self, due: Option<SystemTime>) {
        if let Some(due) = due {
            self.meter.count(RunOutcome::Missed);
            self.report(due, &Failure::Missed);
        }
    }

    fn report(&self, due: SystemTime, error: &Failure) {
        let (key, template) = (self.job.key.logged(), self.job.template.unwrap_or("<job>"));
        tracing::warn!(%key, template, due = unix_seconds(due), %error, "the job has failed on this instance");
        if catch_unwind(AssertUnwindSafe(|| (self.job.on_failure)(due, error))).is_err() {
            tracing::error!(%key, template, "the job's `on_failure` has panicked");
        }
    }
}

/// Counts a job under its manager and its key until it is dropped, to notice a second job with the same key.
struct Registration((usize, Key));

static JOBS: Mutex<BTreeMap<(usize, Key), usize>> = Mutex::new(BTreeMap::new());

impl Registration {
    fn new(manager: usize, key: &Key) -> Self {
        let registration = Self((manager, key.clone()));
        let count =
            *lock(&JOBS).entry((manager, key.clone())).and_modify(|count| *count += 1).or_insert(1);
        // Only a warning, because a test may let two jobs of one manager stand for two instances.
        if count > 1 {
            tracing::warn!(key = %key.logged(), "two jobs have the same key, so each run goes to only one of them");
        }
        registration
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut jobs = lock(&JOBS);
        if let Some(count @ 2..) = jobs.remove(&self.0) {
            jobs.insert(self.0.clone(), count - 1);
        }
    }
}
