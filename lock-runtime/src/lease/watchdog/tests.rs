//! The watchdog on a made-up clock, without its thread.

use std::time::{Duration, Instant};

use contract::Token;

use super::*;
use crate::error::LossCause;
use crate::lease::granted::Grant;
use crate::lease::spec::Spec;
use crate::lease::terms::{Terms, validity};
use crate::meter::Meter;
use crate::store::memory::MemoryStore;

const MS: Duration = Duration::from_millis(1);

/// A watchdog with leases that were granted at the same instant.
fn watched(count: usize, ttl: Duration) -> (Watchdog, Vec<Arc<GrantedLease>>, Instant) {
    let (watchdog, start) =
        (Watchdog::new(Arc::new(MemoryStore::default()), Clock::Machine), Clock::Machine.now());
    let terms = Terms { ttl, renew: true, max_hold: None, min_hold: Duration::ZERO };
    let spec = Spec { terms, ..Spec::default() };
    let leases: Vec<_> = (0..count)
        .map(|_| {
            let token = Token::random().unwrap();
            let clock = Clock::Machine;
            let grant = Grant {
                token,
                fence: None,
                contended: false,
                sent: start,
                arrived: clock.now(),
                clock,
            };
            let meter = Arc::new(Meter::new("memory://"));
            let lease = GrantedLease::new("k".into(), &spec, grant, Instant::now(), meter);
            Arc::new(lease)
        })
        .collect();
    for lease in &leases {
        watchdog.watch(lease);
    }
    (watchdog, leases, start)
}

/// Renews the leases that are due, and returns how many there were.
fn renew(worker: &Worker, now: Instant) -> usize {
    let due = worker.due(now).renewals;
    for lease in &due {
        let action = lease.finish_renewal(Event::Renewed { sent: now }, now + MS);
        assert_eq!(action, Action::Nothing);
        worker.reschedule(lease);
    }
    due.len()
}

#[test]
fn leases_taken_together_are_renewed_apart() {
    const COUNT: usize = 1_000;
    let (watchdog, leases, start) = watched(COUNT, MS * 30_000);
    let (mut all, mut busiest) = (0, 0);
    for step in 1..=36_000 {
        let renewed = renew(&watchdog.0, start + MS * 100 * step);
        all += renewed;
        busiest = busiest.max(renewed);
    }
    let hour = MS * 3_600_000;
    assert!(leases.iter().all(|lease| lease.step(Event::Check, start + hour) == Action::Nothing));
    let least = COUNT * 3_600 / 21; // each after 70 % of its validity at the latest
    assert!(all > least && all < least * 6 / 5, "{all} renewals, {least} are needed");
    assert!(busiest < COUNT / 10, "{busiest} at once");
}

/// How many requests renew the leases of a minute, if each is sent as soon as a lease is due.
fn requests(part: u32) -> usize {
    let (watchdog, _leases, start) = watched(1_000, MS * 10_000);
    let worker = &watchdog.0;
    let mut requests = 0;
    for ms in 0..60_000 {
        let (now, mut due) = (start + MS * ms, worker.due(start + MS * ms).renewals);
        if !due.is_empty() {
            worker.agenda().schedule.add_early_renewals(now, part, &mut due);
            requests += 1;
        }
        for lease in &due {
            lease.finish_renewal(Event::Renewed { sent: now }, now + MS);
            worker.reschedule(lease);
        }
    }
    requests
}

#[test]
fn leases_that_are_due_soon_are_renewed_together() {
    assert!(requests(10) <= 70, "{} requests in a minute", requests(10));
    assert!(requests(400) <= 2_700, "{} requests in a minute", requests(400));
}

#[test]
fn keeps_its_plan_when_a_lease_ends_early() {
    let (watchdog, leases, _) = watched(1, MS * 30_000);
    let planned = || watchdog.0.start_due().continue_value().flatten();
    assert_eq!(planned(), leases[0].next_tick());
    watchdog.forget(&leases[0]);
    assert_eq!(planned(), leases[0].next_tick());
}

#[test]
fn long_pause_causes_one_renewal_per_lease() {
    let (watchdog, _leases, start) = watched(100, MS * 90_000);
    let worker = &watchdog.0;
    let later = start + MS * 80_000; // long after the first renewals were due
    assert_eq!(renew(worker, later), 100);
    for ms in 0..1_000 {
        assert_eq!(worker.due(later + MS * ms).renewals.len(), 0, "{ms} ms later");
    }
}

#[test]
fn lease_without_replies_ends_at_its_deadline() {
    let (watchdog, leases, start) = watched(1, MS * 1_000);
    let (worker, lease) = (&watchdog.0, &leases[0]);
    let deadline = start + validity(MS * 1_000);
    let mut renewals = 0;
    let mut now = start;
    while let Some(tick) = lease.next_tick() {
        assert!(tick > now, "time stands still");
        now = tick;
        renewals += worker.due(now).renewals.len();
    }
    assert!(renewals >= 3, "{renewals}");
    assert!(now <= deadline + MS * 10 && now + MS * 10 >= deadline, "{:?}", now - start);
    assert_eq!(lease.loss(), Some(LossCause::Expired));
    assert_eq!(worker.agenda().schedule.next(), None);
}
