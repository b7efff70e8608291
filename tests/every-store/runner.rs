//! Runs the cases of a set-up side by side, and reports all that fail.
//!
//! `CASE=name` runs only that case, and `SKIP_CASE=name` all but that one. The output has a line for each case.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{env, thread};

use every_store::{Backend, Store, UnderTest, builder, is_exception};
use futures_util::{StreamExt as _, stream};
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::cases::{Case, Cases, ON_THREADS};

/// How many cases run at a time. Most of them wait for a lease to end.
const AT_ONCE: usize = 10;
/// The guard against a case that hangs. Nextest's own limit is five minutes, and would not name the case.
const LIMIT: Duration = Duration::from_secs(120);

/// Starts the servers of `B`, and runs the cases on them.
pub(crate) async fn run_all<B: Backend>(Cases { mut side_by_side, mut last }: Cases) {
    side_by_side.retain(is_selected::<B>);
    last.retain(is_selected::<B>);
    assert!(side_by_side.len() + last.len() > 0, "`CASE` names no case of this set-up");
    let start = async || Arc::new(UnderTest { backend: B::start().await, builder: builder() });
    let shared = start().await;
    let run = async |case: Case| {
        // Cases with clocks of their own would let each other's leases expire, so they cannot share a store.
        let store = if B::HAS_SERVERS { Arc::clone(&shared) } else { start().await };
        let is_paused = !B::HAS_SERVERS && ON_THREADS.iter().all(|it| it.name != case.name);
        let began = Instant::now();
        let result = run_on_a_thread(case, store, is_paused).await;
        let verdict = if result.is_ok() { "passed" } else { "FAILED" };
        println!("{verdict} {} in {:.1?}", case.name, began.elapsed());
        result.err().map(|message| format!("{}: {message}", case.name))
    };
    let results = stream::iter(side_by_side).map(&run).buffer_unordered(AT_ONCE);
    let results: Vec<_> = results.chain(stream::iter(last).then(&run)).collect().await;
    let failures: Vec<_> = results.into_iter().flatten().collect();
    assert!(failures.is_empty(), "failed cases (`CASE=name` runs one):\n{}", failures.join("\n"));
}

/// Starts the servers of `B` for one case.
#[cfg(feature = "all")]
pub(crate) async fn run_alone<B: Backend>(case: Case) {
    assert!(!is_exception::<B>(case.name), "a test of its own cannot be an exception");
    // A burst has to get through with the default timeout.
    let store = UnderTest { backend: B::start().await, builder: every_store::unprefixed() };
    (case.run)(&store).await;
    store.check().await;
}

fn is_selected<B: Backend>(case: &Case) -> bool {
    let is_named = |variable| env::var(variable).ok().map(|name| name == case.name);
    if is_exception::<B>(case.name) || is_named("SKIP_CASE") == Some(true) {
        println!("skipped {}", case.name);
        return false;
    }
    is_named("CASE").unwrap_or(true)
}

/// Gives a case a runtime of its own, so that it can block that, and its tasks end with it. The thread has the name of
/// the case, which shows in the message of a panic.
async fn run_on_a_thread(
    case: Case,
    store: Arc<dyn Store + Send + Sync>,
    is_paused: bool,
) -> Result<(), String> {
    let run = move || {
        let mut runtime =
            if is_paused { Builder::new_current_thread() } else { Builder::new_multi_thread() };
        runtime.worker_threads(2).thread_name(case.name).start_paused(is_paused).enable_all();
        runtime.build().unwrap().block_on((case.run)(&*store));
    };
    let (report, reported) = oneshot::channel();
    let thread = thread::Builder::new().name(case.name.into());
    thread.spawn(|| report.send(catch_unwind(AssertUnwindSafe(run)))).unwrap();
    let ended = timeout(LIMIT, reported).await.map_err(|_| format!("no end within {LIMIT:?}"))?;
    ended.expect("the thread reports").map_err(|panic| match panic.downcast::<String>() {
        Ok(message) => *message,
        Err(panic) => panic.downcast_ref::<&str>().unwrap_or(&"a panic").to_string(),
    })
}
