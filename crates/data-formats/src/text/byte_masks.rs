//! SIMD byte classification: compares a block of text with a range of bytes, and returns one bit per byte.
//!
//! SSE2 is part of every x86-64 processor, so there is no runtime dispatch. Other targets use portable code.

/// Returns a mask whose bit `i` is set if `block[i]` equals `byte`.
#[inline(always)]
pub(super) fn equal_mask<const N: usize>(block: &[u8; N], byte: u8) -> u64 {
    range_mask(block, byte, 0)
}

/// Returns a mask whose bit `i` is set if `block[i]` is an ASCII digit.
#[inline(always)]
pub(super) fn digit_mask<const N: usize>(block: &[u8; N]) -> u64 {
    range_mask(block, b'0', 9)
}

/// Returns a mask of the bytes in `first..=first + span`.
#[cfg(target_arch = "x86_64")]
#[inline(always)]
fn range_mask<const N: usize>(block: &[u8; N], first: u8, span: u8) -> u64 {
    use std::arch::x86_64::{_mm_cmpeq_epi8, _mm_loadu_si128, _mm_min_epu8, _mm_movemask_epi8, _mm_set1_epi8, _mm_sub_epi8};
    const { assert!(N.is_multiple_of(16) && N <= 64) };
    let mut mask = 0;
    for (index, lanes) in block.as_chunks::<16>().0.iter().enumerate() {
        // SAFETY: x86-64 always has SSE2, and the unaligned load reads exactly the 16 bytes of `lanes`.
        let bits = unsafe {
            let distances = _mm_sub_epi8(_mm_loadu_si128(lanes.as_ptr().cast()), _mm_set1_epi8(first as i8));
            _mm_movemask_epi8(_mm_cmpeq_epi8(_mm_min_epu8(distances, _mm_set1_epi8(span as i8)), distances))
        };
        mask |= u64::from(bits as u16) << (16 * index);
    }
    mask
}

#[cfg(not(target_arch = "x86_64"))]
use portable_range_mask as range_mask;

/// Returns a mask of the bytes in `first..=first + span`, without intrinsics.
#[cfg(any(test, not(target_arch = "x86_64")))]
#[inline(always)]
fn portable_range_mask<const N: usize>(block: &[u8; N], first: u8, span: u8) -> u64 {
    let matches = block.map(|byte| u8::from(byte.wrapping_sub(first) <= span));
    // The multiplication gathers the lowest bit of each byte in the top byte.
    let gather = |word: &[u8; 8]| u64::from_le_bytes(*word).wrapping_mul(0x0102_0408_1020_4080) >> 56;
    matches.as_chunks().0.iter().rev().fold(0, |mask, word| mask << 8 | gather(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn masks_match_a_bytewise_comparison() {
        for offset in 0..512 {
            let block: [u8; 64] = std::array::from_fn(|i| (offset + i * (1 + offset / 256 * 6)) as u8);
            for (first, span) in [(b'0', 9), (b',', 0), (0, 0), (255, 0)] {
                let expected: u64 = (0..64).map(|i| u64::from((first..=first + span).contains(&block[i])) << i).sum();
                assert_eq!([range_mask(&block, first, span), portable_range_mask(&block, first, span)], [expected; 2]);
            }
        }
    }
}
