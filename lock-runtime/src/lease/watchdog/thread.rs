//! The thread of the watchdog: how it starts, survives a panic, and ends.

use std::future::pending;
use std::ops::ControlFlow;
use std::panic::{self, AssertUnwindSafe};
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::{io, thread};

use contract::internal::{Clock, IS_MANAGER_THREAD, log_panic, restart_after_panic};
use tokio::runtime;
use tokio::time::sleep;

use super::Worker;
use super::routine::{probe, tick};

/// Starts the thread unless it is running. If a test has paused the clock, a task of its runtime takes
/// the place of the thread, so that leases follow that clock.
///
/// # Errors
///
/// An error of the operating system that prevents the start of a thread.
pub(super) fn start(worker: &Arc<Worker>) -> io::Result<()> {
    if worker.running.load(Ordering::Acquire) {
        return Ok(());
    }
    // Held until the thread runs, so that two first calls do not start two threads.
    let agenda = worker.agenda();
    if worker.running.load(Ordering::Acquire) {
        return Ok(());
    }
    let watchdog = Arc::clone(worker);
    if worker.clock == Clock::Timers
        && let Ok(runtime) = runtime::Handle::try_current()
    {
        let running = Running::begin(watchdog);
        // A runtime that is shutting down drops the task right here, so no mutex may be held.
        drop(agenda);
        runtime.spawn(async move {
            let follow = async {
                run_store(Arc::clone(&running.0)).await;
                pending::<()>().await;
            };
            tokio::select! {
                biased;
                () = follow => {}
                () = run(&running.0) => {}
            }
        });
        return Ok(());
    }
    let (report, started) = mpsc::channel();
    thread::Builder::new().name("lock-watchdog".into()).spawn(move || {
        IS_MANAGER_THREAD.set(true);
        match runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                let running = Running::begin(watchdog);
                let _ = report.send(Ok(()));
                runtime.spawn(run_store(Arc::clone(&running.0)));
                runtime.spawn(probe(Arc::clone(&running.0)));
                // A subscriber of log events, or a waker, may panic. All leases depend on this thread, so it starts its
                // loop again. It does so without a backoff, because this loop also stops the holders of lost leases.
                let watch = || runtime.block_on(run(&running.0));
                while let Err(panic) = panic::catch_unwind(AssertUnwindSafe(watch)) {
                    log_panic("watchdog", &*panic);
                }
                let store = Arc::clone(&running.0.store);
                drop(running);
                // The tasks of the store end first, or they would log the closed connections as a failure.
                // `shutdown_background`, because dropping the runtime would wait for a DNS lookup that hangs.
                runtime.shutdown_background();
                store.internals().close_connections();
            }
            Err(error) => drop(report.send(Err(error))),
        }
    })?;
    // Wait for the thread. If it cannot start, the call has to fail rather than hold a lock that is never renewed.
    started.recv().unwrap_or_else(|_| Err(io::ErrorKind::Other.into()))
}

/// Marks the watchdog as running until it is dropped. On a paused clock, the watchdog is a task that ends with its
/// runtime, and the next call then starts another.
struct Running(Arc<Worker>);

impl Running {
    fn begin(worker: Arc<Worker>) -> Self {
        worker.running.store(true, Ordering::Release);
        Self(worker)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.running.store(false, Ordering::Release);
        self.0.backlog.dismiss_callers();
    }
}

/// Runs the background work of the store, such as following sentinels.
async fn run_store(worker: Arc<Worker>) {
    restart_after_panic("store", || worker.store.start(worker.alarm())).await;
}

/// Runs until the manager is gone and no release is pending.
async fn run(worker: &Arc<Worker>) {
    let leases = async {
        while let ControlFlow::Continue(next) = worker.start_due() {
            let left = next.map(|next| next.saturating_duration_since(worker.clock.now()));
            tokio::select! {
                biased;
                () = worker.wake.notified() => {}
                () = sleep(left.unwrap_or_default()), if left.is_some() => {}
            }
        }
        worker.backlog.emptied().await;
    };
    tokio::select! {
        biased;
        () = leases => {}
        () = worker.backlog.run(&worker.store) => {}
        () = tick(worker) => {}
    }
}
