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

use super::run::{Acquiring, OnFailure, Run, polled_after_return};
use crate::error::{LockError, LossCause};
use crate::guard::LockGuard;
use crate::guard::enclosing::Enclosing;
use crate::manager::installed::{in_current_context, with_current};
use crate::request::LockRequest;
use crate::request::in_run::RUN;

/// Applies `on_cancel = "finish"`.
pub fn finish_on_cancel(request: LockRequest) -> LockRequest {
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
            Ending::Returned(output) => return output,
            Ending::LockFailed { output, error } => (output, error),
        },
        Err(error) => (None, error),
    };
    (on_failure.make)(on_failure.or_else, output, error)
}

/// How the task of a body has ended.
enum Ending<R> {
    Returned(R),
    /// Its own lock or an outer one has failed. There is no output if that has stopped the body.
    LockFailed {
        output: Option<R>,
        error: LockError,
    },
}

impl<R> Ending<R> {
    fn stopped(error: LockError) -> Self {
        Self::LockFailed { output: None, error }
    }

    /// Adds a failure of the body's own lock to what the body has done so far.
    fn failed(so_far: Option<Self>, error: LockError) -> Self {
        let Some(Self::Returned(output)) = so_far else { return Self::stopped(error) };
        Self::LockFailed { output: Some(output), error }
    }
}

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
        if let Ending::Returned(output) = ending {
            record(output, guard);
        }
    };
    let keep_both =
        OnFailure { or_else: (), make: |(), so_far, error| Ending::failed(so_far, error) };
    let enclosing = Enclosing::of(&guard);
    let work = Work { body, guard, enclosing };
    let task = async move {
        // Captures it whole, because separate captures have no fixed order of dropping.
        let work = work;
        let body = work.enclosing.run(work.body).map_ok_or_else(Ending::stopped, Ending::Returned);
        let body = pin!(Some(body));
        delivery.ending =
            Some(Run::new(Box::pin(ready(Ok(work.guard))), keep_both, record, body).await);
        delivery
    };
    let ending = match tokio::spawn(in_current_context(with_current(&RUN, task))).await {
        Ok(mut delivery) => delivery.ending.take(),
        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
        // The runtime has ended, and has dropped the task.
        Err(_) => None,
    };
    ending.unwrap_or(Ending::stopped(LockError::Lost { key, cause: LossCause::ShutDown }))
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
        if let Some(Ending::Returned(output) | Ending::LockFailed { output: Some(output), .. }) =
            &self.ending
            && (self.is_failure)(output)
        {
            let (key, template) = (self.key.logged(), self.template);
            tracing::warn!(%key, template, "a body has failed after its caller was dropped");
        }
    }
}
