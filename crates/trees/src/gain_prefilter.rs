//! Gain prefilter: a cheap test of whether any threshold of a feature can match the best split so far.
//!
//! The test uses `f32` and no division, and errs toward accepting. It rejects most features at a third of the cost of
//! the full search, and never changes which split is chosen.
//!
//! Let G and H be the gradient and Hessian sums of the left child, G' and H' those of the right child, and T the target
//! score. The test rewrites G²/H + G'²/H' >= T as G²·H' + G'²·H >= T·H·H'. All terms are positive, so the relative
//! rounding error stays small. `l1`, leaf bounds and monotone constraints can be ignored, because they only lower the
//! gain.

use std::mem::MaybeUninit;

use sheaf_numeric::simd::{SimdKernel, SimdLevel, SimdVector};

use super::CELLS_PER_FEATURE;
use super::gradient_pair::{GradientPair, pack_sums};

/// The factor that lowers the target score by about 100 times the rounding error of `f32`.
const SAFETY_MARGIN: f64 = 1.0 - 1e-5;
/// No product overflows while `l2` and the target score are at most this, or underflows while the score is at least its
/// inverse.
const MAX_MAGNITUDE: f64 = 1e12;

/// The prefilter for a node of at most 65,536 rows, with the combined score that the children must reach. All values
/// are in quantized units.
#[derive(Clone, Copy)]
pub(super) struct GainPrefilter {
    /// The node's gradient and Hessian sums, packed into one 64-bit word by [`pack_sums`].
    total: u64,
    min_hessian: i32,
    l2: f32,
    target_score: f32,
}

impl GainPrefilter {
    /// Creates a prefilter. `min_hessian` is the minimum Hessian sum of a child, and is at least 1. Returns `None` if
    /// the values are outside the safe range of `f32`.
    pub fn new(total: GradientPair, min_hessian: f64, l2: f64, target_score: f64) -> Option<Self> {
        let is_in_range = l2 <= MAX_MAGNITUDE && (1.0 / MAX_MAGNITUDE..=MAX_MAGNITUDE).contains(&target_score);
        is_in_range.then(|| Self {
            total: pack_sums(total),
            min_hessian: min_hessian as i32,
            l2: l2 as f32,
            target_score: (target_score * SAFETY_MARGIN) as f32,
        })
    }

    /// Returns whether any threshold of a feature may reach the target score. `bin_sums` holds the packed sums of each
    /// bin, and `missing_bin` is the feature's missing-value bin, the last one in use.
    pub fn passes(self, simd_level: SimdLevel, bin_sums: &[u64], missing_bin: usize) -> bool {
        let test = |extra_left| {
            simd_level.run(PrefilterKernel {
                filter: self,
                bin_sums: &bin_sums[..missing_bin.next_multiple_of(32).min(bin_sums.len())],
                extra_left,
            })
        };
        // Try missing values on the right and then, if there are any, on the left.
        test(0) || (bin_sums[missing_bin] != 0 && test(bin_sums[missing_bin]))
    }
}

/// Tests all thresholds, with `extra_left` added to the left child. Thresholds past the last bin leave the right child
/// too small.
struct PrefilterKernel<'a> {
    filter: GainPrefilter,
    bin_sums: &'a [u64],
    extra_left: u64,
}

impl SimdKernel for PrefilterKernel<'_> {
    type Output = bool;

    #[inline(always)]
    fn run<V: SimdVector>(self) -> bool {
        let GainPrefilter { total, min_hessian, l2, target_score } = self.filter;
        let mut buffer = [MaybeUninit::<u64>::uninit(); CELLS_PER_FEATURE];
        let prefix_sums = &mut buffer[..self.bin_sums.len()];
        let mut sum = self.extra_left;
        for (out, packed_sums) in prefix_sums.iter_mut().zip(self.bin_sums) {
            sum = sum.wrapping_add(*packed_sums);
            out.write(sum);
        }
        // SAFETY: the loop has written all of these words. A `u64` has the size of two `i32` values and at least their
        // alignment, and every bit pattern is valid.
        let halves: &[[i32; 2]] = unsafe { std::slice::from_raw_parts(prefix_sums.as_ptr().cast(), prefix_sums.len()) };
        // The low half of a word holds the Hessian, and the high half the gradient.
        let low_half = usize::from(cfg!(target_endian = "big"));
        let mut pass_count = 0u32;
        for half in halves {
            let (left_gradient, left_hessian) = (half[1 - low_half], half[low_half]);
            let (right_gradient, right_hessian) =
                (((total >> 32) as i32).wrapping_sub(left_gradient), (total as i32).wrapping_sub(left_hessian));
            let is_large_enough = left_hessian.min(right_hessian) >= min_hessian;
            let (left_gradient, left_hessian, right_gradient, right_hessian) =
                (left_gradient as f32, left_hessian as f32 + l2, right_gradient as f32, right_hessian as f32 + l2);
            pass_count = pass_count.wrapping_add(u32::from(
                is_large_enough
                    & (left_gradient * left_gradient * right_hessian + right_gradient * right_gradient * left_hessian
                        >= target_score * left_hessian * right_hessian),
            ));
        }
        pass_count > 0
    }
}

#[cfg(test)]
mod tests {
    use sheaf_numeric::philox::RandomStream;

    use super::*;
    use crate::gradient_pair::{pack, unpack};

    #[test]
    fn accepts_the_best_score_and_rejects_higher_targets() {
        for case in 0..400usize {
            let (stream, missing_bin) = (RandomStream::new(1, "cells", case as u64, 0), 3 + case % 253);
            let sample = |counter: usize| (stream.bits(counter as u128) % (16 << (case % 19))) as i32;
            let random_bin_sums =
                |bin| if bin < missing_bin + case % 2 { pack(sample(bin) - sample(bin + 300), 1 + sample(bin + 600)) } else { 0 };
            let bin_sums: [u64; CELLS_PER_FEATURE] = std::array::from_fn(random_bin_sums);
            let sum_before = |end: usize, extra_left: u64| {
                unpack(bin_sums[..end].iter().fold(extra_left, |sum, random_bin_sums| sum.wrapping_add(*random_bin_sums)))
            };
            let (total, l2) = (sum_before(CELLS_PER_FEATURE, 0), (case % 3) as f64 * 1e4);
            let child_score = |g: i64, h: i64| if h > 0 { g as f64 * g as f64 / (h as f64 + l2) } else { f64::NEG_INFINITY };
            let left_sums = (1..=missing_bin).flat_map(|end| [sum_before(end, 0), sum_before(end, bin_sums[missing_bin])]);
            let best = left_sums.map(|[g, h]| child_score(g, h) + child_score(total[0] - g, total[1] - h)).fold(0.0, f64::max);
            for simd_level in SimdLevel::available() {
                let passes = |target| {
                    GainPrefilter::new(total, 1.0, l2, target)
                        .map(|prefilter| prefilter.passes(simd_level, &bin_sums, missing_bin))
                };
                assert_eq!([passes(best), passes(best * 1.001)], [Some(true), Some(false)], "case {case}");
            }
        }
    }
}
