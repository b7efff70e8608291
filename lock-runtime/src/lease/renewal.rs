//! [`LeaseState`]: the rules of a lease, as a state machine. It reads no clock and does no I/O, so the model checker
//! in `tests/model` runs this very code.
//!
//! A lease counts from the instant *before* the confirmed request was sent. The store cannot have started counting
//! earlier, so no other client can be granted the lock before the [`deadline`](LeaseState::deadline). Counting from the
//! reply would be unsafe: after a reply that took ten seconds, the lease would outlast the key by as much.
//!
//! With a ttl of 30 s, the deadline is 28.2 s after the request. Two kinds of renewal move it:
//!
//! - A *routine* renewal is sent about once a second. It lets the holder learn of a loss soon, and keeps nearly the whole
//!   lease in reserve for an outage. Nothing depends on it, so it is never repeated, and its failure changes nothing.
//! - The *backstop* is due when the last confirmation is about 19 s old. If it fails, it is repeated within about a
//!   second, and if it has no reply after 2.35 s, another one is sent beside it.
//!
//! A lost lease stays lost. All instants belong to one clock, which also counts while the machine is suspended.

#![allow(unreachable_pub, clippy::must_use_candidate, reason = "public for the model only")]

use std::time::{Duration, Instant};

use contract::internal::Jitter;

use super::terms::{Terms, validity};
use crate::error::LossCause;

/// How many round trips must still fit into the lease when a renewal is due, so that a slow link leaves time for a
/// retry.
const ROUND_TRIPS: u32 = 3;

/// How often the watchdog looks for leases that need a routine renewal.
pub(super) const ROUTINE_INTERVAL: Duration = Duration::from_secs(1);

/// An event in the life of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// The holder checks whether the lease is still held.
    Check,
    /// The time of [`LeaseState::next_tick`] has come.
    Tick,
    /// Other leases are being renewed now. This one joins their request if it is due soon anyway, which saves a
    /// request.
    RenewEarly {
        /// What "soon" means: within `validity / divisor`. With 1, the lease is renewed whenever it is due.
        divisor: u32,
    },
    /// The lease was chosen for a routine renewal, whose outcome goes to [`LeaseState::end_routine`].
    Routine,
    /// The store confirmed the renewal that was sent after this instant.
    Renewed {
        /// An instant before the renewal was sent.
        sent: Instant,
    },
    /// The store replied that the key does not hold our token.
    NotOurs,
    /// A renewal was not executed, or its outcome is unknown.
    RenewalFailed,
    /// The holder releases the lock.
    Release,
    /// The manager is shut down, and no longer waits for the holder.
    ShutDown,
}

/// The reaction to an [`Event`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Nothing to do.
    Nothing,
    /// Send a renewal.
    Renew,
    /// Stop the holder.
    Stop(LossCause),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Phase {
    Held,
    Lost(LossCause),
    Released,
}

/// One lease, from grant to end.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct LeaseState {
    terms: Terms,
    phase: Phase,
    /// When the lease runs out, unless a renewal is confirmed.
    expires_at: Instant,
    /// When the holder must stop, whatever is renewed: because of `max_hold`, or at the end of the last ttl.
    limit: Option<Instant>,
    /// Whether renewals end once the lease lasts until `limit`; see [`begin_hold`](Self::begin_hold).
    is_last_ttl: bool,
    /// When the lease ends unless its call is polled again; see [`note_poll`](Self::note_poll).
    stalls_at: Option<Instant>,
    /// When the backstop is due.
    renew_at: Instant,
    /// How long the reply to the last confirmed request took.
    round_trip: Duration,
    /// Renewals whose replies are pending, without a routine one.
    in_flight: usize,
    /// Whether the reply to a routine renewal is pending. It is counted apart, because it may hang on a dead connection,
    /// and must not hold up the renewal that is sent after a restart or a failover.
    is_in_routine: bool,
    jitter: Jitter,
}

impl LeaseState {
    /// A lease granted by a request that was sent after `sent`, and whose reply arrived at `now`.
    pub fn granted(terms: Terms, sent: Instant, now: Instant, seed: u64) -> Self {
        let mut jitter = Jitter::new(seed);
        let validity = validity(terms.ttl);
        let round_trip = now - sent;
        Self {
            terms,
            phase: Phase::Held,
            expires_at: sent + validity,
            limit: terms.max_hold.map(|limit| now + limit),
            is_last_ttl: false,
            stalls_at: None,
            renew_at: renewal_due(validity, sent, round_trip, &mut jitter),
            round_trip,
            in_flight: 0,
            is_in_routine: false,
            jitter,
        }
    }

    /// Records that the call is being polled while it holds the lease without running its work. The lease now ends a
    /// ttl from `now`, unless this or [`begin_hold`](Self::begin_hold) is called again by then.
    pub(crate) fn note_poll(&mut self, now: Instant) {
        if now < self.deadline() {
            self.stalls_at = Some(now + self.terms.ttl);
        }
    }

    /// Whether the lease was lost before the call's work began or after it was over, as [`note_poll`](Self::note_poll)
    /// has reported.
    pub(crate) fn is_lost_outside_work(&self) -> bool {
        self.loss().is_some() && self.stalls_at.is_some()
    }

    /// Begins the hold of a lease that was kept alive while its holder waited for other keys. The limits of `terms`
    /// count from `now`. Without `renew`, the lease is renewed one last time, to last for a ttl from now.
    pub(crate) fn begin_hold(&mut self, terms: Terms, now: Instant) {
        // A lease that has stalled stays lost, even if nothing has noticed that yet.
        self.stalls_at = self.stalls_at.filter(|stalls_at| *stalls_at <= now);
        let unrenewed = (!terms.renew).then(|| validity(terms.ttl));
        let limit = terms.max_hold.into_iter().chain(unrenewed).min();
        // `max_hold` is kept only if it is the limit that ends the hold, so that the loss names the right cause.
        self.terms.max_hold = terms.max_hold.filter(|max_hold| Some(*max_hold) == limit);
        self.limit = limit.map(|limit| now + limit);
        self.is_last_ttl = !terms.renew;
        if let Some(end) = self.end_of_last_ttl() {
            self.terms.renew &= self.expires_at < end;
            self.renew_at = now;
        }
    }

    /// The limit that [`begin_hold`](Self::begin_hold) has set for a lease without renewal.
    fn end_of_last_ttl(&self) -> Option<Instant> {
        self.limit.filter(|_| self.is_last_ttl)
    }

    /// Whether the lease has run out, even if it was released before.
    pub fn is_overdue(&self, now: Instant) -> bool {
        self.expires_at <= now
    }

    /// The instant from which the holder must no longer act.
    pub fn deadline(&self) -> Instant {
        let deadline = self.limit.map_or(self.expires_at, |limit| limit.min(self.expires_at));
        self.stalls_at.map_or(deadline, |stalls_at| stalls_at.min(deadline))
    }

    /// Why the lease was lost, if it was.
    pub fn loss(&self) -> Option<LossCause> {
        match self.phase {
            Phase::Lost(cause) => Some(cause),
            Phase::Held | Phase::Released => None,
        }
    }

    /// Whether the holder has released the lock.
    pub fn is_released(&self) -> bool {
        self.phase == Phase::Released
    }

    /// How long the holder may act without a further renewal.
    pub fn remaining(&self, now: Instant) -> Duration {
        self.margin(now).min(self.deadline().saturating_duration_since(now))
    }

    /// How long the lease lasts without a further renewal, whatever the limit of the hold is.
    pub fn margin(&self, now: Instant) -> Duration {
        match self.phase {
            Phase::Held => self.expires_at.saturating_duration_since(now),
            Phase::Lost(_) | Phase::Released => Duration::ZERO,
        }
    }

    /// Whether a renewal is in flight, which a release must not overtake.
    pub fn renewal_in_flight(&self) -> bool {
        self.in_flight > 0 || self.is_in_routine
    }

    /// Returns the age of the last confirmation, if the lease should get a routine renewal.
    pub(super) fn age_if_stale(&self, now: Instant) -> Option<Duration> {
        let age = validity(self.terms.ttl).saturating_sub(self.margin(now));
        // Only 90 % of the interval, or a lease renewed at the last tick would be slightly too young, and skip this one.
        let is_stale = age >= routine_interval(self.terms.ttl) * 9 / 10;
        (is_stale && self.phase == Phase::Held && self.may_begin_routine()).then_some(age)
    }

    fn may_begin_routine(&self) -> bool {
        self.terms.renew && !self.renewal_in_flight()
    }

    /// Returns the instant from which the lease counts, if another call may go on under it. That is not so while a
    /// renewal is due or in flight: each call would send the renewal anew, and might end before its reply.
    pub fn counts_from_if_fresh(&self, now: Instant) -> Option<Instant> {
        let is_fresh = !self.renewal_in_flight() && now < self.renew_at;
        self.expires_at.checked_sub(validity(self.terms.ttl)).filter(|_| is_fresh)
    }

    /// Returns how long a renewal may stay without a reply before another one is sent beside it. A twelfth of the
    /// validity leaves room for about four tries. It is longer than the last round trip, or a slow link would get every
    /// renewal twice.
    pub fn reply_timeout(&self) -> Duration {
        (validity(self.terms.ttl) / 12).max(self.round_trip * 5 / 4)
    }

    /// When to call [`step`](Self::step) with [`Event::Tick`]; `None` once the lease has ended.
    pub fn next_tick(&self) -> Option<Instant> {
        match self.phase {
            Phase::Held if self.terms.renew => Some(self.deadline().min(self.renew_at)),
            Phase::Held => Some(self.deadline()),
            Phase::Lost(_) | Phase::Released => None,
        }
    }

    /// Applies an event and returns the reaction to it.
    pub fn step(&mut self, event: Event, now: Instant) -> Action {
        // Counted even after the lease has ended, because a release waits for the renewals in flight.
        if matches!(event, Event::Renewed { .. } | Event::NotOurs | Event::RenewalFailed) {
            self.in_flight = self.in_flight.saturating_sub(1);
        }
        self.apply(event, now)
    }

    /// Applies the outcome of a routine renewal. A failure leaves the time of the backstop alone.
    pub fn end_routine(&mut self, outcome: Event, now: Instant) -> Action {
        self.is_in_routine = false;
        self.apply(if outcome == Event::RenewalFailed { Event::Check } else { outcome }, now)
    }

    fn apply(&mut self, event: Event, now: Instant) -> Action {
        if self.phase != Phase::Held {
            return Action::Nothing;
        }
        // The deadline is checked before the event. A confirmation that arrives after it must not revive the lease,
        // because the holder may have seen the loss and stopped half way.
        if now >= self.deadline() {
            if self.stalls_at == Some(self.deadline()) {
                return self.lose(LossCause::Stalled);
            }
            let limit_reached = self.terms.max_hold.is_some()
                && self.limit.is_some_and(|limit| limit <= self.expires_at);
            return self.lose(if limit_reached { LossCause::MaxHold } else { LossCause::Expired });
        }
        match event {
            Event::Tick if self.terms.renew && now >= self.renew_at => self.renew(now),
            Event::RenewEarly { divisor }
                if self.terms.renew
                    && self.in_flight == 0
                    && now + validity(self.terms.ttl) / divisor >= self.renew_at =>
            {
                self.renew(now)
            }
            Event::Routine if self.may_begin_routine() => {
                self.is_in_routine = true;
                Action::Renew
            }
            Event::Check | Event::Tick | Event::RenewEarly { .. } | Event::Routine => {
                Action::Nothing
            }
            Event::Renewed { sent } => {
                let validity = validity(self.terms.ttl);
                let expires_at = sent + validity;
                // Two renewals may be in flight, and the reply to the older one may come last.
                if expires_at > self.expires_at {
                    self.expires_at = expires_at;
                    self.terms.renew &= self.end_of_last_ttl().is_none_or(|end| expires_at < end);
                    self.round_trip = now - sent;
                    self.renew_at = renewal_due(validity, sent, self.round_trip, &mut self.jitter);
                }
                Action::Nothing
            }
            Event::NotOurs => self.lose(LossCause::Taken),
            Event::ShutDown => self.lose(LossCause::ShutDown),
            Event::RenewalFailed => {
                // A failure is not a loss: the key may well be there. Try again soon, after 2 to 4 % of the validity,
                // so that about ten tries fit before the deadline.
                let delay = validity(self.terms.ttl) / 50;
                self.renew_at = self.renew_at.min(now + delay + self.jitter.up_to(delay));
                Action::Nothing
            }
            Event::Release => {
                self.phase = Phase::Released;
                Action::Nothing
            }
        }
    }

    fn renew(&mut self, now: Instant) -> Action {
        self.in_flight += 1;
        // If no reply has moved this by then, the next tick sends another renewal.
        self.renew_at = now + self.reply_timeout();
        Action::Renew
    }

    fn lose(&mut self, cause: LossCause) -> Action {
        self.phase = Phase::Lost(cause);
        Action::Stop(cause)
    }
}

/// Returns the time between two routine renewals: a thirtieth of the ttl, so that a long ttl saves requests, but at least
/// a second, so that a short body needs none.
pub(super) fn routine_interval(ttl: Duration) -> Duration {
    (ttl / 30).max(ROUTINE_INTERVAL)
}

/// Returns when a lease that counts from `sent` is due for its backstop: after 63 to 70 % of its
/// validity, at random, so that leases taken together are not renewed together for ever. If the last
/// round trip took long, the renewal is due earlier, so that there is time for another one.
fn renewal_due(
    validity: Duration,
    sent: Instant,
    round_trip: Duration,
    jitter: &mut Jitter,
) -> Instant {
    let due = validity * 63 / 100 + jitter.up_to(validity * 7 / 100);
    sent + due.min(validity.saturating_sub(round_trip * ROUND_TRIPS))
}

#[cfg(test)]
mod tests {
    use contract::internal::{Clock, Moment};

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn terms(ttl: Duration) -> Terms {
        Terms { ttl, renew: true, max_hold: None, min_hold: Duration::ZERO }
    }

    fn lease(terms: Terms) -> (LeaseState, Instant) {
        let sent = Instant::now();
        (LeaseState::granted(terms, sent, sent, 7), sent)
    }

    /// Returns a renewed lease whose call was last polled outside its work, and the instant at which it stalls.
    fn stalling_lease() -> (LeaseState, Instant) {
        let (mut lease, granted) = lease(terms(MS * 1_000));
        lease.note_poll(granted);
        lease.step(Event::Renewed { sent: granted + MS * 600 }, granted + MS * 600);
        (lease, granted + MS * 1_000)
    }

    #[test]
    fn lease_ends_during_a_suspension() {
        let sent = Moment::now(Clock::Machine).convert(Instant::now() + MS * 1_000);
        let mut lease = LeaseState::granted(terms(MS * 30_000), sent, sent, 7);
        // An hour later, of which `Instant` has counted nothing.
        let now = Clock::Machine.now() + MS * 3_600_000;
        assert_eq!(lease.remaining(now), Duration::ZERO);
        assert_eq!(lease.step(Event::Check, now), Action::Stop(LossCause::Expired));
    }

    #[test]
    fn grant_does_not_outlive_a_suspension() {
        let sent = Moment::now(Clock::Machine).convert(Instant::now());
        // The machine was suspended for an hour while the request was in flight.
        let arrived = Clock::Machine.now() + MS * 3_600_000;
        let lease = LeaseState::granted(terms(MS * 30_000), sent, arrived, 7);
        assert!(lease.remaining(arrived).is_zero());
    }

    #[test]
    fn is_fresh_until_a_renewal_is_due_or_in_flight() {
        let (mut lease, sent) = lease(terms(MS * 1_000));
        let due = lease.next_tick().unwrap();
        assert_eq!(lease.counts_from_if_fresh(sent), Some(sent));
        assert_eq!(lease.counts_from_if_fresh(due), None);
        assert_eq!(lease.step(Event::Tick, due), Action::Renew);
        assert_eq!(lease.counts_from_if_fresh(due), None, "in flight");
        lease.step(Event::Renewed { sent: due }, due + MS);
        assert_eq!(lease.counts_from_if_fresh(due + MS), Some(due));
    }

    #[test]
    fn stalls_one_ttl_after_the_last_poll() {
        let (mut lease, stalls_at) = stalling_lease();
        assert_eq!(lease.deadline(), stalls_at);
        assert!(!lease.is_lost_outside_work());
        lease.note_poll(stalls_at); // too late
        assert_eq!(lease.step(Event::Check, stalls_at), Action::Stop(LossCause::Stalled));
        assert!(lease.is_lost_outside_work());
    }

    #[test]
    fn ends_the_watch_for_a_stall_if_the_hold_begins_in_time() {
        for (early_by, expected) in
            [(MS, Action::Nothing), (Duration::ZERO, Action::Stop(LossCause::Stalled))]
        {
            let (mut lease, stalls_at) = stalling_lease();
            lease.begin_hold(terms(MS * 1_000), stalls_at.checked_sub(early_by).unwrap());
            assert_eq!(lease.step(Event::Check, stalls_at), expected);
        }
    }

    #[test]
    fn counts_limits_from_the_beginning_of_the_hold() {
        let ttl = MS * 1_000;
        for (renew, max_hold, lasts, cause) in [
            (true, Some(ttl), ttl, LossCause::MaxHold),
            (false, Some(MS * 200), MS * 200, LossCause::MaxHold),
            (false, Some(ttl), validity(ttl), LossCause::Expired),
            (false, None, validity(ttl), LossCause::Expired),
        ] {
            let (mut lease, granted) = lease(terms(ttl));
            let (began, sent) = (granted + MS * 600, granted + MS * 700);
            lease.begin_hold(Terms { renew, max_hold, ..terms(ttl) }, began);
            lease.step(Event::Renewed { sent }, sent);
            assert_eq!(lease.deadline(), began + lasts);
            assert_eq!(lease.step(Event::Check, began + lasts), Action::Stop(cause));
        }
    }

    #[test]
    fn renews_at_the_beginning_of_a_hold_only_if_needed() {
        let ttl = MS * 1_000;
        for (renew, max_hold, waited, expected) in [
            (true, Some(MS * 200), Duration::ZERO, Action::Renew),
            (false, Some(MS * 200), Duration::ZERO, Action::Nothing),
            (false, None, Duration::ZERO, Action::Nothing),
            (false, None, MS, Action::Renew),
        ] {
            let (mut lease, granted) = lease(terms(ttl));
            lease.begin_hold(Terms { renew, max_hold, ..terms(ttl) }, granted + waited);
            assert_eq!(lease.step(Event::RenewEarly { divisor: 1 }, granted + waited), expected);
        }
    }

    #[test]
    fn ends_renewals_once_the_last_ttl_is_covered() {
        let (mut lease, granted) = lease(terms(MS * 1_000));
        let began = granted + MS * 600;
        lease.begin_hold(Terms { renew: false, ..terms(MS * 1_000) }, began);
        for sent in [granted + MS * 599, began] {
            assert_eq!(lease.step(Event::RenewEarly { divisor: 1 }, began), Action::Renew);
            lease.step(Event::Renewed { sent }, began);
        }
        assert_eq!(lease.step(Event::RenewEarly { divisor: 1 }, began), Action::Nothing);
    }

    #[test]
    fn counts_from_the_request_with_a_margin() {
        let (lease, sent) = lease(terms(MS * 30_000));
        assert_eq!(lease.deadline() - sent, MS * (30_000 - 300 - 2 - 1_500));
        assert_eq!(validity(MS * 250), Duration::from_micros(250_000 - 2_500 - 52_000));
    }

    #[test]
    fn margin_does_not_depend_on_the_longest_hold() {
        let terms = Terms { max_hold: Some(MS * 20), ..terms(MS * 30_000) };
        let (lease, sent) = lease(terms);
        assert_eq!(lease.remaining(sent), MS * 20);
        assert!(lease.margin(sent) > MS * 28_000);
    }

    #[test]
    fn every_valid_ttl_has_room_for_three_renewals() {
        for ttl in (250..2_000).chain((2_000..86_400_000).step_by(61_000)) {
            for seed in 1..20 {
                let terms = terms(MS * ttl);
                let sent = Instant::now();
                let mut lease = LeaseState::granted(terms, sent, sent, seed);
                let deadline = lease.deadline();
                let validity = deadline - sent;
                let first = lease.next_tick().unwrap();
                assert!(deadline - first >= validity * 3 / 10, "ttl {ttl}: too late");
                assert!(deadline - first <= validity * 4 / 10, "ttl {ttl}: too early");
                let mut renewals = 0;
                while let Some(tick) = lease.next_tick().filter(|tick| *tick < deadline) {
                    assert_eq!(lease.step(Event::Tick, tick), Action::Renew);
                    renewals += 1;
                }
                assert!(renewals >= 3, "ttl {ttl}: {renewals} renewals");
                assert_eq!(lease.step(Event::Tick, deadline), Action::Stop(LossCause::Expired));
            }
        }
    }

    #[test]
    fn renewals_of_equal_leases_are_spread() {
        let ticks = (1..200u64).map(|seed| {
            let now = Instant::now();
            LeaseState::granted(terms(MS * 30_000), now, now, seed << 32).next_tick().unwrap()
        });
        let (first, last) = (ticks.clone().min().unwrap(), ticks.max().unwrap());
        assert!(last - first > MS * 1_500, "{:?}", last - first);
    }

    #[test]
    fn only_confirmed_renewals_move_the_deadline() {
        let (mut lease, sent) = lease(terms(MS * 1_000));
        let first = lease.deadline();
        let tick = lease.next_tick().unwrap();
        assert_eq!(lease.step(Event::Tick, tick), Action::Renew);
        let failed = tick + MS * 2;
        assert_eq!(lease.step(Event::RenewalFailed, failed), Action::Nothing);
        assert_eq!(lease.deadline(), first);

        let again = lease.next_tick().unwrap();
        let delay = validity(MS * 1_000) / 50;
        assert!((delay..=delay * 2).contains(&(again - failed)));
        assert_eq!(lease.step(Event::Tick, again), Action::Renew);
        assert_eq!(lease.step(Event::Renewed { sent: again }, again + MS * 3), Action::Nothing);
        assert_eq!(lease.deadline(), first + (again - sent));
    }

    #[test]
    fn renewal_without_a_reply_is_repeated_after_its_timeout() {
        let (mut lease, sent) = lease(terms(MS * 1_000));
        assert_eq!(lease.reply_timeout(), validity(MS * 1_000) / 12);
        let tick = lease.next_tick().unwrap();
        assert_eq!(lease.step(Event::Tick, sent), Action::Nothing);
        assert_eq!(lease.step(Event::Tick, tick), Action::Renew);
        assert_eq!(lease.next_tick().unwrap(), tick + lease.reply_timeout());

        let slow = LeaseState::granted(terms(MS * 1_000), sent, sent + MS * 200, 7);
        assert_eq!(slow.reply_timeout(), MS * 250);
        let left = slow.deadline() - slow.next_tick().unwrap();
        assert_eq!(left, MS * 600, "time for three round trips");
    }

    #[test]
    fn renewal_that_is_due_soon_is_sent_with_others() {
        let (mut lease, sent) = lease(terms(MS * 1_000));
        assert_eq!(lease.step(Event::RenewEarly { divisor: 10 }, sent), Action::Nothing);
        assert_eq!(lease.step(Event::RenewEarly { divisor: 1 }, sent), Action::Renew);
        assert_eq!(
            lease.step(Event::RenewEarly { divisor: 1 }, sent),
            Action::Nothing,
            "in flight"
        );
    }

    #[test]
    fn is_stale_after_a_second_or_a_thirtieth_of_its_ttl() {
        for (ttl, after) in [(3_000, 900), (30_000, 900), (600_000, 18_000)] {
            let (lease, sent) = lease(terms(MS * ttl));
            assert_eq!(lease.age_if_stale(sent + MS * (after - 1)), None);
            assert_eq!(lease.age_if_stale(sent + MS * after), Some(MS * after));
        }
        let (unrenewed, sent) = lease(Terms { renew: false, ..terms(MS * 30_000) });
        assert_eq!(unrenewed.age_if_stale(sent + MS * 2_000), None);
    }

    #[test]
    fn routine_renewal_leaves_the_backstop_and_the_alarm_alone() {
        let (mut lease, sent) = lease(terms(MS * 30_000));
        let (backstop, now) = (lease.next_tick().unwrap(), sent + MS * 1_000);
        assert_eq!(lease.step(Event::Routine, now), Action::Renew);
        assert_eq!(lease.end_routine(Event::RenewalFailed, now), Action::Nothing);
        assert_eq!(lease.step(Event::Routine, now), Action::Renew);

        // This one hangs.
        assert_eq!(lease.step(Event::Routine, now), Action::Nothing);
        assert!(lease.renewal_in_flight() && lease.counts_from_if_fresh(now).is_none());
        assert_eq!(lease.next_tick(), Some(backstop));
        assert_eq!(lease.clone().step(Event::RenewEarly { divisor: 1 }, now), Action::Renew);
        assert_eq!(lease.step(Event::Tick, backstop), Action::Renew);
    }

    #[test]
    fn reply_out_of_order_does_not_shorten_the_lease() {
        let (mut lease, sent) = lease(terms(MS * 1_000));
        let (one, two) = (sent + MS * 700, sent + MS * 760);
        lease.step(Event::Tick, one);
        lease.step(Event::Tick, two);
        lease.step(Event::Renewed { sent: two }, two + MS);
        let before = (lease.deadline(), lease.next_tick());
        lease.step(Event::Renewed { sent: one }, two + MS * 2);
        lease.step(Event::Renewed { sent: two }, two + MS * 2); // a repeated reply
        assert_eq!((lease.deadline(), lease.next_tick()), before);
        assert!(!lease.renewal_in_flight());
    }

    #[test]
    fn confirmation_after_the_deadline_is_a_loss() {
        let (mut lease, _) = lease(terms(MS * 1_000));
        let tick = lease.next_tick().unwrap();
        lease.step(Event::Tick, tick);
        let deadline = lease.deadline();
        let late = lease.step(Event::Renewed { sent: tick }, deadline);
        assert_eq!(late, Action::Stop(LossCause::Expired));
        assert_eq!(lease.loss(), Some(LossCause::Expired));
        assert_eq!(lease.next_tick(), None);
    }

    #[test]
    fn foreign_token_is_a_loss_once() {
        let (mut lease, sent) = lease(terms(MS * 1_000));
        assert_eq!(lease.step(Event::NotOurs, sent + MS), Action::Stop(LossCause::Taken));
        assert_eq!(lease.step(Event::NotOurs, sent + MS), Action::Nothing);
        assert_eq!(lease.remaining(sent + MS), Duration::ZERO);
    }

    #[test]
    fn released_lease_is_never_lost() {
        let (mut lease, sent) = lease(terms(MS * 1_000));
        lease.step(Event::Tick, sent + MS * 700);
        assert!(lease.renewal_in_flight());
        assert!(!lease.is_released());
        assert_eq!(lease.step(Event::Release, sent + MS * 701), Action::Nothing);
        assert!(lease.is_released());
        assert_eq!(lease.step(Event::NotOurs, sent + MS * 702), Action::Nothing);
        assert_eq!(lease.step(Event::Tick, sent + MS * 2_000), Action::Nothing);
        assert_eq!((lease.loss(), lease.next_tick()), (None, None));
        assert!(!lease.is_overdue(sent + MS * 702) && lease.is_overdue(sent + MS * 2_000));
    }

    #[test]
    fn release_after_the_deadline_finds_the_loss() {
        let (mut lease, _) = lease(terms(MS * 1_000));
        let deadline = lease.deadline();
        assert_eq!(lease.step(Event::Release, deadline), Action::Stop(LossCause::Expired));
    }

    #[test]
    fn max_hold_ends_a_renewed_lease() {
        let (mut lease, sent) = lease(Terms { max_hold: Some(MS * 1_500), ..terms(MS * 1_000) });
        let tick = lease.next_tick().unwrap();
        lease.step(Event::Tick, tick);
        lease.step(Event::Renewed { sent: tick }, tick + MS);
        assert_eq!(lease.deadline(), sent + MS * 1_500);
        let end = lease.step(Event::Tick, sent + MS * 1_500);
        assert_eq!(end, Action::Stop(LossCause::MaxHold));
    }

    /// After a wait, the store may have granted the lock by an early request.
    #[test]
    fn max_hold_counts_from_the_grant() {
        let (sent, terms) = (Instant::now(), terms(MS * 30_000));
        let terms = Terms { max_hold: Some(MS * 1_000), ..terms };
        let lease = LeaseState::granted(terms, sent, sent + MS * 2_000, 7);
        assert_eq!(lease.remaining(sent + MS * 2_000), MS * 1_000);
    }

    #[test]
    fn lease_without_renewal_ticks_at_its_end() {
        let (mut lease, sent) = lease(Terms { renew: false, ..terms(MS * 200) });
        let end = lease.next_tick().unwrap();
        assert_eq!(end, lease.deadline());
        assert_eq!(lease.step(Event::RenewEarly { divisor: 1 }, sent), Action::Nothing);
        assert_eq!(lease.step(Event::Tick, end), Action::Stop(LossCause::Expired));
    }

    #[test]
    fn random_histories_keep_the_invariants() {
        check_random_histories(20_000);
    }

    #[test]
    #[ignore = "nightly: a million histories"]
    fn nightly_random_histories_keep_the_invariants() {
        check_random_histories(1_000_000);
    }

    /// Compares random histories with the invariants of a lease.
    fn check_random_histories(count: u32) {
        let mut random = Jitter::new(42);
        for number in 1..=count {
            let (mut lease, start) = lease(Terms {
                ttl: MS * 250 + random.up_to(MS * 5_000),
                renew: number % 4 != 0,
                max_hold: (number % 3 == 0).then(|| MS + random.up_to(MS * 9_000)),
                min_hold: Duration::ZERO,
            });
            let mut now = start;
            let mut ended = false;
            for _ in 0..20 {
                now += random.up_to(MS * 1_000);
                let before = lease.deadline();
                let event = match random.up_to(MS * 7).as_millis() {
                    0 => Event::Renewed { sent: start + random.up_to(now - start) },
                    1 => Event::RenewalFailed,
                    2 if random.up_to(MS * 5) > MS * 4 => Event::NotOurs,
                    3 if random.up_to(MS * 9) > MS * 8 => Event::Release,
                    4 => Event::Check,
                    _ => Event::Tick,
                };
                let action = lease.step(event, now);
                if ended {
                    assert_eq!(action, Action::Nothing, "{event:?} after the end");
                    continue;
                }
                assert!(lease.deadline() >= before, "a lease never gets shorter");
                match action {
                    Action::Stop(_) => ended = true,
                    _ => assert!(now < before, "{event:?} at the deadline is a loss"),
                }
                ended |= event == Event::Release;
                assert_eq!(ended, lease.next_tick().is_none());
                if let Event::Renewed { sent } = event {
                    assert!(lease.deadline() <= before.max(sent + validity(lease.terms.ttl)));
                }
            }
        }
    }
}
