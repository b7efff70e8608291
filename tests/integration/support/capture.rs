//! The tracing events of the lock in this process.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex};

use tracing::field::{Field, Visit};
use tracing::{Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};
use tracing_subscriber::registry::LookupSpan;

/// A tracing event.
#[derive(Debug, Clone)]
pub(crate) struct Event {
    pub(crate) level: Level,
    pub(crate) name: &'static str,
    pub(crate) fields: BTreeMap<&'static str, String>,
    /// The names of the spans around it, the innermost first.
    pub(crate) spans: Vec<&'static str>,
}

/// A record of all events of the lock in this process, which must run one test only.
#[derive(Debug, Clone, Default)]
pub(crate) struct Capture(Arc<Mutex<Vec<Event>>>);

impl Event {
    pub(crate) fn message(&self) -> &str {
        &self.fields["message"]
    }
}

impl Capture {
    /// Starts to record events, including those of the lock's own threads.
    pub(crate) fn install() -> Self {
        // The tests find events by their keys. With masked values, one that expects no event could not fail.
        lock_runtime::show_keys();
        let capture = Self::default();
        let subscriber = tracing_subscriber::registry().with(capture.clone());
        tracing::subscriber::set_global_default(subscriber)
            .expect("no other subscriber is installed");
        capture
    }

    /// Starts to record if this test has a process to itself. Otherwise, it has just passed in one, and can return.
    pub(crate) async fn in_own_process() -> Option<Self> {
        harness::in_own_process().await.then(Self::install)
    }

    /// Returns whether an event with `key` has this message.
    pub(crate) fn has(&self, key: &str, message: &str) -> bool {
        self.with_key(key).iter().any(|event| event.message() == message)
    }

    /// Returns the events whose message contains `text`.
    pub(crate) fn containing(&self, text: &str) -> Vec<Event> {
        let mut events = self.0.lock().unwrap().clone();
        events.retain(|event| event.message().contains(text));
        events
    }

    /// Returns the events with `key`.
    pub(crate) fn with_key(&self, key: &str) -> Vec<Event> {
        let mut events = self.0.lock().unwrap().clone();
        events.retain(|event| event.fields.get("key").is_some_and(|k| k == key));
        events
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Capture {
    fn on_event(&self, event: &tracing::Event<'_>, context: Context<'_, S>) {
        // The value of `RUST_LOG` in the manual. It has to match the events of all our crates.
        let filter: Targets = "lock_runtime=debug".parse().unwrap();
        if !filter.would_enable(event.metadata().target(), event.metadata().level()) {
            return;
        }
        let mut fields = Fields::default();
        event.record(&mut fields);
        let level = *event.metadata().level();
        let spans = context.event_scope(event).into_iter().flatten().map(|span| span.name());
        let spans = spans.collect();
        self.0.lock().unwrap().push(Event {
            level,
            name: event.metadata().name(),
            fields: fields.0,
            spans,
        });
    }
}

#[derive(Default)]
struct Fields(BTreeMap<&'static str, String>);

impl Visit for Fields {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.insert(field.name(), value.to_owned());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.0.insert(field.name(), format!("{value:?}"));
    }
}
