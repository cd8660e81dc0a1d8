//! MurmurHash3 x86 32-bit and signed feature hashing exactly as scikit-learn's `FeatureHasher` does it.
//!
//! Source: Austin Appleby's public-domain MurmurHash3_x86_32; scikit-learn `feature_extraction/_hashing_fast.pyx`.

/// Returns the MurmurHash3_x86_32 hash of `bytes`.
pub fn murmur3_32(bytes: &[u8], seed: u32) -> u32 {
    Murmur3Prefix::empty(seed).append(bytes).finish()
}

/// The hash state after a prefix, so that names with a common prefix can be hashed without concatenating strings.
#[derive(Debug, Clone, Copy)]
pub struct Murmur3Prefix {
    /// The hash of the complete four-byte words.
    hash: u32,
    /// The remaining bytes, fewer than four.
    pending: u32,
    length: usize,
}

impl Murmur3Prefix {
    /// Hashes a prefix of feature names, with seed 0.
    pub fn new(bytes: &[u8]) -> Self {
        Self::empty(0).append(bytes)
    }

    /// Returns the hash bucket and sign of the name that consists of this prefix followed by `suffix`.
    #[inline]
    pub fn bucket(self, suffix: &[u8], buckets: u32) -> (u32, f32) {
        let hash = self.append(suffix).finish() as i32;
        // Use a table lookup, because a branch would be mispredicted half of the time.
        (hash.unsigned_abs() % buckets, [1.0, -1.0][usize::from(hash < 0)])
    }

    fn empty(seed: u32) -> Self {
        Self { hash: seed, pending: 0, length: 0 }
    }

    #[inline]
    fn append(self, bytes: &[u8]) -> Self {
        let mix = |hash: u32, word: u32| (hash ^ scramble(word)).rotate_left(13).wrapping_mul(5).wrapping_add(0xe654_6b64);
        // `pending` is a 64-bit buffer: new bytes go above the leftover ones, and each complete low word is mixed in.
        let (mut hash, mut pending, pending_bytes) = (self.hash, u64::from(self.pending), self.length % 4);
        let (words, tail) = bytes.as_chunks::<4>();
        for word in words {
            pending |= u64::from(u32::from_le_bytes(*word)) << (8 * pending_bytes);
            (hash, pending) = (mix(hash, pending as u32), pending >> 32);
        }
        pending |= tail.iter().rev().fold(0_u64, |word, byte| (word << 8) | u64::from(*byte)) << (8 * pending_bytes);
        if pending_bytes + tail.len() >= 4 {
            (hash, pending) = (mix(hash, pending as u32), pending >> 32);
        }
        Self { hash, pending: pending as u32, length: self.length + bytes.len() }
    }

    #[inline]
    fn finish(self) -> u32 {
        // No special case is needed for an empty remainder, because 0 scrambles to 0.
        finalize(self.hash ^ scramble(self.pending) ^ self.length as u32)
    }
}

/// Applies MurmurHash3's multiply-rotate-multiply step to one word.
#[inline]
fn scramble(word: u32) -> u32 {
    word.wrapping_mul(0xcc9e_2d51).rotate_left(15).wrapping_mul(0x1b87_3593)
}

/// Applies MurmurHash3's final avalanche step (`fmix32`).
#[inline]
fn finalize(mut hash: u32) -> u32 {
    hash ^= hash >> 16;
    hash = hash.wrapping_mul(0x85eb_ca6b);
    hash ^= hash >> 13;
    hash = hash.wrapping_mul(0xc2b2_ae35);
    hash ^ hash >> 16
}

/// Returns the hash bucket and sign of a feature name.
///
/// With `h` the signed murmur3-32 hash (seed 0), the bucket is |h| mod `buckets`, and the sign is −1 if `h` is negative
/// and 1 otherwise. |i32::MIN| is 2³¹. `buckets` must be at least 1.
pub fn feature_bucket(name: &[u8], buckets: u32) -> (u32, f32) {
    Murmur3Prefix::empty(0).bucket(name, buckets)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_is_independent_of_the_prefix_length() {
        let longest = "größe=very large".as_bytes();
        for name in (0..=longest.len()).map(|length| &longest[..length]) {
            for (prefix, suffix) in (0..=name.len()).map(|prefix_length| name.split_at(prefix_length)) {
                assert_eq!(Murmur3Prefix::new(prefix).bucket(suffix, u32::MAX), feature_bucket(name, u32::MAX));
            }
        }
    }
}
