//! Messages on standard error, each of them once. Standard output is for results, and for the command.

use std::error::Error;
use std::fmt;
use std::io::{self, Write as _};
use std::iter::successors;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_appender::non_blocking::WorkerGuard;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::text::printable;

/// Warnings of the library about errors that it also returns.
const RETURNED: [&str; 3] =
    ["acquire failed", "lost", "release failed, will be retried in the background"];

/// A failure that returns after this time is a new one.
const QUIET_TIME: Duration = Duration::from_secs(60);

/// Prints the warnings of the library, until the guard is dropped.
pub(crate) fn start() -> WorkerGuard {
    // Renewals must not wait for a slow reader.
    let (writer, guard) = tracing_appender::non_blocking(io::stderr());
    let format = tracing_subscriber::fmt().without_time().with_target(false);
    format.with_max_level(Level::WARN).with_writer(writer).finish().with(LastMessage::new()).init();
    guard
}

/// Prints an error, with those of its causes that its message does not contain.
pub(crate) fn report_error(error: &dyn Error) {
    let mut message = error.to_string();
    for cause in successors(error.source(), |&cause| cause.source()).map(ToString::to_string) {
        if !message.contains(&cause) {
            message = format!("{message}: {cause}");
        }
    }
    report(&message);
}

/// Prints a message unless it repeats the last one. A closed stream is no reason to stop.
pub(crate) fn report(message: &dyn fmt::Display) {
    static LAST: LastMessage = LastMessage::new();
    let line = format!("lockctl: {}\n", printable(&message.to_string()));
    if LAST.replace(&line) {
        // In one piece, because the command prints to the same stream.
        let _ = io::stderr().write_all(line.as_bytes());
    }
}

/// Recognizes the repetitions of a failure that is retried.
struct LastMessage(Mutex<Option<(String, Instant)>>);

impl LastMessage {
    const fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Records a message, and returns whether it is new.
    fn replace(&self, message: &str) -> bool {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let last = last.replace((message.to_owned(), Instant::now()));
        last.is_none_or(|(last, at)| last != message || at.elapsed() > QUIET_TIME)
    }
}

impl<S: Subscriber> Layer<S> for LastMessage {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let mut is_new = true;
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| match field.name() {
            "message" => is_new &= !RETURNED.contains(&&*format!("{value:?}")),
            "error" => is_new &= self.replace(&format!("{value:?}")),
            _ => {}
        });
        is_new || *event.metadata().level() == Level::ERROR
    }
}
