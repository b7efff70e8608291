//! Messages on standard error. Standard output is left to results, and to the command of `run`.
//!
//! Messages have two sources: the tool's own [`report`], and the warnings that the library logs.
//! Both drop repetitions. Otherwise a `--wait` would print the same line every second of an outage,
//! and an error that the library both logs and returns would appear twice. [`Warnings`] filters further, for
//! `check` and `--quiet`.

use std::collections::BTreeSet;
use std::error::Error;
use std::fmt;
use std::io::{self, Write as _};
use std::iter::successors;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_appender::non_blocking::WorkerGuard;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::output::printable;

/// The warnings of the library about errors that it also returns. The tool reports those errors
/// itself. These texts have to match the messages of the log events exactly.
const RETURNED: [&str; 3] =
    ["acquire failed", "lost", "release failed, will be retried in the background"];

/// The beginnings of the library's warnings about how a store is set up. They come again at each run.
const SETUP_WARNINGS: [&str; 11] = [
    "a planned failover may lose",
    "scripts may not run some commands",
    "the URL repeats its scheme",
    "the password file is ignored",
    "the schema `lock_runtime` stays at version",
    "the schema in the URL does not separate locks",
    "the server may evict locks",
    "this store ignores the option",
    "this version may free a held lock",
    "waiters poll, because notifications do not arrive",
    "waiters poll, because push messages do not arrive",
];

/// The warnings that [`Warnings::EachOnce`] has printed, each as its message and its server.
static PRINTED: Mutex<BTreeSet<(String, String)>> = Mutex::new(BTreeSet::new());

/// A message that has not occurred for this long is printed again, because it is probably about a
/// new outage.
const QUIET_TIME: Duration = Duration::from_secs(60);

/// Which warnings of the library are printed.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Warnings {
    All,
    /// For `check`, whose many clients would each repeat them.
    EachOnce,
    /// For `--quiet`: all but the [`SETUP_WARNINGS`].
    #[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only `run` is quiet"))]
    ExceptSetup,
}

impl<S: Subscriber> Layer<S> for Warnings {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let (mut message, mut server) = (String::new(), String::new());
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| match field.name() {
            "message" => message = format!("{value:?}"),
            "server" | "store" => server = format!("{value:?}"),
            _ => {}
        });
        match self {
            Self::All => true,
            Self::EachOnce => lock(&PRINTED).insert((message, server)),
            Self::ExceptSetup => !SETUP_WARNINGS.iter().any(|setup| message.starts_with(setup)),
        }
    }
}

/// Returns whether [`Warnings::EachOnce`] has printed a warning with this beginning.
pub(crate) fn has_warned(beginning: &str) -> bool {
    lock(&PRINTED).iter().any(|(message, _)| message.starts_with(beginning))
}

/// Starts printing the warnings of the library. Dropping the guard flushes those that are still
/// queued.
pub(crate) fn start(warnings: Warnings) -> WorkerGuard {
    // The library also logs from the thread that renews leases. If that thread blocked on a full
    // pipe, the lock would be lost, so another thread does the writing.
    let (writer, guard) = tracing_appender::non_blocking(io::stderr());
    let format = tracing_subscriber::fmt().without_time().with_target(false);
    // Even `list` creates or upgrades the schema of PostgreSQL, and the operator has to learn of that.
    let levels =
        Targets::new().with_default(Level::WARN).with_target("lock_runtime::schema", Level::INFO);
    // `LastMessage` is asked first, so that `warnings` sees only what would otherwise be printed.
    format.with_writer(writer).finish().with(levels).with(warnings).with(LastMessage::new()).init();
    guard
}

/// Prints an error, with its causes.
pub(crate) fn report_error(error: &dyn Error) {
    report(&with_causes(error));
}

/// Returns the message of an error, with those of its causes that it does not contain.
pub(crate) fn with_causes(error: &dyn Error) -> String {
    let mut message = error.to_string();
    for cause in successors(error.source(), |&cause| cause.source()).map(ToString::to_string) {
        if !message.contains(&cause) {
            message = format!("{message}: {cause}");
        }
    }
    message
}

/// Prints a message, unless it repeats the last one. A failed write is ignored: `eprintln!` would
/// panic, and end a `run` whose command is still working.
pub(crate) fn report(message: &dyn fmt::Display) {
    static LAST: LastMessage = LastMessage::new();
    let line = format!("lockctl: {}\n", printable(&message.to_string()));
    if LAST.replace(&line) {
        // A single write, or the output of the command could appear in the middle of the line.
        let _ = io::stderr().write_all(line.as_bytes());
    }
}

/// The last message and when it occurred, to recognise the repetitions of a failure that is
/// retried. As a `tracing` layer, it filters the warnings of the library, but never its errors.
struct LastMessage(Mutex<Option<(String, Instant)>>);

impl LastMessage {
    const fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Records a message, and returns whether it is new.
    fn replace(&self, message: &str) -> bool {
        let last = lock(&self.0).replace((message.to_owned(), Instant::now()));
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

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
