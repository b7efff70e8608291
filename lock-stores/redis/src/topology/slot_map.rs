//! [`SlotMap`]: which node of a cluster owns which slots.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use super::slot::Slot;
use crate::client::Pool;

/// The owners of the slots, as far as this client knows, and the connections to them.
#[derive(Debug, Default)]
pub(super) struct SlotMap {
    /// When the last refresh began.
    pub(super) refreshed: Option<Instant>,
    /// The pool of each node, by its address.
    pub(super) nodes: BTreeMap<Arc<str>, Arc<Pool>>,
    /// Ranges of slots that do not overlap: from the first slot to the last slot and the address of the owner.
    pub(super) ranges: BTreeMap<u16, (u16, Arc<str>)>,
    /// Whether the manager was shut down, so that a refresh in progress opens no connection to a further node.
    pub(super) is_closed: bool,
}

impl SlotMap {
    pub(super) fn owner(&self, slot: Slot) -> Option<&Arc<str>> {
        let (_, (last, owner)) = self.ranges.range(..=slot.number()).next_back()?;
        (slot.number() <= *last).then_some(owner)
    }

    /// Changes the owner of one slot, and splits the range that contained it.
    pub(super) fn set_owner(&mut self, slot: Slot, owner: Arc<str>) {
        let number = slot.number();
        if let Some((&first, range)) = self.ranges.range_mut(..=number).next_back()
            && number <= range.0
        {
            let (last, before) = range.clone();
            // This wraps only for slot 0, whose range is removed in the next step.
            range.0 = number.wrapping_sub(1);
            if first == number {
                self.ranges.remove(&first);
            }
            if number < last {
                self.ranges.insert(number + 1, (last, before));
            }
        }
        self.ranges.insert(number, (number, owner));
    }

    /// Each owner, with one of its slots.
    pub(super) fn owners(&self) -> BTreeMap<Arc<str>, Slot> {
        self.ranges
            .iter()
            .map(|(first, (_, owner))| (Arc::clone(owner), Slot::numbered(*first)))
            .collect()
    }

    /// The first range of slots without an owner.
    pub(super) fn gap(&self) -> Option<(u16, u16)> {
        let mut next = 0;
        for (&first, &(last, _)) in &self.ranges {
            if first > next {
                return Some((next, first - 1));
            }
            next = last + 1;
        }
        (next < Slot::COUNT).then_some((next, Slot::COUNT - 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(ranges: &[(u16, u16, &str)]) -> SlotMap {
        let ranges = ranges.iter().map(|(first, last, owner)| (*first, (*last, (*owner).into())));
        SlotMap { ranges: ranges.collect(), ..SlotMap::default() }
    }

    #[test]
    fn slot_has_the_owner_of_its_range() {
        let map = map(&[(0, 99, "a:1"), (200, Slot::COUNT - 1, "b:2")]);
        for (number, owner) in [
            (0, Some("a:1")),
            (99, Some("a:1")),
            (100, None),
            (199, None),
            (200, Some("b:2")),
            (Slot::COUNT - 1, Some("b:2")),
        ] {
            assert_eq!(map.owner(Slot::numbered(number)).map(|owner| &**owner), owner, "{number}");
        }
        assert_eq!(map.gap(), Some((100, 199)));
    }

    #[test]
    fn moves_one_slot_alone() {
        for number in [0, 1, 50, 98, 99] {
            let mut map = map(&[(0, 99, "a:1"), (100, Slot::COUNT - 1, "b:2")]);
            map.set_owner(Slot::numbered(number), "b:2".into());
            for other in 0..Slot::COUNT {
                let owner = if other == number || other > 99 { "b:2" } else { "a:1" };
                assert_eq!(
                    map.owner(Slot::numbered(other)),
                    Some(&owner.into()),
                    "{number} {other}"
                );
            }
            assert_eq!(map.gap(), None);
        }
    }

    #[test]
    fn finds_gaps_at_both_ends() {
        assert_eq!(map(&[]).gap(), Some((0, Slot::COUNT - 1)));
        assert_eq!(map(&[(5, Slot::COUNT - 1, "a:1")]).gap(), Some((0, 4)));
        assert_eq!(map(&[(0, 9, "a:1")]).gap(), Some((10, Slot::COUNT - 1)));
    }
}
