//! The comparison: workers of two versions meet the same situation, at the same time and on the same servers.
//!
//! - `.ci/compare` builds `worker.rs` against both versions, and starts this drill.
//! - This file has the situations. Each gets new servers and workers, so that it inherits no damage.
//! - `checker/compare.rs` counts what each version has recorded, and has the rule for "worse".
//!
//! Each situation ends with a shutdown, which meets healthy servers except in `shutdown`. After `dead`, PgBouncer may
//! wait up to 15 seconds before it reconnects.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use clap::ValueEnum;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use harness::{Child, Deployment, Proxy, eventually};
use lock_runtime::LockManager;
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::task::spawn_local;
use tokio::time::sleep;

use super::print;
use super::servers::{Scope, Store, delay_replies, restart, set_full};
use crate::checker::compare::{Comparison, RELEASING, check};
use crate::history::{self, Event, Log, PREFIX, now};
use crate::inject::stall;
use crate::plan::WorkerOptions;
use crate::{millis, plans};

/// The folders for the histories of the two versions.
const VERSIONS: [&str; 2] = ["old", "new"];
/// The number of workers of each version.
const WORKERS: usize = 2;
/// The time until the first renewals of a worker are due.
const WARM_UP: Duration = Duration::from_secs(9);
/// A fault that held locks and waiting calls should survive. If it were near their limits, chance would decide.
const SHORT: Duration = Duration::from_secs(2);
/// A stall that raises the time limit for replies to about seven seconds. That is longer than the five seconds for
/// which calls tolerate an outage.
const STALL: Duration = millis(3_500);
/// A fault that outlasts the workers' ttl.
const LONG: Duration = Duration::from_secs(16);
/// The delay of a slow reply, which is longer than the default timeout.
const LATE: Duration = millis(1_200);
/// How long the workers go on after a fault. A holder may learn only that late that its lock is lost.
const RECOVERY: Duration = Duration::from_secs(8);
/// The limit for a worker to start or end, and for the servers to list their locks.
const LIMIT: Duration = Duration::from_secs(60);

/// The options of a comparison.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Options {
    /// The worker of the earlier version
    old: PathBuf,
    /// The worker that must not be worse
    new: PathBuf,
    /// Use only these stores
    #[arg(long, value_delimiter = ',', value_parser = store_parser())]
    store: Vec<Store>,
    /// Run only these situations
    #[arg(long, value_delimiter = ',')]
    situation: Vec<Situation>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Situation {
    /// One server ends, and is soon restarted
    Dead,
    /// One server is stopped for a moment
    Silent,
    /// No reply arrives for longer than the ttl
    Outage,
    /// All replies are late
    Slow,
    /// The servers stall twice, and then a load balancer forgets all connections
    Relapse,
    /// The servers have no room for data, or for connections
    Full,
    /// Each worker asks for many free locks at once
    Burst,
    /// Each worker is replaced by another one of its version
    Deployment,
    /// The workers shut down while replies are late
    Shutdown,
}

fn store_parser() -> impl TypedValueParser<Value = Store> {
    PossibleValuesParser::new(Store::value_variants().iter().map(|store| store.name()))
        .try_map(|name| Store::from_str(&format!("{name}-slow"), false))
}

/// Runs the selected situations, also after a failure, prints their table, and returns whether all have passed.
pub(crate) async fn run_all(options: &Options) -> bool {
    let (mut rows, mut passed) = (Vec::new(), true);
    for &store in or_all(&options.store) {
        for &situation in or_all(&options.situation) {
            let name = situation.to_possible_value().expect("no variant is hidden");
            eprintln!("comparing on {}: {}", store.name(), name.get_name());
            let comparison = compare(options, store, situation).await;
            passed &= comparison.as_ref().is_some_and(Comparison::passes);
            let cells = comparison.map_or_else(|| "| did not finish |".to_owned(), |it| it.cells());
            rows.push(format!("| `{}` | `{}` {cells}", store.name(), name.get_name()));
        }
    }
    println!("{}\n{}", Comparison::HEAD, rows.join("\n"));
    passed
}

fn or_all<T: ValueEnum>(selected: &[T]) -> &[T] {
    if selected.is_empty() { T::value_variants() } else { selected }
}

/// Runs one situation and checks its history. Returns `None` if a server or a worker has failed.
async fn compare(options: &Options, store: Store, situation: Situation) -> Option<Comparison> {
    let dir = TempDir::with_prefix("drill-").expect("failed to create a temporary folder");
    let programs = [options.old.clone(), options.new.clone()];
    if spawn_local(run(programs, store, situation, dir.path().to_owned())).await.is_err() {
        eprintln!("the drill did not finish; the history is in {}", dir.keep().display());
        return None;
    }
    let [old, new] = VERSIONS.map(|version| history::read(&dir.path().join(version)));
    let comparison = check(&old, &new, &history::read(dir.path()));
    if !comparison.passes() {
        print(&comparison.violations);
        eprintln!("{}\nthe history is in {}", comparison.cells(), dir.keep().display());
    }
    Some(comparison)
}

/// Runs the servers, the workers and the situation, and leaves the history in `dir`.
async fn run(programs: [PathBuf; 2], store: Store, situation: Situation, dir: PathBuf) {
    let log = Log::create(&dir, "drill");
    let mut servers = store.start().await;
    let url = servers.url();
    // The first manager prepares the store, which would otherwise be the burden of one version.
    list_locks(&url, &log).await;
    let mut workers = Workers { programs, store, url, dir, running: Vec::new(), started: 0 };
    workers.start(WORKERS).await;
    sleep(WARM_UP).await;

    log.record(Event::Faulty { fault: 0, what: format!("{situation:?}"), of_server: true });
    situation.apply(&mut servers, &mut workers).await;
    log.record(Event::Healed { fault: 0 });

    if !workers.running.is_empty() {
        sleep(RECOVERY).await;
        // In etcd and ZooKeeper, the shutdown ends the sessions, which removes the keys that a fault has left.
        list_locks(&servers.url(), &log).await;
        log.record(Event::Stopped);
        workers.stop(WORKERS).await;
    }
    sleep(RELEASING).await;
    list_locks(&servers.url(), &log).await;
}

impl Situation {
    /// Brings the situation about, and returns when the servers are healthy again.
    async fn apply(self, servers: &mut Deployment, workers: &mut Workers) {
        let (one, all) = (Scope::One.select(servers).await, Scope::All.select(servers).await);
        let delay_for = async |delay, length| {
            delay_replies(servers, &all, delay);
            sleep(length).await;
            delay_replies(servers, &all, Duration::ZERO);
        };
        match self {
            Self::Dead => restart(servers, one[0], SHORT).await,
            Self::Silent => stall(servers, &one, SHORT).await,
            Self::Outage => delay_for(LONG, LONG).await,
            Self::Slow => delay_for(LATE, LONG).await,
            Self::Relapse => {
                for _ in 0..2 {
                    stall(servers, &all, STALL).await;
                    sleep(STALL).await;
                }
                servers.proxies().iter().for_each(Proxy::forget_connections);
                sleep(STALL).await;
            }
            Self::Full => {
                set_full(servers, true).await;
                // A limit on connections matters only to a manager that has a reason to open another one.
                delay_for(LATE, SHORT).await;
                sleep(LONG.saturating_sub(SHORT)).await;
                set_full(servers, false).await;
            }
            Self::Burst => workers.running.iter().for_each(|worker| worker.send(Signal::USR1)),
            Self::Deployment => {
                for _ in 0..WORKERS {
                    workers.start(1).await;
                    workers.stop(1).await;
                    sleep(SHORT).await;
                }
            }
            Self::Shutdown => {
                delay_replies(servers, &all, LATE);
                sleep(SHORT).await;
                workers.stop(WORKERS).await;
                delay_replies(servers, &all, Duration::ZERO);
            }
        }
    }
}

/// The worker processes, which start and stop in pairs of an old and a new one.
struct Workers {
    programs: [PathBuf; 2],
    store: Store,
    url: String,
    dir: PathBuf,
    running: Vec<Child>,
    started: usize,
}

impl Workers {
    async fn start(&mut self, pairs: usize) {
        for version in [0, 1].repeat(pairs) {
            let dir = self.dir.join(VERSIONS[version]);
            fs::create_dir_all(&dir).expect("failed to create a folder");
            let plan = plans::comparison(self.store.topology(), self.started, version);
            let options = WorkerOptions { url: self.url.clone(), dir, plan };
            let options = serde_json::to_string(&options).expect("the options are valid JSON");
            self.running.push(Child::spawn(Command::new(&self.programs[version]).arg(options)));
            self.started += 1;
        }
        for worker in &self.running {
            worker.line_matching("ready", LIMIT).await;
        }
    }

    /// Shuts down the pairs that have run longest.
    async fn stop(&mut self, pairs: usize) {
        let stopping: Vec<_> = self.running.drain(..pairs * VERSIONS.len()).collect();
        for worker in &stopping {
            worker.send(Signal::TERM);
        }
        for worker in stopping {
            let (status, output) = (worker.exited(LIMIT).await, worker.lines().join("\n"));
            // The panic of a task shows only in the output.
            assert!(status.success() && output == "ready", "a worker failed ({status}):\n{output}");
        }
    }
}

/// Records which of the numbered locks the store has.
async fn list_locks(url: &str, log: &Log) {
    let list = async || {
        let locks = LockManager::builder().key_prefix("").replicas(0).connect(url).await?;
        let sent = now();
        locks.list("").await.map(|held| {
            let numbers = held.iter().filter_map(|(key, _)| key.as_str().strip_prefix(PREFIX));
            let keys = numbers.filter_map(|number| number.parse().ok()).collect();
            log.record_at(sent, Event::Listed { keys });
        })
    };
    eventually("the store lists its locks", LIMIT, async || {
        let Err(error) = list().await else { return true };
        eprintln!("cannot list the locks yet: {error}");
        sleep(millis(500)).await; // or that line would fill the screen
        false
    })
    .await;
}
