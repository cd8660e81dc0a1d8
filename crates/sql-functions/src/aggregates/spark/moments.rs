//! Skewness and kurtosis from exact sums of powers, which can be merged and retracted in any order.
//!
//! Values are buffered. Those with one exponent are then summed in machine words, and only their totals as big integers.

use num_bigint::{BigInt, Sign};

/// The most values that are buffered. The sums of as many 107-bit products fit in 128 bits.
const MAX_PENDING_VALUES: usize = 512;
const MANTISSA_BITS: u32 = 53;

#[derive(Debug, Clone, Default)]
pub(super) struct PowerSums {
    pub(super) count: i64,
    pub(super) non_finite_count: i64,
    /// The values are counted in units of 2 to this power, so that all are integers. It is never positive.
    pub(super) exponent: i64,
    /// The sums of the first to fourth powers.
    pub(super) sums: [BigInt; 4],
    /// The values that are not yet part of the other fields.
    pub(super) pending: Vec<f64>,
}

fn read_biased_exponent(x: f64) -> i64 {
    (x.to_bits() >> 52) as i64 & 0x7ff
}

/// Returns the sums of the powers of the signed mantissas of finite values.
fn sum_mantissa_powers(values: &[f64]) -> [BigInt; 4] {
    // The square of a mantissa has two digits of 53 bits, the cube two products, and the fourth power three.
    let mut sums = [0_i128; 7];
    for &x in values {
        let magnitude = (x.to_bits() as i64 & ((1 << 52) - 1)) | (i64::from(read_biased_exponent(x) > 0) << 52);
        let mantissa = i128::from(if x < 0.0 { -magnitude } else { magnitude });
        let square = mantissa * mantissa;
        let high = i128::from((square >> MANTISSA_BITS) as i64);
        let low = i128::from(square as i64 & ((1 << MANTISSA_BITS) - 1));
        let terms = [mantissa, square, high * mantissa, low * mantissa, high * high, 2 * high * low, low * low];
        sums.iter_mut().zip(terms).for_each(|(sum, term)| *sum += term);
    }
    let join = |digits: &[i128]| digits[1..].iter().fold(BigInt::from(digits[0]), |sum, digit| (sum << MANTISSA_BITS) + *digit);
    [&sums[..1], &sums[1..2], &sums[2..4], &sums[4..]].map(join)
}

impl PowerSums {
    /// Adds a value, or retracts it if the weight is negative.
    pub(super) fn add(&mut self, x: f64, weight: i64) {
        if weight != 1 {
            return self.add_with_one_exponent(&[x], weight);
        }
        self.pending.push(x);
        if self.pending.len() == MAX_PENDING_VALUES {
            self.add_pending();
        }
    }

    fn add_pending(&mut self) {
        let mut values = std::mem::take(&mut self.pending);
        values.sort_unstable_by_key(|x| read_biased_exponent(*x));
        for run in values.chunk_by(|left, right| read_biased_exponent(*left) == read_biased_exponent(*right)) {
            self.add_with_one_exponent(run, 1);
        }
    }

    fn add_with_one_exponent(&mut self, values: &[f64], weight: i64) {
        let count = values.len() as i64 * weight;
        self.count += count;
        if !values[0].is_finite() {
            self.non_finite_count += count;
        } else if values.iter().any(|x| *x != 0.0) {
            let exponent = read_biased_exponent(values[0]).max(1) - 1075;
            self.lower_exponent(exponent);
            for ((sum, powers), degree) in self.sums.iter_mut().zip(sum_mantissa_powers(values)).zip(1_i64..) {
                *sum += (powers * weight) << ((exponent - self.exponent) * degree);
            }
        }
    }

    /// Returns whether any value has left the buffer. Sums that are merged have only added values.
    pub(super) fn has_sums(&self) -> bool {
        self.count != 0
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.sums.iter().map(|sum| sum.bits() as usize / 8).sum::<usize>() + self.pending.capacity() * size_of::<f64>()
    }

    /// Adds the sums of `other`, which must have no pending values.
    pub(super) fn merge(&mut self, mut other: Self) {
        self.lower_exponent(other.exponent);
        other.lower_exponent(self.exponent);
        self.count += other.count;
        self.non_finite_count += other.non_finite_count;
        self.sums.iter_mut().zip(other.sums).for_each(|(sum, other)| *sum += other);
    }

    fn lower_exponent(&mut self, exponent: i64) {
        if exponent < self.exponent {
            for (sum, degree) in self.sums.iter_mut().zip(1_i64..) {
                *sum <<= (self.exponent - exponent) * degree;
            }
            self.exponent = exponent;
        }
    }

    /// Returns the excess kurtosis or the skewness. Both are undefined if all values are equal.
    pub(super) fn evaluate(&mut self, kurtosis: bool) -> Option<f64> {
        self.add_pending();
        if self.non_finite_count > 0 {
            return Some(f64::NAN);
        }
        // These are the central moments, each multiplied by the count to the power of its degree.
        let ([s1, s2, s3, s4], n) = (&self.sums, self.count);
        let second = s2 * n - s1 * s1;
        if kurtosis {
            let fourth = s4 * n * n * n - s1 * s3 * n * n * 4_i64 + s1 * s1 * s2 * n * 6_i64 - s1.pow(4) * 3_i64;
            return divide(&(fourth - second.pow(2) * 3_i64), &second.pow(2));
        }
        let third = s3 * n * n - s1 * s2 * n * 3_i64 + s1.pow(3) * 2_i64;
        let magnitude = divide(&third.pow(2), &second.pow(3))?.sqrt();
        Some(if third.sign() == Sign::Minus { -magnitude } else { magnitude })
    }
}

/// Returns a quotient below 2^100, or `None` for a division by zero. Scaling both operands by 2 does not change any bit.
fn divide(numerator: &BigInt, denominator: &BigInt) -> Option<f64> {
    let shift = (100 + denominator.bits()).saturating_sub(numerator.bits()).min(1022);
    let quotient = i128::try_from((numerator << shift).checked_div(denominator)?).ok()?;
    Some(quotient as f64 * f64::from_bits((1023 - shift) << 52))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffered_values_give_the_sums_of_their_exact_powers() {
        // The largest mantissas make the largest sums of words.
        let large = (1_i64 << MANTISSA_BITS) - 1;
        for count in [1, MAX_PENDING_VALUES - 1, MAX_PENDING_VALUES, 3 * MAX_PENDING_VALUES + 1] {
            for divisor_step in [0, 1_000_003] {
                let make_value = |row: i64| large / (1 + row % 7 * divisor_step) * [1, -1, -1, -1][row as usize % 4];
                let values: Vec<i64> = (0..count as i64).map(make_value).chain([0]).collect();
                let mut moments = PowerSums::default();
                values.iter().for_each(|value| moments.add(*value as f64, 1));
                moments.add_pending();

                assert_eq!(moments.count, values.len() as i64);
                for (sum, degree) in moments.sums.iter().zip(1_u32..) {
                    let expected: BigInt = values.iter().map(|value| BigInt::from(*value).pow(degree)).sum();
                    assert_eq!(*sum, expected << (-moments.exponent * i64::from(degree)), "{count} {degree}");
                }
            }
        }
    }
}
