//! MurmurHash3 x86 32-bit and signed feature hashing exactly as scikit-learn's `FeatureHasher` does it.
//!
//! Source: Austin Appleby's public-domain MurmurHash3_x86_32; scikit-learn `feature_extraction/_hashing_fast.pyx`.

/// MurmurHash3_x86_32 of `bytes`.
pub fn murmur3_32(bytes: &[u8], seed: u32) -> u32 {
    Prefix::empty(seed).then(bytes).finish()
}

/// What the hash knows of the beginning of a name: names that share it are hashed without being put together.
#[derive(Debug, Clone, Copy)]
pub struct Prefix {
    /// Of the whole words of four bytes.
    hash: u32,
    /// The bytes after them.
    rest: u32,
    length: usize,
}

impl Prefix {
    /// The beginning of feature names.
    pub fn new(bytes: &[u8]) -> Self {
        Self::empty(0).then(bytes)
    }

    /// [`feature_slot`] of the name that goes on with `end`.
    #[inline]
    pub fn slot(self, end: &[u8], slots: u32) -> (u32, f32) {
        let hash = self.then(end).finish() as i32;
        // From a table: a branch would be guessed wrongly half of the time.
        (hash.unsigned_abs() % slots, [1.0, -1.0][usize::from(hash < 0)])
    }

    fn empty(seed: u32) -> Self {
        Self { hash: seed, rest: 0, length: 0 }
    }

    #[inline]
    fn then(self, bytes: &[u8]) -> Self {
        let mix = |hash: u32, word: u32| (hash ^ scramble(word)).rotate_left(13).wrapping_mul(5).wrapping_add(0xe654_6b64);
        let (mut hash, mut rest, held) = (self.hash, u64::from(self.rest), self.length % 4);
        let (words, tail) = bytes.as_chunks::<4>();
        for word in words {
            rest |= u64::from(u32::from_le_bytes(*word)) << (8 * held);
            (hash, rest) = (mix(hash, rest as u32), rest >> 32);
        }
        rest |= tail.iter().rev().fold(0_u64, |word, byte| (word << 8) | u64::from(*byte)) << (8 * held);
        if held + tail.len() >= 4 {
            (hash, rest) = (mix(hash, rest as u32), rest >> 32);
        }
        Self { hash, rest: rest as u32, length: self.length + bytes.len() }
    }

    #[inline]
    fn finish(self) -> u32 {
        // An empty rest changes nothing: 0 is scrambled to 0.
        finalize(self.hash ^ scramble(self.rest) ^ self.length as u32)
    }
}

#[inline]
fn scramble(word: u32) -> u32 {
    word.wrapping_mul(0xcc9e_2d51).rotate_left(15).wrapping_mul(0x1b87_3593)
}

#[inline]
fn finalize(mut hash: u32) -> u32 {
    hash ^= hash >> 16;
    hash = hash.wrapping_mul(0x85eb_ca6b);
    hash ^= hash >> 13;
    hash = hash.wrapping_mul(0xc2b2_ae35);
    hash ^ hash >> 16
}

/// Slot and sign of a feature name: `h` is the signed murmur3-32 (seed 0), slot = |h| mod `slots`, sign = −1
/// where h is negative, else 1. |i32::MIN| is 2³¹. `slots` is at least 1.
pub fn feature_slot(name: &[u8], slots: u32) -> (u32, f32) {
    Prefix::empty(0).slot(name, slots)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_may_be_cut_anywhere() {
        let longest = "größe=very large".as_bytes();
        for name in (0..=longest.len()).map(|length| &longest[..length]) {
            for (beginning, end) in (0..=name.len()).map(|cut| name.split_at(cut)) {
                assert_eq!(Prefix::new(beginning).slot(end, u32::MAX), feature_slot(name, u32::MAX));
            }
        }
    }
}
