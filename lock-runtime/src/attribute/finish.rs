//! `on_cancel = "finish"`: runs a body in a task of its own, so that a dropped caller does not stop it half way.
//!
//! The caller takes the lock itself, so a call that is dropped before the grant never runs. The task then does all the
//! rest in an ordinary [`Run`]: the body, its record and its release. `or_else` stays with the caller, whose values it
//! may borrow. The task also keeps the locks around the call, as [`Enclosing`] describes.

use std::future::ready;
use std::panic::resume_unwind;
use std::pin::{Pin, pin};

use contract::internal::KeyExt as _;
use contract::{BoxFuture, Key};
use futures_util::TryFutureExt as _;
use tokio::runtime::Handle;
use tokio::task::JoinError;

use super::run::{Acquiring, OnFailure, Run, polled_after_return};
use crate::error::{LockError, LossCause};
use crate::guard::LockGuard;
use crate::guard::enclosing::Enclosing;
use crate::manager::installed::in_current_context;
use crate::request::LockRequest;

/// Applies `on_cancel = "finish"`, and refuses a call outside Tokio.
pub fn finish_on_cancel(request: LockRequest) -> LockRequest {
    if Handle::try_current().is_err() {
        return request
            .refuse("`on_cancel = \"finish\"` needs a Tokio runtime for its task".to_owned());
    }
    request.in_own_task()
}

/// Checks that a body can move to another task. rustc prints the line of a bound that fails, so the comment on that line
/// is the advice of the compile error.
pub fn movable<F>(body: F) -> BoxFuture<'static, F::Output>
where
    F: Future + Send + 'static, // for `on_cancel = "finish"`; or write "stop", and put `RunToEnd` around the handler
{
    Box::pin(body)
}

/// Takes the lock, and then waits for a task that runs `body` and releases the lock.
pub async fn run_in_own_task<R, E>(
    (acquiring, record): (Acquiring, impl Fn(&R, &LockGuard) + Send + 'static),
    on_failure: OnFailure<E, R>,
    is_failure: fn(&R) -> bool,
    body: Pin<&mut Option<BoxFuture<'static, R>>>,
) -> R
where
    R: Send + 'static, // for `on_cancel = "finish"`; or write "stop", and put `RunToEnd` around the handler
{
    let Some(body) = body.get_mut().take() else { polled_after_return() };
    let (output, error) = match acquiring.await {
        Ok(guard) => match spawn_and_join(guard, record, is_failure, body).await {
            Ok(output) => return output,
            Err(failure) => failure,
        },
        Err(error) => (None, error),
    };
    (on_failure.make)(on_failure.or_else, output, error)
}

/// The output of the body, or a failure of its lock together with any output.
type Ending<R> = Result<R, (Option<R>, LockError)>;

async fn spawn_and_join<R: Send + 'static>(
    guard: LockGuard,
    record: impl Fn(&R, &LockGuard) + Send + 'static,
    is_failure: fn(&R) -> bool,
    body: BoxFuture<'static, R>,
) -> Ending<R> {
    let key = guard.key().clone();
    let mut delivery =
        Delivery { ending: None, is_failure, key: key.clone(), template: guard.template() };
    let record = move |ending: &Ending<R>, guard: &LockGuard| {
        if let Ok(output) = ending {
            record(output, guard);
        }
    };
    let keep_both: OnFailure<(), Ending<R>> = OnFailure {
        or_else: (),
        make: |(), ending, error| Err((ending.and_then(Result::ok), error)),
    };
    let enclosing = Enclosing::of(&guard);
    let work = Work { body, guard, enclosing };
    let task = async move {
        // Captures it whole, because separate captures have no fixed order of dropping.
        let work = work;
        let body = pin!(Some(work.enclosing.run(work.body).map_err(|lost| (None, lost))));
        delivery.ending =
            Some(Run::new(Box::pin(ready(Ok(work.guard))), keep_both, record, body).await);
        delivery
    };
    let task = tokio::spawn(in_current_context(task));
    match task.await.map(|mut delivery| delivery.ending.take()).map_err(JoinError::try_into_panic) {
        Ok(Some(ending)) => ending,
        Err(Ok(panic)) => resume_unwind(panic),
        // The runtime has ended, and has dropped the task.
        Ok(None) | Err(Err(_)) => Err((None, LockError::Lost { key, cause: LossCause::ShutDown })),
    }
}

/// What a task owns. Fields are dropped in order. So even if the task never starts, the body is dropped before any lock is
/// released.
struct Work<R> {
    body: BoxFuture<'static, R>,
    guard: LockGuard,
    enclosing: Enclosing,
}

/// The result of a task on its way to the caller. If the caller is gone, this logs a failure of the body, which would
/// otherwise leave no trace. A failure of the lock has been logged already.
struct Delivery<R> {
    ending: Option<Ending<R>>,
    is_failure: fn(&R) -> bool,
    key: Key,
    template: Option<&'static str>,
}

impl<R> Drop for Delivery<R> {
    fn drop(&mut self) {
        if let Some(Ok(output) | Err((Some(output), _))) = &self.ending
            && (self.is_failure)(output)
        {
            let (key, template) = (self.key.logged(), self.template);
            tracing::warn!(%key, template, "a body has failed after its caller was dropped");
        }
    }
}
