//! The thread of the watchdog, from its start to its end.

use std::future::pending;
use std::panic::{self, AssertUnwindSafe};
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{io, thread};

use tokio::runtime;

use super::shared::Shared;
use crate::clock::lease::Clock;
use crate::store::Alarm;

/// How often the store is probed while locks are held.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the thread unless it is running. If a test has paused the clock, a task of its runtime takes
/// the place of the thread, so that leases follow that clock.
///
/// # Errors
///
/// An error of the operating system that prevents the start of a thread.
pub(super) fn start(shared: &Arc<Shared>) -> io::Result<()> {
    if shared.running.load(Ordering::Acquire) {
        return Ok(());
    }
    let state = shared.state();
    if shared.running.load(Ordering::Acquire) {
        return Ok(());
    }
    let watchdog = Arc::clone(shared);
    if shared.clock == Clock::Timers
        && let Ok(runtime) = runtime::Handle::try_current()
    {
        let running = Running::begin(watchdog);
        drop(state); // a runtime that has ended drops the task at once, which needs the state
        runtime.spawn(async move {
            let follow = async {
                running.0.store.start(alarm(&running.0)).await;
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
        match runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                let running = Running::begin(watchdog);
                let _ = report.send(Ok(()));
                let starting = Arc::clone(&running.0);
                runtime.spawn(async move { starting.store.start(alarm(&starting)).await });
                runtime.spawn(probe(Arc::clone(&running.0)));
                // A subscriber of events, or a waker, may panic. All leases depend on this thread, so it
                // goes on.
                let watch = || runtime.block_on(run(&running.0));
                while panic::catch_unwind(AssertUnwindSafe(watch)).is_err() {}
            }
            Err(error) => drop(report.send(Err(error))),
        }
    })?;
    started.recv().unwrap_or_else(|_| Err(io::ErrorKind::Other.into()))
}

/// The thread, for as long as it runs.
struct Running(Arc<Shared>);

impl Running {
    fn begin(shared: Arc<Shared>) -> Self {
        shared.running.store(true, Ordering::Release);
        Self(shared)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.running.store(false, Ordering::Release);
        self.0.backlog.dismiss_callers();
    }
}

/// What the store calls when leases may be lost.
fn alarm(shared: &Arc<Shared>) -> Alarm {
    let shared = Arc::clone(shared);
    Arc::new(move || {
        shared.state().alarm = true;
        shared.wake.notify_one();
    })
}

/// Probes the store while locks are held. An idle manager sends nothing, so that a serverless database can sleep.
async fn probe(shared: Arc<Shared>) {
    let alarm = alarm(&shared);
    loop {
        tokio::time::sleep(PROBE_INTERVAL).await;
        let is_idle = {
            let mut state = shared.state();
            state.is_idle = state.schedule.next().is_none();
            state.is_idle
        };
        if is_idle {
            shared.resume_probes.notified().await;
        } else {
            shared.store.probe(&alarm).await;
        }
    }
}

/// Runs until the manager is gone and no release is pending.
async fn run(shared: &Arc<Shared>) {
    let leases = async {
        while let Some(next) = shared.start_due() {
            tokio::select! {
                () = shared.wake.notified() => {}
                () = next.sleep() => {}
            }
        }
        shared.backlog.emptied().await;
    };
    tokio::select! {
        biased;
        () = leases => {}
        () = shared.backlog.run(&shared.store) => {}
    }
}
