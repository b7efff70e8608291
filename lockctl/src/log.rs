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

use contract::internal::events;
use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_appender::non_blocking::WorkerGuard;
use tracing_subscriber::filter::{Targets, filter_fn};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::output::printable;

/// The events that [`Warnings::EachOnce`] has seen, each as its name, its message and its server.
static SEEN: Mutex<BTreeSet<(&str, String, String)>> = Mutex::new(BTreeSet::new());

/// The events that [`Warnings`] records and never prints, because `check` reports them in its own words. `run` would
/// otherwise warn about `once` at each start, although it fails at once if that matters.
const FOR_CHECK: [&str; 3] =
    [events::NO_PERSISTENCE, events::NO_APPEND_ONLY_FILE, events::UNAWAITED_REPLICAS];

/// A message that has not occurred for this long is printed again, because it is probably about a
/// new outage.
const QUIET_TIME: Duration = Duration::from_secs(60);

/// Which warnings of the library are printed.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Warnings {
    All,
    /// For `check`, whose many clients would each repeat them.
    EachOnce,
    /// For `--quiet`: all but those about how the store is set up.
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
        let name = event.metadata().name();
        let is_wanted = match self {
            Self::All => true,
            Self::EachOnce => lock(&SEEN).insert((name, message, server)),
            Self::ExceptSetup => {
                !matches!(name, events::SETUP | events::ALWAYS_POLLING | events::PARTLY_FORBIDDEN)
            }
        };
        is_wanted && !FOR_CHECK.contains(&name)
    }
}

/// Returns whether [`Warnings::EachOnce`] has seen an event named `name`, one of the constants in [`events`].
pub(crate) fn has_logged(name: &str) -> bool {
    lock(&SEEN).iter().any(|(seen, ..)| *seen == name)
}

/// Starts printing the warnings of the library. Dropping the guard flushes those that are still
/// queued.
pub(crate) fn start(warnings: Warnings) -> WorkerGuard {
    // The library also logs from the thread that renews leases. If that thread blocked on a full
    // pipe, the lock would be lost, so another thread does the writing.
    let (writer, guard) = tracing_appender::non_blocking(io::stderr());
    let format =
        tracing_subscriber::fmt().with_max_level(Level::DEBUG).without_time().with_target(false);
    // Even `list` creates or upgrades the schema of PostgreSQL, and the operator has to learn of that.
    let levels =
        Targets::new().with_default(Level::WARN).with_target("lock_runtime::schema", Level::INFO);
    let levels = filter_fn(move |event| {
        levels.would_enable(event.target(), event.level()) || FOR_CHECK.contains(&event.name())
    });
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
    with_own_options(message)
}

/// Replaces the methods of the builder in an error of the library with the options that a user of this tool can write.
fn with_own_options(message: String) -> String {
    let options = [
        ("`.key_prefix(\"\")`", "`--prefix ''` or set an empty LOCKCTL_PREFIX"),
        (
            "`.key_prefix(\"lock:\")`",
            "`--prefix lock:`; it has to be the prefix of the service that shares the lock",
        ),
        ("`.replicas(0)`", "`--replicas 0`"),
        ("`.replicas(1)`", "`--replicas 1`"),
        ("`.allow_eviction(true)`", "`--allow-eviction`"),
        ("`.allow_no_persistence(true)`", "`--allow-no-persistence`"),
    ];
    options.iter().fold(message, |message, (method, option)| message.replace(method, option))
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
        // The tool reports a returned error itself.
        let mut is_new = event.metadata().name() != events::RETURNED;
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            if field.name() == "error" {
                is_new &= self.replace(&format!("{value:?}"));
            }
        });
        is_new || *event.metadata().level() == Level::ERROR
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
