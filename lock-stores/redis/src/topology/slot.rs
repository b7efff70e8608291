//! [`Slot`]: the slots of a Redis Cluster, which keeps each key on the node that owns the key's
//! slot.

use std::sync::LazyLock;

use crc::{CRC_16_XMODEM, Crc};

/// The checksum that the Redis Cluster specification demands.
static CRC: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);

/// A slot of the key space.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Slot(u16);

impl Slot {
    pub(crate) const COUNT: u16 = 16_384;

    pub(crate) fn numbered(number: u16) -> Self {
        Self(number % Self::COUNT)
    }

    /// Returns the slot of a key: of its hash tag if it has one, or else of the whole key.
    pub(crate) fn of(key: &str) -> Self {
        Self(CRC.checksum(hash_tag(key).unwrap_or(key).as_bytes()) % Self::COUNT)
    }

    pub(crate) fn number(self) -> u16 {
        self.0
    }

    /// Returns the smallest number whose digits hash to this slot. As a hash tag, it puts any key there, such as the
    /// fence counter that a script uses together with a lock. The result is part of stored keys, and must not change.
    pub(crate) fn tag(self) -> usize {
        static TAGS: LazyLock<Vec<usize>> = LazyLock::new(|| {
            let mut tags = vec![None; Slot::COUNT.into()];
            let mut missing = Slot::COUNT;
            // About 110,000 numbers have to be tried. Each continues the checksum of its first digits, which are an
            // earlier number, so it costs only one step.
            let mut crcs = Vec::new();
            while missing > 0 {
                let number = crcs.len();
                let prefix = if number < 10 { 0 } else { crcs[number / 10] };
                let mut digest = CRC.digest_with_initial(prefix);
                digest.update(&[b"0123456789"[number % 10]]);
                let crc = digest.finalize();
                crcs.push(crc);
                let tag = &mut tags[usize::from(crc % Slot::COUNT)];
                if tag.is_none() {
                    *tag = Some(number);
                    missing -= 1;
                }
            }
            tags.into_iter().flatten().collect()
        });
        TAGS[usize::from(self.0)]
    }
}

/// The part of a key that Redis Cluster hashes instead of the whole key.
pub(crate) fn hash_tag(key: &str) -> Option<&str> {
    let (tag, _) = key.split_once('{')?.1.split_once('}')?;
    (!tag.is_empty()).then_some(tag)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares with the check value of the specification, and with slots that a server reported.
    #[test]
    fn slots_equal_those_of_redis() {
        assert_eq!(CRC.checksum(b"123456789"), 0x31C3);
        let slots = [("", 0), ("foo", 12_182), ("{foo}bar", 12_182), ("order:42", 8_691)];
        for (key, slot) in slots {
            assert_eq!(Slot::of(key), Slot(slot), "{key}");
        }
        assert_eq!(Slot::of("a{}b"), Slot(CRC.checksum(b"a{}b") % Slot::COUNT));
        assert_eq!(Slot::of("}{"), Slot(CRC.checksum(b"}{") % Slot::COUNT));
    }

    #[test]
    fn every_slot_has_a_short_tag() {
        for number in 0..Slot::COUNT {
            let tag = format!("{{{}}}x", Slot(number).tag());
            assert!(tag.len() <= 9, "{tag}");
            assert_eq!(Slot::of(&tag), Slot(number));
        }
    }
}
