//! `#[tracing::instrument]` above and below the attribute.

use std::cell::RefCell;
use std::fmt::Debug;

use lock_runtime::redis_lock;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id};
use tracing::subscriber::set_global_default;
use tracing::{Event, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};
use tracing_subscriber::registry::LookupSpan;

use super::support::{AppError, locking, server, work};

#[tracing::instrument(err(Debug))]
#[redis_lock(key = "tr:<id>", ttl = "5s")]
async fn span_inside(id: u64) -> Result<u64, AppError> {
    work(id).await
}
#[redis_lock(key = "tr:<id>", ttl = "5s")]
#[tracing::instrument(err(Debug))]
async fn span_outside(id: u64) -> Result<u64, AppError> {
    work(id).await
}
#[tracing::instrument(err(Debug))]
#[redis_lock(key = "tr:<id>", ttl = "5s")]
async fn error_inside(id: u64) -> Result<u64, AppError> {
    work(id).await?;
    Err(AppError::Empty)
}
#[redis_lock(key = "tr:<id>", ttl = "5s")]
#[tracing::instrument(err(Debug))]
async fn error_outside(id: u64) -> Result<u64, AppError> {
    work(id).await?;
    Err(AppError::Empty)
}

#[tokio::test]
async fn covers_only_the_body_with_a_span_above() {
    server().await;
    Journal::take();
    assert_eq!(locking("tr:1", span_inside(1)).await.unwrap(), 1);
    assert_eq!(Journal::take(), ["acquired", "+span_inside", "-span_inside", "released"]);
    assert!(locking("tr:1", error_inside(1)).await.is_err());
    assert_eq!(
        Journal::take(),
        ["acquired", "+error_inside", "error=Empty", "-error_inside", "released"]
    );
}

#[tokio::test]
async fn covers_the_lock_with_a_span_below() {
    server().await;
    Journal::take();
    assert_eq!(locking("tr:2", span_outside(2)).await.unwrap(), 2);
    assert_eq!(Journal::take(), ["+span_outside", "acquired", "released", "-span_outside"]);
    assert!(locking("tr:2", error_outside(2)).await.is_err());
    assert_eq!(
        Journal::take(),
        ["+error_outside", "acquired", "released", "error=Empty", "-error_outside"]
    );
}

/// A record per thread of opened and closed spans, and of the events of the lock and of spans.
pub(super) struct Journal;

thread_local! {
    static LINES: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
    /// For each span around each event: the label of the span, and the name of the event.
    static IN_SPANS: RefCell<Vec<(String, String)>> = const { RefCell::new(Vec::new()) };
}

/// Installs the journal of all threads.
///
/// One subscriber serves all tests and is installed before the first lock: an event that first
/// occurs without a subscriber stays disabled on every thread.
pub(super) fn install_journal() {
    set_global_default(tracing_subscriber::registry().with(Journal))
        .expect("no other subscriber is installed");
}

impl Journal {
    fn push(line: String) {
        LINES.with_borrow_mut(|lines| lines.push(line));
    }

    pub(super) fn take() -> Vec<String> {
        LINES.take()
    }

    /// Returns the names of the events inside the spans with a label such as `pay{id=7}`.
    pub(super) fn take_in(label: &str) -> Vec<String> {
        let events = IN_SPANS.take().into_iter();
        events.filter(|(span, _)| span == label).map(|(_, event)| event).collect()
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Journal {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let mut fields = Vec::new();
        attributes.record(&mut |field: &Field, value: &dyn Debug| {
            fields.push(format!("{field}={value:?}"));
        });
        let label = format!("{}{{{}}}", attributes.metadata().name(), fields.join(" "));
        context.span(id).unwrap().extensions_mut().insert(label);
        if !is_own(attributes.metadata()) {
            Self::push(format!("+{}", attributes.metadata().name()));
        }
    }

    fn on_close(&self, id: Id, context: Context<'_, S>) {
        let span = context.metadata(&id).unwrap();
        if !is_own(span) {
            Self::push(format!("-{}", span.name()));
        }
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        event.record(&mut Line);
        for span in context.event_scope(event).into_iter().flatten() {
            let label = span.extensions().get::<String>().unwrap().clone();
            IN_SPANS.with_borrow_mut(|events| events.push((label, name_of(event))));
        }
    }
}

/// Returns the message of an event, or else the name of its first field.
fn name_of(event: &Event<'_>) -> String {
    let mut name = event.fields().next().map(|field| field.to_string()).unwrap_or_default();
    event.record(&mut |field: &Field, value: &dyn Debug| {
        if field.name() == "message" {
            name = format!("{value:?}");
        }
    });
    name
}

/// Whether a span belongs to the lock itself.
fn is_own(span: &Metadata<'_>) -> bool {
    span.target().starts_with("lock_runtime")
}

struct Line;

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        match field.name() {
            "message" => Journal::push(format!("{value:?}")),
            "error" => Journal::push(format!("error={value:?}")),
            _ => {}
        }
    }
}
