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
use std::ops::Range;

use sheaf_numeric::simd::{SimdKernel, SimdLevel, SimdVector};

use crate::CELLS_PER_FEATURE;
use crate::loss::gradient_pair::{FeatureHistogram, GradientPair};

/// The factor that lowers the target score by about 100 times the rounding error of `f32`.
const SAFETY_MARGIN: f64 = 1.0 - 1e-5;
/// No product of packed sums overflows while `l2` and the target score are at most this, or underflows while the score is
/// at least its inverse.
const MAX_MAGNITUDE: f64 = 1e12;

/// The prefilter for a node, with the combined score that the children must reach. All values are in quantized units.
#[derive(Clone, Copy)]
pub(crate) struct GainPrefilter {
    /// The node's gradient and Hessian sums.
    total: GradientPair,
    min_hessian: i64,
    l2: f32,
    target_score: f32,
}

impl GainPrefilter {
    /// Creates a prefilter. `min_hessian` is the minimum Hessian sum of a child, and is at least 1. Returns `None` if
    /// the values are outside the safe range of `f32`.
    pub fn new(total: GradientPair, min_hessian: f64, l2: f64, target_score: f64) -> Option<Self> {
        let is_in_range = l2 <= MAX_MAGNITUDE && (1.0 / MAX_MAGNITUDE..=MAX_MAGNITUDE).contains(&target_score);
        is_in_range.then_some(Self {
            total,
            min_hessian: min_hessian as i64,
            l2: l2 as f32,
            target_score: (target_score * SAFETY_MARGIN) as f32,
        })
    }

    /// Returns whether children with these sums may reach the target score. An overflow cannot reject them wrongly,
    /// because the larger side of the comparison is then infinite.
    #[inline(always)]
    fn reaches_target(&self, left: [f32; 2], right: [f32; 2]) -> bool {
        let left_hessian = left[1] + self.l2;
        let right_hessian = right[1] + self.l2;
        left[0] * left[0] * right_hessian + right[0] * right[0] * left_hessian >= self.target_score * left_hessian * right_hessian
    }

    /// Returns whether any threshold of a feature with few bins may reach the target score.
    #[inline(always)]
    pub fn passes(&self, histogram: FeatureHistogram<'_>, missing_bin: usize) -> bool {
        let missing = histogram.bin_sums(missing_bin);
        if missing == [0; 2] {
            return self.any_passes(histogram, missing_bin - 1, [0; 2]);
        }
        self.any_passes(histogram, missing_bin, [0; 2]) || self.any_passes(histogram, missing_bin, missing)
    }

    /// Tests the first `count` thresholds, starting with `left` in the left child.
    #[inline(always)]
    fn any_passes(&self, histogram: FeatureHistogram<'_>, count: usize, mut left: GradientPair) -> bool {
        for bin in 0..count {
            let sums = histogram.bin_sums(bin);
            left = [left[0] + sums[0], left[1] + sums[1]];
            let right = [self.total[0] - left[0], self.total[1] - left[1]];
            if self.reaches_target(left.map(|x| x as f32), right.map(|x| x as f32)) && left[1].min(right[1]) >= self.min_hessian {
                return true;
            }
        }
        false
    }

    /// Returns a range with all thresholds of a feature that may reach the target score, or `None` if there are none.
    ///
    /// `bin_sums` holds the packed sums of each bin, so the node has at most 65,536 rows. `missing_bin` is the feature's
    /// missing-value bin, the last one in use.
    #[inline]
    pub fn find_candidates(&self, simd_level: SimdLevel, bin_sums: &[u64], missing_bin: usize) -> Option<Range<usize>> {
        let test = |extra_left| {
            let bin_sums = &bin_sums[..missing_bin.next_multiple_of(32).min(bin_sums.len())];
            let kernel = PrefilterKernel { filter: self, bin_sums, extra_left };
            #[cfg(target_arch = "x86_64")]
            if simd_level.has_avx512() && bin_sums.len().is_multiple_of(16) {
                // SAFETY: a `SimdLevel` is only constructed after its CPU features were detected.
                return unsafe { kernel.run_avx512() };
            }
            simd_level.run(kernel)
        };
        // Try missing values on the right and then, if there are any, on the left.
        let missing_right = test(0);
        let missing_left = if bin_sums[missing_bin] == 0 { None } else { test(bin_sums[missing_bin]) };
        match (missing_right, missing_left) {
            (Some(a), Some(b)) => Some(a.start.min(b.start)..a.end.max(b.end)),
            (a, b) => a.or(b),
        }
    }
}

/// Tests all thresholds, with `extra_left` added to the left child. Thresholds past the last bin leave the right child
/// too small.
struct PrefilterKernel<'a> {
    filter: &'a GainPrefilter,
    bin_sums: &'a [u64],
    extra_left: u64,
}

impl SimdKernel for PrefilterKernel<'_> {
    type Output = Option<Range<usize>>;

    #[inline(always)]
    fn run<V: SimdVector>(self) -> Self::Output {
        let total = self.filter.total.map(|sum| sum as i32);
        let min_hessian = self.filter.min_hessian as i32;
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
            let left = [half[1 - low_half], half[low_half]];
            let right = [total[0].wrapping_sub(left[0]), total[1].wrapping_sub(left[1])];
            let is_large_enough = left[1].min(right[1]) >= min_hessian;
            let reaches_target = self.filter.reaches_target([left[0] as f32, left[1] as f32], [right[0] as f32, right[1] as f32]);
            pass_count = pass_count.wrapping_add(u32::from(is_large_enough & reaches_target));
        }
        (pass_count > 0).then_some(0..halves.len())
    }
}

#[cfg(target_arch = "x86_64")]
impl PrefilterKernel<'_> {
    /// Tests 16 thresholds at a time, and computes their prefix sums in registers.
    #[target_feature(enable = "avx512f,avx512vl,avx512dq,avx512bw")]
    #[inline]
    fn run_avx512(self) -> Option<Range<usize>> {
        use std::arch::x86_64::*;

        let total_gradient = _mm512_set1_epi32(self.filter.total[0] as i32);
        let total_hessian = _mm512_set1_epi32(self.filter.total[1] as i32);
        let min_hessian = _mm512_set1_epi32(self.filter.min_hessian as i32);
        let l2 = _mm512_set1_ps(self.filter.l2);
        let target_score = _mm512_set1_ps(self.filter.target_score);
        let mut odd_prefix = _mm512_set1_epi64(self.extra_left as i64);
        let mut previous = [_mm512_setzero_si512(); 3];
        let mut candidates: Option<Range<usize>> = None;
        for (block, cells) in self.bin_sums.as_chunks::<16>().0.iter().enumerate() {
            // SAFETY: the types have the same size, and every bit pattern is valid.
            let [low, high] = unsafe { std::mem::transmute::<[u64; 16], [__m512i; 2]>(*cells) };
            let even = _mm512_permutex2var_epi64(low, _mm512_setr_epi64(0, 2, 4, 6, 8, 10, 12, 14), high);
            let odd = _mm512_permutex2var_epi64(low, _mm512_setr_epi64(1, 3, 5, 7, 9, 11, 13, 15), high);
            // Sum the 2, 4, 8 and 16 cells that end at each odd bin. The last sum advances its prefix by one block.
            let two = _mm512_add_epi64(even, odd);
            let four = _mm512_add_epi64(two, _mm512_alignr_epi64::<7>(two, previous[0]));
            let eight = _mm512_add_epi64(four, _mm512_alignr_epi64::<6>(four, previous[1]));
            let sixteen = _mm512_add_epi64(eight, _mm512_alignr_epi64::<4>(eight, previous[2]));
            previous = [two, four, eight];
            odd_prefix = _mm512_add_epi64(odd_prefix, sixteen);
            let even_prefix = _mm512_sub_epi64(odd_prefix, odd);
            // Unpack the sums into bin order.
            let left_gradient = _mm512_mask_shuffle_epi32::<_MM_PERM_CDAB>(odd_prefix, 0x5555, even_prefix);
            let left_hessian = _mm512_mask_shuffle_epi32::<_MM_PERM_CDAB>(even_prefix, 0xaaaa, odd_prefix);
            let right_hessian = _mm512_sub_epi32(total_hessian, left_hessian);
            let is_large_enough = _mm512_cmpge_epi32_mask(_mm512_min_epi32(left_hessian, right_hessian), min_hessian);
            let right_gradient = _mm512_cvtepi32_ps(_mm512_sub_epi32(total_gradient, left_gradient));
            let left_gradient = _mm512_cvtepi32_ps(left_gradient);
            let left_hessian = _mm512_add_ps(_mm512_cvtepi32_ps(left_hessian), l2);
            let right_hessian = _mm512_add_ps(_mm512_cvtepi32_ps(right_hessian), l2);
            // Test G'²·H >= (T·H − G²)·H', whose rounding error is as small relative to T·H·H'.
            let right_term = _mm512_mul_ps(_mm512_mul_ps(right_gradient, right_gradient), left_hessian);
            let shortfall = _mm512_fmsub_ps(target_score, left_hessian, _mm512_mul_ps(left_gradient, left_gradient));
            let passed =
                _mm512_mask_cmp_ps_mask::<_CMP_GE_OQ>(is_large_enough, right_term, _mm512_mul_ps(shortfall, right_hessian));
            if passed != 0 {
                let start = candidates.map_or(16 * block + passed.trailing_zeros() as usize, |range| range.start);
                candidates = Some(start..16 * (block + 1) - passed.leading_zeros() as usize);
            }
        }
        candidates
    }
}

#[cfg(test)]
mod tests {
    use sheaf_numeric::philox::RandomStream;

    use super::*;
    use crate::loss::gradient_pair::{pack, unpack};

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
            let scores: Vec<f64> = left_sums.map(|[g, h]| child_score(g, h) + child_score(total[0] - g, total[1] - h)).collect();
            let best = scores.iter().copied().fold(0.0, f64::max);
            let [reachable, unreachable] =
                [best, best * 1.001].map(|target| GainPrefilter::new(total, 1.0, l2, target).expect("the target is in range"));
            let histogram = FeatureHistogram::Packed(&bin_sums);
            assert!(reachable.passes(histogram, missing_bin) && !unreachable.passes(histogram, missing_bin), "case {case}");
            for simd_level in SimdLevel::available() {
                for cells in [&bin_sums[..], &bin_sums[..=missing_bin]] {
                    let range = reachable.find_candidates(simd_level, cells, missing_bin).unwrap_or_default();
                    assert!((0..scores.len()).all(|i| scores[i] < best || range.contains(&(i / 2))), "case {case}");
                    assert_eq!(unreachable.find_candidates(simd_level, cells, missing_bin), None, "case {case}");
                }
            }
        }
    }
}
