//! [`Window`]: the number of batches that each connection may have in flight.
//!
//! In the server, a renewal waits behind the batches of all sessions, so a small window protects leases. But when the
//! window is full, further requests have to wait until a reply arrives. With a distant server, a call with hundreds of
//! keys then takes several slow round trips, although the server is idle most of the time.
//!
//! So the window adapts. It starts at [`MIN_BATCHES`], and grows by one batch with each reply that is not late. The
//! longer the round trip to the server, the further it may grow, up to [`MAX_BATCHES`]. A single late reply suggests
//! that the server is overloaded, and resets the window to its minimum.
//!
//! All connections of a manager follow one window. A burst opens further sessions, whose first replies come from a
//! server that is already overloaded. With windows of their own, they would take that slow server for a distant one.

use std::time::Duration;

/// The smallest window, for a server that is near or overloaded. A larger minimum would endanger leases: on a server
/// that is short of CPU, a burst can delay renewals until leases of three seconds are lost. That happens sometimes with
/// a window fixed at 8 batches, and usually with one fixed at 16.
const MIN_BATCHES: usize = 4;
/// The largest window. With full batches, a connection can take 256 locks in one round trip. A burst fills the whole
/// window before a late reply can shrink it, so this limit also bounds how long those first batches delay renewals.
const MAX_BATCHES: usize = 16;
/// Roughly how long a server takes to process a full batch. To keep the server busy while requests and replies travel,
/// the window may exceed [`MIN_BATCHES`] by `round_trip / TIME_PER_BATCH` batches. With a round trip of 10 ms, that
/// makes 4 + 5 = 9. Any further batch would only wait in the server.
const TIME_PER_BATCH: Duration = Duration::from_millis(2);
/// A reply is late if it takes longer than the round trip plus this time. A renewal that was sent at the same moment
/// would have met the same delay.
const MAX_DELAY: Duration = Duration::from_millis(100);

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

    pub(super) fn batches(&self) -> usize {
        self.batches
    }

    /// Updates the estimate of the round trip. Only a ping that has succeeded is sure to have taken one. A batch may
    /// end at once, as when its connection fails, and that sample would keep the window at its minimum for good.
    pub(super) fn record_ping(&mut self, took: Duration) {
        self.round_trip = Some(self.round_trip.map_or(took, |fastest| fastest.min(took)));
    }

    /// Resizes the window according to how long a batch has waited for its replies.
    pub(super) fn record_reply(&mut self, waited: Duration) {
        let Some(round_trip) = self.round_trip else { return };
        if waited > round_trip + MAX_DELAY {
            self.batches = MIN_BATCHES;
            return;
        }
        let travelling = round_trip.as_micros() / TIME_PER_BATCH.as_micros();
        let useful = MIN_BATCHES.saturating_add(travelling.try_into().unwrap_or(usize::MAX));
        self.batches = (self.batches + 1).min(useful).min(MAX_BATCHES);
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
            window.batches()
        };
        replies_ms.iter().map(reply).collect()
    }

    #[test]
    fn grows_further_with_a_longer_round_trip() {
        for (ms, size) in [(1, 4), (10, 9), (30, 16), (300, 16)] {
            assert_eq!(sizes(&[ms], &[ms; 20]).last(), Some(&size), "{ms} ms");
        }
    }

    #[test]
    fn resets_to_the_minimum_after_a_late_reply() {
        assert_eq!(sizes(&[30], &[30, 0, 130, 131, 131, 30]), [5, 6, 7, 4, 4, 5]);
    }

    #[test]
    fn stays_small_for_a_near_server_that_is_slow() {
        assert_eq!(sizes(&[], &[50, 50]), [4, 4]);
        assert_eq!(sizes(&[50, 1, 50], &[50, 50]), [4, 4]);
    }
}
