//! [`Facade`]: the metrics of the `metrics` facade. `docs/operators/metrics.md` describes them.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use contract::Key;
use contract::internal::{KeyExt as _, lock, now};
use metrics::{
    Gauge, Unit, counter, describe_counter, describe_gauge, describe_histogram, gauge, histogram,
};

use super::{RunOutcome, Template};
use crate::error::LossCause;

/// How many keys of jobs become labels in one process. A service may have a job for each of its customers.
const MAX_JOB_LABELS: usize = 100;

/// Records metrics with two labels: `lock`, the template of the key, and `store`, the scheme of the URL. Keys
/// would make a series each, and may be personal data.
#[derive(Debug)]
pub(super) struct Facade {
    store: Arc<str>,
}

impl Facade {
    pub(super) fn new(store: &str) -> Self {
        describe_counter!("lock_requests_total", "requests for locks, by outcome");
        describe_histogram!(
            "lock_wait_seconds",
            Unit::Seconds,
            "time from a request to its outcome"
        );
        describe_gauge!("lock_waiting", "requests under way");
        describe_gauge!("lock_held", "held locks");
        describe_histogram!("lock_hold_seconds", Unit::Seconds, "time for which locks were held");
        describe_counter!("lock_losses_total", "lost locks, by cause");
        describe_counter!("lock_renewals_total", "renewals, by outcome");
        describe_histogram!(
            "lock_renewal_margin_seconds",
            Unit::Seconds,
            "what was left of a lease when its renewal was confirmed"
        );
        describe_counter!(
            "lock_cleanups_total",
            "abandoned requests, whose lock is released in the background"
        );
        describe_counter!(
            "lock_passed_on_total",
            "hot requests that got their lock from another request of the same process"
        );
        describe_counter!("lock_job_runs_total", "scheduled times of jobs, by outcome");
        describe_gauge!(
            "lock_job_last_success_timestamp_seconds",
            Unit::Seconds,
            "the scheduled time of the last run that has succeeded"
        );
        describe_gauge!(
            "lock_job_overdue_timestamp_seconds",
            Unit::Seconds,
            "from when on a job is overdue, unless a run succeeds"
        );
        describe_gauge!("lock_leader_candidates", "instances that lead or stand for election");
        Self { store: store.split(':').next().unwrap_or_default().into() }
    }

    /// The values of the labels `lock` and `store`.
    fn labels(&self, template: Template) -> (&'static str, Arc<str>) {
        (template.unwrap_or("unnamed"), Arc::clone(&self.store))
    }

    pub(super) fn requested(&self, template: Template) {
        let (lock, store) = self.labels(template);
        gauge!("lock_waiting", "lock" => lock, "store" => store).increment(1);
    }

    pub(super) fn ended(&self, template: Template, outcome: &'static str, started: Instant) {
        let (lock, store) = self.labels(template);
        gauge!("lock_waiting", "lock" => lock, "store" => store.clone()).decrement(1);
        histogram!("lock_wait_seconds", "lock" => lock, "store" => store.clone())
            .record(now() - started);
        counter!("lock_requests_total", "lock" => lock, "store" => store, "outcome" => outcome)
            .increment(1);
    }

    pub(super) fn hold_began(&self, template: Template) {
        let (lock, store) = self.labels(template);
        gauge!("lock_held", "lock" => lock, "store" => store).increment(1);
    }

    pub(super) fn hold_ended(&self, template: Template, since: Instant) {
        let (lock, store) = self.labels(template);
        gauge!("lock_held", "lock" => lock, "store" => store.clone()).decrement(1);
        histogram!("lock_hold_seconds", "lock" => lock, "store" => store).record(now() - since);
    }

    pub(super) fn lost(&self, template: Template, cause: LossCause) {
        let (lock, store) = self.labels(template);
        let cause = match cause {
            LossCause::Expired => "expired",
            LossCause::Taken => "taken",
            LossCause::MaxHold => "max_hold",
            LossCause::ShutDown => "shut_down",
            LossCause::Released => "released",
            LossCause::Stalled => "stalled",
        };
        counter!("lock_losses_total", "lock" => lock, "store" => store, "cause" => cause)
            .increment(1);
    }

    pub(super) fn renewed(&self, template: Template, margin: Option<Duration>) {
        let (lock, store) = self.labels(template);
        let outcome = if margin.is_some() { "renewed" } else { "failed" };
        counter!("lock_renewals_total", "lock" => lock, "store" => store.clone(), "outcome" => outcome)
            .increment(1);
        if let Some(margin) = margin {
            histogram!("lock_renewal_margin_seconds", "lock" => lock, "store" => store)
                .record(margin);
        }
    }

    pub(super) fn passed_on(&self, template: Template) {
        let (lock, store) = self.labels(template);
        counter!("lock_passed_on_total", "lock" => lock, "store" => store).increment(1);
    }

    pub(super) fn abandoned(&self, template: Template) {
        let (lock, store) = self.labels(template);
        counter!("lock_cleanups_total", "lock" => lock, "store" => store).increment(1);
    }

    pub(super) fn job(&self, template: Template, key: &Key) -> JobMeter {
        let lock = template.map_or_else(|| label_of_job(key), Arc::from);
        let meter = JobMeter { labels: [("lock", lock), ("store", Arc::clone(&self.store))] };
        // `increase` does not see the event with which a counter begins, and a nightly job has few.
        for outcome in
            [RunOutcome::Succeeded, RunOutcome::Failed, RunOutcome::Interrupted, RunOutcome::Missed]
        {
            meter.add(outcome, 0);
        }
        meter
    }

    pub(super) fn candidate(&self, template: &'static str) -> Candidate {
        let (lock, store) = self.labels(Some(template));
        let gauge = gauge!("lock_leader_candidates", "lock" => lock, "store" => store);
        gauge.increment(1);
        Candidate(gauge)
    }
}

/// Counts a candidate for a leader's lock until it is dropped.
pub(crate) struct Candidate(Gauge);

impl Drop for Candidate {
    fn drop(&mut self) {
        self.0.decrement(1);
    }
}

/// The metrics of one job. They keep their values when the job ends, so that a job that has died becomes overdue.
pub(crate) struct JobMeter {
    labels: [(&'static str, Arc<str>); 2],
}

impl JobMeter {
    pub(crate) fn count(&self, outcome: RunOutcome) {
        self.add(outcome, 1);
    }

    pub(crate) fn set_last_success(&self, due: SystemTime) {
        gauge!("lock_job_last_success_timestamp_seconds", &self.labels).set(timestamp(due));
    }

    /// `None` means never, because the job has no further times.
    pub(crate) fn set_overdue_at(&self, time: Option<SystemTime>) {
        gauge!("lock_job_overdue_timestamp_seconds", &self.labels)
            .set(time.map_or(f64::INFINITY, timestamp));
    }

    fn add(&self, outcome: RunOutcome, count: u64) {
        let outcome = match outcome {
            RunOutcome::Succeeded => "succeeded",
            RunOutcome::Failed => "failed",
            RunOutcome::Interrupted => "interrupted",
            RunOutcome::Missed => "missed",
        };
        let [(_, lock), (_, store)] = self.labels.clone();
        counter!("lock_job_runs_total", "lock" => lock, "store" => store, "outcome" => outcome)
            .increment(count);
    }
}

/// Returns the key of a job, or `<job>` when the process has too many.
fn label_of_job(key: &Key) -> Arc<str> {
    static LABELS: Mutex<BTreeSet<Arc<str>>> = Mutex::new(BTreeSet::new());
    // `Key::from` drops the masking. Otherwise, the jobs of all tenants would share a label, and its timestamps.
    let label = Arc::<str>::from(Key::from(key.as_str()).logged().to_string());
    let mut labels = lock(&LABELS);
    if labels.len() < MAX_JOB_LABELS {
        labels.insert(Arc::clone(&label));
    }
    if labels.contains(&label) { label } else { "<job>".into() }
}

fn timestamp(time: SystemTime) -> f64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}
