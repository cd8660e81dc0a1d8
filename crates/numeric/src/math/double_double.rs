//! Double-double arithmetic: about 106 bits of precision from the unevaluated sum of two `f64` values.
//!
//! It is built on the error-free transformations of Knuth and Dekker. The error of each operation is at most about
//! 2^-104 times its larger operand. Callers must scale their arguments so that nothing overflows or underflows.

use std::ops::{Add, Div, Mul, Neg, Sub};

use super::{two_product, two_sum};

/// The number `hi + lo`, where |lo| is at most one ulp of `hi`.
#[derive(Debug, Clone, Copy)]
pub(super) struct DoubleDouble {
    pub hi: f64,
    pub lo: f64,
}

impl DoubleDouble {
    pub(super) const fn new(hi: f64, lo: f64) -> Self {
        Self { hi, lo }
    }

    /// Creates a value from the bit patterns of both parts.
    pub(super) const fn from_bits(hi: u64, lo: u64) -> Self {
        Self::new(f64::from_bits(hi), f64::from_bits(lo))
    }

    /// Returns the exact sum a + b.
    #[inline(always)]
    pub(super) fn sum(a: f64, b: f64) -> Self {
        let (hi, lo) = two_sum(a, b);
        Self { hi, lo }
    }

    /// Returns a + b exactly, provided that |a| >= |b| or a is 0 (Dekker's Fast2Sum).
    #[inline(always)]
    pub(super) fn fast_two_sum(a: f64, b: f64) -> Self {
        let hi = a + b;
        Self { hi, lo: b - (hi - a) }
    }

    /// Returns the exact product a · b.
    #[inline(always)]
    pub(super) fn product(a: f64, b: f64) -> Self {
        let (hi, lo) = two_product(a, b);
        Self { hi, lo }
    }

    /// Multiplies by a power of two, which is exact.
    #[inline(always)]
    pub(super) fn scale(self, power: f64) -> Self {
        Self { hi: self.hi * power, lo: self.lo * power }
    }

    /// Returns the square root, using one Newton step from the square root of the high part.
    #[inline(always)]
    pub(super) fn sqrt(self) -> Self {
        if self.hi == 0.0 {
            return Self::new(0.0, 0.0);
        }
        let root = self.hi.sqrt();
        let square = Self::product(root, root);
        Self::fast_two_sum(root, ((self.hi - square.hi - square.lo) + self.lo) / (2.0 * root))
    }

    /// Rounds to the nearest `f64`.
    #[inline(always)]
    pub(super) fn value(self) -> f64 {
        self.hi + self.lo
    }
}

impl Neg for DoubleDouble {
    type Output = Self;

    #[inline(always)]
    fn neg(self) -> Self {
        Self { hi: -self.hi, lo: -self.lo }
    }
}

impl Add for DoubleDouble {
    type Output = Self;

    #[inline(always)]
    fn add(self, other: Self) -> Self {
        let sum = Self::sum(self.hi, other.hi);
        Self::fast_two_sum(sum.hi, sum.lo + (self.lo + other.lo))
    }
}

impl Sub for DoubleDouble {
    type Output = Self;

    #[inline(always)]
    fn sub(self, other: Self) -> Self {
        self + -other
    }
}

impl Mul for DoubleDouble {
    type Output = Self;

    #[inline(always)]
    fn mul(self, other: Self) -> Self {
        let product = Self::product(self.hi, other.hi);
        Self::fast_two_sum(product.hi, product.lo + (self.hi * other.lo + self.lo * other.hi))
    }
}

impl Div for DoubleDouble {
    type Output = Self;

    #[inline(always)]
    fn div(self, other: Self) -> Self {
        let quotient = self.hi / other.hi;
        let product = Self::product(quotient, other.hi);
        let remainder = ((self.hi - product.hi) - product.lo + self.lo) - quotient * other.lo;
        Self::fast_two_sum(quotient, remainder / other.hi)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns 4/3 as a double-double.
    fn four_thirds() -> DoubleDouble {
        DoubleDouble::new(4.0, 0.0) / DoubleDouble::new(3.0, 0.0)
    }

    #[test]
    fn operations_are_accurate_to_100_bits() {
        let round_trip_error = four_thirds() * DoubleDouble::new(3.0, 0.0) - DoubleDouble::new(4.0, 0.0);
        assert!(round_trip_error.value().abs() < 1e-30, "{round_trip_error:?}");
        let sqrt_error = (four_thirds() * four_thirds()).sqrt() - four_thirds();
        assert!(sqrt_error.value().abs() < 1e-30, "{sqrt_error:?}");
        let sqrt_two = DoubleDouble::new(2.0, 0.0).sqrt();
        assert_eq!(sqrt_two.value().to_bits(), std::f64::consts::SQRT_2.to_bits());
        assert!((sqrt_two * sqrt_two - DoubleDouble::new(2.0, 0.0)).value().abs() < 1e-30);
        assert_eq!((DoubleDouble::sum(1.0, 1e-30) - DoubleDouble::new(1.0, 0.0)).value(), 1e-30);
    }

    #[test]
    fn sqrt_of_zero_is_zero() {
        assert_eq!(DoubleDouble::new(0.0, 0.0).sqrt().value(), 0.0);
    }
}
