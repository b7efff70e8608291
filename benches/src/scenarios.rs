//! The scenarios. Each has two parts: `run` in the measuring process, and a `Workload` in the
//! worker processes that are measured.
//!
//! This file is the only one that knows all scenarios, and none of them imports it. `link`
//! and `stores` start the servers that several of them need.

mod burst;
mod carts;
mod compile_time;
mod contention;
mod free_locks;
mod handover;
mod hot_key;
mod instructions;
mod leases;
mod link;
mod many_waiters;
mod once;
mod permits;
mod readers;
mod round_trips;
mod rush;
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
    /// How long does one call take on a local Redis?
    LoneCall,
    /// How many locks a second do 64 tasks take?
    FreeKeys,
    /// How fast are free locks over a network?
    Link,
    /// How fast are free locks in PostgreSQL, also with slow commits?
    Postgres,
    /// How fast are free locks in etcd?
    Etcd,
    /// How fast are free locks in ZooKeeper?
    Zookeeper,
    /// What do Sentinel, Cluster and Redlock add to a call?
    Topologies,
    /// How fast is `once`, beside idempotency by hand?
    Once,
    /// How fast and how fair is a key that 16 tasks want, in each store?
    HotKey,
    /// How soon after a release does a waiter in another process start?
    HandOver,
    /// What do 1,000 waiters cost the server?
    ManyWaiters,
    /// What does `hot` gain in a flash sale?
    Rush,
    /// What does it cost to hold 10,000 locks, or to request them at once?
    ManyLocks,
    /// How many round trips does each kind of call take, in each store?
    RoundTrips,
    /// Is one call with several keys faster than a lock for each key?
    Carts,
    /// How well do `permits` and `shared` serve many callers?
    Groups,
    /// How many instructions does a call cost the client?
    Instructions,
    /// How much compile time does the attribute add?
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
        Self::value_variants().to_vec()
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
            Self::Postgres => "Free locks on PostgreSQL",
            Self::Etcd | Self::Zookeeper => "Free locks on etcd and ZooKeeper",
            Self::Topologies => "Free locks on several Redis servers",
            Self::Once => "Work that happens once",
            Self::HotKey | Self::HandOver | Self::ManyWaiters => "Waiting for a lock",
            Self::Rush => "A flash sale with and without `hot`",
            Self::ManyLocks => "Many locks at once",
            Self::RoundTrips | Self::Carts | Self::Groups => "Other kinds of locks",
            Self::Instructions | Self::CompileTime => "Instructions and compile time",
        }
    }

    /// Returns the setups and the number of rounds.
    fn defaults(self) -> (&'static [Setup], usize) {
        match self {
            Self::LoneCall => (&[Unpinned, Pinned], 5),
            Self::FreeKeys => (&[Unpinned, Pinned, CurrentThread], 4),
            Self::Postgres | Self::Once | Self::HotKey | Self::Rush | Self::HandOver => {
                (&[Unpinned], 3)
            }
            Self::Link | Self::Etcd | Self::Zookeeper | Self::Groups => (&[Unpinned], 2),
            // The results vary by up to 50 % between rounds, so this needs many.
            Self::Topologies => (&[Pinned], 20),
            Self::ManyWaiters
            | Self::ManyLocks
            | Self::RoundTrips
            | Self::Carts
            | Self::Instructions
            | Self::CompileTime => (&[Unpinned], 1),
        }
    }

    async fn measure(self, bench: &Bench) -> Result<Vec<Section>> {
        Ok(match self {
            Self::LoneCall => free_locks::run(bench, Store::Redis, &[1]).await?,
            Self::FreeKeys => free_locks::run(bench, Store::Redis, &[64]).await?,
            Self::Link => free_locks::over_a_link(bench).await?,
            Self::Postgres => {
                let mut sections = free_locks::run(bench, Store::Postgres, &[1, 64]).await?;
                sections.extend(free_locks::run(bench, Store::SlowPostgres, &[1, 64, 256]).await?);
                sections
            }
            Self::Etcd => free_locks::run(bench, Store::Etcd, &[1, 64]).await?,
            Self::Zookeeper => free_locks::run(bench, Store::ZooKeeper, &[1, 64]).await?,
            Self::Topologies => topologies::run(bench).await?,
            Self::Once => once::run(bench).await?,
            Self::HotKey => hot_key::run(bench).await?,
            Self::HandOver => vec![handover::run(bench).await?],
            Self::ManyWaiters => vec![many_waiters::run(bench).await?],
            Self::Rush => rush::run(bench).await?,
            Self::ManyLocks => vec![leases::run(bench, 10_000).await?, burst::run(bench).await?],
            Self::RoundTrips => vec![round_trips::run(bench).await?],
            Self::Carts => vec![carts::run(bench).await?],
            Self::Groups => vec![permits::run(bench).await?, readers::run(bench).await?],
            Self::Instructions => vec![instructions::run(bench).await?],
            Self::CompileTime => vec![compile_time::run(bench).await?],
        })
    }
}

/// Returns the anchor of a heading, as forges make it.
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
        free_locks::NAME => {
            to_value(workload.parse::<free_locks::Workload>()?.run(&worker, &url).await?)?
        }
        handover::NAME => to_value(workload.parse::<handover::Workload>()?.run(worker).await?)?,
        leases::NAME => to_value(workload.parse::<leases::Workload>()?.run(worker).await?)?,
        once::NAME => to_value(workload.parse::<once::Workload>()?.run(&worker, &url).await?)?,
        permits::NAME => {
            to_value(workload.parse::<permits::Workload>()?.run(&worker, &url).await?)?
        }
        readers::NAME => {
            to_value(workload.parse::<readers::Workload>()?.run(&worker, &url).await?)?
        }
        round_trips::NAME => {
            to_value(workload.parse::<round_trips::Workload>()?.run(&worker, &url).await?)?
        }
        rush::NAME => to_value(workload.parse::<rush::Workload>()?.run(worker).await?)?,
        uncontended::NAME => {
            to_value(workload.parse::<uncontended::Workload>()?.run(&worker).await?)?
        }
        many_waiters::HOLD => to_value(workload.parse::<many_waiters::Hold>()?.run(worker).await?)?,
        many_waiters::WAIT => to_value(workload.parse::<many_waiters::Wait>()?.run(worker).await?)?,
        other => bail!("unknown workload `{other}`"),
    })
}
