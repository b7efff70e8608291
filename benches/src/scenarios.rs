//! The scenarios. Each has two parts: `run` in the measuring process, and a `Workload` in the
//! worker processes that are measured.
//!
//! This file is the only one that knows all scenarios, and none of them imports it. `link`,
//! `stores` and `delayed_servers` start the servers that several of them need.

mod burst;
mod carts;
mod compile_time;
mod contention;
mod delayed_servers;
mod failover;
mod free_locks;
mod grants;
mod handover;
mod hot_key_stores;
mod instructions;
mod late_replies;
mod leases;
mod link;
mod many_waiters;
mod permits;
mod readers;
mod replay;
mod rush;
mod shapes;
mod stores;
mod topologies;
mod uncontended;

use std::sync::Arc;
use std::time::Instant;

use anyhow::{Result, bail};
use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use serde_json::{Value, to_value};

use crate::bench::Bench;
use crate::machine::Ticks;
use crate::ping;
use crate::rounds::{Section, attempt};
use crate::setup::Setup::{self, CurrentThread, Pinned, Unpinned};
use crate::worker::{NamedWorkload, Worker};
use stores::Store;

pub(crate) use instructions::count;

/// The results of one scenario in one setup.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Part {
    pub(crate) scenario: Scenario,
    pub(crate) setup: Setup,
    pub(crate) seconds: f64,
    pub(crate) ticks: Ticks,
    pub(crate) sections: Vec<Section>,
    /// Why it has no sections.
    pub(crate) error: Option<String>,
}

/// A complete run measures them in this order, which is also that of the page.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub(crate) enum Scenario {
    /// One task on free keys
    #[value(alias = "a")]
    LoneCall,
    /// 64 tasks on free keys
    #[value(alias = "b")]
    FreeKeys,
    /// 1, 4, 16 and 64 tasks on free keys, over a link with a round trip of 1 ms
    #[value(alias = "o")]
    Link,
    /// 1 and 64 tasks on free keys in PostgreSQL
    Postgres,
    /// 1, 64 and 256 tasks on free keys in PostgreSQL, with commits of 2 ms
    SlowCommits,
    /// 1 and 64 tasks on free keys in etcd
    Etcd,
    /// 1 and 64 tasks on free keys in ZooKeeper
    Zookeeper,
    /// Short for `postgres,slow-commits,etcd,zookeeper`
    #[value(alias = "p")]
    Stores,
    /// 16 tasks of one process on one key
    #[value(alias = "c")]
    HotKey,
    /// 16 tasks of one process on one key, over the link
    HotKeyLink,
    /// 4 processes with 4 tasks each on one key
    #[value(alias = "d")]
    HotKeyProcesses,
    /// 16 tasks on one key in PostgreSQL, etcd and ZooKeeper
    HotKeyStores,
    /// 16 and 256 callers of 4 processes on one key, with and without `hot`, on every store
    Rush,
    /// Time from a release to the next body in another process
    #[value(alias = "e")]
    HandOver,
    /// 1,000 waiters for one key
    #[value(alias = "g")]
    ManyWaiters,
    /// 10,000 held leases
    #[value(alias = "f")]
    Leases,
    /// 10,000 calls at once, on every store
    Burst,
    /// Round trips of several keys, `once`, a permit and a shared hold, over the link
    Shapes,
    /// Round trips of 1, 16 and 256 keys on each store, and the throughput of carts that overlap
    Carts,
    /// Round trips of `once` and `replay` on each store, alone and with 1,000 waiters
    Replay,
    /// 8 permits for 64 tasks over the link, compared with npm's `redis-semaphore`
    Permits,
    /// 1,000 and 10,000 shared holds of one key, over the link
    Readers,
    /// A lone call with Sentinel
    #[value(alias = "j")]
    Sentinel,
    /// A lone call in a cluster
    #[value(alias = "k")]
    Cluster,
    /// A lone call with five independent servers
    #[value(alias = "l")]
    Redlock,
    /// Time without a grant after the death of a master
    #[value(alias = "m")]
    Failover,
    /// Cost of replicas per grant, and round trips of a grant
    #[value(alias = "n")]
    RoundTrips,
    /// Calls served and locks kept while replies are up to 4 s late, on every store
    LateReplies,
    /// Instructions of a client, counted by valgrind
    #[value(alias = "i")]
    Instructions,
    /// Compile time of 200 functions
    #[value(alias = "h")]
    CompileTime,
}

impl Part {
    /// Returns the arguments that repeat the measurement.
    pub(crate) fn arguments(&self) -> String {
        match self.setup {
            Unpinned if self.scenario.defaults().0 == [Unpinned] => {
                format!("--scenario {}", self.scenario.name())
            }
            setup => format!("--scenario {} --setup {}", self.scenario.name(), setup.name()),
        }
    }

    /// Returns the file name and the section of its published chart, if it has one.
    pub(crate) fn chart(&self) -> Option<(String, &Section)> {
        let has_chart = matches!(self.scenario, Scenario::HandOver | Scenario::HotKey);
        let section = self.sections.first().filter(|_| has_chart && self.setup == Unpinned)?;
        Some((format!("{}.svg", self.scenario.name()), section))
    }
}

impl Scenario {
    /// Returns the scenarios of a complete run.
    pub(crate) fn all() -> Vec<Self> {
        Self::value_variants()
            .iter()
            .copied()
            .filter(|&scenario| scenario != Self::Stores)
            .collect()
    }

    /// Returns the name on the command line.
    pub(crate) fn name(self) -> String {
        self.to_possible_value().expect("no variant is hidden").get_name().to_owned()
    }

    /// Measures the scenario in each of its setups. A failure is part of the results, so that the run can go on.
    pub(crate) async fn run(self, bench: &mut Bench) -> Vec<Part> {
        let (setups, rounds) = self.defaults();
        let setups = if bench.options.setup.is_empty() { setups } else { &bench.options.setup };
        let (setups, mut parts) = (setups.to_vec(), Vec::new());
        for setup in setups {
            let (began, ticks) = (Instant::now(), Ticks::now());
            let result = attempt(Box::pin(async {
                bench.prepare(setup, rounds).await;
                self.measure(bench).await
            }));
            let (mut sections, error) = match result.await {
                Ok(sections) => (sections, None),
                Err(error) => (Vec::new(), Some(error)),
            };
            for section in &mut sections {
                section.id = format!("{}-{}", anchor(&section.title), setup.name());
                section.title += setup.title_suffix();
            }
            let (seconds, ticks) = (began.elapsed().as_secs_f64(), ticks.elapsed());
            let part = Part { scenario: self, setup, seconds, ticks, sections, error };
            let steal = ticks.steal_percent();
            eprintln!("{} took {seconds:.0} s, with {steal:.1} % steal time", part.arguments());
            parts.push(part);
        }
        parts
    }

    /// Returns the heading under which the results are published.
    pub(crate) fn chapter(self) -> &'static str {
        match self {
            Self::LoneCall | Self::FreeKeys => "Free locks on a local Redis",
            Self::Link => "Free locks over a network",
            Self::HotKey
            | Self::HotKeyLink
            | Self::HotKeyProcesses
            | Self::HotKeyStores
            | Self::HandOver
            | Self::ManyWaiters => "Waiting for a lock",
            Self::Rush => "A flash sale with and without `hot`",
            Self::Leases | Self::Burst => "Many locks at once",
            Self::Shapes | Self::Carts | Self::Replay | Self::Permits | Self::Readers => {
                "Other kinds of locks"
            }
            Self::Postgres | Self::SlowCommits => "Free locks on PostgreSQL",
            Self::Etcd | Self::Zookeeper => "Free locks on etcd and ZooKeeper",
            Self::Stores => "Free locks on other stores",
            Self::Sentinel | Self::Cluster | Self::Redlock | Self::Failover | Self::RoundTrips => {
                "Several Redis servers"
            }
            Self::LateReplies => "Slow servers",
            Self::Instructions | Self::CompileTime => "Instructions and compile time",
        }
    }

    /// Returns the setups and the number of rounds.
    fn defaults(self) -> (&'static [Setup], usize) {
        match self {
            Self::LoneCall => (&[Unpinned, Pinned], 5),
            Self::FreeKeys => (&[Unpinned, Pinned, CurrentThread], 4),
            Self::Postgres | Self::HotKey | Self::Rush | Self::HandOver | Self::Readers => {
                (&[Unpinned], 3)
            }
            Self::Link
            | Self::Etcd
            | Self::Zookeeper
            | Self::Stores
            | Self::HotKeyLink
            | Self::HotKeyProcesses
            | Self::HotKeyStores => (&[Unpinned], 2),
            Self::Sentinel | Self::Cluster | Self::Redlock => (&[Pinned], 5),
            Self::ManyWaiters
            | Self::Shapes
            | Self::Carts
            | Self::Replay
            | Self::Permits
            | Self::Leases
            | Self::SlowCommits
            | Self::Burst
            | Self::Failover
            | Self::RoundTrips
            | Self::LateReplies
            | Self::Instructions
            | Self::CompileTime => (&[Unpinned], 1),
        }
    }

    async fn measure(self, bench: &Bench) -> Result<Vec<Section>> {
        Ok(match self {
            Self::LoneCall => free_locks::run(bench, Store::Redis, &[1]).await?,
            Self::FreeKeys => free_locks::run(bench, Store::Redis, &[64]).await?,
            Self::Link => free_locks::over_a_link(bench).await?,
            Self::HotKey => vec![contention::run(bench, contention::ONE_PROCESS).await?],
            Self::HotKeyLink => vec![contention::run(bench, contention::OVER_A_LINK).await?],
            Self::HotKeyProcesses => {
                vec![contention::run(bench, contention::FOUR_PROCESSES).await?]
            }
            Self::HotKeyStores => hot_key_stores::run(bench).await?,
            Self::Rush => rush::run(bench).await?,
            Self::HandOver => vec![handover::run(bench).await?],
            Self::ManyWaiters => vec![many_waiters::run(bench).await?],
            Self::Leases => vec![leases::run(bench, 10_000).await?],
            Self::Shapes => vec![shapes::run(bench).await?],
            Self::Carts => carts::run(bench).await?,
            Self::Permits => vec![permits::run(bench).await?],
            Self::Replay => vec![replay::run(bench).await?],
            Self::Readers => vec![readers::run(bench).await?],
            Self::Postgres => free_locks::run(bench, Store::Postgres, &[1, 64]).await?,
            Self::SlowCommits => free_locks::run(bench, Store::SlowPostgres, &[1, 64, 256]).await?,
            Self::Etcd => free_locks::run(bench, Store::Etcd, &[1, 64]).await?,
            Self::Zookeeper => free_locks::run(bench, Store::ZooKeeper, &[1, 64]).await?,
            Self::Stores => {
                let mut sections = Vec::new();
                for store in [Self::Postgres, Self::SlowCommits, Self::Etcd, Self::Zookeeper] {
                    sections.extend(Box::pin(store.measure(bench)).await?);
                }
                sections
            }
            Self::Burst => vec![burst::run(bench).await?],
            Self::Sentinel => vec![topologies::sentinel(bench).await?],
            Self::Cluster => vec![topologies::cluster(bench).await?],
            Self::Redlock => vec![topologies::redlock(bench).await?],
            Self::Failover => vec![failover::run(bench).await?],
            Self::RoundTrips => {
                vec![grants::replicas(bench).await?, grants::round_trips(bench).await?]
            }
            Self::LateReplies => late_replies::run(bench).await?,
            Self::Instructions => vec![instructions::run(bench).await?],
            Self::CompileTime => vec![compile_time::run(bench).await?],
        })
    }
}

/// Returns the anchor of a heading, as forges and mdBook make it.
pub(crate) fn anchor(heading: &str) -> String {
    let is_kept = |c: &char| c.is_alphanumeric() || " -_".contains(*c);
    heading.to_lowercase().chars().filter(is_kept).collect::<String>().replace(' ', "-")
}

/// Runs a workload in a worker process, and returns its measurements. A new workload needs a line here.
pub(crate) async fn run_workload(
    workload: NamedWorkload,
    worker: Arc<Worker>,
    url: String,
) -> Result<Value> {
    Ok(match workload.name() {
        ping::NAME => to_value(workload.parse::<ping::Workload>()?.run(&worker, &url).await?)?,
        burst::NAME => to_value(workload.parse::<burst::Workload>()?.run(&worker).await?)?,
        carts::NAME => to_value(workload.parse::<carts::Workload>()?.run(&worker, &url).await?)?,
        contention::NAME => to_value(workload.parse::<contention::Workload>()?.run(worker).await?)?,
        failover::NAME => {
            to_value(workload.parse::<failover::Workload>()?.run(&worker, &url).await?)?
        }
        free_locks::NAME => {
            to_value(workload.parse::<free_locks::Workload>()?.run(&worker, &url).await?)?
        }
        grants::NAME => to_value(workload.parse::<grants::Workload>()?.run(&worker).await?)?,
        handover::NAME => to_value(workload.parse::<handover::Workload>()?.run(worker).await?)?,
        late_replies::NAME => {
            to_value(workload.parse::<late_replies::Workload>()?.run(&worker).await?)?
        }
        leases::NAME => to_value(workload.parse::<leases::Workload>()?.run(worker).await?)?,
        permits::NAME => {
            to_value(workload.parse::<permits::Workload>()?.run(&worker, &url).await?)?
        }
        readers::NAME => {
            to_value(workload.parse::<readers::Workload>()?.run(&worker, &url).await?)?
        }
        replay::NAME => to_value(workload.parse::<replay::Workload>()?.run(&worker, &url).await?)?,
        rush::NAME => to_value(workload.parse::<rush::Workload>()?.run(worker).await?)?,
        shapes::NAME => to_value(workload.parse::<shapes::Workload>()?.run(&worker, &url).await?)?,
        uncontended::NAME => {
            to_value(workload.parse::<uncontended::Workload>()?.run(&worker).await?)?
        }
        many_waiters::HOLD => to_value(workload.parse::<many_waiters::Hold>()?.run(worker).await?)?,
        many_waiters::WAIT => to_value(workload.parse::<many_waiters::Wait>()?.run(worker).await?)?,
        other => bail!("unknown workload `{other}`"),
    })
}
