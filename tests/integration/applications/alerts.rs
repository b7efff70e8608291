//! The shipped alerts, evaluated by Prometheus' own `promtool` on what the runtime exports during hours on a paused
//! clock.

use std::collections::BTreeMap;
use std::fs;
use std::future::pending;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lock_runtime::LockError;
use lock_runtime::tasks::Term;
use lock_runtime::testing::TestStore;
use metrics_exporter_prometheus::PrometheusBuilder;
use serde_json::json;
use tokio::spawn;
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::sleep;

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);
/// For how many minutes the service is watched.
const MINUTES: usize = 4 * 60;

#[tokio::test(start_paused = true)]
#[ignore = "needs promtool: run `.ci/nightly alerts`"]
async fn spare_a_healthy_service() {
    let series = scrape(|store| {
        let locks = store.manager();
        spawn(locks.lead("leader", lead));
        spawn(locks.lead("outbox", lead).template("outbox"));
        spawn(locks.job("report").every(HOUR, |_| work_for(50)));
        spawn(locks.job("backup").template("copy").every(HOUR, |_| work_for(50)));
        spawn(locks.job("outlasts its period").every(MINUTE, |_| work_for(3)));
        // Deployed again just after a run that has outlasted its period, at any phase of the real clock.
        let store = store.clone();
        spawn(async move {
            loop {
                let locks = store.manager();
                let (report, mut successes) = unbounded_channel();
                let job = spawn(locks.job("deployed").every(MINUTE * 20, async move |_| {
                    work_for(21).await.map(|()| report.send(()).unwrap())
                }));
                successes.recv().await;
                sleep(MINUTE).await;
                job.abort();
            }
        });
        spawn(locks.job("one time").at([SystemTime::now() + MINUTE], |_| work_for(1)));
    });
    check(&series.await, &[]);
}

#[tokio::test(start_paused = true)]
#[ignore = "needs promtool: run `.ci/nightly alerts`"]
async fn name_each_job_that_has_stopped() {
    let series = scrape(|store| {
        let locks = store.manager();
        spawn(locks.job("healthy").every(HOUR, |_| work_for(1)));
        spawn(locks.job("fails").every(HOUR, async |_| Err("the supplier is down")));
        spawn(locks.job("hangs").every(HOUR, |_| work_for(1_000)));
        spawn(locks.job("has ended").ttl(Duration::ZERO).every(HOUR, |_| work_for(1)));
        let store = store.clone();
        spawn(async move {
            loop {
                let job = spawn(store.manager().job("crashes").every(MINUTE * 5, |_| work_for(4)));
                sleep(MINUTE * 3).await;
                job.abort();
            }
        });
    });
    let overdue = ["fails", "hangs", "has ended", "crashes"].map(|job| ("LockJobOverdue", job));
    check(&series.await, &overdue);
}

#[tokio::test(start_paused = true)]
#[ignore = "needs promtool: run `.ci/nightly alerts`"]
async fn report_a_holder_that_hangs_and_an_outage() {
    let series = scrape(|store| {
        let (locks, store) = (store.manager(), store.clone());
        spawn(async move {
            let request = || locks.lock("order:1").template("order:<id>").wait_forever();
            let _hangs = request().await.unwrap();
            for _ in 0..200 {
                spawn(request().into_future());
                sleep(MINUTE / 6).await;
            }
            // The outage takes one lock after the other, so that renewals keep failing.
            let mut guards = Vec::new();
            for minutes in 1..10 {
                let request = locks.lock(format!("order:0{minutes}")).template("order:<id>");
                guards.push(request.ttl(MINUTE * minutes).await.unwrap());
            }
            store.disconnect();
            for _ in 0..10 {
                assert!(request().await.is_err());
                sleep(MINUTE).await;
            }
        });
    });
    let expected = [
        ("LockHeldTooLong", "order:<id>"),
        ("LockQueueGrows", "order:<id>"),
        ("LocksLost", "order:<id>"),
        ("LockRenewalsFail", ""),
        ("LockStoreUnavailable", ""),
    ];
    check(&series.await, &expected);
}

async fn lead(_: Term) -> Result<(), LockError> {
    pending().await
}

async fn work_for(minutes: u32) -> Result<(), LockError> {
    sleep(MINUTE * minutes).await;
    Ok(())
}

/// Starts a service, and returns the value of each of its series at each minute, in the notation of `promtool`.
async fn scrape(start: impl FnOnce(&TestStore)) -> BTreeMap<String, Vec<String>> {
    let recorder = PrometheusBuilder::new().build_recorder();
    // On a paused clock, the watchdog runs on this thread too.
    let _installed = metrics::set_default_local_recorder(&recorder);
    let began = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs_f64();
    start(&TestStore::new());
    let mut series = BTreeMap::<_, Vec<_>>::new();
    for minute in 0..MINUTES {
        for line in recorder.handle().render().lines().filter(|line| line.starts_with("lock_")) {
            let (name, value) = line.rsplit_once(' ').unwrap();
            // The clock of `promtool` begins at zero.
            let offset = if name.contains("_timestamp_") { began } else { 0.0 };
            let values = series.entry(name.to_owned()).or_default();
            values.resize(minute, "_".to_owned());
            values.push((value.parse::<f64>().unwrap() - offset).to_string());
        }
        sleep(MINUTE).await;
    }
    series
}

/// Checks which alerts fire at any time, each with its label `lock`.
fn check(series: &BTreeMap<String, Vec<String>>, expected: &[(&str, &str)]) {
    assert!(series.keys().any(|name| name.starts_with("lock_held{")), "{series:?}");
    let input =
        series.iter().map(|(name, values)| json!({ "series": name, "values": values.join(" ") }));
    let samples = expected.iter().map(|(alert, lock)| {
        let lock = if lock.is_empty() { String::new() } else { format!(r#", lock="{lock}""#) };
        json!({ "labels": format!(r#"{{alertname="{alert}"{lock}}}"#), "value": 1 })
    });
    let fired = format!(
        r#"group by (alertname, lock) (count_over_time(ALERTS{{alertstate="firing"}}[{MINUTES}m]))"#
    );
    // JSON is YAML too.
    let test = json!({
        "rule_files": [Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/operators/alerts.yml")],
        "evaluation_interval": "1m",
        "tests": [{
            "interval": "1m",
            "input_series": input.collect::<Vec<_>>(),
            "promql_expr_test": [{
                "expr": fired,
                "eval_time": format!("{MINUTES}m"),
                "exp_samples": samples.collect::<Vec<_>>(),
            }],
        }],
    });
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, test.to_string()).unwrap();
    let output = Command::new("promtool").args(["test", "rules"]).arg(file.path()).output();
    let output = output.expect("promtool runs; Debian has it in the package `prometheus`");
    let printed = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&printed));
}
