//! [`Waiter`]: decides when a waiter polls, and which message proves that it holds the lock. Redis and PostgreSQL use
//! it.
//!
//! A poll is the request for the lock, sent again. The store replies with a grant, or with [`Queued`], which says when
//! to poll next. Between two polls, a [`Message`] may announce that the lock was handed over. Messages make that fast,
//! and polls make it reliable, because a message can be lost and a killed holder sends none.
//!
//! Believing a message saves a round trip at each hand-over, but a wrong belief means two holders. [`Waiter::receive`]
//! has the conditions. If one fails, nothing is lost: the waiter polls at once, and the reply decides.
//!
//! The type reads no clock and does no I/O, so `tests/model` can explore it exactly as it runs in production.

use std::time::{Duration, Instant};

use contract::Fence;
use contract::internal::Jitter;

/// A message proves a grant only if the last poll was sent less than `ttl / FRESH` ago. The lease has to count from
/// that poll, so after a longer wait, too little of it would be left. A new poll starts the lease afresh.
const FRESH: u32 = 10;
/// Added to the time at which a lock becomes free. The store rounds it to milliseconds, so a punctual poll could come
/// just too early.
const ROUNDING: Duration = Duration::from_millis(1);
/// The first waiters spread their polls at the end of a lease over this time, so that they do not all arrive at once.
const FREE_SPREAD: Duration = Duration::from_millis(4);
/// The waiters of a lost connection spread their polls over `poll_interval / RECONNECT_SPREAD`, so that thousands of
/// them do not hit a server that has just come back at the same instant.
const RECONNECT_SPREAD: u32 = 10;

/// The reply to a request that did not get the lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Queued {
    /// The delay before the next poll.
    pub poll_in: Duration,
    /// How long from now the lock is free at the latest, unless its holder renews it; `None` for a
    /// waiter that need not know.
    pub free_in: Option<Duration>,
    /// The waiter's position, as a ticket number: it stays the same while the token is in the queue, and a token that
    /// joins again gets a new one.
    pub position: u64,
}

impl Queued {
    /// Counts the next poll from the request, if the reply has taken `timeout` or longer. A waiter that paused after
    /// each late reply would poll so rarely that the store takes it for dead.
    pub fn after(self, round_trip: Duration, timeout: Duration) -> Self {
        let spent = if round_trip >= timeout { round_trip } else { Duration::ZERO };
        Self { poll_in: self.poll_in.saturating_sub(spent), ..self }
    }
}

/// An event for a waiter between its polls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Message {
    /// The lock was handed over.
    Held {
        /// The position in the queue that the token had.
        position: u64,
        /// The number of the grant; 0 if there is none.
        fence: Fence,
    },
    /// The lock will be free in this time.
    Free(Duration),
    /// The connection is unusable, and messages may be missing.
    Disconnected,
}

/// A waiter, from its first request to the grant.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Waiter {
    terms: WaitTerms,
    poll_at: Instant,
    /// When the last poll with a reply was sent, and the position that the reply reported.
    queued: Option<(Instant, u64)>,
    /// See [`Waiter::rely_on_messages`].
    relies_on_messages: bool,
    /// Whether the waiter has lost its position, perhaps because a hand-over ended between two of its polls.
    may_have_missed_turn: bool,
    /// Spreads the polls.
    jitter: Jitter,
}

/// What a waiter waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct WaitTerms {
    /// The ttl of the lease.
    pub ttl: Duration,
    /// The fence of the grant has to be greater than this; `None`: it needs none.
    pub fence_above: Option<Fence>,
    /// When the wait ends; `None`: never.
    pub wait_until: Option<Instant>,
    /// Whether a message is proof of a grant; otherwise the waiter polls, and the reply is.
    pub trusts_messages: bool,
}

impl Waiter {
    /// Creates a waiter that is about to send its first request.
    pub fn new(terms: WaitTerms, now: Instant, jitter: Jitter) -> Self {
        Self {
            terms,
            poll_at: now,
            queued: None,
            relies_on_messages: false,
            may_have_missed_turn: false,
            jitter,
        }
    }

    /// Sets whether each hand-over either brings a message or shows as a lost connection. Such a waiter cannot sleep
    /// through its turn, so it keeps its poll interval when it loses its position. That matters after a reconnect, when
    /// thousands of waiters may have lost theirs, and would overload the store if all of them polled more often.
    pub fn rely_on_messages(&mut self, are_reliable: bool) {
        self.relies_on_messages = are_reliable;
    }

    /// Returns the poll interval at the head of the queue; the store extends it for waiters further back. It is at most
    /// a third of the ttl, so that a waiter whose message was lost finds its lock before that expires.
    pub fn poll_interval(&self) -> Duration {
        Duration::from_secs(1).min(self.terms.ttl / 3)
    }

    /// Returns whether a request at `now` may join the queue. Otherwise it is the last one, and leaves the queue.
    pub fn may_queue(&self, now: Instant) -> bool {
        self.terms.wait_until.is_none_or(|until| now < until)
    }

    /// Returns when to poll next. The end of the wait is a poll too, because the lock may have just been handed over.
    pub fn poll_at(&self) -> Instant {
        self.terms.wait_until.map_or(self.poll_at, |until| until.min(self.poll_at))
    }

    /// Applies the reply to the request that was sent after `sent`.
    pub fn queued(&mut self, sent: Instant, reply: Queued, now: Instant) {
        let earlier = self.queued.replace((sent, reply.position));
        let has_lost_position = earlier.is_some_and(|(_, position)| position != reply.position);
        self.may_have_missed_turn |= has_lost_position && !self.relies_on_messages;
        // A hand-over lasts at most one ttl, and far back in the queue, the interval can be longer than that. A waiter
        // that gets no messages may then sleep through its turn, and on a hot key it would do so each time. So after
        // the first miss, it polls twice in a ttl. Doing that from the start would overload the store in a long queue.
        let limit = if self.may_have_missed_turn { self.terms.ttl / 2 } else { Duration::MAX };
        let interval = reply.poll_in.min(limit);
        // Up to a quarter is added at random, so that waiters that arrived together do not keep polling together.
        let poll_in = interval + self.jitter.up_to(interval / 4);
        let spread = self.jitter.up_to(FREE_SPREAD);
        let free_in = reply.free_in.map(|free_in| free_in + ROUNDING + spread);
        self.poll_at = now + free_in.map_or(poll_in, |free_in| free_in.min(poll_in));
    }

    /// Applies a message. If it proves a grant, returns the instant from which the lease counts, and its fence.
    ///
    /// A message does not say when the hand-over happened, and may have been delayed for any time. But if it names the
    /// position that the last poll reported, the hand-over came after that poll, so the lease safely counts from when
    /// the poll was sent. A message with another position is about an earlier hand-over, whose lease may have expired
    /// and passed to another holder.
    pub fn receive(&mut self, message: Message, now: Instant) -> Option<(Instant, Fence)> {
        match (message, self.queued) {
            (Message::Held { position, fence }, Some((sent, current))) => {
                let WaitTerms { ttl, fence_above, trusts_messages, .. } = self.terms;
                let is_fresh = now.saturating_duration_since(sent) < ttl / FRESH;
                // The client that handed the lock over has drawn the fence. That may have failed, which gives 0, or
                // used a lower floor than this client's.
                let has_fence = fence_above.is_none_or(|floor| fence > floor);
                if trusts_messages && is_fresh && has_fence && position == current {
                    return Some((sent, fence));
                }
                self.poll_at = now;
            }
            // The first request has no reply yet, so there is no position to compare.
            (Message::Held { .. }, None) => {}
            (Message::Free(within), _) => self.poll_at = self.poll_at.min(now + within + ROUNDING),
            (Message::Disconnected, _) => {
                let spread = self.poll_interval() / RECONNECT_SPREAD;
                self.poll_at = now + self.jitter.up_to(spread);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn waiter(ttl: u32, wait: Option<Duration>, seed: u64) -> (Waiter, Instant) {
        let (now, jitter) = (Instant::now(), Jitter::new(seed));
        let wait_until = wait.map(|wait| now + wait);
        let fence_above = Some(Fence::new(0));
        let terms = WaitTerms { ttl: MS * ttl, fence_above, wait_until, trusts_messages: true };
        (Waiter::new(terms, now, jitter), now)
    }

    fn reply(poll_in: u32, free_in: Option<u32>, position: u64) -> Queued {
        Queued { poll_in: MS * poll_in, free_in: free_in.map(|ms| MS * ms), position }
    }

    fn held(position: u64, fence: u64) -> Message {
        Message::Held { position, fence: Fence::new(fence) }
    }

    #[test]
    fn takes_only_a_late_reply_off_the_delay_before_the_next_poll() {
        let after = |round_trip| reply(1_500, Some(70), 3).after(MS * round_trip, MS * 1_000);
        assert_eq!(after(999), reply(1_500, Some(70), 3));
        assert_eq!(after(1_000), reply(500, Some(70), 3));
        assert_eq!(after(2_000), reply(0, Some(70), 3));
    }

    #[test]
    fn polls_at_once_and_then_after_the_interval_with_jitter() {
        let interval = |seed| {
            let (mut waiter, start) = waiter(3_000, None, seed);
            assert_eq!(waiter.poll_at(), start);
            waiter.queued(start, reply(400, None, 1), start + MS * 7);
            waiter.poll_at() - (start + MS * 7)
        };
        assert_eq!(interval(0), MS * 400);
        let intervals: Vec<_> = (1..1_000).map(interval).collect();
        assert!(intervals.iter().all(|interval| (MS * 400..=MS * 500).contains(interval)));
        assert!(intervals.iter().any(|interval| *interval > MS * 495), "a quarter at most");
    }

    #[test]
    fn polls_each_third_of_the_ttl_up_to_a_second() {
        assert_eq!(waiter(600, None, 0).0.poll_interval(), MS * 200);
        assert_eq!(waiter(30_000, None, 0).0.poll_interval(), MS * 1_000);
    }

    #[test]
    fn polls_within_half_the_ttl_after_losing_its_position() {
        let (mut waiter, start) = waiter(1_000, None, 0);
        for (interval, position, expected) in
            [(5_000, 7, 5_000), (5_000, 7, 5_000), (5_000, 9, 500), (5_000, 9, 500), (333, 9, 333)]
        {
            waiter.queued(start, reply(interval, None, position), start);
            assert_eq!(waiter.poll_at(), start + MS * expected, "position {position}");
        }
    }

    #[test]
    fn keeps_its_interval_with_reliable_messages() {
        let (mut waiter, start) = waiter(1_000, None, 0);
        waiter.rely_on_messages(true);
        for position in [7, 9] {
            waiter.queued(start, reply(5_000, None, position), start);
            assert_eq!(waiter.poll_at(), start + MS * 5_000, "position {position}");
        }
    }

    #[test]
    fn polls_when_the_lock_is_free_at_the_latest() {
        let (mut waiter, start) = waiter(3_000, None, 7);
        waiter.queued(start, reply(1_000, Some(20), 1), start);
        assert!((start + MS * 21..=start + MS * 25).contains(&waiter.poll_at()));
        waiter.receive(Message::Free(MS * 5), start + MS * 10);
        assert_eq!(waiter.poll_at(), start + MS * 16);
        waiter.receive(Message::Free(MS * 500), start + MS * 10);
        assert_eq!(waiter.poll_at(), start + MS * 16, "a later time does not postpone the poll");
    }

    #[test]
    fn never_polls_before_the_lock_is_free() {
        for seed in 1..100 {
            let (mut waiter, start) = waiter(3_000, None, seed);
            waiter.queued(start, reply(1_000, Some(20), 1), start);
            assert!(waiter.poll_at() >= start + MS * 21, "seed {seed}");
        }
    }

    #[test]
    fn waiters_of_a_lost_connection_poll_soon_and_not_together() {
        let delay = |seed| {
            let (mut waiter, start) = waiter(3_000, None, seed);
            waiter.queued(start, reply(1_000, None, 1), start);
            assert_eq!(waiter.receive(Message::Disconnected, start + MS), None);
            waiter.poll_at() - (start + MS)
        };
        let delays: Vec<_> = (1..100).map(delay).collect();
        assert!(delays.iter().max() <= Some(&(MS * 100)), "{delays:?}");
        assert!(delays.iter().max() > Some(&(MS * 90)), "{delays:?}");
        assert!(delays.iter().min() < Some(&(MS * 10)), "{delays:?}");
    }

    #[test]
    fn polls_once_more_when_the_wait_is_over() {
        let (mut waiter, start) = waiter(3_000, Some(MS * 50), 0);
        waiter.queued(start, reply(1_000, None, 1), start);
        assert_eq!(waiter.poll_at(), start + MS * 50);
        assert!(waiter.may_queue(start + MS * 49));
        assert!(!waiter.may_queue(start + MS * 50));
        assert!(!self::waiter(3_000, Some(Duration::ZERO), 0).0.may_queue(Instant::now()));
    }

    #[test]
    fn handed_over_lease_counts_from_the_request() {
        let (mut waiter, start) = waiter(3_000, None, 0);
        waiter.queued(start, reply(1_000, None, 7), start + MS);
        assert_eq!(waiter.receive(held(7, 8), start + MS * 299), Some((start, Fence::new(8))));
    }

    #[test]
    fn old_request_is_confirmed_by_a_poll() {
        let (mut waiter, start) = waiter(3_000, None, 0);
        waiter.queued(start, reply(1_000, None, 7), start + MS);
        assert_eq!(waiter.receive(held(7, 8), start + MS * 300), None);
        assert_eq!(waiter.poll_at(), start + MS * 300);
    }

    #[test]
    fn waiter_without_trust_polls_after_a_message() {
        let (mut waiter, start) = waiter(3_000, None, 0);
        waiter.terms.trusts_messages = false;
        waiter.queued(start, reply(1_000, None, 7), start + MS);
        assert_eq!(waiter.receive(held(7, 8), start + MS * 2), None);
        assert_eq!(waiter.poll_at(), start + MS * 2);
    }

    #[test]
    fn fence_is_required_of_fenced_grants_only() {
        let (mut waiter, start) = waiter(3_000, None, 0);
        waiter.queued(start, reply(1_000, None, 7), start + MS);
        assert_eq!(waiter.receive(held(7, 0), start + MS * 2), None);
        assert_eq!(waiter.poll_at(), start + MS * 2, "the poll gets the fence, or the error");
        waiter.terms.fence_above = None;
        assert_eq!(waiter.receive(held(7, 0), start + MS * 2), Some((start, Fence::new(0))));
    }

    #[test]
    fn message_for_another_position_proves_nothing() {
        let (mut waiter, start) = waiter(3_000, None, 0);
        assert_eq!(waiter.receive(held(8, 8), start), None, "there was no reply yet");
        waiter.queued(start, reply(1_000, None, 8), start);
        for position in [7, 9] {
            assert_eq!(waiter.receive(held(position, 8), start + MS), None);
            assert_eq!(waiter.poll_at(), start + MS);
        }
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

    /// Compares random histories with the invariants of a waiter.
    fn check_random_histories(count: u32) {
        let mut random = fastrand::Rng::with_seed(42);
        let mut below = |limit: u64| random.u64(..limit);
        for _ in 0..count {
            let ttl = MS * 100 + MS * u32::try_from(below(5_000)).unwrap();
            let (start, fenced) = (Instant::now(), below(2) == 0);
            let until = (below(3) == 0).then(|| start + Duration::from_millis(below(3_000)));
            let fence_above = fenced.then_some(Fence::new(0));
            let terms = WaitTerms { ttl, fence_above, wait_until: until, trusts_messages: true };
            let mut waiter = Waiter::new(terms, start, Jitter::new(below(1 << 31)));
            let (mut now, mut request) = (start, None);
            for _ in 0..12 {
                now += Duration::from_millis(below(400));
                let (before, delay) = (waiter.poll_at(), Duration::from_millis(1 + below(1_000)));
                match below(5) {
                    0 => {
                        let sent =
                            now.checked_sub(Duration::from_millis(below(100))).unwrap().max(start);
                        let position = below(4);
                        let free_in = (below(2) == 0).then_some(delay / 2);
                        waiter.queued(sent, Queued { poll_in: delay, free_in, position }, now);
                        request = Some((sent, position));
                        assert!(waiter.poll_at() <= now + delay * 5 / 4, "polls too late");
                        let free = free_in.map(|free| now + free + ROUNDING + FREE_SPREAD);
                        assert!(free.is_none_or(|free| waiter.poll_at() <= free));
                    }
                    1 => {
                        assert_eq!(waiter.receive(Message::Disconnected, now), None);
                        assert!(waiter.poll_at() <= now + waiter.poll_interval());
                    }
                    2 => assert_eq!(waiter.receive(Message::Free(delay), now), None),
                    _ => {
                        let (position, fence) = (below(4), Fence::new(below(2)));
                        let granted = waiter.receive(Message::Held { position, fence }, now);
                        let named = request.filter(|(_, current)| position == *current);
                        let fresh = named.filter(|(sent, _)| now - *sent < ttl / FRESH);
                        let proved = fresh.filter(|_| fence.get() > 0 || !fenced);
                        assert_eq!(granted, proved.map(|(sent, _)| (sent, fence)));
                        let polls_now = until.map_or(now, |until| until.min(now));
                        if granted.is_none() && request.is_some() {
                            assert_eq!(waiter.poll_at(), polls_now);
                        } else {
                            assert_eq!(waiter.poll_at(), before);
                        }
                    }
                }
                assert!(until.is_none_or(|until| waiter.poll_at() <= until));
                assert!(until.is_some() || waiter.may_queue(now));
            }
        }
    }
}
