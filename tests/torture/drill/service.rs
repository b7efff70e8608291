//! The service of a drill: the client processes and the probe, which run from before the first step until after the
//! last.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use harness::Deployment;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::probe::Probe;
use crate::checker::drill::served;
use crate::client::{Options, STOP};
use crate::history::{self, Absence, Event, Log};
use crate::plans::{self, CLIENTS, LONG_HELD, OUTAGE_TTL};
use crate::testbed::Process;
use crate::topology::Topology;

/// The least time between two steps. A waiter polls about once a second, so it could miss a shorter time in which the
/// store is back, and take two pauses for one long outage.
const BETWEEN_STEPS: Duration = Duration::from_secs(3);
/// How long after a server was taken away the managers have to be back at their pace.
const SETTLING: Duration = Duration::from_secs(4);
/// For how long the calls are counted then.
const MEASURING: Duration = Duration::from_secs(8);
/// How long the clients may take to get going.
const MAX_WARM_UP: Duration = Duration::from_secs(60);

/// What becomes of the last writes of a server that is taken away.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Writes {
    Kept,
    /// Its successor may lack them, so the checker judges the drill as on a store that loses data.
    MayBeLost,
}

/// The running clients and the probe.
#[derive(Debug)]
pub(super) struct Service {
    /// The folder of the history.
    dir: PathBuf,
    topology: Topology,
    clients: Vec<Process>,
    _probe: JoinSet<()>,
    log: Log,
    steps: usize,
    last_step_ended: Instant,
}

impl Service {
    /// Starts the clients, and waits until the whole load is running.
    pub(super) async fn start(servers: &Deployment, dir: PathBuf, seed: u64) -> Self {
        let topology = servers.layout().into();
        let start = |client| {
            let (url, dir) = (servers.url(), dir.clone());
            let seed = seed.wrapping_add(client as u64);
            Process::start(Options { url, topology, dir, client, restarts: 0, seed, drill: true })
        };
        let mut service = Self {
            clients: (0..CLIENTS).map(start).collect(),
            _probe: Probe::of(servers).spawn(Log::create(&dir, "probe")),
            log: Log::create(&dir, "steps"),
            steps: 0,
            last_step_ended: Instant::now(),
            dir,
            topology,
        };
        // If the limit passes, the drill goes on, and the checker names the kinds of call that were not served.
        let began = Instant::now();
        while !service.is_warm() && began.elapsed() < MAX_WARM_UP {
            sleep(Duration::from_secs(1)).await;
        }
        service.last_step_ended = Instant::now();
        service
    }

    /// Whether each kind of call has been served, and each long-held lock has a holder.
    fn is_warm(&self) -> bool {
        let history = history::read(&self.dir);
        let held = history.iter().filter_map(|entry| match entry.event {
            Event::Granted { key, .. } if LONG_HELD.contains(&key) => Some(key),
            _ => None,
        });
        held.collect::<BTreeSet<_>>().len() == LONG_HELD.len()
            && served(&history).len() == plans::outage(self.topology, 0).calls().len()
    }

    /// Takes one step of a procedure, and records when it began and ended.
    pub(super) async fn step(&mut self, what: &str, step: impl Future<Output = ()>) {
        self.begin_step(what).await;
        step.await;
        self.end_step();
    }

    /// Takes a step in which the leader of etcd [transfers its leadership](Event::LeaderTransfer).
    pub(super) async fn transfer_leadership(&mut self, step: impl Future<Output = ()>) {
        self.begin_step("restart of the leader").await;
        self.log.record(Event::LeaderTransfer);
        step.await;
        self.end_step();
    }

    /// Takes a step in which `remove` takes a server away, and measures the pace of the calls without that server. If
    /// another server has to take its place, `remove` returns when that has happened.
    pub(super) async fn measure_without(
        &mut self,
        server: &str,
        absence: Absence,
        writes: Writes,
        remove: impl Future<Output = ()>,
    ) {
        self.begin_step(server).await;
        let fails_over = writes == Writes::MayBeLost;
        self.log.record(Event::Removed { absence, fails_over });
        remove.await;
        // A failover may lose a release, and the calls for that key then wait until it has expired.
        sleep(if fails_over { OUTAGE_TTL } else { SETTLING }).await;
        let began = history::now();
        sleep(MEASURING).await;
        self.log.record(Event::Measured { began, absence });
        self.end_step();
    }

    async fn begin_step(&self, what: &str) {
        sleep(BETWEEN_STEPS.saturating_sub(self.last_step_ended.elapsed())).await;
        let (fault, what) = (self.steps, what.to_owned());
        self.log.record(Event::Faulty { fault, what, of_server: true });
    }

    fn end_step(&mut self) {
        self.log.record(Event::Healed { fault: self.steps });
        self.steps += 1;
        self.last_step_ended = Instant::now();
    }

    /// Lets the load run for another ttl, and stops the clients. A holder may learn only that late of a lock that the
    /// last step has cost it.
    pub(super) async fn stop(self) {
        sleep(OUTAGE_TTL).await;
        self.log.record(Event::Stopped);
        fs::write(self.dir.join(STOP), []).expect("failed to write the stop file");
        for client in &self.clients {
            client.join().await;
        }
    }
}
