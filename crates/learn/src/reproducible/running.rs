//! Exact prefix sums, which give the sum of any range of a column with one subtraction.

use std::ops::Range;

use super::number::Leading;

/// The number of fraction bits in an `f64`.
const FRACTION: u32 = 52;
/// The biased exponent of NaN and infinities.
const SPECIAL: u32 = 0x7ff;
/// The maximum difference between the exponents of two terms. Terms are aligned by multiplying with a power of two that
/// must fit in an `i64`.
const MOST_PLACES: u32 = 62;

/// The prefix sums of a column, stored as integers times a common power of two. The results are bit-for-bit identical
/// to those of [`ExactAccumulator`](super::ExactAccumulator).
#[derive(Debug, Clone)]
pub struct Running {
    /// Element `i` is the sum of the first `i` terms.
    before: Vec<i128>,
    exponent: i32,
}

impl Running {
    /// Computes the prefix sums of `terms`.
    ///
    /// Returns `None` if a term is not finite, if magnitudes differ by more than a factor of about 2^62, or if 128 bits
    /// cannot cover both the smallest term and the largest possible sum.
    pub fn of(terms: &[f64]) -> Option<Self> {
        // Without the sign bit, floats sort like their bit patterns. Subtracting 1 wraps zeros to the top, which
        // excludes them from the minimum.
        let (mut least, mut most) = (u64::MAX, 0);
        for magnitude in terms.iter().map(|x| x.to_bits() << 1) {
            (least, most) = (least.min(magnitude.wrapping_sub(1)), most.max(magnitude));
        }
        let biased = |magnitude: u64| (magnitude >> (FRACTION + 1)) as u32;
        let (least, most) = (biased(least.wrapping_add(1)).max(1), biased(most).max(1));
        let carries = usize::BITS - terms.len().leading_zeros();
        if most == SPECIAL || most - least > MOST_PLACES || most - least + FRACTION + 1 + carries >= i128::BITS {
            return None;
        }
        let mut before = Vec::with_capacity(terms.len() + 1);
        let mut sum = 0i128;
        before.push(sum);
        before.extend(terms.iter().map(|x| {
            let (bits, own) = (x.to_bits() as i64, biased(x.to_bits() << 1));
            let significand = bits & ((1 << FRACTION) - 1) | i64::from(own > 0) << FRACTION;
            let scale = ((bits >> 63) | 1) << own.saturating_sub(least);
            sum += i128::from(significand) * i128::from(scale);
            sum
        }));
        Some(Self { before, exponent: least as i32 - 1075 })
    }

    /// Returns the sum of a range of terms, correctly rounded (ties to even). A zero sum is +0. Panics if the range is
    /// out of bounds.
    #[inline]
    pub fn sum(&self, terms: Range<usize>) -> f64 {
        let sum = self.before[terms.end] - self.before[terms.start];
        Leading::of(sum < 0, sum.unsigned_abs(), self.exponent).nearest()
    }

    /// Returns the sum of a range of terms divided by a nonzero `count`, correctly rounded.
    pub fn over(&self, terms: Range<usize>, count: u64) -> f64 {
        let sum = self.before[terms.end] - self.before[terms.start];
        Leading::quotient(sum < 0, sum.unsigned_abs(), self.exponent, count).nearest()
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::super::Exact;
    use super::*;

    fn agrees(terms: &[f64]) {
        let running = Running::of(terms).unwrap();
        for first in 0..=terms.len() {
            let mut exact = Exact::<2>::default();
            assert_eq!(running.sum(first..first).to_bits(), 0);
            for last in first..terms.len() {
                exact.add(terms[last]);
                assert_eq!(running.sum(first..last + 1).to_bits(), exact.value().to_bits(), "{terms:?} {first} {last}");
                assert_eq!(running.over(first..last + 1, 7).to_bits(), exact.over(7).to_bits(), "{terms:?} {first} {last}");
            }
        }
    }

    #[test]
    fn every_stretch_has_the_bits_of_an_exact_sum() {
        agrees(&[]);
        agrees(&[0.0, -0.0]);
        agrees(&[0.1, 0.2, -0.3, 0.0, 1e15, 1.0, -1e15, 119.99, -0.0, 0.01]);
        agrees(&[5e-324, -1e-310, f64::MIN_POSITIVE, 0.0, 3e-300]);
        agrees(&[f64::MAX, f64::MAX, -f64::MAX, 1e300, -f64::MAX, -f64::MAX]);
    }

    #[test]
    fn the_widest_column_fits_and_a_wider_one_is_refused() {
        let column = |places: u64, count: usize| {
            let large = f64::from_bits((2.0 - f64::EPSILON).to_bits() + (places << FRACTION));
            [vec![-large; count], vec![1.0 + f64::EPSILON]].concat()
        };
        agrees(&column(62, 30));
        assert!(Running::of(&column(63, 30)).is_none());
        let long = column(62, 4094);
        assert_eq!(Running::of(&long).unwrap().over(0..4094, 4094), long[0]);
        assert!(Running::of(&column(62, 4095)).is_none());
        for special in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
            assert!(Running::of(&[1.0, special]).is_none());
        }
    }
}
