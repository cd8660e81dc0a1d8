//! Exact prefix sums, which give the sum of any range of a column with one subtraction.

use std::ops::Range;

use super::big_float::TruncatedFloat;

/// The number of fraction bits in an `f64`.
const FRACTION_BITS: u32 = 52;
/// The biased exponent of NaN and infinities.
const NON_FINITE_EXPONENT: u32 = 0x7ff;
/// The maximum difference between the exponents of two terms. Terms are aligned by multiplying with a power of two that
/// must fit in an `i64`.
const MAX_EXPONENT_RANGE: u32 = 62;

/// The prefix sums of a column, stored as integers times a common power of two. The results are bit-for-bit identical
/// to those of [`ExactAccumulator`](super::ExactAccumulator).
#[derive(Debug, Clone)]
pub struct ExactPrefixSums {
    /// Element `i` is the sum of the first `i` terms.
    prefix: Vec<i128>,
    exponent: i32,
}

impl ExactPrefixSums {
    /// Computes the prefix sums of `terms`.
    ///
    /// Returns `None` if a term is not finite, if magnitudes differ by more than a factor of about 2^62, or if 128 bits
    /// cannot cover both the smallest term and the largest possible sum.
    pub fn try_new(terms: &[f64]) -> Option<Self> {
        // Without the sign bit, floats sort like their bit patterns. Subtracting 1 wraps zeros to the top, which
        // excludes them from the minimum.
        let (mut min, mut max) = (u64::MAX, 0);
        for magnitude in terms.iter().map(|x| x.to_bits() << 1) {
            (min, max) = (min.min(magnitude.wrapping_sub(1)), max.max(magnitude));
        }
        let biased_exponent = |magnitude: u64| (magnitude >> (FRACTION_BITS + 1)) as u32;
        let (min, max) = (biased_exponent(min.wrapping_add(1)).max(1), biased_exponent(max).max(1));
        let carry_bits = usize::BITS - terms.len().leading_zeros();
        // The largest possible sum needs the exponent range, the significand, the carry bits and a sign bit.
        if max == NON_FINITE_EXPONENT
            || max - min > MAX_EXPONENT_RANGE
            || max - min + FRACTION_BITS + 1 + carry_bits >= i128::BITS
        {
            return None;
        }
        let mut prefix = Vec::with_capacity(terms.len() + 1);
        let mut sum = 0i128;
        prefix.push(sum);
        prefix.extend(terms.iter().map(|x| {
            let (bits, exponent) = (x.to_bits() as i64, biased_exponent(x.to_bits() << 1));
            let significand = bits & ((1 << FRACTION_BITS) - 1) | i64::from(exponent > 0) << FRACTION_BITS;
            // The scale is ±2^(exponent − min). The arithmetic shift gives −1 or 0, and setting the low bit makes that
            // ±1.
            let scale = ((bits >> 63) | 1) << exponent.saturating_sub(min);
            sum += i128::from(significand) * i128::from(scale);
            sum
        }));
        // 1075 is the exponent bias plus the 52 fraction bits.
        Some(Self { prefix, exponent: min as i32 - 1075 })
    }

    /// Returns the sum of a range of terms, correctly rounded (ties to even). A zero sum is +0. Panics if the range is
    /// out of bounds.
    #[inline]
    pub fn sum(&self, terms: Range<usize>) -> f64 {
        let sum = self.prefix[terms.end] - self.prefix[terms.start];
        TruncatedFloat::from_u128(sum < 0, sum.unsigned_abs(), self.exponent).round_to_f64()
    }

    /// Returns the sum of a range of terms divided by a nonzero `count`, correctly rounded.
    pub fn sum_divided_by(&self, terms: Range<usize>, count: u64) -> f64 {
        let sum = self.prefix[terms.end] - self.prefix[terms.start];
        TruncatedFloat::quotient(sum < 0, sum.unsigned_abs(), self.exponent, count).round_to_f64()
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::super::ExactAccumulator;
    use super::*;

    fn assert_matches_exact_sums(terms: &[f64]) {
        let prefix_sums = ExactPrefixSums::try_new(terms).unwrap();
        for first in 0..=terms.len() {
            let mut exact = ExactAccumulator::<2>::default();
            assert_eq!(prefix_sums.sum(first..first).to_bits(), 0);
            for last in first..terms.len() {
                exact.add(terms[last]);
                assert_eq!(prefix_sums.sum(first..last + 1).to_bits(), exact.value().to_bits(), "{terms:?} {first} {last}");
                assert_eq!(
                    prefix_sums.sum_divided_by(first..last + 1, 7).to_bits(),
                    exact.divided_by(7).to_bits(),
                    "{terms:?} {first} {last}"
                );
            }
        }
    }

    #[test]
    fn every_range_matches_the_exact_sum() {
        assert_matches_exact_sums(&[]);
        assert_matches_exact_sums(&[0.0, -0.0]);
        assert_matches_exact_sums(&[0.1, 0.2, -0.3, 0.0, 1e15, 1.0, -1e15, 119.99, -0.0, 0.01]);
        assert_matches_exact_sums(&[5e-324, -1e-310, f64::MIN_POSITIVE, 0.0, 3e-300]);
        assert_matches_exact_sums(&[f64::MAX, f64::MAX, -f64::MAX, 1e300, -f64::MAX, -f64::MAX]);
    }

    #[test]
    fn columns_beyond_the_dynamic_range_are_rejected() {
        let column = |exponent_range: u64, count: usize| {
            let large = f64::from_bits((2.0 - f64::EPSILON).to_bits() + (exponent_range << FRACTION_BITS));
            [vec![-large; count], vec![1.0 + f64::EPSILON]].concat()
        };
        assert_matches_exact_sums(&column(62, 30));
        assert!(ExactPrefixSums::try_new(&column(63, 30)).is_none());
        let long = column(62, 4094);
        assert_eq!(ExactPrefixSums::try_new(&long).unwrap().sum_divided_by(0..4094, 4094), long[0]);
        assert!(ExactPrefixSums::try_new(&column(62, 4095)).is_none());
        for special in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
            assert!(ExactPrefixSums::try_new(&[1.0, special]).is_none());
        }
    }
}
