//! Counter-based random numbers: Philox4x32-10.
//!
//! A random value is a pure function of (seed, purpose, step, substream, index). There is no generator state, so the
//! order in which rows are processed cannot change their values.
//!
//! Source: Salmon, Moraes, Dror and Shaw, "Parallel random numbers: as easy as 1, 2, 3" (SC 2011), and the known-answer
//! tests of the Random123 library.

use xxhash_rust::xxh3::xxh3_64;

const MULTIPLIERS: [u32; 2] = [0xD251_1F53, 0xCD9E_8D57];
/// The Weyl sequence increments that are added to the key between rounds.
const WEYL: [u32; 2] = [0x9E37_79B9, 0xBB67_AE85];
const ROUNDS: usize = 10;

/// Returns 128 random bits for a 128-bit counter and a 64-bit key, using Philox4x32 with 10 rounds. Word 0 is the least
/// significant.
#[inline]
pub fn philox4x32_10(mut counter: [u32; 4], mut key: [u32; 2]) -> [u32; 4] {
    for round in 0..ROUNDS {
        if round > 0 {
            key = [key[0].wrapping_add(WEYL[0]), key[1].wrapping_add(WEYL[1])];
        }
        let a = u64::from(MULTIPLIERS[0]) * u64::from(counter[0]);
        let b = u64::from(MULTIPLIERS[1]) * u64::from(counter[2]);
        counter = [(b >> 32) as u32 ^ counter[1] ^ key[0], b as u32, (a >> 32) as u32 ^ counter[3] ^ key[1], a as u32];
    }
    counter
}

/// A random stream for one purpose. The key is the XXH3-64 hash of (seed, purpose, step, substream), and the counter is
/// a 128-bit row id or index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RandomStream {
    key: [u32; 2],
}

impl RandomStream {
    /// Creates the stream for a `purpose` such as `split`, `sample` or `batch order`. Each combination of `step` and
    /// `substream` gives an independent stream.
    ///
    /// The hashed bytes are the seed, the length of the purpose, the purpose, `step` and `substream`, with numbers as
    /// little-endian `u64`.
    #[inline]
    pub fn new(seed: u64, purpose: &str, step: u64, substream: u64) -> Self {
        let mut bytes = Vec::with_capacity(32 + purpose.len());
        bytes.extend_from_slice(&seed.to_le_bytes());
        bytes.extend_from_slice(&(purpose.len() as u64).to_le_bytes());
        bytes.extend_from_slice(purpose.as_bytes());
        bytes.extend_from_slice(&step.to_le_bytes());
        bytes.extend_from_slice(&substream.to_le_bytes());
        let key = xxh3_64(&bytes);
        Self { key: [key as u32, (key >> 32) as u32] }
    }

    /// Returns 128 random bits for a row id or index.
    pub fn block(self, index: u128) -> [u32; 4] {
        let counter = [index as u32, (index >> 32) as u32, (index >> 64) as u32, (index >> 96) as u32];
        philox4x32_10(counter, self.key)
    }

    /// Returns 64 random bits for a row id or index: the two lowest words of [`RandomStream::block`].
    #[inline]
    pub fn bits(self, index: u128) -> u64 {
        let block = self.block(index);
        u64::from(block[0]) | u64::from(block[1]) << 32
    }

    /// Like [`RandomStream::bits`], but keeps each word in 64 bits, so that a loop over indices is vectorized without
    /// shuffles.
    #[inline(always)]
    pub fn bits_in_wide_lanes(self, index: u64) -> u64 {
        const LOW: u64 = u32::MAX as u64;
        let (mut counter, mut key) = ([index, index >> 32, 0, 0], self.key);
        for _ in 0..ROUNDS {
            let (a, b) = (u64::from(MULTIPLIERS[0]) * (counter[0] & LOW), u64::from(MULTIPLIERS[1]) * (counter[2] & LOW));
            counter = [b >> 32 ^ counter[1] ^ u64::from(key[0]), b, a >> 32 ^ counter[3] ^ u64::from(key[1]), a];
            key = [key[0].wrapping_add(WEYL[0]), key[1].wrapping_add(WEYL[1])];
        }
        counter[0] & LOW | counter[1] << 32
    }

    /// Returns a uniform number in [0, 1) for a row id or index; see [`uniform`].
    #[inline]
    pub fn uniform(self, index: u128) -> f64 {
        uniform(self.bits(index))
    }
}

/// Converts the 53 highest bits to a number in [0, 1). The result is a multiple of 2⁻⁵³, so the conversion is exact.
#[inline]
pub fn uniform(bits: u64) -> f64 {
    const STEP: f64 = 1.0 / (1u64 << 53) as f64;
    (bits >> 11) as f64 * STEP
}
