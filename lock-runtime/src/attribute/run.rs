//! [`Run`]: the future that a locked function awaits. It takes the lock, polls the body, and releases the lock.
//!
//! Its one rule: **the body is dropped before the lock is released**, on every path, including a loss and a
//! cancellation. The destructors of the body's values, such as the rollback of a transaction, are part of the
//! protected work, and must not run beside the next holder.
//!
//! The application compiles `Run` once for each locked function. So it only passes the body on, as a trait object, to
//! [`Call`], which functions with the same return type share. All that concerns the lock is in [`Hold`], which is not
//! generic.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::{mem, thread};

use contract::BoxFuture;

use crate::error::LockError;
use crate::guard::LockGuard;
use crate::guard::work::{PollWork, StopSignal};
use crate::lease::spec::OnLoss;

/// What a function returns on a lock failure.
#[derive(Debug)]
pub struct OnFailure<E, R> {
    pub(crate) or_else: E,
    /// Returns the body's output if there is one and it is a failure, or else converts the error.
    pub(crate) make: fn(E, Option<R>, LockError) -> R,
}

/// Takes the lock, polls the body while it is held, and releases it.
///
/// This is a hand-written future because every locked function contains one. An `async fn` with the same steps takes
/// three times the space, since the compiler keeps its variables longer than necessary.
pub(crate) struct Run<'a, F: Future, E, S> {
    body: Pin<&'a mut Option<F>>,
    call: Call<F::Output, E, S>,
}

pub(crate) type Acquiring = BoxFuture<'static, Result<LockGuard, LockError>>;

impl<'a, F: Future, E, S> Run<'a, F, E, S> {
    pub(crate) fn new(
        acquiring: Acquiring,
        on_failure: OnFailure<E, F::Output>,
        record: S,
        body: Pin<&'a mut Option<F>>,
    ) -> Self {
        let phase = Phase::Working(Hold::Acquiring(acquiring));
        Self { body, call: Call { phase, record, on_failure: Some(on_failure) } }
    }
}

impl<F: Future, E, S: Fn(&F::Output, &LockGuard)> Future for Run<'_, F, E, S> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { body, call } = self.get_mut();
        call.poll(body, cx)
    }
}

/// No field is pinned in place: the body is pinned in the frame that it is borrowed from.
impl<F: Future, E, S> Unpin for Run<'_, F, E, S> {}

/// Drops the body first when the call is cancelled. The body lives in the caller's frame, so it would otherwise be
/// dropped after the guard, when the next holder may have started.
impl<F: Future, E, S> Drop for Run<'_, F, E, S> {
    fn drop(&mut self) {
        if let (Some(_), Phase::Working(hold)) = (&*self.body, &self.call.phase) {
            hold.report_cancellation();
        }
        self.body.discard();
    }
}

/// The body of a function that returns `R`.
trait Body<R> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<R>;

    /// Runs the destructors of the body's values.
    fn discard(&mut self);
}

impl<F: Future> Body<F::Output> for Pin<&mut Option<F>> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<F::Output> {
        let Some(body) = self.as_mut().as_pin_mut() else { polled_after_return() };
        body.poll(cx)
    }

    fn discard(&mut self) {
        self.set(None);
    }
}

/// The part of a call that deals with its output.
struct Call<R, E, S> {
    phase: Phase<R>,
    /// Marks the work as done if the output is a success. Takes no space without `once`.
    record: S,
    /// `None` once it has been used.
    on_failure: Option<OnFailure<E, R>>,
}

enum Phase<R> {
    Working(Hold),
    /// The output is boxed, so that a large return type does not enlarge the future in the other phase.
    Releasing(Release, Box<Option<R>>),
}

impl<R, E, S: Fn(&R, &LockGuard)> Call<R, E, S> {
    fn poll(&mut self, body: &mut dyn Body<R>, cx: &mut Context<'_>) -> Poll<R> {
        if let Phase::Working(hold) = &mut self.phase {
            let mut output = None;
            let mut poll = |cx: &mut Context<'_>| {
                output = Some(ready!(body.poll(cx)));
                Poll::Ready(())
            };
            let worked = ready!(hold.poll(&mut poll, cx));
            // Marked in the same poll in which the body has ended. With an await in between, a cancellation could drop
            // a success without its record, and the work would run again.
            if let Hold::Holding(guard, _) = hold {
                if let Some(output) = &output {
                    (self.record)(output, guard);
                }
                body.discard();
            }
            match worked {
                Ok(()) => self.phase = Phase::Releasing(hold.release(), Box::new(output)),
                // After a loss, the guard is dropped with this future, and cleans up in the background.
                Err(error) => return Poll::Ready(self.fail(None, error)),
            }
        }
        let Phase::Releasing(release, output) = &mut self.phase else { polled_after_return() };
        Poll::Ready(match (ready!(release.poll(cx)), output.take()) {
            (Err(error), output) => self.fail(output, error),
            (Ok(()), Some(output)) => output,
            (Ok(()), None) => polled_after_return(),
        })
    }

    fn fail(&mut self, output: Option<R>, error: LockError) -> R {
        let Some(OnFailure { or_else, make }) = self.on_failure.take() else {
            polled_after_return()
        };
        make(or_else, output, error)
    }
}

/// The lock of a call, until its body has ended.
enum Hold {
    Acquiring(Acquiring),
    Holding(LockGuard, StopSignal),
    Released,
}

impl Hold {
    /// Takes the lock, and then polls the body until it ends or has to stop.
    fn poll(&mut self, body: PollWork<'_>, cx: &mut Context<'_>) -> Poll<Result<(), LockError>> {
        if let Self::Acquiring(acquiring) = self {
            *self = Self::Holding(ready!(acquiring.as_mut().poll(cx))?, StopSignal::default());
        }
        let Self::Holding(guard, stop) = self else { polled_after_return() };
        guard.poll_work(stop, body, cx)
    }

    /// Reports that the call is dropped before its body has ended, unless the body has not begun or has panicked.
    fn report_cancellation(&self) {
        if let (Self::Holding(guard, Some(_)), false) = (self, thread::panicking()) {
            guard.report_cancellation();
        }
    }

    fn release(&mut self) -> Release {
        let Self::Holding(guard, _) = mem::replace(self, Self::Released) else {
            polled_after_return()
        };
        Release { on_loss: guard.on_loss(), releasing: Box::pin(guard.release()) }
    }
}

/// The release after a body that has run to its end.
struct Release {
    releasing: BoxFuture<'static, Result<(), LockError>>,
    on_loss: OnLoss,
}

impl Release {
    /// Fails only if the caller has to get the error instead of the body's success.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), LockError>> {
        Poll::Ready(match ready!(self.releasing.as_mut().poll(cx)) {
            // The body has ended within its lease, so its output is valid even if the store does not confirm the
            // release. An error here would make the caller repeat a payment that was made. The release goes on in the
            // background.
            Err(LockError::Unavailable { .. }) => Ok(()),
            Err(LockError::Lost { .. }) if self.on_loss == OnLoss::Finish => Ok(()),
            released => released,
        })
    }
}

/// Panics, as the future of an `async fn` does in this case.
pub(super) fn polled_after_return() -> ! {
    panic!("a locked function was polled after it had returned")
}
