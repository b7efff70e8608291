//! Random bits that a test of this repository controls, so that a seed repeats a run.

use std::cell::Cell;

thread_local! {
    static RANDOM: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Makes the tokens and the jitter of this thread depend on `seed` alone.
pub fn seed_random_bits(seed: u64) {
    RANDOM.set(Some(seed));
}

/// Returns the next bits of the seed (splitmix64), or `None` if this thread has none.
pub(crate) fn random_bits() -> Option<u64> {
    let state = RANDOM.get()?.wrapping_add(0x9e37_79b9_7f4a_7c15);
    RANDOM.set(Some(state));
    let bits = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    Some(bits ^ (bits >> 31))
}
