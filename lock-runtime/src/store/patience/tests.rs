use std::sync::LazyLock;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(1);
const FOREVER: Caller = Caller::Call { timeout: TIMEOUT, wait_until: None };

/// Returns the instant at so many milliseconds after the start of the caller.
fn at(ms: u64) -> Instant {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    *START + Duration::from_millis(ms)
}

fn waits_until(ms: u64) -> Caller {
    Caller::Call { timeout: TIMEOUT, wait_until: Some(at(ms)) }
}

fn after(caller: Caller, events: &[Event]) -> Patience {
    events.iter().copied().fold(Patience::new(caller, at(0)), Patience::after)
}

#[test]
fn gives_each_caller_its_limits() {
    // On a server with an allowance of 4 s, which is silent from 0.5 s on: the deadline of the reply, and the cut-off.
    for (caller, deadline, cut_off) in [
        (FOREVER, 9_500, None),
        (waits_until(0), 0, Some(3_000)),
        (waits_until(7_000), 7_000, Some(10_000)),
        (Caller::Job { timeout: TIMEOUT }, 5_000, None),
        (Caller::Check { timeout: TIMEOUT }, 7_500, Some(23_000)),
        (Caller::Connect { limit: TIMEOUT * 10 }, 14_500, None),
        (Caller::Renewal, 86_404_500, None),
        (Caller::Other, 0, None),
    ] {
        let patience = after(caller, &[Event::Slow(TIMEOUT * 4)]);
        let found = (patience.reply_deadline(at(500)), patience.cut_off());
        assert_eq!(found, (at(deadline), cut_off.map(at)), "{caller:?}");
    }
}

#[test]
fn counts_an_outage_from_its_beginning() {
    use Event::{Failed, Queued, Restarted, Silent, Slow};

    let (silent, failed) = (Silent(at(60_000)), Failed(at(66_000)));
    for (case, events, end) in [
        ("the start of the call", &[silent, failed][..], 5_000),
        ("a restart", &[failed, Restarted(at(67_000)), Failed(at(68_000))], 72_000),
        ("the failure of a poll", &[Queued, failed], 71_000),
        ("the first failure", &[Queued, failed, Failed(at(68_000))], 71_000),
        ("a failure in the grace", &[Queued, silent, Failed(at(61_000))], 66_000),
        ("the end of the grace", &[Queued, silent, Silent(at(65_000)), failed], 67_000),
        ("a silence that has ended", &[Queued, silent, Queued, failed], 71_000),
        ("the largest allowance", &[Slow(TIMEOUT * 4), Slow(TIMEOUT), failed], 9_000),
        ("an allowance before a reply", &[Slow(TIMEOUT * 4), Queued, failed], 71_000),
        ("an allowance before a restart", &[Slow(TIMEOUT * 4), Restarted(at(0)), failed], 5_000),
    ] {
        let patience = after(FOREVER, events);
        let found = (patience.outage_end(at(99_000)), patience.reply_deadline(at(99_000)));
        assert_eq!(found, (at(end), at(end)), "{case}");
    }
}

#[test]
fn gives_a_queued_call_grace() {
    assert_eq!(after(FOREVER, &[Event::Queued]).reply_deadline(at(60_000)), at(67_000));
}

#[test]
fn repeats_a_request_within_the_limits() {
    let errors = [
        StoreError::refused("wrong password"),
        StoreError::not_executed("loading"),
        StoreError::disconnected("broken pipe"),
        StoreError::no_reply(),
        StoreError::no_reply().with_variant(StoreError::Disconnected),
    ];
    // For each of these errors: `r` if the request is retried, `c` if the call reconnects, and `b` for both.
    for (caller, allowance, now, expected) in [
        (FOREVER, 0, 4_999, "-rbrb"),
        (FOREVER, 0, 5_000, "--c--"),
        (FOREVER, 2, 6_999, "--crb"),
        (FOREVER, 2, 7_000, "--c--"),
        (waits_until(1_101), 0, 1_000, "-rbrb"),
        (waits_until(1_100), 0, 1_000, "--c-c"),
        (waits_until(0), 0, 6_000, "--c-c"),
    ] {
        let (patience, now) = (after(caller, &[Event::Slow(TIMEOUT * allowance)]), at(now));
        let decide =
            |error| match (patience.may_retry(error, now), patience.may_reconnect(error, now)) {
                (false, false) => '-',
                (true, false) => 'r',
                (false, true) => 'c',
                (true, true) => 'b',
            };
        assert_eq!(errors.iter().map(decide).collect::<String>(), expected, "{patience:?}");
    }
}
