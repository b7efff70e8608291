//! The measuring process: it starts a server, and worker processes that use it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::env;
use std::fs::File;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use harness::{Child, CommandLog, Server};
use redis::aio::MultiplexedConnection;
use serde::de::DeserializeOwned;
use tempfile::TempDir;

use crate::contenders::{Contender, Retry, Settings, is_ours};
use crate::info::Info;
use crate::machine::{self, SERVER_CORE};
use crate::options::Options;
use crate::ping;
use crate::setup::Setup;
use crate::versions;
use crate::worker::{DONE, Job, LIMIT, NamedWorkload, READY, Report};

/// The server and the options of all scenarios.
#[derive(Debug)]
pub(crate) struct Bench {
    pub(crate) options: Options,
    /// The names and versions of the servers so far.
    pub(crate) servers: RefCell<BTreeSet<String>>,
    setup: Setup,
    default_rounds: usize,
    server: Server,
    connection: MultiplexedConnection,
    overlaps: Rc<Cell<u64>>,
}

/// Worker processes that have connected and wait for the start gate.
#[derive(Debug)]
pub(crate) struct Workers {
    processes: Vec<Child>,
    /// A file lock that the workers wait for.
    gate: File,
    overlaps: Rc<Cell<u64>>,
    _dir: TempDir,
}

/// Names and contenders.
type Participants = Vec<(&'static str, Contender)>;

/// Names of contenders that are not measured, and the reasons.
type Excluded = Vec<(String, String)>;

/// Names of rows, with their contenders and the settings that choose the retry interval.
type Waiters = Vec<(String, (Contender, Settings))>;

impl Bench {
    pub(crate) async fn start(options: Options) -> Result<Self> {
        let server = Server::start().await;
        Ok(Self {
            options,
            servers: RefCell::new([versions::server(&server.url()).await?].into()),
            setup: Setup::Unpinned,
            default_rounds: 1,
            connection: server.connection().await,
            server,
            overlaps: Rc::default(),
        })
    }

    /// Prepares the next scenario. It gets a new server, so that it inherits nothing from one that has failed.
    pub(crate) async fn prepare(&mut self, setup: Setup, default_rounds: usize) {
        (self.setup, self.default_rounds) = (setup, default_rounds);
        self.server = Server::start().await;
        self.connection = self.server.connection().await;
    }

    pub(crate) fn setup(&self) -> Setup {
        self.setup
    }

    pub(crate) fn rounds(&self) -> usize {
        self.options.rounds.unwrap_or(self.default_rounds)
    }

    /// Returns those of `contenders` that this run measures.
    pub(crate) fn chosen(&self, contenders: &[Contender]) -> Vec<Contender> {
        let chosen = &self.options.contender;
        let is_chosen =
            |it: &Contender| chosen.is_empty() || chosen.contains(it) || *it == Contender::Raw;
        contenders.iter().copied().filter(is_chosen).collect()
    }

    /// Partitions the contenders of Redis by whether they support a scenario. The variants of the lock by hand differ
    /// for free locks only, and are left out. So is our guard API, unless `--contender` names it.
    pub(crate) fn participants(
        &self,
        check: impl Fn(Contender) -> Result<(), &'static str>,
    ) -> (Participants, Excluded) {
        let (mut participants, mut excluded) = (Vec::new(), Vec::new());
        for contender in self.chosen(Contender::OF_REDIS) {
            let is_variant = match contender {
                Contender::RawNodelay | Contender::RawNative => true,
                Contender::Guard => self.options.contender.is_empty(),
                _ => false,
            };
            if is_variant {
                continue;
            }
            match check(contender) {
                Ok(()) => participants.push((contender.name(), contender)),
                Err(reason) => excluded.push((contender.name().to_owned(), reason.to_owned())),
            }
        }
        (participants, excluded)
    }

    /// Returns the contenders of Redis that can wait: this project, then all that poll at their default retry
    /// interval, and then these again at the short one.
    pub(crate) fn waiters(&self) -> (Waiters, Excluded) {
        let (participants, excluded) = self.participants(Contender::check_waits);
        let mut waiters = Vec::new();
        for &(name, contender) in participants.iter().filter(|(name, _)| is_ours(name)) {
            waiters.push((name.to_owned(), (contender, Settings::default())));
        }
        for retry in [Retry::Default, Retry::Short] {
            for &(_, contender) in &participants {
                let settings = Settings { retry, ..Settings::default() };
                waiters.extend(contender.name_at(retry).map(|name| (name, (contender, settings))));
            }
        }
        (waiters, excluded)
    }

    /// Returns `full`, or `quick` in a quick run.
    pub(crate) fn pick<T>(&self, full: T, quick: T) -> T {
        if self.options.quick { quick } else { full }
    }

    pub(crate) fn url(&self) -> String {
        self.server.url()
    }

    pub(crate) fn addr(&self) -> SocketAddr {
        self.server.addr()
    }

    pub(crate) async fn info(&self) -> Result<Info> {
        Info::read(&mut self.connection.clone()).await
    }

    /// Records the commands that the server runs, until the log is dropped.
    pub(crate) fn record_commands(&self) -> CommandLog {
        self.server.log()
    }

    pub(crate) async fn query<T: redis::FromRedisValue>(&self, command: &redis::Cmd) -> Result<T> {
        Ok(command.query_async(&mut self.connection.clone()).await?)
    }

    /// Measures the median latency of a `PING`, in microseconds.
    pub(crate) async fn ping(&self) -> Result<f64> {
        self.ping_after(Duration::ZERO, self.pick(1_000, 200)).await
    }

    /// Measures the median latency of a `PING` after an idle time.
    pub(crate) async fn ping_after(&self, idle: Duration, count: usize) -> Result<f64> {
        self.ping_at(&self.url(), idle, count).await
    }

    /// Measures the median latency of a `PING` to the server at `url`, after an idle time.
    pub(crate) async fn ping_at(&self, url: &str, idle: Duration, count: usize) -> Result<f64> {
        let workload = NamedWorkload::new(ping::NAME, ping::Workload { count, idle });
        let workers =
            self.start_workers_at(url, Contender::Raw, Settings::default(), vec![workload]).await?;
        let [micros] = workers.run().await?;
        Ok(micros)
    }

    /// Counts overlapping bodies that no worker has reported.
    pub(crate) fn add_overlaps(&self, count: u64) {
        self.overlaps.update(|overlaps| overlaps + count);
    }

    /// Returns the number of overlapping bodies since the last call.
    pub(crate) fn take_overlaps(&self) -> u64 {
        self.overlaps.take()
    }

    /// Empties the server and starts one process per workload.
    pub(crate) async fn start_workers(
        &self,
        contender: Contender,
        settings: Settings,
        workloads: Vec<NamedWorkload>,
    ) -> Result<Workers> {
        let () = self.query(&redis::cmd("FLUSHALL")).await?;
        self.start_workers_at(&self.url(), contender, settings, workloads).await
    }

    /// Starts one process per workload, with the servers at `url`.
    pub(crate) async fn start_workers_at(
        &self,
        url: &str,
        contender: Contender,
        settings: Settings,
        workloads: Vec<NamedWorkload>,
    ) -> Result<Workers> {
        for server in machine::descendants()? {
            machine::place_process(server, self.setup.is_pinned().then_some(SERVER_CORE))?;
        }
        let dir = TempDir::with_prefix("benches-")?;
        let gate_path = dir.path().join("gate");
        let gate = File::create(&gate_path)?;
        gate.lock()?;
        let mut processes = Vec::new();
        for workload in workloads {
            let (url, gate) = (url.to_owned(), gate_path.clone());
            let body_lock = dir.path().join("body");
            let job =
                Job { contender, url, settings, setup: self.setup, gate, body_lock, workload };
            let job = serde_json::to_string(&job)?;
            processes.push(Child::spawn(this_program()?.arg("worker").arg(job)));
        }
        for process in &processes {
            process.line_matching(READY, LIMIT).await;
        }
        let overlaps = Rc::clone(&self.overlaps);
        Ok(Workers { processes, gate, overlaps, _dir: dir })
    }
}

impl Workers {
    /// Opens the start gate.
    pub(crate) fn start(&self) -> Result<()> {
        Ok(self.gate.unlock()?)
    }

    /// Waits for the workers and returns their results.
    pub(crate) async fn all_results<T: DeserializeOwned>(&self) -> Result<Vec<T>> {
        let mut results = Vec::new();
        for process in &self.processes {
            let line = process.line_matching(DONE, LIMIT * 2).await;
            let report: Report<T> = serde_json::from_str(&line[DONE.len()..])?;
            self.overlaps.update(|overlaps| overlaps + report.overlaps);
            results.push(report.result);
        }
        let results: Result<Vec<T>, String> = results.into_iter().collect();
        results.map_err(|error| anyhow!(error))
    }

    /// Waits for the `N` workers and returns their results.
    pub(crate) async fn results<T: DeserializeOwned, const N: usize>(&self) -> Result<[T; N]> {
        let results = self.all_results().await?;
        results.try_into().map_err(|_| anyhow!("expected the results of {N} workers"))
    }

    /// Opens the start gate and returns the results of the `N` workers.
    pub(crate) async fn run<T: DeserializeOwned, const N: usize>(self) -> Result<[T; N]> {
        self.start()?;
        self.results().await
    }
}

/// Lowers the priority of replicas or sentinels, because in production they would have machines of their own.
pub(crate) async fn lower_priority(servers: impl IntoIterator<Item = &Server>) -> Result<()> {
    for server in servers {
        machine::lower_priority(process_id(server).await?)?;
    }
    Ok(())
}

async fn process_id(server: &Server) -> Result<u32> {
    let info = Info::read(&mut server.connection().await).await?;
    Ok(info.field("process_id")?.parse()?)
}

/// Returns a command that starts this program.
pub(crate) fn this_program() -> Result<Command> {
    let path: PathBuf = env::current_exe().context("the path of this program is unknown")?;
    Ok(Command::new(path))
}
