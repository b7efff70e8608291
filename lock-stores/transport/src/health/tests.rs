use std::sync::LazyLock;

use super::Action::{Close, FailRequests, Keep, TryAnother};
use super::Event::*;
use super::Waiting::{Batch, Caller, QueuedCaller};
use super::*;

const SECOND: Duration = Duration::from_secs(1);
const QUICK: Limits =
    Limits { timeout: SECOND, connect: SECOND, allowance: Duration::ZERO, reply: SECOND };
const SLOW: Limits =
    Limits { allowance: Duration::from_secs(4), reply: Duration::from_secs(4), ..QUICK };

/// Returns the instant at so many milliseconds after the connection was opened.
fn at(ms: u64) -> Instant {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    *START + Duration::from_millis(ms)
}

fn after(events: &[(u64, Event)]) -> HealthState {
    let mut state = HealthState::new(QUICK, at(0));
    for (ms, event) in events {
        state.handle(*event, at(*ms));
    }
    state
}

/// A timer that fires on time, after a silence from the start.
fn timer(ms: u64, waiting: Waiting, limits: Limits) -> (u64, Event) {
    let wakeup = Wakeup { due: at(ms), at: at(ms), has_backlog: false };
    (ms, TimerFired { waiting, silent_since: at(0), wakeup, limits })
}

/// A timer that was due after one second.
fn late_timer(ms: u64, has_backlog: bool) -> (u64, Event) {
    let wakeup = Wakeup { due: at(1_000), at: at(ms), has_backlog };
    (ms, TimerFired { waiting: Caller, silent_since: at(0), wakeup, limits: QUICK })
}

#[test]
fn answers_each_event_with_its_actions() {
    let (overdue, dropped) = (timer(1_000, Caller, QUICK), timer(1_000, Batch(Some(2)), QUICK));
    let (sent, renewing) = ((100, Sent(None)), Renewing { retry_after: SECOND / 2 });
    for (case, earlier, (ms, event), actions) in [
        ("in time", &[][..], timer(999, Caller, QUICK), &[][..]),
        ("overdue", &[], overdue, &[TryAnother]),
        ("slow, and in time", &[], timer(3_999, Caller, SLOW), &[]),
        ("slow, and overdue", &[], timer(4_000, Caller, SLOW), &[TryAnother]),
        ("a late reply", &[overdue], (3_000, Replied(None)), &[Keep]),
        ("withdrawn unsent", &[overdue], (3_000, Drained), &[Keep]),
        ("suspect without a request", &[(0, OtherGivenUp)], (100, Drained), &[]),
        ("a long silence", &[overdue], timer(13_999, Batch(None), SLOW), &[]),
        ("the longest silence", &[overdue], timer(14_000, Batch(None), SLOW), &[Close]),
        ("a caller closes nothing", &[overdue], timer(60_000, Caller, QUICK), &[]),
        ("replaced while suspect", &[overdue], (1_100, Replaced), &[Close]),
        ("replaced while healthy", &[], (1_100, Replaced), &[]),
        ("overdue afterwards", &[(0, Replaced)], timer(1_000, Caller, SLOW), &[TryAnother, Close]),
        ("a reply after the end", &[overdue, (1_100, Replaced)], (1_200, Replied(None)), &[]),
        ("another was given up", &[], (0, OtherGivenUp), &[TryAnother]),
        ("another server works", &[overdue], (1_100, ReplacementPossible), &[Close]),
        ("but so does this one", &[], (1_100, ReplacementPossible), &[]),
        ("a first renewal", &[], (9_000, renewing), &[]),
        ("a renewal in time", &[sent], (549, renewing), &[]),
        ("a repeated renewal", &[sent, (500, Sent(None))], (550, renewing), &[TryAnother]),
        ("a later batch", &[dropped, overdue], (1_100, Replied(Some(3))), &[]),
        ("the overdue batch", &[dropped], (1_100, Replied(Some(2))), &[Keep]),
        ("an earlier batch", &[dropped], (1_100, Replied(Some(1))), &[Keep]),
        ("the end of the task", &[overdue], (1_100, Ended), &[FailRequests]),
    ] {
        assert_eq!(after(earlier).handle(event, at(ms)), actions, "{case}");
    }
    assert_eq!(after(&[(0, Ended)]).health(), Health::GivenUp);
}

#[test]
fn counts_a_silence_from_its_beginning() {
    let (replied, sent) = ((100, Replied(None)), (200, Sent(None)));
    let batches =
        [(10, Sent(Some(1))), (20, Sent(Some(2))), (30, Sent(Some(3))), (40, Replied(Some(2)))];
    let dropped = [timer(1_000, Batch(Some(1)), QUICK), (1_100, Replied(Some(2)))];
    for (events, waiting, since) in [
        (&[][..], Caller, 5),
        (&[replied, sent], Caller, 100),
        (&[replied, sent], QueuedCaller, 200),
        (&[replied], QueuedCaller, 9_000),
        (&batches, Batch(Some(1)), 10),
        (&batches, Batch(Some(3)), 40),
        (&dropped, Caller, 5),
        (&dropped, QueuedCaller, 1_100),
    ] {
        let found = after(events).silent_since(waiting, at(5), at(9_000));
        assert_eq!(found, at(since), "{waiting:?} after {events:?}");
    }
}

#[test]
fn extends_the_deadline_by_a_stall() {
    for (events, deadline, health) in [
        (&[late_timer(1_100, false)][..], 1_000, Health::Suspect),
        (&[late_timer(1_101, false)], 1_202, Health::Healthy),
        (&[late_timer(5_000, false)], 6_000, Health::Healthy),
        (&[(751, Queued), late_timer(1_000, true)], 2_000, Health::Healthy),
        (&[(750, Queued), late_timer(1_000, true)], 1_000, Health::Suspect),
    ] {
        let state = after(events);
        assert_eq!((state.deadline(at(0), QUICK), state.health()), (at(deadline), health));
    }
    let stalls: Vec<_> = (2..13).map(|seconds| late_timer(seconds * 1_000, false)).collect();
    assert_eq!(after(&stalls[..10]).health(), Health::Healthy);
    assert_eq!(after(&stalls).health(), Health::Suspect);
}

#[test]
fn delays_a_replacement_that_would_be_no_better() {
    let again = TookOver { previous: Some(at(0)) };
    for (events, retry_after, next) in [
        (&[(500, TookOver { previous: None })][..], None, None),
        (&[(9_999, again)], None, Some(13_999)),
        (&[(9_999, again)], Some(SECOND), Some(10_999)),
        (&[(10_000, again)], None, None),
        (&[(500, TestWriteBegan)], None, Some(2_500)),
        (&[(500, TestWriteBegan), (600, TestWriteEnded)], None, None),
    ] {
        assert_eq!(after(events).next_replacement(retry_after), next.map(at), "{events:?}");
    }
    assert_eq!(after(&[(500, again)]).took_over_at(), Some(at(500)));
    assert!(after(&[(0, TestWriteBegan)]).awaits_test_write() && !after(&[]).awaits_test_write());
}

#[test]
fn stays_if_no_replacement_can_be_had() {
    assert!(after(&[]).takes_requests(false));
    assert!(!after(&[]).takes_requests(true));
    assert!(after(&[(0, ReplacementFailed { stays: true })]).takes_requests(true));
    assert!(!after(&[timer(1_000, Caller, QUICK)]).takes_requests(false));
}

#[test]
fn blames_an_idle_time_until_a_replacement_fails() {
    assert!(!after(&[(999, Resumed)]).may_be_stale());
    assert!(after(&[(1_000, Resumed), (2_000, Resumed)]).may_be_stale());
    for event in [Replied(None), ReplacementFailed { stays: false }] {
        assert!(!after(&[(1_000, Resumed), (2_000, event)]).may_be_stale());
    }
}

#[test]
fn wants_a_replacement_until_one_has_failed() {
    let (wanted, failed) = (Event::ReplacementWanted, ReplacementFailed { stays: false });
    assert!(!after(&[]).wants_replacement());
    assert!(after(&[(0, wanted)]).wants_replacement());
    assert!(!after(&[(0, wanted), (1, failed)]).wants_replacement());
    assert!(after(&[(0, wanted), (1, failed), (2, wanted)]).wants_replacement());
}
