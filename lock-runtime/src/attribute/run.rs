//! [`Run`]: the future that a locked function awaits. It takes the lock, polls the body, and releases the lock.
//!
//! Its one rule: **the body is dropped before the lock is released**, on every path, including a loss and a
//! cancellation. The destructors of the body's values, such as the rollback of a transaction, are part of the
//! protected work, and must not run beside the next holder.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use crate::error::LockError;
use crate::guard::{LockGuard, LossSignal};
use crate::store::BoxFuture;

/// What a function returns on a lock failure.
#[derive(Debug)]
pub struct OnFailure<E, R> {
    pub(crate) or_else: E,
    /// Returns the body's output if there is one and it is a failure, or else converts the error.
    pub(crate) make: fn(E, Option<R>, LockError) -> R,
}

impl<E, R> OnFailure<E, R> {
    /// The function's return value when the lock has failed before the end of the body.
    fn failed(self, error: LockError) -> R {
        (self.make)(self.or_else, None, error)
    }

    /// The function's return value after the body.
    fn finished(self, output: R, released: Result<(), LockError>) -> R {
        match released {
            // The body has ended within its lease, so its output is valid even if the store does not confirm the
            // release. An error here would make the caller repeat a payment that was made. The release goes on in the
            // background.
            Ok(()) | Err(LockError::Unavailable { .. }) => output,
            Err(error) => (self.make)(self.or_else, Some(output), error),
        }
    }
}

/// Takes the lock, polls the body while it is held, and releases it.
///
/// This is a hand-written future because every locked function contains one. An `async fn` with the same steps takes
/// three times the space, since the compiler keeps its variables longer than necessary.
pub(crate) struct Run<'a, F: Future, E, S> {
    body: Pin<&'a mut Option<F>>,
    /// Marks the work as done if the output is a success. Takes no space without `once`.
    record: S,
    /// `None` once the function has returned.
    running: Option<Running<E, F::Output>>,
}

pub(crate) type Acquiring = BoxFuture<'static, Result<LockGuard, LockError>>;
type Running<E, R> = (Phase<R>, OnFailure<E, R>);

enum Phase<T> {
    Acquiring(Acquiring),
    Holding(LockGuard, LossSignal),
    /// The output is boxed, so that a large return type does not enlarge the future in all other phases.
    Releasing(BoxFuture<'static, Result<(), LockError>>, Box<T>),
}

impl<'a, F: Future, E, S> Run<'a, F, E, S> {
    pub(crate) fn new(
        acquiring: Acquiring,
        on_failure: OnFailure<E, F::Output>,
        record: S,
        body: Pin<&'a mut Option<F>>,
    ) -> Self {
        let phase = Phase::Acquiring(acquiring);
        Self { body, record, running: Some((phase, on_failure)) }
    }
}

impl<F: Future, E, S: Fn(&F::Output, &LockGuard)> Future for Run<'_, F, E, S> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Some((mut phase, on_failure)) = self.running.take() else { polled_after_return() };
        loop {
            phase = match phase {
                Phase::Acquiring(mut acquire) => match acquire.as_mut().poll(cx) {
                    Poll::Ready(Ok(guard)) => Phase::Holding(guard, LossSignal::default()),
                    Poll::Ready(Err(error)) => return Poll::Ready(on_failure.failed(error)),
                    Poll::Pending => {
                        phase = Phase::Acquiring(acquire);
                        break;
                    }
                },
                Phase::Holding(guard, mut loss) => {
                    let Some(body) = self.body.as_mut().as_pin_mut() else { polled_after_return() };
                    let Poll::Ready(output) = guard.poll_held(&mut loss, body, cx) else {
                        phase = Phase::Holding(guard, loss);
                        break;
                    };
                    // Marked in the same poll in which the body has ended. With an await in between, a cancellation
                    // could drop a success without its record, and the work would run again.
                    if let Ok(output) = &output {
                        (self.record)(output, &guard);
                    }
                    // Runs the body's destructors while the lock is still held.
                    self.body.set(None);
                    match output {
                        Ok(output) => Phase::Releasing(Box::pin(guard.release()), Box::new(output)),
                        // The lease is lost. The guard is dropped here, and cleans up in the background.
                        Err(error) => return Poll::Ready(on_failure.failed(error)),
                    }
                }
                Phase::Releasing(mut release, output) => match release.as_mut().poll(cx) {
                    Poll::Ready(released) => {
                        return Poll::Ready(on_failure.finished(*output, released));
                    }
                    Poll::Pending => {
                        phase = Phase::Releasing(release, output);
                        break;
                    }
                },
            };
        }
        self.running = Some((phase, on_failure));
        Poll::Pending
    }
}

/// Panics, as the future of an `async fn` does in this case.
fn polled_after_return() -> ! {
    panic!("a locked function was polled after it had returned")
}

/// No field is pinned in place: the body is pinned in the frame that it is borrowed from.
impl<F: Future, E, S> Unpin for Run<'_, F, E, S> {}

/// Drops the body first when the call is cancelled. The body lives in the caller's frame, so it would otherwise be
/// dropped after the guard, when the next holder may have started.
impl<F: Future, E, S> Drop for Run<'_, F, E, S> {
    fn drop(&mut self) {
        self.body.set(None);
    }
}
