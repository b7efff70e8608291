//! Metrics, as Prometheus receives them.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::OnceLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fs, future};

use harness::eventually;
use lock_runtime::{LockError, LockManager, key, redis_lock};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use serde_json::Value;

use crate::support::{PATIENCE, ms};

/// Installs the exporter for this process.
fn exporter() -> &'static PrometheusHandle {
    static EXPORTER: OnceLock<PrometheusHandle> = OnceLock::new();
    EXPORTER.get_or_init(|| {
        let recorder = PrometheusBuilder::new().build_recorder();
        let handle = recorder.handle();
        metrics::set_global_recorder(recorder).expect("no other recorder");
        handle
    })
}

/// Returns the value of a metric with these labels.
fn value(name: &str, labels: &str) -> Option<f64> {
    let text = exporter().render();
    let is_wanted = |line: &&str| {
        line.starts_with(&format!("{name}{{"))
            && labels.split(',').all(|label| line.contains(label))
    };
    text.lines().find(is_wanted)?.rsplit(' ').next()?.parse().ok()
}

#[redis_lock(key = "paid:<id>", ttl = "300ms")]
async fn pay(id: u64, work: impl Future<Output = ()>) -> Result<(), LockError> {
    work.await;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn counts_grants_refusals_and_losses() {
    exporter();
    let locks = LockManager::in_memory();
    let lock = r#"lock="paid:<id>",store="memory""#;
    let manager = locks.clone();
    let holder = tokio::spawn(async move { manager.scope(pay(1, future::pending())).await });
    let is_renewed = async || value("lock_renewals_total", lock).is_some();
    eventually("the lease is renewed", PATIENCE, is_renewed).await;
    assert_eq!(value("lock_held", lock), Some(1.0));
    let margin = value("lock_renewal_margin_seconds_sum", lock).unwrap();
    assert!(margin > 0.0 && margin < 10.0, "{margin}");
    assert!(locks.scope(pay(1, async {})).await.unwrap_err().is_busy());
    let waiting = locks.lock("paid:1").template("paid:<id>").wait(PATIENCE).into_future();
    let waiting = tokio::spawn(waiting);
    eventually("a call waits", PATIENCE, async || value("lock_waiting", lock) == Some(1.0)).await;
    assert_eq!((locks.stats().held, locks.stats().waiting), (1, 1));
    waiting.abort();
    let is_cleaned_up = async || value("lock_cleanups_total", lock) == Some(1.0);
    eventually("the abandoned request is released", PATIENCE, is_cleaned_up).await;

    let token = locks.holder("paid:1").await.unwrap().unwrap().token;
    assert!(locks.force_release("paid:1", &token).await.unwrap());
    assert!(holder.await.unwrap().unwrap_err().is_lost());
    for (name, label, expected) in [
        ("lock_requests_total", r#"outcome="granted""#, 1.0),
        ("lock_requests_total", r#"outcome="busy""#, 1.0),
        ("lock_requests_total", r#"outcome="dropped""#, 1.0),
        ("lock_losses_total", r#"cause="taken""#, 1.0),
        ("lock_held", "", 0.0),
        ("lock_waiting", "", 0.0),
        ("lock_hold_seconds_count", "", 1.0),
        ("lock_wait_seconds_count", "", 3.0),
    ] {
        // The watchdog wakes the holder before it counts the loss.
        let is_counted = async || value(name, &format!("{lock},{label}")) == Some(expected);
        eventually(&format!("{name} {label} is {expected}"), PATIENCE, is_counted).await;
    }
    let stats = locks.stats();
    assert_eq!([stats.held, stats.waiting, stats.granted, stats.busy, stats.lost], [0, 0, 1, 1, 1]);
}

#[tokio::test(start_paused = true)]
async fn counts_duplicates_under_once() {
    exporter();
    let locks = LockManager::in_memory();
    let request = || locks.lock("hook:1").template("hook:<id>").once(PATIENCE * 6);
    let guard = request().await.unwrap();
    guard.mark_done();
    guard.release().await.unwrap();
    assert!(request().await.unwrap_err().is_done());
    for outcome in ["granted", "done"] {
        let labels = format!(r#"lock="hook:<id>",outcome="{outcome}""#);
        assert_eq!(value("lock_requests_total", &labels), Some(1.0), "{outcome}");
    }
    assert_eq!((locks.stats().granted, locks.stats().done), (1, 1));
}

#[redis_lock(keys = cart.iter().map(|sku| key!("shelf:<sku>")), ttl = "30s")]
async fn reserve(cart: Vec<u64>) -> Result<(), LockError> {
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn labels_a_cart_with_the_template_of_its_keys() {
    exporter();
    let locks = LockManager::in_memory();
    locks.scope(reserve(vec![1, 2])).await.unwrap();
    let labels = r#"lock="shelf:<sku>",outcome="granted""#;
    assert_eq!(value("lock_requests_total", labels), Some(1.0));
}

#[tokio::test(start_paused = true)]
async fn many_keys_need_as_many_series_as_one() {
    exporter();
    let locks = LockManager::in_memory();
    let mut series = BTreeSet::new();
    for id in 0..100 {
        let request = locks.lock(format!("many:{id}")).template("many:<id>").ttl(ms(60_000));
        request.await.unwrap().release().await.unwrap();
        if id == 0 || id == 99 {
            let text = exporter().render();
            series.insert(text.lines().filter(|line| line.contains("many:")).count());
        }
    }
    assert_eq!(series.len(), 1, "{series:?}");
}

#[tokio::test(start_paused = true)]
async fn counts_the_runs_of_a_job_and_keeps_its_last_success() {
    exporter();
    let first = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() + 60;
    let times = [0, 60, 120, 180].map(|later| UNIX_EPOCH + Duration::from_secs(first + later));
    // The first run outlasts its period, and the later ones fail.
    let job = LockManager::in_memory().job("stock").at(times, async |run| {
        (run.due() == times[0]).then_some(()).ok_or("the supplier is down")?;
        tokio::time::sleep(Duration::from_secs(90)).await;
        Ok::<_, &str>(())
    });
    job.await.unwrap();
    for (outcome, expected) in
        [("succeeded", 1.0), ("missed", 1.0), ("failed", 2.0), ("interrupted", 0.0)]
    {
        let labels = format!(r#"lock="stock",outcome="{outcome}""#);
        assert_eq!(value("lock_job_runs_total", &labels), Some(expected), "{outcome}");
    }
    let time =
        |name| value(name, r#"lock="stock""#).map(|it| UNIX_EPOCH + Duration::from_secs_f64(it));
    assert_eq!(time("lock_job_last_success_timestamp_seconds"), Some(times[0]));
    assert_eq!(time("lock_job_overdue_timestamp_seconds"), Some(times[2]));
}

#[tokio::test]
async fn uses_at_most_a_hundred_jobs_as_labels() {
    if !harness::in_own_process().await {
        return;
    }
    exporter();
    let locks = LockManager::in_memory();
    for customer in 0..150 {
        let job = locks.job(format!("customer:{customer}"));
        job.at([UNIX_EPOCH], async |_| Ok::<_, LockError>(())).await.unwrap();
    }
    let text = exporter().render();
    assert_eq!(text.lines().filter(|line| line.contains(r#"outcome="missed""#)).count(), 101);
}

/// Each metric of the dashboard and of the alerts has to exist.
#[tokio::test(start_paused = true)]
async fn dashboard_and_alerts_know_the_metrics() {
    exporter();
    let locks = LockManager::in_memory();
    // Two hot calls wait behind a plain one, so the first of them passes the lock to the second.
    let holder = locks.lock("k").await.unwrap();
    let hot = async || locks.lock("k").wait(PATIENCE).hot().await.unwrap().release().await.unwrap();
    tokio::join!(hot(), hot(), async {
        eventually("both calls wait", PATIENCE, async || locks.stats().waiting == 2).await;
        holder.release().await.unwrap();
    });
    let job =
        locks.job("known").at([SystemTime::now() + ms(1_000)], async |_| Ok::<_, LockError>(()));
    tokio::try_join!(job, locks.lead("known:leader", async |_| Ok::<_, LockError>(()))).unwrap();
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/operators");
    let read = |name| fs::read_to_string(docs.join(name)).unwrap();
    let (guide, dashboard, alerts) = (read("metrics.md"), read("grafana.json"), read("alerts.yml"));
    serde_json::from_str::<Value>(&dashboard).unwrap();
    let is_part = |c: char| !c.is_ascii_lowercase() && c != '_';
    let described: BTreeSet<_> = guide.split(is_part).filter(|word| is_metric(word)).collect();
    for (name, text) in [("grafana.json", &dashboard), ("alerts.yml", &alerts)] {
        let used: BTreeSet<_> = text.split(is_part).filter(|word| is_metric(word)).collect();
        assert!(!used.is_empty());
        for metric in used {
            let base =
                ["_bucket", "_sum", "_count"].iter().find_map(|end| metric.strip_suffix(end));
            assert!(described.contains(base.unwrap_or(metric)), "{name}: {metric}");
        }
    }
    let text = exporter().render();
    for metric in described {
        let is_known = text.contains(metric) || is_rare(metric);
        assert!(is_known, "{metric} does not exist");
    }
}

fn is_metric(word: &str) -> bool {
    word.starts_with("lock_") && word != "lock_runtime"
}

/// Whether a metric appears only after a renewal, a loss or an abandoned request.
fn is_rare(metric: &str) -> bool {
    ["renewal", "losses", "cleanups"].iter().any(|part| metric.contains(part))
}
