use super::*;
use crate::history::Attempt;
use crate::millis;

/// Returns the history of a version that was served once, followed by these events at their milliseconds.
fn served(events: impl IntoIterator<Item = (u64, Event)>) -> Vec<Entry> {
    let first = (0, Event::Served { client: 0, call: Call::Wait, began: millis(0) });
    [first].into_iter().chain(events).map(|(at, event)| Entry { at: millis(at), event }).collect()
}

/// Returns the cell below a heading of the table.
fn cell(comparison: &Comparison, heading: &str) -> String {
    let column = Comparison::HEAD.split(" | ").skip(2).position(|it| it == heading).unwrap();
    comparison.figures[column].to_string()
}

#[test]
fn marks_only_more_than_twice_as_many_plus_five() {
    let cases = [(0, 5, false), (0, 6, true), (100, 205, false), (100, 206, true), (99, 0, false)];
    for (old, new, is_worse) in cases {
        assert_eq!(Figure { old, new, better: Better::Fewer }.is_worse(), is_worse);
        assert_eq!(Figure { old: new, new: old, better: Better::More }.is_worse(), is_worse);
    }
}

#[test]
fn fails_for_harm_only_in_the_new_version() {
    let failed = |call| Event::Failed { call, began: millis(0), error: String::new() };
    for (heading, event) in [
        ("failed with `wait`", failed(Call::Free)),
        ("failed without `wait`", failed(Call::NoWait)),
        ("failed without `wait`", Event::GaveUp { began: millis(0), error: String::new() }),
        ("locks lost", Event::Lost { error: String::new() }),
        ("connections", Event::Connected),
        ("warnings", Event::Warned { text: String::new() }),
    ] {
        let (good, bad) = (served([]), served(vec![(1, event); 6]));
        let comparison = check(&good, &bad, &[]);
        assert_eq!(cell(&comparison, heading), "0 → 6 **worse**");
        assert!(!comparison.passes());
        assert!(check(&bad, &good, &[]).passes());
    }
}

#[test]
fn marks_a_job_that_no_longer_runs() {
    let old =
        served(vec![
            (1, Event::Served { client: 0, call: Call::PeriodicJob, began: millis(0) });
            6
        ]);
    assert_eq!(cell(&check(&old, &served([]), &[]), "runs of a job"), "6 → 0 **worse**");
}

#[test]
fn counts_a_repetition_for_the_later_version() {
    let began = |at| served([(at, Event::Delivered { message: 7, step: Delivery::Began })]);
    assert_eq!(cell(&check(&began(2), &began(1), &[]), "repeated runs"), "1 → 0");
}

#[test]
fn counts_a_listed_key_only_well_after_its_call() {
    let new = served([(1, 1), (1, 2), (2_500, 3)].map(|(at, key)| (at, Event::Unused { key })));
    let list = Entry { at: millis(3_000), event: Event::Listed { keys: vec![1, 3, 4] } };
    assert_eq!(cell(&check(&served([]), &new, &[list]), "keys left"), "0 → 1 **worse**");
}

#[test]
fn fails_if_the_versions_overlap_on_a_key() {
    let holds = |worker, at| {
        let (attempt, deadline) = (Attempt(worker, 0, 0), millis(at + 10));
        served([(at, Event::Granted { attempt, key: 1, fence: 0, limit: 1, deadline })])
    };
    assert!(!check(&holds(0, 5), &holds(1, 1), &[]).passes());
    assert!(check(&holds(0, 11), &holds(1, 1), &[]).passes());
}

#[test]
fn fails_if_one_version_ignores_a_record_of_the_other() {
    let done = served([(5, Event::Done { key: 1 })]);
    let runs = |at| {
        let (attempt, deadline) = (Attempt(1, 0, 0), millis(at));
        served([(at, Event::Granted { attempt, key: 1, fence: 0, limit: 1, deadline })])
    };
    assert!(!check(&done, &runs(6), &[]).passes());
    assert!(check(&done, &runs(4), &[]).passes());
}

#[test]
fn fails_if_a_call_hangs() {
    assert!(!check(&served([]), &served([(1, Event::Hung { call: Call::Free })]), &[]).passes());
}

#[test]
fn fails_if_either_version_is_never_served() {
    assert!(!check(&served([]), &[], &[]).passes());
    assert!(!check(&[], &served([]), &[]).passes());
}
