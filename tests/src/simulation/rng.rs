//! Seeded random number generation with SplitMix64. Each purpose has its own stream, so an extra sample in one place
//! does not affect the others.

/// A stream of random numbers that is determined by a seed and a purpose.
#[derive(Debug, Clone)]
pub(crate) struct SeededRng {
    state: u64,
}

/// Computes the FNV-1a hash of `bytes`, continuing from `start`.
pub(super) fn fnv(start: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(start, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3))
}

/// The initial value of FNV-1a.
pub(super) const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;

impl SeededRng {
    pub fn new(seed: u64, purpose: &str) -> Self {
        let mut rng = Self { state: seed ^ fnv(FNV_OFFSET_BASIS, purpose.as_bytes()) };
        // Mix once, so that consecutive seeds produce unrelated streams.
        rng.state = rng.next();
        rng
    }

    pub fn next(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.state;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a number in `0..end`, or 0 if `end` is 0.
    pub fn below(&mut self, end: u64) -> u64 {
        ((u128::from(self.next()) * u128::from(end)) >> 64) as u64
    }

    /// Returns a number in `low..=high`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high.saturating_sub(low) + 1)
    }

    /// Returns `true` with probability `per_mille / 1000`.
    pub fn chance(&mut self, per_mille: u64) -> bool {
        self.below(1000) < per_mille
    }

    pub fn pick<T: Copy>(&mut self, items: &[T]) -> Option<T> {
        items.get(self.below(items.len() as u64) as usize).copied()
    }

    /// Returns a number in [-1, 1).
    pub fn signed(&mut self) -> f64 {
        // 53 bits convert to `f64` exactly.
        (self.next() >> 11) as f64 / (1_u64 << 52) as f64 - 1.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_are_functions_of_seed_and_purpose() {
        let draw = |seed, purpose| SeededRng::new(seed, purpose).next();
        assert_eq!(draw(1, "a"), draw(1, "a"));
        assert_ne!(draw(1, "a"), draw(1, "b"));
        assert_ne!(draw(1, "a"), draw(2, "a"));
    }

    #[test]
    fn samples_stay_in_range() {
        let mut rng = SeededRng::new(7, "range");
        for _ in 0..1000 {
            assert!((3..=5).contains(&rng.between(3, 5)) && rng.below(4) < 4 && rng.signed().abs() <= 1.0);
        }
        assert_eq!((rng.below(0), rng.between(9, 2), rng.pick::<u8>(&[])), (0, 9, None));
    }
}
