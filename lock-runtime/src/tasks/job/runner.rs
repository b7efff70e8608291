//! [`Runner`]: the loop of a job. It carries out the steps of the [`Plan`], and reports what has happened.

use std::fmt::Display;
use std::future::pending;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::pin;
use std::time::{Duration, SystemTime};

use contract::internal::KeyExt as _;
use tokio::time::timeout;

use super::attempt::Try;
use super::note::Note;
use super::plan::{Attempt, Plan, PlanStep, Skipped};
use super::rules::{Ending, Skip, Verdict};
use super::times::{Times, unix_seconds};
use super::{Job, Run};
use crate::error::{self, LockError};
use crate::manager::jobs::Registration;
use crate::meter::{JobMeter, RunOutcome};
use crate::tasks::{BACKOFF, End, Failure, end_at_mistake, panic_message, unless_stopping};
use crate::wall_clock::{self, MAX_STEP, WallClock};

pub(super) struct Runner<'a, I: Iterator<Item = SystemTime>> {
    job: &'a Job,
    clock: WallClock,
    times: Times<I>,
    plan: Plan,
    meter: JobMeter,
    /// `None` if all times had passed at the start, as when a run is made up by hand. That may happen beside the job
    /// itself, whose gauges it must not overwrite.
    schedule: Option<Registration<'a>>,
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
                PlanStep::Attempt(attempt) if runner.pause(Duration::ZERO).await? => {
                    runner.attempt(attempt, &mut work).await?;
                }
                PlanStep::Look { after } if runner.pause(after).await? => {
                    unless_stopping(&job.locks, runner.look()).await?;
                }
                PlanStep::Attempt(_) | PlanStep::Look { .. } => {}
                PlanStep::Sleep => unless_stopping(&job.locks, runner.await_next_time()).await?,
                PlanStep::End => {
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
        let plan = Plan::new(
            job.catch_up,
            job.once / 2,
            job.repeats_failed_runs,
            latest,
            times.upcoming(),
        );
        let key = job.locks.prefixed(job.key.clone());
        let mut schedule = None;
        if times.upcoming().is_some() {
            let registered = unless_stopping(&job.locks, job.locks.jobs().register(&key)).await?;
            let reason = "another job of this manager has the same key; give each job its own";
            schedule = Some(registered.ok_or_else(|| job.invalid(reason.into()))?);
        }
        let meter = job.locks.meter().job(job.template, &key);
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
        attempt: Attempt,
        work: &mut impl AsyncFnMut(Run) -> Result<(), E>,
    ) -> Result<(), End> {
        let (locks, due) = (&self.job.locks, attempt.run.due);
        self.plan.begin_attempt(due);
        let ending = match unless_stopping(locks, self.queue(attempt)).await? {
            Ok(begun) => {
                self.plan.see_beginning(due);
                self.meanwhile(begun.run(due, work)).await
            }
            Err(Ending::Unavailable(error)) => Ending::Unavailable(end_at_mistake(error)?),
            Err(ending) => ending,
        };
        // Work that blocks its thread has kept `meanwhile` from seeing the times that have passed.
        let followed = unless_stopping(locks, self.follow_clock()).await;
        let missed = self.plan.end_attempt(&ending);
        self.conclude(due, ending);
        self.report_missed(missed);
        self.export();
        followed.map(drop)
    }

    /// Waits until the work of a run may begin.
    async fn queue(&mut self, attempt: Attempt) -> Result<Try<'a>, Ending> {
        let (job, due) = (self.job, attempt.run.due);
        let mut granted = pin!(job.request_for_job().wait_forever().into_future());
        let job_lock = tokio::select! {
            biased;
            job_lock = self.meanwhile(&mut granted) => job_lock,
            // A queued instance has to learn now that the run has begun: in an outage or at a shutdown, it can no
            // longer read the note.
            () = job.await_beginning(due) => {
                self.plan.see_beginning(due);
                self.meanwhile(granted).await
            }
        }?;
        // No other instance can begin the run now, so further polls of the note would only slow down a burst of jobs.
        let locks = self.meanwhile(job.add_run_lock(job_lock, due)).await?;
        // The wait may have been long, or the machine may have been suspended.
        let now = self.clock.now().await;
        self.meanwhile(job.begin(locks, attempt, now, self.clock.believed())).await
    }

    /// Counts and reports how an attempt has ended.
    fn conclude(&mut self, due: SystemTime, ending: Ending) {
        match ending {
            Ending::Succeeded { loss } => {
                let (key, template) = (self.job.key.logged(), self.job.lock_template());
                tracing::info!(%key, template, due = unix_seconds(due), "the run has succeeded");
                self.meter.count(RunOutcome::Succeeded);
                self.export_success(due);
                if let Some(lost) = loss {
                    self.report(due, &lost.into());
                }
            }
            Ending::FoundDone => self.export_success(due),
            Ending::FoundFailed => {}
            Ending::Failed(failure) => {
                self.meter.count(RunOutcome::Failed);
                self.report(due, &failure);
            }
            Ending::Interrupted(lost) => {
                self.meter.count(RunOutcome::Interrupted);
                self.report_once(due, &lost.into());
            }
            Ending::Refused(Skip::GivenUp) => {
                self.meter.count(RunOutcome::Missed);
                self.report_skip(due, Skip::GivenUp);
            }
            Ending::Refused(cause) => self.report_missed(Some((due, cause))),
            // Not counted yet, because the run may still happen.
            Ending::Unavailable(error) => self.report_once(due, &error.into()),
        }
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

    async fn read_store(&mut self, now: SystemTime) -> Result<Option<Skipped>, LockError> {
        let Job { locks, key, .. } = self.job;
        let failed = |error| locks.unavailable(Some(key.clone()), error::Step::Record, error);
        let note = Note::read(locks, key).await.map_err(failed)?;
        let due = self.plan.see_note(note, now);
        let has_record = match due {
            Some(due) => locks.record(self.job.key_of(due)).await?.is_some(),
            None => false,
        };
        match self.plan.end_look(note, has_record, now).zip(due) {
            Some((Verdict::Done, due)) => self.export_success(due),
            Some((Verdict::Refuse(cause), _)) => return Ok(self.plan.take_report(cause)),
            _ => {}
        }
        Ok(None)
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
            wall_clock::sleep_at_most(
                upcoming.duration_since(self.clock.last()).unwrap_or_default(),
            )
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
        // process has lived through: their records may have expired. After a rewind, the plan has no current run to
        // compare with. The clock may still go back further, so `None` rewinds too.
        if self.plan.due().is_none_or(|due| due > now + MAX_STEP) {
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

    fn report_missed(&mut self, skipped: Option<Skipped>) {
        let Some((due, cause)) = skipped else { return };
        self.meter.count(RunOutcome::Missed);
        if self.plan.note_report(due) {
            self.report_skip(due, cause);
        }
    }

    fn report_skip(&self, due: SystemTime, cause: Skip) {
        let (key, template) = (self.job.key.logged(), self.job.lock_template());
        tracing::warn!(%key, template, due = unix_seconds(due), %cause, "the job has skipped a run on this instance");
        self.call_on_failure(due, &cause.into());
    }

    /// Reports a run unless it has been reported. An outage would otherwise raise an alarm at each retry.
    fn report_once(&mut self, due: SystemTime, error: &Failure) {
        if self.plan.note_report(due) {
            self.report(due, error);
        }
    }

    /// Reports a run even if it was reported before, so that an earlier outage does not hide how the work has ended.
    fn report(&self, due: SystemTime, error: &Failure) {
        let (key, template) = (self.job.key.logged(), self.job.lock_template());
        tracing::warn!(%key, template, due = unix_seconds(due), %error, "the job has failed on this instance");
        self.call_on_failure(due, error);
    }

    fn call_on_failure(&self, due: SystemTime, failure: &Failure) {
        // A test must not see a report that a process which was killed could not have made.
        if !self.job.locks.store().internals().has_crashed()
            && catch_unwind(AssertUnwindSafe(|| (self.job.on_failure)(due, failure))).is_err()
        {
            let (key, template) = (self.job.key.logged(), self.job.lock_template());
            tracing::error!(%key, template, "the job's `on_failure` has panicked");
        }
    }
}

/// Reports a run that the instance still waits for, whether a shutdown has ended the job or the program has dropped it.
impl<I: Iterator<Item = SystemTime>> Drop for Runner<'_, I> {
    fn drop(&mut self) {
        for due in self.plan.waiting() {
            self.report_missed(Some((due, Skip::Stopped)));
        }
    }
}
