//! The managers of a slow drill, and the calls that belong to one step.
//!
//! Each manager stands for a process, with connections and a thread of its own. Its steady calls are in `plans.rs`.

use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use lock_runtime::LockManager;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::checker::slow::{MARGIN, MEASURING, RECOVERY};
use crate::history::{Call, Event, Key, Log, name};
use crate::millis;
use crate::plan::{Caller, Plan};
use crate::plans::{self, BODY, CLIENTS, SLOW_RENEWALS, slow_waiter};
use crate::topology::Topology;
use crate::workload::{LIMIT, Workload, connect, watch_call};

const WAITERS: usize = 5;

/// The running managers.
pub(super) struct Service {
    url: String,
    topology: Topology,
    log: Arc<Log>,
    workloads: Vec<Arc<Workload>>,
    tasks: JoinSet<()>,
}

impl Service {
    /// Starts the managers with the full plan, and waits until their first renewals are due.
    pub(super) async fn start(url: String, topology: Topology, log: Arc<Log>) -> Self {
        let mut service = Self { url, topology, log, workloads: Vec::new(), tasks: JoinSet::new() };
        service.add_managers(CLIENTS, |client| plans::slow(topology, client)).await;
        assert_eq!(service.managers(), CLIENTS, "a healthy store has refused a manager");
        sleep(SLOW_RENEWALS).await;
        service
    }

    /// Adds managers that each hold one lock, and make just enough calls to show their recovery.
    pub(super) async fn grow_to(&mut self, total: usize) {
        if self.managers() < total {
            let interval = MEASURING.saturating_sub(MARGIN);
            self.add_managers(total, |client| plans::slow_and_light(client, interval)).await;
            // Their first calls may open connections, which the next step has not caused.
            sleep(MEASURING).await;
        }
    }

    async fn add_managers(&mut self, total: usize, plan: impl Fn(usize) -> Plan) {
        let before = self.managers();
        for client in before..total {
            let Some(locks) = connect(&self.url, &self.log).await else { break };
            self.workloads.push(Workload::new(locks, plan(client), Arc::clone(&self.log)));
        }
        // The calls begin only now, because they would compete with the logins for the CPU.
        for workload in &self.workloads[before..] {
            self.tasks.spawn(Arc::clone(workload).run(Rng::new()));
            // A first call begins a session. All of them at once could overload the servers before the step.
            sleep(millis(150)).await;
        }
    }

    pub(super) fn managers(&self) -> usize {
        self.workloads.len()
    }

    /// Queues waiters in a known order, behind a holder that releases the lock after `delay`.
    pub(super) async fn queue_waiters(&mut self, delay: Duration) {
        let (holder, log) = (Arc::clone(&self.workloads[0]), Arc::clone(&self.log));
        let (key, has_queue) = (holder.own_key(), self.topology != Topology::Redlock);
        let line_up = async {
            // Without a fence, so that the first hand-over has to create one.
            let grant =
                holder.acquire(&Caller { is_fenced: false, ..slow_waiter() }, &[key]).await?;
            for position in 0..WAITERS {
                let waiter = Arc::clone(&self.workloads[position % CLIENTS]);
                let turn = has_queue.then_some(Event::Dequeued { key, position });
                self.tasks.spawn(wait_in_queue(waiter, Arc::clone(&log), key, turn));
                let queued = until_queued(&holder.locks, key, position);
                if has_queue && timeout(RECOVERY, queued).await.is_err() {
                    return Err("a waiter has not joined the queue".into());
                }
            }
            Ok(grant)
        };
        let Some(grant) = watch_call(&log, Call::Wait, line_up).await else { return };
        self.tasks.spawn(async move {
            let hold = async {
                holder.work(&grant, Some(delay)).await?;
                Ok(grant.release().await?)
            };
            // As `Wait`, a failure of this holder would count as that of a waiter.
            watch_call(&log, Call::LongHeld, hold).await;
        });
    }

    /// Connects one more manager a moment from now, when the servers have become slow.
    pub(super) fn connect_once(&mut self) {
        let (url, log) = (self.url.clone(), Arc::clone(&self.log));
        self.tasks.spawn(async move {
            sleep(millis(500)).await;
            connect(&url, &log).await;
        });
    }

    /// Stops the workloads, and waits for the calls that are under way.
    pub(super) async fn stop(self) {
        self.log.record(Event::Stopped);
        for workload in &self.workloads {
            workload.stop();
        }
        timeout(LIMIT * 2, self.tasks.join_all()).await.expect("the managers stop");
    }
}

/// Waits for a lock, and records `turn` when it gets it.
async fn wait_in_queue(waiter: Arc<Workload>, log: Arc<Log>, key: Key, turn: Option<Event>) {
    let wait = async {
        let grant = waiter.acquire(&slow_waiter(), &[key]).await?;
        if let Some(turn) = turn {
            log.record(turn);
        }
        waiter.work(&grant, Some(BODY)).await?;
        Ok(grant.release().await?)
    };
    watch_call(&log, Call::Wait, wait).await;
}

async fn until_queued(locks: &LockManager, key: Key, position: usize) {
    while !matches!(locks.waiters(name(key)).await, Ok(Some(all)) if all.len() > position) {
        sleep(millis(10)).await;
    }
}
