//! The running servers, clients, and proxies between them.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use harness::{Child, Deployment, Proxy};
use tokio::sync::Mutex;
use tokio::time::sleep;

use crate::client::{Options, STOP};
use crate::faults::{Fault, PlannedFault};
use crate::history::{Event, Log};
use crate::inject::{freeze, wait_until_healthy};
use crate::observer::Observer;
use crate::replica::DistantReplica;
use crate::resource::Resource;
use crate::topology::Topology;
use crate::{CLIENTS, GRACE, KEYS, PLAIN_KEYS, burst, millis};

/// Pause between two observations.
const POLL: Duration = millis(50);
/// The minimum time without faults; an orphaned key exceeds its maximum age within it.
const MIN_RECOVERY: Duration = millis(1_500);
/// How long a recovery waits for every lock to be granted again.
const MAX_RECOVERY: Duration = Duration::from_secs(12);

/// Everything that runs. A fault locks the parts that it affects until it is healed, so that later
/// faults of the same parts wait.
#[derive(Debug)]
pub(crate) struct Testbed {
    topology: Topology,
    servers: Mutex<Deployment>,
    replica: Option<DistantReplica>,
    observer: Mutex<Observer>,
    /// One proxy per client of a single server; in other topologies, clients connect directly.
    proxies: Vec<Mutex<Proxy>>,
    clients: Vec<Mutex<Process>>,
    resource: Resource,
    log: Log,
    dir: PathBuf,
}

/// A client process and the options that started it.
#[derive(Debug)]
pub(crate) struct Process {
    pub(crate) options: Options,
    pub(crate) child: Child,
}

impl Process {
    pub(crate) fn start(options: Options) -> Self {
        Self { child: Child::spawn(&options.command()), options }
    }

    /// Waits for the end of a client that was told to stop.
    pub(crate) async fn join(&self) {
        let status = self.child.exited(Duration::from_secs(30)).await;
        assert!(status.success(), "a client failed:\n{}", self.child.lines().join("\n"));
    }

    /// Kills the process and starts its successor.
    pub(crate) fn restart(&mut self) {
        self.child.kill();
        let Options { restarts, seed, .. } = self.options;
        let options = Options { restarts: restarts + 1, seed: seed + 1, ..self.options.clone() };
        *self = Self::start(options);
    }
}

impl Testbed {
    /// Starts all parts, which write the history to files in `dir`.
    pub(crate) async fn start(dir: &Path, seed: u64, topology: Topology, amnesia: bool) -> Self {
        let servers = topology.start(amnesia).await;
        wait_until_healthy(&servers).await;
        let replica = match topology {
            Topology::DistantReplica => Some(DistantReplica::start(&servers.redis()[0]).await),
            _ => None,
        };
        let resource = Resource::start(dir, KEYS);
        let log = Log::create(dir, "faults");
        let proxies: Vec<Proxy> = match servers.all().len() {
            1 => (0..CLIENTS).map(|_| Proxy::start(servers.addr(0))).collect(),
            _ => Vec::new(),
        };
        let clients = (0..CLIENTS).map(|client| {
            let seed = fastrand::Rng::with_seed(seed ^ client as u64).u64(..u64::from(u32::MAX));
            let url = match proxies.get(client) {
                Some(proxy) => servers.url_at([proxy.addr()]),
                None => servers.url(),
            };
            let dir = dir.to_owned();
            let options = Options { url, topology, dir, client, restarts: 0, seed, drill: false };
            Mutex::new(Process::start(options))
        });
        Self {
            topology,
            clients: clients.collect(),
            observer: Mutex::new(Observer::of(&servers).await),
            servers: Mutex::new(servers),
            proxies: proxies.into_iter().map(Mutex::new).collect(),
            replica,
            resource,
            log,
            dir: dir.to_owned(),
        }
    }

    /// Injects a fault and heals it, after waiting for earlier faults of the same parts.
    pub(crate) async fn inject(self: Arc<Self>, number: usize, planned: PlannedFault) {
        let PlannedFault { client, fault, .. } = planned;
        match fault {
            Fault::Process(fault) => {
                let mut process = self.clients[client].lock().await;
                self.record_fault(number, planned);
                fault.inject(&mut process).await;
            }
            Fault::Network(fault) => {
                let proxy = self.proxies[client].lock().await;
                self.record_fault(number, planned);
                fault.inject(&proxy, self.topology.request()).await;
            }
            Fault::Freeze(duration) => {
                let proxy = self.proxies[client].lock().await;
                let process = self.clients[client].lock().await;
                self.record_fault(number, planned);
                freeze(&proxy, &process, self.topology.request(), duration).await;
            }
            Fault::Server(fault) => {
                let mut servers = self.servers.lock().await;
                self.record_fault(number, planned);
                fault.inject(&mut servers).await;
                if self.replica.is_some() {
                    servers.redis()[0].wait_for_replicas(1).await;
                }
            }
            Fault::Group(selector, fault) => {
                let mut servers = self.servers.lock().await;
                self.record_fault(number, planned);
                fault.inject(&mut servers, selector).await;
            }
        }
        self.log.record(Event::Healed { fault: number });
    }

    fn record_fault(&self, number: usize, planned: PlannedFault) {
        let PlannedFault { client, fault, .. } = planned;
        let what = if fault.hits_one_client() {
            format!("{fault:?} of client {client}")
        } else {
            format!("{fault:?}")
        };
        let of_server = self.topology.cannot_grant_during(fault);
        self.log.record(Event::Faulty { fault: number, what, of_server });
    }

    /// Pauses without faults until every plain lock has been granted again.
    pub(crate) async fn recover(&self) {
        let (began, before) = (Instant::now(), self.resource.accesses());
        let recovered = || {
            self.resource.accesses().iter().zip(&before[..PLAIN_KEYS]).all(|(now, then)| now > then)
        };
        while began.elapsed() < MIN_RECOVERY || !recovered() && began.elapsed() < MAX_RECOVERY {
            sleep(POLL).await;
        }
    }

    /// Runs a burst that is not recorded as a fault, so that none of its calls may fail.
    pub(crate) async fn burst(&self, client: usize) {
        // Sentinels may begin a failover a second after a fault that seemed healed.
        wait_until_healthy(&*self.servers.lock().await).await;
        burst::request(&self.clients[client].lock().await.options).await;
    }

    /// Records the holders of all locks periodically.
    pub(crate) async fn observe(self: Arc<Self>) {
        loop {
            self.observer.lock().await.observe(&self.log).await;
            sleep(POLL).await;
        }
    }

    /// Stops the clients and records the keys that they leave behind.
    pub(crate) async fn stop(&self) {
        self.log.record(Event::Stopped);
        std::fs::write(self.dir.join(STOP), []).expect("failed to write the stop file");
        for client in &self.clients {
            client.lock().await.join().await;
        }
        sleep(self.topology.ttl() + GRACE + millis(100)).await;
        self.log.record(Event::Over);
        let known = self.observer.lock().await.observe(&self.log).await;
        assert!(known, "the servers did not report the holders of all locks");
    }
}
