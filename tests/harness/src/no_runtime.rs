//! An executor that has neither Tokio's timers nor its sockets.

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::thread;
use std::time::{Duration, Instant};

const LIMIT: Duration = Duration::from_secs(10);

/// Runs `future` on a thread without a runtime, and blocks until it ends.
///
/// # Panics
///
/// If the future panics, or does not end within ten seconds.
pub fn without_runtime<T: Send>(future: impl Future<Output = T> + Send) -> T {
    let poll = || {
        let mut future = pin!(future);
        let mut context = Context::from_waker(Waker::noop());
        let began = Instant::now();
        loop {
            if let Poll::Ready(output) = future.as_mut().poll(&mut context) {
                return output;
            }
            assert!(began.elapsed() < LIMIT, "the future does not end");
            thread::sleep(Duration::from_millis(1));
        }
    };
    thread::scope(|scope| scope.spawn(poll).join().expect("a typed error, not a panic"))
}
