//! [`Limit`]: how many holders a claim allows, and the rule of admission.

/// How many holders a claim allows at a time, itself included: one for a plain lock, `n` for `permits = n`, and any
/// number for `shared`. A stricter limit compares as smaller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Limit(u32);

impl Limit {
    /// The limit of a plain lock.
    pub const ONE: Self = Self(1);
    /// The limit of a shared hold: none.
    pub const SHARED: Self = Self(u32::MAX);
    /// The greatest number of permits.
    pub const MAX_PERMITS: u32 = 1_000_000;

    /// The limit of a claim with this many permits; `None` for zero, or more than [`MAX_PERMITS`](Self::MAX_PERMITS).
    #[must_use]
    pub fn of(permits: u32) -> Option<Self> {
        (1..=Self::MAX_PERMITS).contains(&permits).then_some(Self(permits))
    }

    /// The number of permits; `None` for a shared hold.
    #[must_use]
    pub fn permits(self) -> Option<u32> {
        (self != Self::SHARED).then_some(self.0)
    }

    /// Whether the first waiter, which has this limit, may join `holders` holders whose smallest limit is `smallest`.
    /// No holder then has more company than it allows.
    #[must_use]
    pub fn admits(self, holders: usize, smallest: Self) -> bool {
        self.min(smallest).permits().is_none_or(|permits| holders < permits as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admits_up_to_the_smallest_limit() {
        let [three, five] = [3, 5].map(|permits| Limit::of(permits).unwrap());
        assert!(five.admits(2, three) && three.admits(2, five));
        assert!(!five.admits(3, three) && !three.admits(3, five));
        assert!(Limit::SHARED.admits(usize::MAX, Limit::SHARED));
        assert!(!Limit::SHARED.admits(1, Limit::ONE) && !Limit::ONE.admits(1, Limit::SHARED));
    }
}
