//! Several instances of a service share a store in memory, on a paused clock. A seed draws what happens to them.
//! `docs/maintainers/torture.md` says how to run this, and what it does not cover.
//!
//! | part | job |
//! | --- | --- |
//! | [`story`] | draws the settings, the deployments and the faults of a seed; start reading there |
//! | [`fleet`] | starts and ends instances, and applies the faults, as the story says |
//! | [`service`] | the application on each instance: a job, a leader, and callers |
//! | [`link`] | the connection of an instance to the store, with its latency and its faults |
//! | [`history`] | what the application and the store have seen |
//! | [`promises`] | checks a history |
//!
//! [`time_limits`] uses the paused clock for another question: when each kind of caller gives up.

mod fleet;
mod history;
mod link;
mod promises;
mod service;
mod story;
mod time_limits;

use std::collections::BTreeMap;
use std::env;
use std::ops::Range;
use std::time::Duration;

use crate::history::Event;
use crate::story::{DAY, Kind, Story};

#[test]
fn keeps_the_promises_over_hours() {
    check(Kind::Hours, &seeds_or(0..12));
}

#[test]
fn keeps_the_promises_of_a_job() {
    check(Kind::Job, &seeds_or(0..40));
}

#[test]
fn keeps_the_promises_of_steps() {
    check(Kind::Steps, &seeds_or(0..20));
}

#[test]
fn keeps_the_promises_in_rushes() {
    check(Kind::Rush, &seeds_or(1..5));
}

#[test]
fn repeats_a_seed_exactly() {
    for kind in [Kind::Hours, Kind::Job, Kind::Steps, Kind::Rush] {
        let run = |seed| fleet::run(&Story::draw(kind, seed));
        let first = run(5);
        assert!(first.len() > 100, "{kind:?}");
        assert!(first == run(5), "{kind:?}");
    }
}

#[test]
#[ignore = "nightly: thousands of seeds"]
fn nightly_keeps_the_promises_for_a_year() {
    check(Kind::Hours, &seeds_or(new_seeds(Kind::Hours, DAY * 366)));
}

#[test]
#[ignore = "nightly: thousands of seeds"]
fn nightly_keeps_the_promises_of_a_job_for_months() {
    check(Kind::Job, &seeds_or(new_seeds(Kind::Job, DAY * 90)));
}

#[test]
#[ignore = "nightly: thousands of seeds"]
fn nightly_keeps_the_promises_of_steps_for_a_month() {
    check(Kind::Steps, &seeds_or(new_seeds(Kind::Steps, DAY * 30)));
}

#[test]
#[ignore = "nightly: thousands of seeds"]
fn nightly_keeps_the_promises_for_a_day_of_rushes() {
    check(Kind::Rush, &seeds_or(new_seeds(Kind::Rush, DAY)));
}

/// Returns enough seeds to simulate this much time.
fn new_seeds(kind: Kind, total: Duration) -> Range<u64> {
    let first = u64::from(fastrand::u32(..));
    first..first + total.as_secs().div_ceil(kind.length().as_secs())
}

/// Returns the seeds that the environment names, as in `SEEDS=17` or `SEEDS=0..500`, or else `default`.
fn seeds_or(default: impl Iterator<Item = u64>) -> Vec<u64> {
    let Ok(seeds) = env::var("SEEDS") else { return default.collect() };
    let number = |text: &str| text.parse::<u64>().expect("SEEDS is a number, or a range of them");
    match seeds.split_once("..") {
        Some((first, end)) => (number(first)..number(end)).collect(),
        None => vec![number(&seeds)],
    }
}

/// Runs all seeds. Prints the history of the first that breaks each promise, and fails with the list of all of them.
fn check(kind: Kind, seeds: &[u64]) {
    let mut broken = BTreeMap::<_, Vec<u64>>::new();
    let mut bodies = 0;
    for &seed in seeds {
        let story = Story::draw(kind, seed);
        let history = fleet::run(&story);
        bodies += history.iter().filter(|entry| matches!(entry.event, Event::Began(_))).count();
        for breach in promises::check(&story, &history) {
            let seeds = broken.entry(breach.promise).or_default();
            if seeds.is_empty() {
                println!("SEEDS={seed} breaks \"{}\": {}", breach.promise, breach.what);
                println!(
                    "{:?}\n{}",
                    story.settings,
                    history::excerpt(&history, breach.key, breach.at)
                );
            }
            seeds.push(seed);
        }
    }
    println!("{kind:?}: {} seeds from {} on have run {bodies} bodies", seeds.len(), seeds[0]);
    assert!(bodies > 0);
    assert!(broken.is_empty(), "the seeds that break each promise: {broken:?}");
}
