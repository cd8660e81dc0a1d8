//! Arbitrary-precision binary floating point with correct rounding to `f64`, used to evaluate exact sums. A significand
//! is stored as limbs: 64-bit digits, least significant first.

use super::limbs::LimbVec;

/// The exact number ± limbs · 2^exponent. It is normalized to have no leading zero limbs and no trailing zero bits.
/// Zero has no limbs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct BigFloat {
    negative: bool,
    limbs: LimbVec,
    exponent: i32,
}

/// A number truncated to its leading 64 bits, plus a sticky bit for correct rounding.
#[derive(Debug, Clone, Copy)]
pub(super) struct TruncatedFloat {
    negative: bool,
    /// The significand. Its top bit is set unless the number is zero.
    bits: u64,
    /// The exponent of the lowest bit of `bits`.
    exponent: i32,
    /// Whether any nonzero bits were truncated.
    sticky: bool,
}

impl BigFloat {
    /// ± limbs · 2^exponent.
    pub fn new(negative: bool, mut limbs: LimbVec, exponent: i32) -> Self {
        let Some(last) = limbs.iter().rposition(|l| *l != 0) else {
            return Self { negative: false, limbs: LimbVec::zeros(0), exponent: 0 };
        };
        // Shift out the trailing zero limbs and bits, and add them to the exponent.
        let zero_limbs = limbs.iter().take_while(|l| **l == 0).count();
        let zero_bits = limbs[zero_limbs].trailing_zeros();
        if zero_limbs > 0 || zero_bits > 0 {
            for i in zero_limbs..=last {
                let carried_bits = if zero_bits == 0 || i == last { 0 } else { limbs[i + 1] << (64 - zero_bits) };
                limbs[i - zero_limbs] = limbs[i] >> zero_bits | carried_bits;
            }
        }
        limbs.truncate(last - zero_limbs + 1);
        if limbs.last() == Some(&0) {
            limbs.truncate(last - zero_limbs);
        }
        Self { negative, limbs, exponent: exponent + 64 * zero_limbs as i32 + zero_bits as i32 }
    }

    /// Converts an unsigned integer.
    pub fn from_u64(n: u64) -> Self {
        Self::new(/* negative */ false, LimbVec::from_iter([n]), 0)
    }

    pub fn is_zero(&self) -> bool {
        self.limbs.is_empty()
    }

    pub fn is_negative(&self) -> bool {
        self.negative
    }

    /// Returns the significand, which is odd unless the number is zero.
    pub fn limbs(&self) -> &[u64] {
        &self.limbs
    }

    pub fn exponent(&self) -> i32 {
        self.exponent
    }

    /// Returns the exact product.
    pub fn times(&self, other: &Self) -> Self {
        let mut limbs = LimbVec::zeros(self.limbs.len() + other.limbs.len());
        for (i, a) in self.limbs.iter().enumerate() {
            let mut carry = 0;
            for (b, limb) in other.limbs.iter().zip(&mut limbs[i..]) {
                let sum = u128::from(*a) * u128::from(*b) + u128::from(*limb) + u128::from(carry);
                (*limb, carry) = (sum as u64, (sum >> 64) as u64);
            }
            limbs[i + other.limbs.len()] = carry;
        }
        Self::new(self.negative ^ other.negative, limbs, self.exponent + other.exponent)
    }

    /// Returns the exact difference.
    pub fn minus(&self, other: &Self) -> Self {
        if other.is_zero() {
            return self.clone();
        }
        if self.is_zero() {
            return Self { negative: !other.negative, ..other.clone() };
        }
        let exponent = self.exponent.min(other.exponent);
        let length = self.length_at(exponent).max(other.length_at(exponent)) + 1;
        let (mut left, mut right) = (self.limbs_at(exponent, length), other.limbs_at(exponent, length));
        if self.negative != other.negative {
            add(&mut left, &right);
            return Self::new(self.negative, left, exponent);
        }
        if left.iter().rev().ge(right.iter().rev()) {
            subtract(&mut left, &right);
            Self::new(self.negative, left, exponent)
        } else {
            subtract(&mut right, &left);
            Self::new(!self.negative, right, exponent)
        }
    }

    /// Returns an upper bound on the number of limbs needed to express the magnitude with a smaller exponent.
    fn length_at(&self, exponent: i32) -> usize {
        self.limbs.len() + (self.exponent - exponent) as usize / 64 + 1
    }

    /// Returns the magnitude rescaled to a smaller exponent, zero-extended to `length` limbs.
    fn limbs_at(&self, exponent: i32, length: usize) -> LimbVec {
        shifted_left(&self.limbs, (self.exponent - exponent) as u32, length)
    }

    /// Rounds to the nearest `f64` (ties to even), overflowing to infinity.
    pub fn round_to_f64(&self) -> f64 {
        self.truncated().round_to_f64()
    }

    /// Returns the leading 64 bits and a sticky bit.
    fn truncated(&self) -> TruncatedFloat {
        let Some(top) = self.limbs.last() else { return TruncatedFloat::ZERO };
        let zeros = top.leading_zeros();
        let next_limb = if self.limbs.len() > 1 { self.limbs[self.limbs.len() - 2] } else { 0 };
        let (bits, truncated_bits) = match zeros {
            0 => (*top, next_limb),
            _ => (top << zeros | next_limb >> (64 - zeros), next_limb << zeros),
        };
        // The lowest limb of a normalized number is nonzero, so any further limb sets the sticky bit.
        let sticky = truncated_bits != 0 || self.limbs.len() > 2;
        let exponent = self.exponent + 64 * (self.limbs.len() as i32 - 1) - zeros as i32;
        TruncatedFloat { negative: self.negative, bits, exponent, sticky }
    }

    /// Divides by a nonzero number, to at least 63 bits. This computes one digit of Algorithm D in Knuth, "The Art of
    /// Computer Programming", volume 2, section 4.3.1.
    pub fn divided_by(&self, divisor: &Self) -> TruncatedFloat {
        if self.is_zero() {
            return TruncatedFloat::ZERO;
        }
        let length = self.limbs.len().max(divisor.limbs.len());
        // Align the top bits, so that divisor · 2^62 <= dividend · 2^63 < divisor · 2^64.
        let (dividend_shift, divisor_shift) = (normalizing_shift(&self.limbs, length), normalizing_shift(&divisor.limbs, length));
        let mut remainder = shifted_left(&self.limbs, dividend_shift + 63, length + 1);
        let divisor_limbs = shifted_left(&divisor.limbs, divisor_shift, length);
        let mut digit = estimate_quotient_digit(&remainder, &divisor_limbs);
        let mut is_negative = subtract_multiple(&mut remainder, &divisor_limbs, digit);
        // The estimate may be too large. Add the divisor back until the remainder is no longer negative.
        while is_negative {
            digit -= 1;
            is_negative = !add(&mut remainder, &divisor_limbs);
        }
        let zeros = digit.leading_zeros();
        let exponent = self.exponent - divisor.exponent + divisor_shift as i32 - dividend_shift as i32 - 63 - zeros as i32;
        let sticky = remainder.iter().any(|l| *l != 0);
        TruncatedFloat { negative: self.negative ^ divisor.negative, bits: digit << zeros, exponent, sticky }
    }
}

/// Returns the left shift that moves the top bit of `limbs` to the top of a number of `length` limbs.
fn normalizing_shift(limbs: &[u64], length: usize) -> u32 {
    64 * (length - limbs.len()) as u32 + limbs.last().map_or(0, |top| top.leading_zeros())
}

/// Returns `limbs` times 2^shift in `length` limbs, which must be enough to hold it.
fn shifted_left(limbs: &[u64], shift: u32, length: usize) -> LimbVec {
    let (limb_shift, bit_shift) = (shift as usize / 64, shift % 64);
    let mut shifted = LimbVec::zeros(length);
    let mut carry = 0;
    for (destination, limb) in shifted[limb_shift..].iter_mut().zip(limbs) {
        *destination = limb << bit_shift | carry;
        carry = if bit_shift == 0 { 0 } else { limb >> (64 - bit_shift) };
    }
    if carry != 0 {
        shifted[limb_shift + limbs.len()] = carry;
    }
    shifted
}

/// Estimates a quotient digit from the top limbs. The estimate is at most 2 too large.
fn estimate_quotient_digit(remainder: &[u64], divisor: &[u64]) -> u64 {
    let top = divisor[divisor.len() - 1];
    let [low, high] = [remainder[remainder.len() - 2], remainder[remainder.len() - 1]];
    if high >= top {
        return u64::MAX;
    }
    ((u128::from(high) << 64 | u128::from(low)) / u128::from(top)) as u64
}

/// Subtracts `digit * divisor` from `remainder`, which is one limb longer than `divisor`. Returns `true` if the result
/// wrapped below zero.
fn subtract_multiple(remainder: &mut [u64], divisor: &[u64], digit: u64) -> bool {
    let mut carry = 0;
    let mut borrow = false;
    for (i, limb) in remainder.iter_mut().enumerate() {
        let product = u128::from(divisor.get(i).copied().unwrap_or(0)) * u128::from(digit) + u128::from(carry);
        carry = (product >> 64) as u64;
        (*limb, borrow) = limb.borrowing_sub(product as u64, borrow);
    }
    borrow
}

/// Adds `term` in place, and returns the carry.
fn add(limbs: &mut [u64], term: &[u64]) -> bool {
    let mut carry = false;
    for (i, limb) in limbs.iter_mut().enumerate() {
        (*limb, carry) = limb.carrying_add(term.get(i).copied().unwrap_or(0), carry);
    }
    carry
}

/// Subtracts `term` in place. It must not exceed `limbs`.
fn subtract(limbs: &mut [u64], term: &[u64]) {
    let mut borrow = false;
    for (limb, term) in limbs.iter_mut().zip(term) {
        (*limb, borrow) = limb.borrowing_sub(*term, borrow);
    }
}

impl TruncatedFloat {
    const ZERO: Self = Self { negative: false, bits: 0, exponent: 0, sticky: false };

    /// ± magnitude · 2^exponent.
    #[inline]
    pub fn from_u128(negative: bool, magnitude: u128, exponent: i32) -> Self {
        if magnitude == 0 {
            return Self::ZERO;
        }
        let zeros = magnitude.leading_zeros();
        let normalized = magnitude << zeros;
        Self { negative, bits: (normalized >> 64) as u64, exponent: exponent + 64 - zeros as i32, sticky: normalized as u64 != 0 }
    }

    /// Returns ± magnitude · 2^exponent / count, to at least 63 bits. `count` must not be zero.
    pub fn quotient(negative: bool, magnitude: u128, exponent: i32, count: u64) -> Self {
        if magnitude == 0 {
            return Self::ZERO;
        }
        let (zeros, divisor_shift) = (magnitude.leading_zeros(), count.leading_zeros());
        let (normalized, divisor) = (magnitude << zeros, u128::from(count << divisor_shift));
        // The dividend is in [2^126, 2^127) and the divisor in [2^63, 2^64), so the quotient has 63 or 64 bits.
        let (digit, remainder) = ((normalized >> 1) / divisor, (normalized >> 1) % divisor);
        let (digit, sticky) = (digit as u64, remainder != 0 || normalized & 1 == 1);
        let quotient_shift = digit.leading_zeros();
        let exponent = exponent + 1 - zeros as i32 + divisor_shift as i32 - quotient_shift as i32;
        Self { negative, bits: digit << quotient_shift, exponent, sticky }
    }

    /// Rounds to the nearest `f64` (ties to even), overflowing to infinity.
    #[inline]
    pub fn round_to_f64(self) -> f64 {
        let sign = u64::from(self.negative) << 63;
        let top_exponent = self.exponent + 63;
        // A magnitude below half of the smallest subnormal rounds to zero.
        if self.bits == 0 || top_exponent < -1075 {
            return f64::from_bits(sign);
        }
        if top_exponent > 1023 {
            return f64::from_bits(sign | f64::INFINITY.to_bits());
        }
        let is_normal = top_exponent >= -1022;
        // An `f64` keeps 53 of the 64 bits, and fewer if it is subnormal.
        let dropped_bits = if is_normal { 11 } else { 11 + (-1022 - top_exponent) as u32 };
        let significand = self.round_bits(dropped_bits);
        // A significand of 2^53 carries into the exponent, as it should.
        let exponent_bits = if is_normal { ((top_exponent + 1022) as u64) << 52 } else { 0 };
        f64::from_bits(sign | (exponent_bits + significand))
    }

    /// Drops the lowest `dropped_bits` bits (1 to 64), rounding to nearest with ties to even.
    #[inline]
    fn round_bits(self, dropped_bits: u32) -> u64 {
        let bits = u128::from(self.bits);
        let (truncated, remainder) = ((bits >> dropped_bits) as u64, bits & ((1 << dropped_bits) - 1));
        let half = 1u128 << (dropped_bits - 1);
        let round_up = (remainder > half) | (remainder == half) & (self.sticky | (truncated & 1 == 1));
        truncated + u64::from(round_up)
    }

    /// Rounds the number to 53 bits and returns its square root, or NaN if it is negative.
    pub fn sqrt(self) -> f64 {
        if self.bits == 0 {
            return 0.0;
        }
        if self.negative {
            return f64::NAN;
        }
        let (significand, exponent) = (self.round_bits(11) as f64, self.exponent + 11);
        // Make the exponent even, so that it can be halved exactly.
        let parity = exponent.rem_euclid(2);
        let root = (significand * f64::from(1 + parity)).sqrt();
        let half_exponent = (exponent - parity) / 2;
        // Scale in two steps, of which only the second can round.
        root * power_of_two(half_exponent / 2) * power_of_two(half_exponent - half_exponent / 2)
    }
}

/// Returns 2^exponent, which must be a normal `f64`.
fn power_of_two(exponent: i32) -> f64 {
    f64::from_bits(((exponent + 1023) as u64) << 52)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn big_float(x: i128, exponent: i32) -> BigFloat {
        let magnitude = x.unsigned_abs();
        BigFloat::new(x < 0, LimbVec::from_iter([magnitude as u64, (magnitude >> 64) as u64]), exponent)
    }

    #[test]
    fn integers_round_to_the_nearest_with_ties_to_even() {
        let cases = [
            (0, 0, 0.0),
            (1, 0, 1.0),
            (-3, -1, -1.5),
            ((1 << 53) + 1, 0, 9_007_199_254_740_992.0),
            ((1 << 53) + 3, 0, 9_007_199_254_740_996.0),
            ((1 << 54) + 3, 0, 18_014_398_509_481_988.0),
            ((1 << 117) + (1 << 64) + 1, -64, 9_007_199_254_740_994.0),
            (1, -1074, f64::from_bits(1)),
            (1, -1075, 0.0),
            (3, -1076, f64::from_bits(1)),
            (3, -1075, f64::from_bits(2)),
            (-1, -1076, -0.0),
            (1, 1024, f64::INFINITY),
            ((1 << 54) - 1, 970, f64::INFINITY),
            ((1 << 53) - 1, 971, f64::MAX),
            ((1 << 53) - 1, -1075, f64::MIN_POSITIVE),
        ];
        for (x, exponent, expected) in cases {
            assert_eq!(big_float(x, exponent).round_to_f64().to_bits(), f64::to_bits(expected), "{x} · 2^{exponent}");
        }
    }

    #[test]
    fn division_and_sqrt_match_f64() {
        let values = [1.0, 3.0, 7.5, 0.1, -0.3, 1e300, 1e-300, 5e-324, f64::MAX, 123_456_789.0, -1e-5, 2.5e17];
        for a in values {
            for b in values {
                let exact = |x: f64| {
                    let mut sum = crate::reproducible::ExactAccumulator::<2>::default();
                    sum.add(x);
                    sum.to_big_float()
                };
                assert_eq!(exact(a).divided_by(&exact(b)).round_to_f64().to_bits(), (a / b).to_bits(), "{a} / {b}");
                let root = big_float(1, 0).times(&exact(a)).divided_by(&big_float(1, 0)).sqrt();
                assert!(a < 0.0 && root.is_nan() || root.to_bits() == a.sqrt().to_bits(), "root of {a}: {root}");
            }
        }
    }

    #[test]
    fn long_division_covers_every_branch_of_the_digit_estimate() {
        // (2^128 − 1) / (2^64 − 1) = 2^64 + 1.
        let long = BigFloat::new(/* negative */ false, LimbVec::from_iter([u64::MAX, u64::MAX]), 0);
        let short = BigFloat::new(/* negative */ false, LimbVec::from_iter([u64::MAX]), 0);
        assert_eq!(long.divided_by(&short).round_to_f64(), 18_446_744_073_709_551_616.0);
        assert!(!long.divided_by(&short).sticky || long.divided_by(&short).bits == 1 << 63);
        // A divisor with a small second limb: the first estimate is too large.
        let divisor = BigFloat::new(/* negative */ false, LimbVec::from_iter([u64::MAX, 0, 1 << 63]), 0);
        let digit = BigFloat::new(/* negative */ false, LimbVec::from_iter([u64::MAX - 4]), 0);
        let product = divisor.times(&digit);
        let quotient = product.divided_by(&divisor);
        assert_eq!((quotient.bits, quotient.exponent, quotient.sticky), (u64::MAX - 4, 0, false));
        let inexact_quotient = product.minus(&BigFloat::from_u64(1)).divided_by(&divisor);
        assert!(inexact_quotient.sticky && inexact_quotient.round_to_f64() == 18_446_744_073_709_551_616.0);
        assert_eq!(product.minus(&product), BigFloat::from_u64(0));
    }
}
