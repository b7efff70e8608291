//! Made-up drills of 30 seconds, with one step at 10 seconds. Times are in milliseconds.

use super::*;
use crate::history::{Attempt, Delivery};
use crate::millis;

const A: Attempt = Attempt(0, 0, 0);
const B: Attempt = Attempt(1, 0, 0);
const CALLS: [Call; 2] = [Call::Free, Call::Check];
const STEP: u64 = 10_000;
const END: u64 = 30_000;

/// A history that a test changes before it is checked.
struct Drill(Vec<Entry>);

impl Drill {
    /// Returns a drill without violations, in which the step stops the probe and all clients for `pause`.
    fn with_pause(pause: u64) -> Self {
        let mut drill = Self(Vec::new())
            .with(STEP, Event::Faulty { fault: 0, what: String::new(), of_server: true })
            .with(STEP + pause, Event::Healed { fault: 0 });
        for at in (0..END).step_by(100).filter(|at| *at <= STEP || *at >= STEP + pause) {
            drill = drill.with(at, Event::Probed { sent: millis(at) });
            for client in 0..CLIENTS {
                for call in CALLS {
                    drill = drill.with(at, Event::Served { client, call, began: millis(0) });
                }
            }
        }
        drill.with(END, Event::Stopped)
    }

    fn with(mut self, at: u64, event: Event) -> Self {
        self.0.push(Entry { at: millis(at), event });
        self
    }

    fn without(mut self, time: Range<u64>, event: &Event) -> Self {
        let time = millis(time.start)..millis(time.end);
        self.0.retain(|entry| !time.contains(&entry.at) || entry.event != *event);
        self
    }

    /// Adds a call that requests key 0 at `asked`, and holds it for this time.
    fn with_hold(self, attempt: Attempt, asked: u64, time: Range<u64>, fence: u64) -> Self {
        let deadline = millis(time.end);
        self.with(asked, Event::Asked { attempt, key: 0 })
            .with(time.start, Event::Granted { attempt, key: 0, fence, limit: 1, deadline })
            .with(time.end, Event::Ended { attempt })
    }

    fn with_failure(self, call: Call, time: Range<u64>) -> Self {
        self.with(time.end, Event::Failed { call, began: millis(time.start), error: String::new() })
    }

    fn with_loss(self, at: u64) -> Self {
        self.with(at, Event::Lost { error: String::new() })
    }

    fn figures(mut self) -> Figures {
        self.0.sort_by_key(|entry| entry.at);
        check(&self.0, &CALLS)
    }

    fn violations(self) -> Vec<Kind> {
        self.figures().violations.iter().map(|violation| violation.kind).collect()
    }
}

#[test]
fn accepts_a_pause_of_any_length() {
    for pause in [0, 1_000, 15_000] {
        assert_eq!(Drill::with_pause(pause).violations(), []);
    }
}

#[test]
fn reports_an_overlap_even_in_a_failover() {
    let first = || Drill::with_pause(1_000).with_hold(A, 10_100, 10_100..10_200, 1);
    assert_eq!(first().with_hold(B, 10_150, 10_190..10_300, 2).violations(), [Kind::Overlap]);
    assert_eq!(first().with_hold(B, 10_150, 10_200..10_300, 2).violations(), []);
}

#[test]
fn reports_a_lower_fence_even_in_a_failover() {
    let drill = Drill::with_pause(1_000).with_hold(A, 10_100, 10_100..10_200, 2);
    assert_eq!(drill.with_hold(B, 10_300, 10_300..10_400, 1).violations(), [Kind::Fence]);
}

#[test]
fn reports_recorded_work_that_runs_again() {
    let step = |step| Event::Delivered { message: 7, step };
    let drill = Drill::with_pause(1_000).with(10_100, step(Delivery::Recorded));
    assert_eq!(drill.with(12_000, step(Delivery::Began)).violations(), [Kind::Once]);
}

#[test]
fn reports_a_key_that_stays_blocked_after_the_pause() {
    let granted_at = |at| Drill::with_pause(2_000).with_hold(A, STEP, at..at + 10, 1);
    assert_eq!(granted_at(15_100).violations(), [Kind::Blocked]);
    assert_eq!(granted_at(14_900).violations(), []);
}

#[test]
fn reports_a_blocked_key_whose_waiter_gives_up() {
    let drill = Drill::with_pause(1_000).with(STEP, Event::Asked { attempt: A, key: 0 });
    let drill = drill.with(15_000, Event::Returned { attempt: A, outcome: String::new() });
    assert_eq!(drill.violations(), [Kind::Blocked]);
}

#[test]
fn counts_a_key_as_blocked_only_without_a_holder() {
    let held = || Drill::with_pause(1_000).with_hold(A, 0, 0..20_000, 1);
    assert_eq!(held().with_hold(B, 100, 20_100..20_200, 2).violations(), []);
    assert_eq!(held().with_hold(B, 100, 23_100..23_200, 2).violations(), [Kind::Blocked]);
}

#[test]
fn reports_a_failed_call_whose_wait_exceeds_the_pause() {
    let fail = |pause, call| Drill::with_pause(pause).with_failure(call, 10_100..10_200);
    assert_eq!(fail(3_900, Call::Once).violations(), [Kind::Failed]);
    assert_eq!(fail(4_000, Call::Once).violations(), []);
    assert_eq!(fail(1_000, Call::NoWait).violations(), []);
}

#[test]
fn reports_a_call_that_hangs_even_in_a_pause() {
    let drill = Drill::with_pause(6_000).with(15_000, Event::Hung { call: Call::Check });
    assert_eq!(drill.violations(), [Kind::Failed]);
}

#[test]
fn excuses_no_failed_call_by_an_earlier_pause() {
    for (call, time) in [(Call::Wait, 16_100..16_200), (Call::Leader, 0..22_000)] {
        assert_eq!(Drill::with_pause(6_000).with_failure(call, time).violations(), [Kind::Failed]);
    }
}

#[test]
fn reports_a_lock_lost_in_a_fifth_of_its_ttl() {
    assert_eq!(Drill::with_pause(1_900).with_loss(15_000).violations(), [Kind::Lost]);
    assert_eq!(Drill::with_pause(2_000).with_loss(15_000).violations(), []);
    assert_eq!(Drill::with_pause(2_000).with_loss(22_100).violations(), [Kind::Lost]);
}

#[test]
fn reports_a_manager_that_resumes_late() {
    let free = Event::Served { client: 1, call: Call::Free, began: millis(0) };
    let resumes_at = |at| Drill::with_pause(2_000).without(12_000..at, &free);
    assert_eq!(resumes_at(13_100).violations(), []);
    assert_eq!(resumes_at(13_200).violations(), [Kind::Late]);
    assert_eq!(resumes_at(END).violations(), [Kind::Late]);
    assert_eq!(Drill::with_pause(0).without(0..END, &free).violations(), [Kind::Late]);
}

#[test]
fn allows_for_the_delays_before_the_procedure() {
    let free = Event::Served { client: 1, call: Call::Free, began: millis(0) };
    let slow = || Drill::with_pause(2_000).without(5_100..5_800, &free);
    assert_eq!(slow().without(12_000..13_700, &free).violations(), []);
    assert_eq!(slow().without(12_000..13_900, &free).violations(), [Kind::Late]);
}

#[test]
fn excuses_only_delays_by_a_slow_store_without_a_pause() {
    let mut drill = Drill::with_pause(0).with_loss(15_000).with_failure(Call::Wait, STEP..15_000);
    for at in (STEP..END).step_by(100) {
        drill = drill.with(at, Event::Probed { sent: millis(at - 200) });
    }
    let free = Event::Served { client: 1, call: Call::Free, began: millis(0) };
    let figures = drill.without(12_000..14_000, &free).figures();
    assert!(figures.was_overloaded && !Drill::with_pause(2_000).figures().was_overloaded);
    assert!(matches!(figures.violations[..], [Violation { kind: Kind::Lost, .. }]), "{figures:?}");
}

#[test]
fn excuses_a_loss_in_a_shorter_pause_of_a_slow_store() {
    let slow = |pause| {
        let drill = Drill::with_pause(pause).with_loss(12_000);
        drill.with(STEP, Event::Probed { sent: millis(1_000) }).violations()
    };
    assert_eq!((slow(900), slow(1_000)), (vec![Kind::Lost], vec![]));
}

#[test]
fn reports_a_kind_of_call_that_is_not_served() {
    for time in [0..STEP + 1, STEP..END] {
        let drill = (0..CLIENTS).fold(Drill::with_pause(1_000), |drill, client| {
            drill.without(
                time.clone(),
                &Event::Served { client, call: Call::Check, began: millis(0) },
            )
        });
        assert_eq!(drill.violations(), [Kind::Unserved]);
    }
}

#[test]
fn reports_a_drill_that_did_not_run() {
    assert_eq!(Drill(Vec::new()).violations(), [Kind::Unserved]);
}

#[test]
fn excuses_nothing_by_a_probe_that_has_broken_down() {
    let mut drill = Drill::with_pause(1_000).with_loss(15_000);
    drill.0.retain(|it| !matches!(it.event, Event::Probed { sent } if sent > millis(STEP)));
    assert_eq!(drill.violations(), [Kind::Lost, Kind::Unserved]);
}

#[test]
fn counts_excused_failures_in_the_figures() {
    let drill = Drill::with_pause(6_000).with_loss(15_000);
    let drill = drill.with_failure(Call::Wait, STEP..15_000).with_failure(Call::Check, STEP..STEP);
    assert_eq!(drill.figures().cells(), "| 1 | 1446 | 6.0 s | 0.1 s | 1 | 1 | 1 | 0 |");
}

/// Returns a drill that measures beside a dead server from second 1 to 5, and beside a silent one from 21 to 25.
fn with_silence() -> Drill {
    let measured = |began, absence| Event::Measured { began: millis(began), absence };
    Drill::with_pause(0)
        .with(5_000, measured(1_000, Absence::Dead))
        .with(15_000, Event::Removed { absence: Absence::Silent, fails_over: false })
        .with(25_000, measured(21_000, Absence::Silent))
}

#[test]
fn finds_one_kind_of_call_that_a_silent_server_slows() {
    let without_checks = |time: Range<u64>| {
        let served = |client| Event::Served { client, call: Call::Check, began: millis(0) };
        (0..CLIENTS).fold(with_silence(), |drill, it| drill.without(time.clone(), &served(it)))
    };
    assert_eq!(without_checks(21_000..22_200).violations(), []);
    assert_eq!(without_checks(21_000..22_500).violations(), [Kind::Slow]);
}

#[test]
fn finds_a_silent_server_without_a_comparison() {
    let dead = Event::Measured { began: millis(1_000), absence: Absence::Dead };
    assert_eq!(with_silence().without(0..END, &dead).violations(), [Kind::Unserved]);
}

#[test]
fn allows_one_pause_for_a_silent_server() {
    let free = &Event::Served { client: 0, call: Call::Free, began: millis(0) };
    let paused = || with_silence().without(15_000..16_500, free);
    assert_eq!(paused().violations(), []);
    assert_eq!(paused().without(18_000..19_500, free).violations(), [Kind::Late]);
    assert_eq!(paused().without(16_500..17_500, free).violations(), [Kind::Late]);
}

#[test]
fn allows_one_pause_for_a_request_that_etcd_has_dropped() {
    let free = &Event::Served { client: 0, call: Call::Free, began: millis(0) };
    let paused = || Drill::with_pause(0).without(15_000..16_500, free);
    let dropped = || paused().with(15_000, Event::LeaderTransfer);
    assert_eq!(paused().violations(), [Kind::Late]);
    assert_eq!(dropped().violations(), []);
    assert_eq!(dropped().without(18_000..19_500, free).violations(), [Kind::Late]);
    assert_eq!(dropped().without(16_500..17_500, free).violations(), [Kind::Late]);
}

#[test]
fn excuses_a_lost_lock_only_soon_after_a_failover() {
    let failover = Event::Removed { absence: Absence::Dead, fails_over: true };
    let drill = || Drill::with_pause(0).with(STEP, failover.clone());
    assert_eq!(drill().with_loss(STEP + 7_000).violations(), []);
    assert_eq!(drill().with_loss(STEP + 15_000).violations(), [Kind::Lost]);
}
