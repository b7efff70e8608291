//! One process of a service, for the comparison of two versions in `drill/compare.rs`.
//!
//! `.ci/compare` also builds this file and its four modules as an example of an earlier `lock-runtime`. So they can use
//! only each other, and the public API and the dependencies of that version.
//!
//! `SIGUSR1` starts a burst, and `SIGTERM` shuts the worker down.

#![expect(dead_code, reason = "the main program uses the rest of these modules")]

mod history;
mod hold;
mod plan;
mod workload;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fmt, fs, thread};

use fastrand::Rng;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;
use tokio::{select, spawn};
use tracing::field::Field;
use tracing::{Level, Metadata, Subscriber, span};

use history::{Call, Event, Log};
use plan::WorkerOptions;
use workload::{Workload, connect};

const SHUTDOWN_LIMIT: Duration = Duration::from_secs(9);
/// The number of calls for free locks in a burst.
const BURST: usize = 500;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let options = env::args().nth(1).expect("`torture compare` passes the options");
    let WorkerOptions { url, dir, plan } = serde_json::from_str(&options).expect("they are valid");
    let log = Arc::new(Log::create(&dir, &plan.client.to_string()));
    let mut terminate = signal(SignalKind::terminate()).expect("a signal can be handled");
    let mut burst = signal(SignalKind::user_defined1()).expect("a signal can be handled");
    tracing::subscriber::set_global_default(Warnings(Arc::clone(&log))).expect("it is the first");
    record_connections(Arc::clone(&log));

    let locks = loop {
        match connect(&url, &log).await {
            Some(locks) => break locks,
            None => sleep(Duration::from_secs(1)).await,
        }
    };
    let free = plan.callers.iter().find(|caller| caller.call == Call::Free).cloned();
    let free = free.expect("the plan has calls for free locks");
    let workload = Workload::new(locks, plan, log);
    spawn(Arc::clone(&workload).run(Rng::new()));
    println!("ready");

    loop {
        select! {
            _ = terminate.recv() => break,
            _ = burst.recv() => for _ in 0..BURST {
                spawn(Arc::clone(&workload).call(free.clone(), vec![workload.own_key()]));
            },
        }
    }
    // The process ends right after this, as a real one does. Waiting for the calls would hide unfinished releases.
    workload.locks.shutdown_within(SHUTDOWN_LIMIT).await;
}

/// Records each new socket of this process. The proxies cannot count them, because both versions have to use the
/// addresses that Sentinel and Cluster announce.
fn record_connections(log: Arc<Log>) {
    let mut known: BTreeSet<_> = sockets().collect();
    thread::spawn(move || {
        loop {
            for _ in sockets().filter(|socket| known.insert(socket.clone())) {
                log.record(Event::Connected);
            }
            thread::sleep(Duration::from_millis(20));
        }
    });
}

/// Returns a unique name for each open socket. A file that is closed meanwhile is skipped.
fn sockets() -> impl Iterator<Item = PathBuf> {
    let files = fs::read_dir("/proc/self/fd").expect("this is Linux");
    let targets = files.filter_map(|file| fs::read_link(file.ok()?.path()).ok());
    targets.filter(|target| target.to_string_lossy().starts_with("socket:"))
}

/// Records the warnings and errors that are logged.
struct Warnings(Arc<Log>);

impl Subscriber for Warnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() <= Level::WARN
    }

    fn event(&self, event: &tracing::Event<'_>) {
        let mut fields = Vec::new();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            fields.push(format!("{field}={value:?}"));
        });
        self.0.record(Event::Warned { text: fields.join(" ") });
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}
