//! [`Window`]: the number of batches that each connection may have in flight.
//!
//! In the server, a renewal waits behind the batches of all sessions, so a small window protects leases. But when the
//! window is full, further requests have to wait until a reply arrives. With a distant server, a call with hundreds of
//! keys then takes several slow round trips, although the server is idle most of the time.
//!
//! So the window adapts. It starts at [`MIN_BATCHES`], and grows by one batch with each reply that is not late. The
//! longer the round trip to the server, the further it may grow, up to [`MAX_BATCHES`]. A single late reply suggests
//! that the server is overloaded, and resets the window to its minimum. A connection with a long queue also uses the
//! minimum, because it is about to overload the server.
//!
//! All connections of a manager use the same limit, and each may have that many batches in flight. A burst can open new
//! sessions while the server is overloaded. If each measured its own round trip, it would mistake the slow server for a
//! distant one.

use std::time::Duration;

/// The smallest window, for a server that is near or overloaded. A larger minimum would endanger leases: on a server
/// that is short of CPU, a burst can delay renewals until leases of three seconds are lost. That happens sometimes with
/// a window fixed at 8 batches, and usually with one fixed at 16.
const MIN_BATCHES: usize = 4;
/// The largest window. With full batches, a connection can take 256 locks in one round trip. A burst fills the window
/// before the first late reply can shrink it, so this also bounds the work that a connection puts ahead of a renewal.
const MAX_BATCHES: usize = 16;
/// Roughly how long a server takes to process a full batch. To keep the server busy while requests and replies travel,
/// the window may exceed [`MIN_BATCHES`] by `round_trip / TIME_PER_BATCH` batches. With a round trip of 10 ms, that
/// makes 4 + 5 = 9. Any further batch would only wait in the server.
const TIME_PER_BATCH: Duration = Duration::from_millis(2);
/// A reply that takes longer than this is late. The limit does not depend on the round trip, because a manager that
/// starts during an overload gets only slow pings, and would then accept ever slower replies. The price is that the
/// window stays at its minimum if the round trip itself is this long.
const LATE_AFTER: Duration = Duration::from_millis(150);
/// A queue with more requests than this is a burst, and gets the smallest window. Late replies alone would not do: the
/// window would grow again as soon as the server had caught up, and overload it anew. The number leaves room for a call
/// with 256 keys, and for the directories that are deleted meanwhile.
const LONG_QUEUE: usize = 512;

/// The window of a manager's connections.
#[derive(Debug)]
pub(super) struct Window {
    batches: usize,
    /// The duration of the fastest ping so far; `None` before the first one.
    round_trip: Option<Duration>,
}

impl Window {
    pub(super) fn new() -> Self {
        Self { batches: MIN_BATCHES, round_trip: None }
    }

    /// Returns the window of a connection that has this many requests in its queue.
    pub(super) fn batches(&self, queued: usize) -> usize {
        if queued > LONG_QUEUE { MIN_BATCHES } else { self.batches }
    }

    /// Updates the estimate of the round trip. Only successful pings are used, because they always reach the server. A
    /// batch can end without doing so, and its time of nearly zero would keep the window at its minimum permanently.
    pub(super) fn record_ping(&mut self, took: Duration) {
        self.round_trip = Some(self.round_trip.map_or(took, |fastest| fastest.min(took)));
    }

    /// Resizes the window according to how long a batch has waited for its replies. It grows in steps, because a
    /// small window's prompt replies do not show that the server could take four times as much.
    pub(super) fn record_reply(&mut self, waited: Duration) {
        // Before the first ping, the server may be near, where a larger window would only delay renewals.
        let Some(round_trip) = self.round_trip else { return };
        if waited > LATE_AFTER {
            return self.reset();
        }
        let travelling = round_trip.as_micros() / TIME_PER_BATCH.as_micros();
        let useful = MIN_BATCHES.saturating_add(travelling.try_into().unwrap_or(usize::MAX));
        self.batches = (self.batches + 1).min(useful).min(MAX_BATCHES);
    }

    pub(super) fn reset(&mut self) {
        self.batches = MIN_BATCHES;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds these pings and then these replies to a new window, and returns its size after each reply.
    fn sizes(pings_ms: &[u64], replies_ms: &[u64]) -> Vec<usize> {
        let mut window = Window::new();
        for ms in pings_ms {
            window.record_ping(Duration::from_millis(*ms));
        }
        let reply = |ms: &u64| {
            window.record_reply(Duration::from_millis(*ms));
            window.batches(0)
        };
        replies_ms.iter().map(reply).collect()
    }

    #[test]
    fn grows_further_with_a_longer_round_trip() {
        for (ms, size) in [(1, 4), (10, 9), (30, 16), (150, 16)] {
            assert_eq!(sizes(&[ms], &[ms; 20]).last(), Some(&size), "{ms} ms");
        }
    }

    #[test]
    fn resets_to_the_minimum_after_a_late_reply() {
        assert_eq!(sizes(&[30], &[30, 30, 150, 151, 151, 30]), [5, 6, 7, 4, 4, 5]);
    }

    #[test]
    fn uses_the_minimum_while_the_queue_is_long() {
        let window = Window { batches: 16, ..Window::new() };
        assert_eq!([512, 513].map(|queued| window.batches(queued)), [16, 4]);
    }

    #[test]
    fn stays_small_for_a_near_server_that_is_slow() {
        assert_eq!(sizes(&[], &[50, 50]), [4, 4]);
        assert_eq!(sizes(&[50, 1, 50], &[50, 50]), [4, 4]);
        assert_eq!(sizes(&[200], &[200, 200]), [4, 4]);
    }
}
