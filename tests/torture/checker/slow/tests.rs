//! Made-up drills of one manager, whose servers are slow from second 10 to second 25.

use super::*;
use crate::history::Delivery;

/// Returns the violations of a drill with these further events. A call begins each second, and `ends` says when it is
/// served.
fn violations(ends: fn(u64) -> u64, more: &[(u64, Event)]) -> Vec<Kind> {
    let mut events = vec![
        (0, timed(Call::Leader, 0)),
        (10, Event::Faulty { fault: 1, what: String::new(), of_server: true }),
        (25, Event::Healed { fault: 1 }),
        (33, Event::Counted { managers: 1, connections: 10, logins: Some(10) }),
    ];
    events.extend((0..33).map(|began| (ends(began), timed(Call::Free, began))));
    events.extend_from_slice(more);
    events.sort_by_key(|(at, _)| *at);
    let entry = |(at, event)| Entry { at: Duration::from_secs(at), event };
    let steps =
        check(&events.into_iter().map(entry).collect::<Vec<_>>(), &[Call::Free, Call::Leader]);
    steps.iter().flat_map(|step| &step.violations).map(|violation| violation.kind).collect()
}

fn timed(call: Call, began: u64) -> Event {
    Event::Served { client: 0, call, began: Duration::from_secs(began) }
}

fn only_slow(began: u64) -> u64 {
    if (10..25).contains(&began) { began + 3 } else { began }
}

#[test]
fn accepts_calls_that_are_only_slow() {
    assert_eq!(violations(only_slow, &[]), []);
}

#[test]
fn reports_each_loss_and_failure() {
    let failed = |call| Event::Failed { call, began: Duration::ZERO, error: String::new() };
    for (event, kind) in [
        (Event::Lost { error: String::new() }, Kind::Lost),
        (timed(Call::Leader, 0), Kind::Lost),
        (failed(Call::Once), Kind::Failed),
        (Event::Hung { call: Call::NoWait }, Kind::Failed),
        (failed(Call::Wait), Kind::Waiter),
    ] {
        for at in [5, 20, 40] {
            assert_eq!(violations(only_slow, &[(at, event.clone())]), [kind]);
        }
    }
}

#[test]
fn reports_a_message_that_is_handled_again() {
    let step = |step| (20, Event::Delivered { message: 7, step });
    assert_eq!(
        violations(only_slow, &[Delivery::Recorded, Delivery::Began].map(step)),
        [Kind::Once]
    );
}

#[test]
fn reports_an_overtaken_waiter() {
    let served = |position| (20, Event::Dequeued { key: 1, position });
    assert_eq!(violations(only_slow, &[0, 1, 2].map(served)), []);
    assert_eq!(violations(only_slow, &[0, 2, 1].map(served)), [Kind::Waiter]);
}

#[test]
fn reports_too_many_connections_or_logins() {
    for (connections, logins) in [(11, None), (0, Some(11))] {
        let counted = Event::Counted { managers: 1, connections, logins };
        assert_eq!(violations(only_slow, &[(33, counted)]), [Kind::Reconnects]);
    }
}

#[test]
fn reports_calls_that_wait_for_the_recovery() {
    let ends = |began| if (10..25).contains(&began) { 25 } else { began };
    assert_eq!(violations(ends, &[]), [Kind::Unserved]);
}

#[test]
fn reports_calls_that_stay_slow_after_the_recovery() {
    assert_eq!(violations(|began| began + u64::from(began >= 10), &[]), [Kind::Late]);
    assert_eq!(violations(only_slow, &[(31, timed(Call::Free, 24))]), [Kind::Late]);
}

#[test]
fn excuses_a_call_without_wait_only_until_the_recovery() {
    let gave_up = |at| (at, Event::GaveUp { began: Duration::from_secs(at), error: String::new() });
    assert_eq!(violations(only_slow, &[gave_up(29)]), []);
    assert_eq!(violations(only_slow, &[gave_up(31)]), [Kind::Late]);
}
