//! [`KnownMaster`]: decides which master to believe in when the sentinels name different ones. It does no I/O.
//!
//! The sentinels count failovers, and report that *epoch* with the master's address. Usually the highest epoch is
//! right, because a sentinel with a lower one has just missed a failover. But sentinels that were set up anew count
//! from zero again, and a manager that ignored them would stay with a master that they have replaced.
//!
//! | the sentinels report | the manager believes it |
//! | --- | --- |
//! | a higher epoch | from a single sentinel |
//! | another address under the same epoch | if more sentinels name that address than the known one |
//! | a lower epoch | from all sentinels, or from a majority after [`LONGEST_DISAGREEMENT`] |
//!
//! The second row needs a count, because two sentinels may have different names for one server. Believing each in turn
//! would replace all connections every few seconds.

use std::time::{Duration, Instant};

use crate::client::config::Epoch;

/// How long a majority has to report an older master before we believe it. Sentinels exchange what they know every two
/// seconds, so by then they would have learned of a real failover.
const LONGEST_DISAGREEMENT: Duration = Duration::from_secs(10);

/// A master, as a sentinel names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Master {
    pub(super) host: String,
    pub(super) port: u16,
    /// The number of the failover that made it the master.
    pub(super) epoch: u64,
}

impl Master {
    pub(super) fn has_address_of(&self, other: &Self) -> bool {
        (&self.host, self.port) == (&other.host, other.port)
    }
}

/// The master that a manager believes in.
#[derive(Debug, Default)]
pub(super) struct KnownMaster {
    /// `None` until the first sentinel has replied.
    master: Option<Master>,
    /// See [`Epoch::generation`].
    generation: u64,
    /// Since when a majority reports a lower epoch, and no sentinel reports this master.
    disputed_since: Option<Instant>,
}

impl KnownMaster {
    pub(super) fn master(&self) -> Option<&Master> {
        self.master.as_ref()
    }

    /// Returns the epoch that a connection needs, if its replies are to count.
    pub(super) fn epoch(&self) -> Epoch {
        let failovers = self.master.as_ref().map_or(0, |master| master.epoch);
        Epoch { failovers, generation: self.generation }
    }

    /// Records the master that at least one sentinel reports, and returns whether it is the known one now.
    pub(super) fn record(&mut self, reported: &Master) -> bool {
        if self.master.as_ref().is_none_or(|known| known.epoch < reported.epoch) {
            self.replace(reported);
        }
        let is_known = self.master.as_ref() == Some(reported);
        if is_known {
            self.disputed_since = None;
        }
        is_known
    }

    /// Like [`record`](Self::record), for the master that was [elected](elect) after `all` sentinels were asked, of
    /// which `replies` have named one.
    pub(super) fn overrule(
        &mut self,
        elected: &Master,
        replies: usize,
        all: usize,
        now: Instant,
    ) -> bool {
        if self.record(elected) {
            return true;
        }
        let Some(known) = &self.master else { return false };
        if elected.epoch < known.epoch && replies < all {
            if replies <= all / 2 {
                return false;
            }
            if now <= *self.disputed_since.get_or_insert(now) + LONGEST_DISAGREEMENT {
                // A process that starts now believes this majority at once. If we went on at another server meanwhile,
                // both could get the same lock. So the connections become stale, and no new one is opened.
                self.generation += u64::from(!elected.has_address_of(known));
                return false;
            }
        }
        self.replace(elected);
        true
    }

    fn replace(&mut self, master: &Master) {
        self.master = Some(master.clone());
        self.generation += 1;
        self.disputed_since = None;
    }
}

/// Returns the master with the highest epoch. Among several, it is the one with the most reports, or else the known one.
pub(super) fn elect<'a>(reported: &'a [Master], known: Option<&Master>) -> Option<&'a Master> {
    reported.iter().max_by_key(|master| {
        let votes = reported.iter().filter(|other| other == master).count();
        (master.epoch, votes, Some(*master) == known)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn master(host: &str, epoch: u64) -> Master {
        Master { host: host.to_owned(), port: 6_379, epoch }
    }

    fn knowing(master: &Master) -> KnownMaster {
        let mut known = KnownMaster::default();
        assert!(known.record(master));
        known
    }

    #[test]
    fn believes_a_single_sentinel_only_for_a_higher_epoch() {
        let mut known = knowing(&master("a", 2));
        let before = known.epoch();
        assert!(!known.record(&master("b", 2)) && !known.record(&master("b", 1)));
        assert!(!known.overrule(&master("b", 1), 1, 3, Instant::now()));
        assert_eq!(known.epoch(), before);
        assert!(known.record(&master("a", 3)));
        assert_ne!(known.epoch(), before);
    }

    #[test]
    fn keeps_one_of_several_names_for_the_same_server() {
        let names = [master("a", 0), master("a.example", 0), master("10.0.0.1", 0)];
        for known in &names {
            assert_eq!(elect(&names, Some(known)), Some(known));
        }
        let outvoted = [master("b", 0), master("b", 0), master("a", 0)];
        assert_eq!(elect(&outvoted, Some(&names[0])), Some(&outvoted[0]));
    }

    #[test]
    fn never_revives_a_connection_from_before_a_reset() {
        let mut known = knowing(&master("a", 1));
        let before = known.epoch();
        assert!(known.overrule(&master("a", 0), 3, 3, Instant::now()));
        assert!(known.record(&master("b", 1)));
        assert_ne!(known.epoch(), before);
    }

    #[test]
    fn leaves_a_disputed_master_only_for_another_address() {
        for (host, is_kept) in [("a", true), ("b", false)] {
            let (mut known, start) = (knowing(&master("a", 5)), Instant::now());
            let before = known.epoch();
            assert!(!known.overrule(&master(host, 0), 2, 3, start));
            assert_eq!(known.epoch() == before, is_kept);
            assert!(known.overrule(&master(host, 0), 2, 3, start + SECOND * 11));
        }
    }

    #[test]
    fn ends_a_dispute_when_a_sentinel_confirms_the_master() {
        let (mut known, start) = (knowing(&master("a", 5)), Instant::now());
        assert!(!known.overrule(&master("b", 4), 2, 3, start));
        assert!(known.record(&master("a", 5)));
        assert!(!known.overrule(&master("b", 4), 2, 3, start + SECOND * 60));
    }
}
