//! One attempt at one run: the two locks, the note, the work, and the record.
//!
//! All instances queue for the job's own key, `sync`, so that no two runs overlap. The holder then takes
//! `sync:<Unix time of the run>` with `once`, whose record makes the instances behind it skip that run. Applications
//! also take these keys with the attribute, and so do older versions, so their form must never change.

use std::fmt::Display;
use std::sync::atomic::Ordering;
use std::time::{SystemTime, UNIX_EPOCH};

use tokio::time::sleep;

use super::note::Note;
use super::plan::RECORD_LEAD;
use super::times::unix_seconds;
use super::{Job, Run};
use crate::clock::{self, wall};
use crate::error::{LockError, LossCause};
use crate::guard::LockGuard;
use crate::request::LockRequest;
use crate::store::StoreError;
use crate::store::patience::Patience;
use crate::store::retry::{self, MAX_OUTAGE};
use crate::tasks::{End, Failure, catch_failure, end_at_mistake, unless_stopping};

/// After how many tries without an outcome a run is given up. A run that kills its process would otherwise take down
/// one instance after another, and each again after its restart.
const MAX_CRASHES: u32 = 5;

/// The locks of a run.
pub(super) struct Locks {
    job: LockGuard,
    run: LockGuard,
}

/// The note of the job, as it was read under the locks.
type StoredNote = Result<Option<Note>, StoreError>;

/// What has become of a run on this instance.
pub(super) enum Outcome {
    /// The work has succeeded. A `loss` of a lock, found afterwards, means that another run may have overlapped it.
    Succeeded { loss: Option<LockError> },
    /// The run has a record.
    FoundDone,
    /// The work has returned an error, has panicked, or has reached `max_hold`.
    Failed(Failure),
    /// A lock was lost, or a shutdown has stopped the work.
    Interrupted(LockError),
    /// The run must not begin.
    Refused(Failure),
    /// The locks could not be had.
    Unavailable(LockError),
}

impl Locks {
    /// Releases the locks of a try that has not succeeded, so a loss no longer matters. A release that the store has
    /// not confirmed goes on in the background.
    pub(super) async fn release(self) {
        let _ = self.run.release().await;
        let _ = self.job.release().await;
    }
}

impl Job {
    /// Finds mistakes now, which a nightly job would otherwise find at night. Returns whether the store has replied.
    pub(super) async fn try_out(&self) -> Result<bool, End> {
        let mut has_replied = true;
        // Both keys, because the user may have a permission for only one of them.
        for trial in [self.limited(self.request_for(UNIX_EPOCH)), self.request_for_job()] {
            match unless_stopping(&self.locks, trial).await? {
                Ok(guard) => drop(guard.release().await),
                Err(LockError::Busy { .. } | LockError::Done { .. }) => {}
                Err(error) => {
                    let (key, error) = (self.key.logged(), end_at_mistake(error)?);
                    tracing::error!(%key, %error, "the job cannot run until this is mended");
                    has_replied = false;
                }
            }
        }
        Ok(has_replied)
    }

    /// Takes the locks of a run and reads the note, or fails with [`LockError::Done`].
    ///
    /// A try without an outcome may have succeeded during an outage, and its record may still be on its way. Only a
    /// grant shows that the store accepts writes again, so the record gets its lead from then on. The locks are released
    /// meanwhile, or the lead would use up their `max_hold`.
    pub(super) async fn acquire(&self, due: SystemTime) -> Result<(Locks, StoredNote), LockError> {
        let mut crashes_with_lead = 0;
        loop {
            let locks = self.take_locks(due).await?;
            let stored = locks.job.run(self.persist(|| Note::read(&self.locks, &self.key))).await?;
            match stored {
                Ok(Some(note)) if note.is_of(due) && note.crashes > crashes_with_lead => {
                    crashes_with_lead = note.crashes;
                }
                _ => return Ok((locks, stored)),
            }
            locks.release().await;
            sleep(RECORD_LEAD).await;
        }
    }

    async fn take_locks(&self, due: SystemTime) -> Result<Locks, LockError> {
        let job = self.request_for_job().wait_forever().await?;
        // This request has to wait too: the two locks of a dead holder may expire at different times.
        match job.run(self.request_for(due).wait_forever().into_future()).await? {
            Ok(run) => Ok(Locks { job, run }),
            // Awaited, because the instances behind this one are waiting, and this is how most attempts end.
            Err(done) if done.is_done() => {
                let _ = job.release().await;
                Err(done)
            }
            Err(error) => Err(error),
        }
    }

    /// Notes that the run has begun, runs the work under both locks, and releases them.
    pub(super) async fn run<E: Display>(
        &self,
        (due, next): (SystemTime, Option<SystemTime>),
        (locks, stored): (Locks, StoredNote),
        work: &mut impl AsyncFnMut(Run) -> Result<(), E>,
    ) -> Result<Outcome, End> {
        let Locks { job, run } = &locks;
        let counted = job.run(self.count_try(stored, due, next));
        let note = match unless_stopping(&self.locks, counted).await? {
            Ok(Ok(note)) => note,
            Ok(Err(failure)) => {
                locks.release().await;
                return Ok(Outcome::Refused(failure));
            }
            Err(lost) => return Ok(Outcome::Unavailable(lost)),
        };
        let mut has_succeeded = false;
        let body = async {
            catch_failure(async { work(Run { due, lease: job.lease() }).await }).await?;
            // In the poll in which the work has ended, so that neither a loss nor a drop can come between the two.
            run.mark_done();
            has_succeeded = true;
            Ok(())
        };
        let ended = job.run(run.run(body)).await.and_then(|under_run_lock| under_run_lock);
        let outcome = match ended {
            Ok(Err(failure)) => Outcome::Failed(failure),
            Err(lost) if !has_succeeded => match lost {
                LockError::Lost { cause: LossCause::MaxHold, .. } => Outcome::Failed(lost.into()),
                _ => Outcome::Interrupted(lost),
            },
            _ => return Ok(Outcome::Succeeded { loss: self.finish(locks, note).await }),
        };
        // This try has not crashed. But if the store no longer keeps the lock, the note belongs to the next holder.
        let is_kept = matches!(
            outcome,
            Outcome::Failed(_)
                | Outcome::Interrupted(LockError::Lost { cause: LossCause::ShutDown, .. })
        );
        if let Some(note) = note.filter(|_| is_kept)
            && let Err(error) = note.write(&self.locks, &self.key, self.once).await
        {
            tracing::warn!(key = %self.key.logged(), %error, "the failed try of the run will count as a crash");
        }
        locks.release().await;
        Ok(outcome)
    }

    /// Records a success, notes that nothing is owed before the next time, and releases the locks. Returns the error of
    /// a lock that was lost.
    async fn finish(&self, locks: Locks, note: Option<Note>) -> Option<LockError> {
        let Locks { job, run } = locks;
        let recorded = run.release().await;
        // Until the record is written, the try has to count as a crash, so that a repetition gives the record its lead.
        if let Some(note) = note.filter(|_| recorded.is_ok() && !job.is_lost()) {
            // A time that has passed during the run is skipped, and is not owed.
            let next = note.next.filter(|next| *next > wall::now());
            let note = Note { next, owed: next, ..note };
            if let Err(error) = note.write(&self.locks, &self.key, self.once).await {
                tracing::warn!(key = %self.key.logged(), %error, "the job cannot note its success, and may seem overdue");
            }
        }
        [recorded, job.release().await].into_iter().filter_map(Result::err).find(LockError::is_lost)
    }

    /// Notes in the store that a try begins. Returns the note that takes the try back, or `None` if it is not noted.
    async fn count_try(
        &self,
        stored: StoredNote,
        due: SystemTime,
        next: Option<SystemTime>,
    ) -> Result<Option<Note>, Failure> {
        let stored = match stored {
            Ok(stored) => stored,
            Err(error) => return Ok(self.do_without_note(&error)),
        };
        let (crashes, next) = match stored {
            // A run that is made up by hand knows no next time, and must not erase the one that is stored.
            Some(note) if note.is_of(due) => (note.crashes, next.or(note.next)),
            // An old run is made up, and the note has to stay with the current one. A note of a time that has not come
            // is from a wrong clock, and would stand in the way of all runs until then.
            Some(note) if due < note.due && note.due <= wall::now() => return Ok(None),
            _ => (0, next),
        };
        if crashes >= MAX_CRASHES {
            return Err(Failure::GivenUp);
        }
        if crashes > 0 {
            let (key, due) = (self.key.logged(), unix_seconds(due));
            tracing::warn!(%key, due, crashes, "repeating a run whose instance has crashed or lost its lock");
        }
        let owed = stored.and_then(|note| note.owed).map_or(due, |owed| owed.min(due));
        let counted = Note { due, next, owed: Some(owed), crashes: crashes + 1 };
        match self.persist(|| counted.write(&self.locks, &self.key, self.once)).await {
            Ok(()) => Ok(Some(Note { crashes, ..counted })),
            Err(error) => Ok(self.do_without_note(&error)),
        }
    }

    /// Logs that the run goes ahead without a note: that is better than no run. A missing permission is logged once.
    fn do_without_note(&self, error: &StoreError) -> Option<Note> {
        if !error.is_refused() || !self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                key = %self.key.logged(), %error,
                "the job cannot note that a run has begun, so a run that is interrupted may not be repeated"
            );
        }
        None
    }

    /// Repeats a request through a short outage, for as long as a request for a lock would be.
    async fn persist<T, F>(&self, request: impl Fn() -> F) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        let max_outage = self.locks.timeout() * MAX_OUTAGE;
        let until = clock::now() + max_outage;
        loop {
            match Patience::new(Some(until), max_outage).scope(request()).await {
                Err(error) if !error.is_refused() && clock::now() < until => retry::delay().await,
                result => return result,
            }
        }
    }

    /// Returns the key of a run, without the prefix of the manager.
    pub(super) fn key_of(&self, due: SystemTime) -> String {
        format!("{}:{}", self.key, unix_seconds(due))
    }

    fn request_for_job(&self) -> LockRequest {
        let template = self.template.unwrap_or("<job>");
        self.limited(self.locks.lock(&self.key).ttl(self.ttl).template(template)).fenced()
    }

    fn request_for(&self, due: SystemTime) -> LockRequest {
        self.locks.lock(self.key_of(due)).ttl(self.ttl).once(self.once).template("<job>:<due>")
    }

    fn limited(&self, request: LockRequest) -> LockRequest {
        match self.max_hold {
            Some(limit) => request.max_hold(limit),
            None => request,
        }
    }
}
