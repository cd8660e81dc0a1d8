//! Skewness and kurtosis from exact sums of powers, which can be merged and retracted in any order.

use num_bigint::{BigInt, Sign};

#[derive(Debug, Clone, Default)]
pub(super) struct PowerSums {
    pub(super) count: i64,
    pub(super) non_finite_count: i64,
    /// The values are counted in units of 2 to this power, so that all are integers. It is never positive.
    pub(super) exponent: i64,
    /// The sums of the first to fourth powers.
    pub(super) sums: [BigInt; 4],
}

impl PowerSums {
    /// Adds a value, or retracts it if the weight is negative.
    pub(super) fn add(&mut self, x: f64, weight: i64) {
        self.count += weight;
        if !x.is_finite() {
            self.non_finite_count += weight;
        } else if x != 0.0 {
            let (biased, fraction) = ((x.to_bits() >> 52) as i64 & 0x7ff, x.to_bits() as i64 & ((1 << 52) - 1));
            let mantissa = if biased == 0 { fraction } else { fraction | (1 << 52) };
            let exponent = biased.max(1) - 1075 + i64::from(mantissa.trailing_zeros());
            let odd = mantissa >> mantissa.trailing_zeros();
            self.lower_exponent(exponent);
            let value = BigInt::from(if x < 0.0 { -odd } else { odd }) << (exponent - self.exponent);
            let mut power = BigInt::from(weight);
            for sum in &mut self.sums {
                power *= &value;
                *sum += &power;
            }
        }
    }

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
    pub(super) fn evaluate(&self, kurtosis: bool) -> Option<f64> {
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
