//! Work in the background that every instance starts, and only one carries out: a scheduled [`Job`], and a
//! [leader](crate::LockManager::lead).
//!
//! ```
//! use std::time::Duration;
//! use lock_runtime::tasks::{Run, Term};
//! use lock_runtime::LockManager;
//!
//! async fn sync_stock(run: Run) -> std::io::Result<()> {
//!     println!("the run of {:?}", run.due());
//!     Ok(())
//! }
//!
//! async fn process_queue(term: Term) -> std::io::Result<()> {
//!     term.stopping().await; // works until a shutdown begins
//!     Ok(())
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() {
//! # let locks = LockManager::in_memory();
//! tokio::spawn(locks.job("sync").every(Duration::from_secs(60), sync_stock));
//! tokio::spawn(locks.lead("leader", process_queue));
//! # }
//! ```
//!
//! Both are loops around ordinary locks, so they exclude locked functions with the same keys. They outlast failures of
//! the work, lost locks and outages, and return `Ok` when a shutdown begins. They log and return an error only for a
//! mistake in the program, such as an invalid option.
//!
//! A locked function inside the work uses the manager of the job or leader if it finds no other.

mod job;
mod leader;

use std::any::Any;
use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::time::Duration;

use contract::Key;
use contract::internal::{Backoff, KeyExt as _, panic_text, runtime_with_timers};
use futures_util::FutureExt as _;

pub use self::job::{Job, Run};
pub use self::leader::{Lead, Term};
use crate::error::{LockError, LossCause};
use crate::manager::LockManager;

/// The delay after a failure. It does not grow, because the work stands still until an instance tries again.
const BACKOFF: Backoff = Backoff::constant(Duration::from_secs(1));

/// Why a run of a job has failed on this instance, or has not begun.
///
/// ```
/// # use std::time::{Duration, SystemTime};
/// # use lock_runtime::{LockError, LockManager};
/// use lock_runtime::tasks::Failure;
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), LockError> {
/// # let locks = LockManager::in_memory();
/// # let soon = SystemTime::now() + Duration::from_secs(60);
/// let (alert, alerts) = std::sync::mpsc::channel();
/// let job = locks.job("sync").on_failure(move |_, failure| {
///     let _ = alert.send(match failure {
///         Failure::Work(message) => format!("ask the supplier: {message}"),
///         Failure::Panic(message) => format!("fix the bug: {message}"),
///         other => format!("check the locks: {other}"),
///     });
/// });
/// job.at([soon], async |_| Err("status 502")).await?;
/// assert_eq!(alerts.try_recv().unwrap(), "ask the supplier: status 502");
/// # Ok(())
/// # }
/// ```
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Failure {
    /// The work has returned an error with this message.
    #[error("{0}")]
    Work(String),
    /// The work has panicked with this message.
    #[error("the work has panicked: {0}")]
    Panic(String),
    /// The store could not be used, or the work was stopped with [`LockError::Lost`].
    #[error(transparent)]
    Lock(#[from] LockError),
    /// The run was not begun, because more than half of the job's [`once`](Job::once) has passed since its time.
    #[error("the run is too late: it may have been done, and its record may have expired")]
    TooLate,
    /// This instance has skipped the run, as when an earlier one was still going on, or the store was down. The warning in
    /// the log names the cause.
    #[error("the run was skipped")]
    Missed,
    /// The run was not begun, because five of its tries have ended with a crash or a lost lock. It may be what kills
    /// their processes.
    #[error("the run is given up, because its tries keep ending with a crash or a lost lock")]
    GivenUp,
}

/// Why a loop ends before its work does.
enum End {
    ShutDown,
    Mistake(LockError),
}

/// Awaits a step that comes before the work, unless a shutdown begins.
///
/// It is not enough that a closed manager refuses locks. During a shutdown, the manager stays open until the handlers
/// inside `RunToEnd` have finished. Work could still begin in that time, and would then be cut off.
async fn unless_stopping<F: IntoFuture>(locks: &LockManager, step: F) -> Result<F::Output, End> {
    let output = tokio::select! {
        biased;
        () = locks.stopping() => return Err(End::ShutDown),
        output = step.into_future() => output,
    };
    // Another thread may have begun the shutdown during the last poll of the step.
    locks.activity().check_serving().map(|()| output).map_err(|_| End::ShutDown)
}

/// Ends the loop if a request for a lock has failed for a mistake in the program. Otherwise, it returns the error.
///
/// An operator can fix everything else while the process runs: a store that is read-only or full, a missing
/// permission, other data in the key. Processes are restarted during just such incidents, and one whose loop had ended
/// would look healthy after the repair, and do nothing.
fn end_at_mistake(error: LockError) -> Result<LockError, End> {
    match error {
        LockError::Unavailable { .. }
        | LockError::UnfitServer { .. }
        | LockError::Lost { .. }
        | LockError::KeyOccupied { .. } => Ok(error),
        mistake => Err(End::Mistake(mistake)),
    }
}

/// Runs a loop, and logs the mistake that ends it: programs spawn these loops, and seldom look at their results.
async fn run_loop(
    locks: &LockManager,
    key: &Key,
    work: impl Future<Output = Result<(), End>>,
) -> Result<(), LockError> {
    let timers = runtime_with_timers().map_err(LockError::not_configured);
    let end = match timers.and(locks.check_process()) {
        Ok(()) => work.await,
        Err(mistake) => Err(End::Mistake(mistake)),
    };
    if locks.store().internals().has_crashed() {
        return Err(LockError::Lost {
            key: locks.prefixed(key.clone()),
            cause: LossCause::ShutDown,
        });
    }
    let Err(End::Mistake(error)) = end else { return Ok(()) };
    tracing::error!(key = %key.logged(), %error, "the job or leader has ended, because a retry cannot help");
    Err(error)
}

/// Awaits the application's work. A panic becomes a failure, or it would end the loop while the process lives on.
async fn catch_failure<E: Display>(
    locks: &LockManager,
    work: impl Future<Output = Result<(), E>>,
) -> Result<(), Failure> {
    let mut contained = Contained(None);
    let work = contained.0.insert(Box::pin(locks.as_fallback(work)));
    // The error's `Display` is the application's code too. With `#`, the errors of `anyhow` include their causes.
    let outcome = async { work.await.map_err(|error| Failure::Work(format!("{error:#}"))) };
    let caught = AssertUnwindSafe(outcome).catch_unwind().await;
    caught.unwrap_or_else(|panic| Err(Failure::Panic(panic_message(&*panic).to_owned())))
}

/// Work whose destructors cannot end the loop with a panic, when the work is stopped half way.
struct Contained<F>(Option<Pin<Box<F>>>);

impl<F> Drop for Contained<F> {
    fn drop(&mut self) {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| drop(self.0.take()))) {
            tracing::error!(
                panic = panic_message(&*panic),
                "work has panicked while it was stopped"
            );
        }
    }
}

fn panic_message(panic: &(dyn Any + Send)) -> &str {
    panic_text(panic).unwrap_or("(no message)")
}
