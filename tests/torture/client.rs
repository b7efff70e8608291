//! A client process: tasks that take locks one after the other and increment counters.

use std::any::Any;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use std::{env, panic};

use fastrand::Rng;
use lock_runtime::{LockError, LockManager};
use tokio::sync::RwLock;
use tokio::task::{JoinError, JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

use crate::history::{Attempt, Event, Log};
use crate::operation::{Operation, PlannedPanic, Usage};
use crate::topology::Topology;
use crate::workload::Workload;
use crate::{burst, deliveries, millis, plans};

/// The file whose presence in the folder stops the clients.
pub(crate) const STOP: &str = "stop";

/// Chooses the next operation of a task.
type Choose = fn(&Arc<Client>, &mut Rng) -> Operation;

const TASKS: [Choose; 5] =
    [Operation::plain, Operation::plain, Operation::on_the_pair, Operation::hot, Operation::hot];

/// The arguments of a client process.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Options {
    /// URL of the server or servers, as this client reaches them
    pub(crate) url: String,
    /// Which servers keep the locks
    pub(crate) topology: Topology,
    /// Folder of the history and of the resource's socket
    pub(crate) dir: PathBuf,
    /// Number of this client
    pub(crate) client: usize,
    /// How often this client was killed and restarted
    pub(crate) restarts: u32,
    /// Seed of all random choices
    pub(crate) seed: u64,
    /// Make the calls of a drill
    #[arg(long)]
    pub(crate) drill: bool,
}

impl Options {
    /// Returns the command that runs this program as a client.
    pub(crate) fn command(&self) -> Command {
        let program = env::current_exe().expect("the path of this program is unknown");
        let mut command = Command::new(program);
        let Self { url, topology, dir, client, restarts, seed, drill } = self;
        command.args(["client", url, &topology.to_string()]).arg(dir);
        command.args([client.to_string(), restarts.to_string(), seed.to_string()]);
        command.args(drill.then_some("--drill"));
        command
    }
}

/// State that the tasks of a client share.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) locks: LockManager,
    pub(crate) log: Log,
    pub(crate) options: Options,
    /// Keeps bursts and long blocking bodies apart: a burst takes the write lock, and such a body takes a read lock.
    ///
    /// One blocked worker can keep the whole runtime from reading replies. If that lasts for a ttl, the calls of a
    /// burst inevitably fail, because their leases have run out by the time that they see their grants.
    pub(crate) burst_gate: RwLock<()>,
    operations: AtomicU32,
}

impl Client {
    pub(crate) fn is_stopped(&self) -> bool {
        self.options.dir.join(STOP).exists()
    }

    pub(crate) fn next_attempt(&self) -> Attempt {
        let number = self.operations.fetch_add(1, Ordering::Relaxed);
        Attempt(self.options.client, self.options.restarts, number)
    }
}

/// Takes locks until the stop file appears.
pub(crate) async fn run(options: Options) {
    let log = Log::create(&options.dir, &format!("client-{}-{}", options.client, options.restarts));
    let locks = connect(&options).await;
    let random = Rng::with_seed(options.seed);
    if options.drill {
        let plan = plans::outage(options.topology, options.client);
        let workload = Workload::new(locks.clone(), plan, Arc::new(log));
        let stop = async {
            while !options.dir.join(STOP).exists() {
                sleep(millis(50)).await;
            }
            workload.stop();
        };
        tokio::join!(Arc::clone(&workload).run(random), stop);
    } else {
        let (burst_gate, operations) = (RwLock::new(()), AtomicU32::new(0));
        let client = Client { locks: locks.clone(), log, options, burst_gate, operations };
        spawn(&Arc::new(client), random).join_all().await;
    }
    locks.shutdown_within(Duration::from_secs(20)).await;
}

/// Starts the tasks of a client that random faults will hit.
fn spawn(client: &Arc<Client>, mut random: Rng) -> JoinSet<()> {
    tokio::spawn(burst::serve(Arc::clone(client)));
    let mut tasks = JoinSet::new();
    for choose in TASKS {
        tasks.spawn(run_operations(Arc::clone(client), choose, random.fork()));
    }
    if client.options.topology.has_records() {
        tasks.spawn(deliveries::run(Arc::clone(client), random));
    }
    tasks
}

async fn connect(options: &Options) -> LockManager {
    loop {
        let builder = LockManager::builder()
            .key_prefix("")
            .allow_no_persistence(true)
            .replicas(options.topology.replicas());
        match builder.connect(&options.url).await {
            Ok(locks) => return locks,
            Err(_) => sleep(Duration::from_millis(50)).await,
        }
    }
}

async fn run_operations(client: Arc<Client>, choose: Choose, mut random: Rng) {
    while !client.is_stopped() {
        let operation = choose(&client, &mut random);
        // A forgotten guard outlives a cancelled task, which could not record the end of the hold.
        let one_in = if operation.usage == Usage::Nested { 2 } else { 10 };
        let cancels = operation.usage != Usage::Forget && random.u8(..one_in) == 0;
        let limit = if cancels { millis(random.u64(..500)) } else { Duration::MAX };

        let attempts: Vec<_> = operation.parts().map(|part| (part.attempt, part.key)).collect();
        for &(attempt, key) in &attempts {
            client.log.record(Event::Asked { attempt, key });
        }
        let outcome = outcome(join_or_abort(tokio::spawn(operation.run()), limit).await);
        for (attempt, _) in attempts {
            client.log.record(Event::Returned { attempt, outcome: outcome.clone() });
        }
        sleep(millis(random.u64(..20))).await;
    }
}

/// Joins a task, aborting it after `limit`.
async fn join_or_abort<T>(mut task: JoinHandle<T>, limit: Duration) -> Result<T, JoinError> {
    if let Ok(result) = timeout(limit, &mut task).await {
        return result;
    }
    task.abort();
    task.await
}

fn outcome(result: Result<Result<(), LockError>, JoinError>) -> String {
    match result {
        Ok(Ok(())) => "done".to_owned(),
        Ok(Err(error)) => error.to_string(),
        Err(error) => match error.try_into_panic() {
            Ok(panic) if !is_planned(&*panic) => panic::resume_unwind(panic),
            Ok(_) => "panicked".to_owned(),
            Err(_) => "cancelled".to_owned(),
        },
    }
}

fn is_planned(panic: &(dyn Any + Send)) -> bool {
    panic.is::<PlannedPanic>()
}
