//! Spans, as an exporter of OpenTelemetry receives them.

use std::collections::HashSet;

use harness::{eventually, tick};
use lock_runtime::{LockError, LockManager, hide_keys, redis_lock};
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_sdk::trace::{InMemorySpanExporter, SdkTracerProvider, SpanData};
use tracing::Instrument as _;
use tracing_subscriber::layer::SubscriberExt as _;

use crate::support::{PATIENCE, ms};

#[redis_lock(key = "customer:<name>", ttl = "30s")]
async fn charge(name: &str) -> Result<(), LockError> {
    tick().instrument(tracing::info_span!("charge")).await;
    Ok(())
}

fn install_exporter() -> InMemorySpanExporter {
    let exporter = InMemorySpanExporter::default();
    let provider = SdkTracerProvider::builder().with_simple_exporter(exporter.clone()).build();
    let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer("shop"));
    tracing::subscriber::set_global_default(tracing_subscriber::registry().with(layer)).unwrap();
    exporter
}

#[tokio::test]
async fn exports_spans_without_keys() {
    // `hide_keys` and the subscriber are for a whole process.
    if !harness::in_own_process().await {
        return;
    }
    let exporter = install_exporter();

    let locks = LockManager::in_memory();
    let guard = locks.lock("report").ttl(ms(5_000)).await.unwrap();
    let token = guard.lease().token().unwrap().to_string();
    assert!(locks.force_release("report", &token).await.unwrap());
    guard.lost().await;
    drop(guard);
    // The manager's own thread may still use the lease.
    eventually("the span of the hold has ended", PATIENCE, async || {
        exporter.get_finished_spans().unwrap().iter().any(|span| span.name == "lock.hold")
    })
    .await;

    let busy = async {
        let held = locks.lock("customer:hopper").await.unwrap();
        let error = charge("hopper").await.unwrap_err();
        held.release().await.unwrap();
        error
    };
    hide_keys();
    let requests = async {
        let error = locks.scope(busy).await;
        tracing::info!(%error, "refused");
        locks.scope(charge("hopper")).await.unwrap();
    };
    requests.instrument(tracing::info_span!("request")).await;

    let spans = exporter.get_finished_spans().unwrap();
    let find = |name: &str| -> &SpanData { spans.iter().rfind(|span| span.name == name).unwrap() };
    for (child, parent) in
        [("lock.acquire", "request"), ("lock.hold", "request"), ("charge", "lock.hold")]
    {
        assert_eq!(find(child).parent_span_id, find(parent).span_context.span_id(), "{child}");
    }
    // A loss is noticed on the manager's own thread.
    let lost = spans.iter().find(|span| span.name == "lock.hold").unwrap();
    assert!(lost.events.iter().any(|event| event.name == "lost"), "{:?}", lost.events);
    let text = format!("{spans:?}");
    assert!(text.contains("customer:<name>"), "{text}");
    assert!(text.contains("acquired") && text.contains("is busy"), "{text}");
    assert!(!text.contains("hopper"), "{text}");
}

#[tokio::test]
async fn begins_a_trace_for_each_step_of_a_leader() {
    if !harness::in_own_process().await {
        return;
    }
    let exporter = install_exporter();

    let leader = LockManager::in_memory().lead("leader", async |_| {
        for _ in 0..3 {
            tick().instrument(tracing::info_span!("step")).await;
        }
        Ok::<_, LockError>(())
    });
    leader.await.unwrap();

    let spans = exporter.get_finished_spans().unwrap();
    let steps = spans.iter().filter(|span| span.name == "step");
    let traces: HashSet<_> = steps.map(|span| span.span_context.trace_id()).collect();
    assert_eq!(traces.len(), 3, "{spans:?}");
}
