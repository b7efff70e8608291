//! [`Entry`]: one thing that the application, the store or the operator has seen. Nothing here comes from inside the
//! runtime.

use std::fmt::Write as _;
use std::time::Duration;

use crate::story::{Id, Step};

pub(crate) const JOB: &str = "job";
pub(crate) const LEADER: &str = "leader";
/// A step of a run. Its number is the Unix time of the run, times 100, plus its position.
pub(crate) const STEP: &str = "step";
/// How many steps a run has. Together, they take longer than a shutdown waits.
pub(crate) const STEPS: u64 = 80;
/// The key of a rush.
pub(crate) const COUPON: &str = "coupon";

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Entry {
    /// The true time since the start of the story.
    pub(crate) at: Duration,
    pub(crate) instance: Option<Id>,
    pub(crate) event: Event,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Event {
    Step(Step),
    Began(Body),
    Ended(Body, Outcome),
    /// A call for this key has ended without its body.
    NotServed(&'static str, &'static str),
    /// The job has called `on_failure` for the run of this Unix time.
    Reported {
        due: u64,
        why: String,
        is_given_up: bool,
    },
    /// The future of the job or the leader has ended, although its instance is up.
    LoopEnded(&'static str, String),
    /// The store has granted the lock of this run or event.
    Granted(String),
    /// The store has written the record of this key, and keeps it for this time.
    Recorded(String, Duration),
    /// The store has written the job's note, which is this JSON.
    Noted(String),
    /// All instances have shut down, and this key is still taken.
    LeftLocked(String),
}

/// Work under a lock.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Body {
    pub(crate) keys: &'static [&'static str],
    /// How many holders the call allows.
    pub(crate) permits: u32,
    /// With `once`: the Unix time of the run, or the number of the event or step. Its record has the key `<key>:<number>`.
    pub(crate) once: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Outcome {
    Succeeded,
    /// It has returned an error, or has panicked.
    Failed,
    /// It was dropped: by the runtime, by its caller, or by a crash.
    Stopped,
}

impl Body {
    pub(crate) fn step(due: u64, position: u64) -> Self {
        Self { keys: &[STEP], permits: u32::MAX, once: Some(due * 100 + position) }
    }

    pub(crate) fn record(&self) -> Option<String> {
        self.once.map(|number| format!("{}:{number}", self.keys[0]))
    }
}

impl Event {
    fn concerns(&self, key: &str) -> bool {
        match self {
            Self::Step(_) | Self::LeftLocked(_) | Self::LoopEnded(..) => true,
            Self::Began(body) | Self::Ended(body, _) => body.keys.contains(&key),
            Self::NotServed(other, _) => *other == key,
            Self::Reported { .. } | Self::Noted(_) => key == JOB,
            Self::Recorded(record, _) | Self::Granted(record) => record.starts_with(key),
        }
    }
}

/// Returns the last steps of the story up to `until`, and the last events of one key, with a line for each.
pub(crate) fn excerpt(history: &[Entry], key: &str, until: Duration) -> String {
    let (mut steps, mut others) = (0..15, 0..25);
    let is_shown = |entry: &&Entry| match entry.event {
        Event::Step(_) | Event::LoopEnded(..) => steps.next().is_some(),
        _ => others.next().is_some(),
    };
    let relevant = history.iter().filter(|entry| entry.at <= until && entry.event.concerns(key));
    let shown: Vec<_> = relevant.rev().filter(is_shown).collect();
    let mut text = String::new();
    for Entry { at, instance, event } in shown.into_iter().rev() {
        let instance = instance.map(|id| format!("#{id}")).unwrap_or_default();
        let name = |body: &Body| body.record().unwrap_or_else(|| body.keys.join(" and "));
        let event = match event {
            Event::Step(step) => format!("{step:?}"),
            Event::Began(body) => format!("begins {}", name(body)),
            Event::Ended(body, outcome) => format!("ends {}: {outcome:?}", name(body)),
            other => format!("{other:?}"),
        };
        writeln!(text, "{:>10.3} s {instance:>4}  {event}", at.as_secs_f64()).unwrap();
    }
    text
}
