//! A shop with sixteen customers, and the job that bills them.

use std::future::pending;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use lock_runtime::LockManager;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::bill_all;

pub(super) const CUSTOMERS: RangeInclusive<u64> = 1..=16;
pub(super) const SECOND: Duration = Duration::from_secs(1);

/// Clones share what they have seen.
#[derive(Clone, Default)]
pub(super) struct Shop {
    pub(super) time_per_invoice: Duration,
    /// The customer whose invoice always fails.
    pub(super) fails: Option<u64>,
    /// The customer whose invoice always panics.
    pub(super) panics: Option<u64>,
    /// The customer whose invoice never ends.
    pub(super) hangs: Option<u64>,
    pub(super) seen: Arc<Mutex<Seen>>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Seen {
    pub(super) begun: Vec<u64>,
    pub(super) billed: Vec<u64>,
    /// What the job has reported.
    pub(super) failures: Vec<String>,
}

impl Shop {
    /// Returns a shop in which an invoice takes a second.
    pub(super) fn slow() -> Self {
        Self { time_per_invoice: SECOND, ..Self::default() }
    }

    #[allow(clippy::unused_async, reason = "stands in for a query")]
    pub(super) async fn customers(&self) -> anyhow::Result<Vec<u64>> {
        Ok(CUSTOMERS.collect())
    }

    pub(super) async fn send_invoice(&self, customer: u64, _month: &str) -> anyhow::Result<()> {
        self.seen.lock().unwrap().begun.push(customer);
        println!("billing customer {customer}.");
        assert_ne!(self.panics, Some(customer));
        if self.hangs == Some(customer) {
            pending::<()>().await;
        }
        sleep(self.time_per_invoice).await;
        anyhow::ensure!(self.fails != Some(customer), "no address");
        self.seen.lock().unwrap().billed.push(customer);
        Ok(())
    }

    pub(super) fn seen(&self) -> Seen {
        self.seen.lock().unwrap().clone()
    }

    /// Starts an instance whose job is due at this time, and again a month later.
    pub(super) fn start(&self, locks: &LockManager, due: SystemTime) -> JoinHandle<()> {
        let (shop, seen) = (self.clone(), Arc::clone(&self.seen));
        let job = locks.job("billing").repeat_failed_runs().on_failure(move |_, failure| {
            seen.lock().unwrap().failures.push(failure.to_string());
        });
        let times = [due, due + SECOND * 86_400 * 31];
        let job = job.at(times, async move |run| bill_all(&shop, run.due()).await);
        tokio::spawn(async { job.await.unwrap() })
    }
}

impl Seen {
    /// Checks that each of these customers was billed once, in any order, and no other.
    #[track_caller]
    pub(super) fn assert_billed(mut self, customers: impl IntoIterator<Item = u64>) {
        self.billed.sort_unstable();
        assert_eq!(self.billed, customers.into_iter().collect::<Vec<_>>(), "{self:?}");
    }
}
