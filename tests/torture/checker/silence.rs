//! Compares the calls that a drill has served beside a silent server with those beside a dead one.
//!
//! Each kind of call is compared by itself. The calls for free locks are the most frequent, and would hide that each
//! contended call waits for the silent server.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use super::pauses::length;
use super::{Kind, Violation};
use crate::history::{Absence, Call, Entry, Event};

/// The rate beside a silent server has to reach this share of that beside a dead one.
const MIN_RATIO: f64 = 2.0 / 3.0;
/// A kind with fewer calls beside the dead server is left out, because chance would decide its ratio.
const MIN_CALLS: u32 = 40;

/// One step with a silent server, and the last one before it with a dead server.
#[derive(Debug)]
pub(super) struct Comparison {
    at: Duration,
    step: String,
    /// Calls of all kinds per second.
    dead: f64,
    silent: f64,
    /// The kind with the lowest ratio; `None` if no kind has enough calls.
    slowest: Option<(Call, f64)>,
}

/// The calls that were served in a time.
#[derive(Default)]
struct Sample {
    calls: BTreeMap<Call, u32>,
    seconds: f64,
}

/// Returns a comparison for each step with a silent server.
pub(super) fn compare(history: &[Entry]) -> Vec<Comparison> {
    let (mut step, mut dead, mut comparisons) = ("", Sample::default(), Vec::new());
    for &Entry { at, ref event } in history {
        match *event {
            Event::Faulty { ref what, .. } => step = what,
            Event::Measured { began, absence: Absence::Dead } => {
                dead = Sample::of(history, began..at);
            }
            Event::Measured { began, absence: Absence::Silent } => {
                let silent = Sample::of(history, began..at);
                let frequent = dead.calls.iter().filter(|(_, count)| **count >= MIN_CALLS);
                let ratios = frequent.map(|(&call, _)| (call, silent.rate(call) / dead.rate(call)));
                comparisons.push(Comparison {
                    at,
                    step: step.to_owned(),
                    dead: dead.total_rate(),
                    silent: silent.total_rate(),
                    slowest: ratios.min_by(|(_, one), (_, other)| one.total_cmp(other)),
                });
            }
            _ => {}
        }
    }
    comparisons
}

impl Sample {
    fn of(history: &[Entry], time: Range<Duration>) -> Self {
        let mut calls = BTreeMap::new();
        for entry in history.iter().filter(|entry| time.contains(&entry.at)) {
            if let Event::Served { call, .. } = entry.event {
                *calls.entry(call).or_default() += 1;
            }
        }
        Self { calls, seconds: length(&time).as_secs_f64() }
    }

    fn rate(&self, call: Call) -> f64 {
        self.calls.get(&call).map_or(0.0, |count| f64::from(*count) / self.seconds)
    }

    fn total_rate(&self) -> f64 {
        self.calls.keys().map(|call| self.rate(*call)).sum()
    }
}

impl Comparison {
    pub(super) const HEAD: &str = "\
        | drill | step | calls a second, dead | calls a second, silent | lowest ratio of a kind of call |\n\
        | --- | --- | ---: | ---: | ---: |";

    pub(super) fn violation(&self) -> Option<Violation> {
        let Self { at, step, .. } = self;
        let (kind, text) = match self.slowest {
            Some((_, ratio)) if ratio >= MIN_RATIO => return None,
            Some((call, ratio)) => (
                Kind::Slow,
                format!(
                    "calls of the kind {call:?} ran at {ratio:.2} of their rate beside a dead server"
                ),
            ),
            None => (Kind::Unserved, "too few calls beside the dead server to compare".to_owned()),
        };
        Some(Violation { at: *at, kind, text: format!("{step}: {text}") })
    }

    pub(super) fn cells(&self) -> String {
        let Self { step, dead, silent, slowest, .. } = self;
        let ratio = slowest.map_or_else(|| "none".to_owned(), |(_, ratio)| format!("{ratio:.2}"));
        format!("| {step} | {dead:.0} | {silent:.0} | {ratio} |")
    }
}
