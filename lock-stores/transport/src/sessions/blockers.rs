//! [`Blockers`]: which entries a waiter watches.
//!
//! A plain waiter watches the entry just ahead of it. With `permits` or `shared`, that would lose wake-ups, because any
//! holder may leave first. Watching all entries would wake every waiter at every release.
//!
//! So a waiter picks a set of entries that would keep it waiting even if all others were gone, and polls only when too
//! few of them are left. Let m be the smallest limit among the waiter and the entries ahead. Then m entries are enough:
//! the nearest one with that limit (unless it is the waiter's own), filled up with the nearest predecessors. The waiter
//! watches m - 1 more, so that it need not poll each time that it moves up by one.
//!
//! For example, a waiter with `permits = 3` at the end of a long queue watches the five entries ahead of it, and polls
//! when three of them are gone. This file does no I/O, and `tests/model` checks it against all orders of events.

use std::collections::BTreeMap;

use contract::Limit;

/// How many entries a waiter watches one by one. Beyond that, it watches the whole directory, or the servers would have
/// to keep as many watches as waiters times permits.
const MAX_WATCHES: usize = 16;

/// The entries that keep a waiter from holding the lock, by their names.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Blockers<N> {
    own: Limit,
    entries: BTreeMap<N, Limit>,
}

impl<N: Ord + Clone> Blockers<N> {
    /// Selects among the entries ahead of a claim, the oldest first; `None` if the claim holds the lock.
    pub fn among(
        ahead: impl DoubleEndedIterator<Item = (impl Into<N>, Limit)> + Clone,
        own: Limit,
    ) -> Option<Self> {
        let nearest = ahead.rev();
        let stricter = nearest.clone().filter(|(_, limit)| *limit < own);
        let strictest = stricter.min_by_key(|(_, limit)| *limit);
        // If no entry has a limit, all are readers, and the claim holds the lock.
        let smallest = strictest.as_ref().map_or(own, |(_, limit)| *limit).permits()? as usize;
        let mut blockers = Self { own, entries: BTreeMap::new() };
        for (name, limit) in strictest.into_iter().chain(nearest) {
            blockers.entries.insert(name.into(), limit);
            if blockers.entries.len() == 2 * smallest - 1 {
                break;
            }
        }
        blockers.block().then_some(blockers)
    }

    /// The entries to watch.
    pub fn names(&self) -> Vec<N> {
        self.entries.keys().cloned().collect()
    }

    /// Whether there are so many entries that the waiter should watch the whole directory instead.
    pub fn are_many(&self) -> bool {
        self.entries.len() > MAX_WATCHES
    }

    /// Records that an entry may be gone, and returns whether the others still keep the claim waiting.
    pub fn block_without(&mut self, name: &N) -> bool {
        self.entries.remove(name);
        self.block()
    }

    /// Whether these entries alone keep the claim waiting.
    fn block(&self) -> bool {
        self.entries.values().any(|limit| !self.own.admits(self.entries.len(), *limit))
    }
}

#[cfg(test)]
mod tests {
    use super::super::group::count_holders;
    use super::*;

    fn blockers(ahead: &[Limit], own: Limit) -> Option<Blockers<usize>> {
        Blockers::among(ahead.iter().copied().enumerate(), own)
    }

    /// Every queue of up to six entries, and every set of them that may leave.
    #[test]
    fn wakes_each_waiter_that_is_admitted() {
        let limits = [Limit::ONE, Limit::of(2).unwrap(), Limit::of(3).unwrap(), Limit::SHARED];
        for ahead in 0..6 {
            for digits in 0..4_usize << (2 * ahead) {
                let queue: Vec<_> =
                    (0..=ahead).map(|at| limits[(digits >> (2 * at)) % 4]).collect();
                let watched = blockers(&queue[..ahead], queue[ahead]);
                assert_eq!(
                    watched.is_none(),
                    count_holders(queue.iter().copied()) > ahead,
                    "{queue:?}"
                );
                let Some(watched) = watched else { continue };
                for set in 0..1 << ahead {
                    let (gone, left): (Vec<_>, _) =
                        (0..=ahead).partition(|at| (set >> at) & 1 == 1);
                    let holds = count_holders(left.iter().map(|at| queue[*at])) == left.len();
                    let mut watched = watched.clone();
                    let sleeps = gone.iter().all(|at| watched.block_without(at));
                    assert!(!(holds && sleeps), "{queue:?} without {gone:?}");
                }
            }
        }
    }

    #[test]
    fn watches_few_entries_of_a_long_queue() {
        let (writer, reader, three) = (Limit::ONE, Limit::SHARED, Limit::of(3).unwrap());
        assert_eq!(blockers(&[writer, writer, reader], writer).unwrap().names(), [2]);
        assert_eq!(blockers(&[writer, writer, reader], reader).unwrap().names(), [1]);
        assert_eq!(blockers(&[three; 100], three).unwrap().names(), [95, 96, 97, 98, 99]);
    }
}
