//! SplitMix64, a cheap hash for the random choices that concern categories.

/// Returns the output at `index` of a SplitMix64 generator seeded with `seed`.
pub(crate) fn splitmix64(seed: u64, index: u64) -> u64 {
    let x = seed.wrapping_add((index + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let x = (x ^ x >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let x = (x ^ x >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ x >> 31
}
