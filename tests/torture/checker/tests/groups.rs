//! Histories with several holders of one lock.

use super::*;
use crate::history::SHARED;

fn joined(time: u64, attempt: Attempt, limit: u32, deadline: u64) -> Entry {
    at(time, Event::Granted { attempt, key: K, fence: 0, limit, deadline: millis(deadline) })
}

#[test]
fn counts_holders_against_the_smallest_limit() {
    for ([a, b, c], overlaps) in [
        ([3, 3, 3], 0),
        ([SHARED; 3], 0),
        ([2, 2, 2], 1),
        ([2, SHARED, 3], 1),
        ([SHARED, SHARED, 1], 1),
        ([1, SHARED, SHARED], 2),
    ] {
        let history = [joined(0, A, a, 900), joined(10, B, b, 910), joined(20, C, c, 920)];
        assert_eq!(kinds(&history), vec![Kind::Overlap; overlaps], "{a} {b} {c}");
        assert_eq!(verdict(&history, false).joined, 2 - overlaps);
    }
}

#[test]
fn tolerates_a_forgotten_member_for_one_ttl() {
    let history = |end| [joined(0, A, 2, end), joined(10, B, 2, 5_000), joined(20, C, 2, 5_000)];
    assert_eq!(kinds_with_failovers(&history(900)), []);
    assert_eq!(kinds_with_failovers(&history(1_100)), [Kind::Overlap]);
}

#[test]
fn reports_a_group_that_expires_before_any_member() {
    let group = seen_with_ttl(100, "group", Some(millis(400)));
    assert_eq!(kinds(&[joined(0, A, 2, 900), joined(10, B, 2, 400), group]), [Kind::Overlap]);
}
