//! Range reduction for the trigonometric functions: x = quadrant · π/2 + remainder, with |remainder| <= π/4.
//!
//! The remainder is a double-double with a relative error of about 2^-60, however close x is to a multiple of π/2 (no
//! `f64` is closer than 2^-61).
//!
//! Below 2^20, the reduction subtracts π/2 in 33-bit pieces (Cody and Waite, 1980, with fdlibm's constants). Above
//! that, it uses an integer product with the relevant bits of 2/π (Payne and Hanek, 1983).

use super::double_double::DoubleDouble;
use super::{MANTISSA, ROUND, exp2_int};

/// π/2 as a double-double.
pub(super) const HALF_PI: DoubleDouble = DoubleDouble::from_bits(0x3ff9_21fb_5444_2d18, 0x3c91_a626_3314_5c07);
/// π/2 in 33-bit pieces, so that their products with an integer below 2^20 are exact. `HALF_PI_TAIL` is the remainder.
const HALF_PI_PIECES: [f64; 3] =
    [f64::from_bits(0x3ff9_21fb_5440_0000), f64::from_bits(0x3dd0_b461_1a60_0000), f64::from_bits(0x3ba3_198a_2e00_0000)];
const HALF_PI_TAIL: f64 = f64::from_bits(0x397b_839a_2520_49c1);
/// 2^20, the magnitude at which the reduction changes methods.
const TWO20: f64 = 1_048_576.0;
/// 64 zero bits, then the binary digits of 2/π after the point.
const TWO_OVER_PI: [u64; 20] = [
    0x0000_0000_0000_0000,
    0xa2f9_836e_4e44_1529,
    0xfc27_57d1_f534_ddc0,
    0xdb62_9599_3c43_9041,
    0xfe51_63ab_debb_c561,
    0xb724_6e3a_424d_d2e0,
    0x0649_2eea_09d1_921c,
    0xfe1d_eb1c_b129_a73e,
    0xe882_35f5_2ebb_4484,
    0xe99c_7026_b45f_7e41,
    0x3991_d639_8353_39f4,
    0x9c84_5f8b_bdf9_283b,
    0x1ff8_97ff_de05_980f,
    0xef2f_118b_5a0a_6d1f,
    0x6d36_7ecf_27cb_09b7,
    0x4f46_3f66_9e5f_ea2d,
    0x7527_bac7_ebe5_f17b,
    0x3d07_39f7_8a52_92ea,
    0x6bfb_5fb1_1f8d_5d08,
    0x5603_3046_fc7b_6bab,
];

/// Returns the quadrant (modulo 4) and the remainder of a finite `x`.
#[inline(always)]
pub(super) fn reduce(x: f64) -> (u64, DoubleDouble) {
    if x.abs() <= std::f64::consts::FRAC_PI_4 {
        (0, DoubleDouble::new(x, 0.0))
    } else if x.abs() < TWO20 {
        reduce_cody_waite(x)
    } else {
        reduce_payne_hanek(x)
    }
}

/// Reduces `x` for |x| < 2^20 by subtracting the nearest multiple of π/2 piece by piece.
#[inline(always)]
fn reduce_cody_waite(x: f64) -> (u64, DoubleDouble) {
    let n = (x * std::f64::consts::FRAC_2_PI + ROUND) - ROUND;
    // The first subtraction is exact, because its operands are within a factor of two. The others retain their rounding
    // errors.
    let first_difference = DoubleDouble::sum(x - n * HALF_PI_PIECES[0], -(n * HALF_PI_PIECES[1]));
    let second_difference = DoubleDouble::sum(first_difference.hi, -(n * HALF_PI_PIECES[2]));
    let remainder = DoubleDouble::sum(second_difference.hi, (first_difference.lo + second_difference.lo) - n * HALF_PI_TAIL);
    ((n as i64 as u64) & 3, remainder)
}

/// Reduces x = m · 2^e for |x| >= 2^20.
///
/// Only 192 bits of 2/π are needed. Higher bits contribute multiples of 4 quadrants, and lower bits are below the
/// precision of the remainder.
#[cold]
fn reduce_payne_hanek(x: f64) -> (u64, DoubleDouble) {
    let bits = x.to_bits();
    // Decode |x| = m · 2^e with an integer m. 1075 is the exponent bias plus the 52 mantissa bits.
    let e = ((bits >> 52) & 0x7ff) as i32 - 1075;
    let m = u128::from((bits & MANTISSA) | (MANTISSA + 1));
    // The first relevant bit of 2/π has weight 2^(1 − e). Here e >= −32.
    let first_bit = (e + 62) as usize;
    // Extracts the i-th 64-bit word of 2/π, counted from `first_bit`.
    let word = |i: usize| {
        let pair = (u128::from(TWO_OVER_PI[first_bit / 64 + i]) << 64) | u128::from(TWO_OVER_PI[first_bit / 64 + i + 1]);
        ((pair << (first_bit % 64)) >> 64) as u64
    };
    let low = m * u128::from(word(2));
    let middle = m * u128::from(word(1)) + (low >> 64);
    let high = m * u128::from(word(0)) + (middle >> 64);
    // The top two bits are the quadrant, and the rest is the fraction.
    let (high, middle, low) = (high as u64, middle as u64, low as u64);
    let quadrant = high >> 62;
    let top = ((u128::from(high) << 64) | u128::from(middle)) << 2 | u128::from(low >> 62);
    let fraction = signed_fraction(top, low << 2);
    // A negative fraction means that x is nearer to the next quadrant.
    let (quadrant, remainder) = (quadrant.wrapping_add(u64::from(fraction.hi < 0.0)), fraction * HALF_PI);
    if x < 0.0 { (quadrant.wrapping_neg() & 3, -remainder) } else { (quadrant & 3, remainder) }
}

/// Converts a 192-bit fraction to a number in [−1/2, 1/2), subtracting 1 if it is at least 1/2.
fn signed_fraction(top: u128, low: u64) -> DoubleDouble {
    let negative = top >> 127 == 1;
    // Two's complement over all 192 bits.
    let (top, low) = match negative {
        true => ((!top).wrapping_add(u128::from(low == 0)), low.wrapping_neg()),
        false => (top, low),
    };
    let zeros = top.leading_zeros();
    // `top` is never zero, because no `f64` is that close to a multiple of π/2.
    let shifted = if zeros == 0 { top } else { (top << zeros) | ((u128::from(low) << 64) >> (128 - zeros)) };
    let scale = exp2_int(-f64::from(zeros));
    // Take the leading 53 bits and the next 53 bits, each of which converts to `f64` exactly.
    let hi = (shifted >> 75) as f64 * exp2_int(-53.0) * scale;
    let lo = ((shifted >> 22) & ((1 << 53) - 1)) as f64 * exp2_int(-106.0) * scale;
    let fraction = DoubleDouble::fast_two_sum(hi, lo);
    if negative { -fraction } else { fraction }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cody_waite_and_payne_hanek_agree() {
        // Reduce arguments just below and above 2^20 with both methods.
        for i in 0..2_000 {
            let x = TWO20 + f64::from(i) * 0.618_033_988_75 - 1_000.0;
            let (quadrant, remainder) = reduce_cody_waite(x);
            let (other_quadrant, other_remainder) = reduce_payne_hanek(x);
            assert_eq!(quadrant, other_quadrant, "{x}");
            assert!((remainder - other_remainder).value().abs() < 1e-30, "{x}: {remainder:?} {other_remainder:?}");
        }
    }

    #[test]
    fn worst_case_argument_has_accurate_remainder() {
        // 6381956970095103 · 2^797 is the `f64` closest to a multiple of π/2 (Muller, Elementary Functions, 2006).
        let x = 6_381_956_970_095_103.0 * exp2_int(797.0);
        let (quadrant, remainder) = reduce(x);
        assert_eq!(quadrant, 1);
        assert!((remainder.hi - 4.687_165_924_254_628e-19).abs() < 1e-33, "{remainder:?}");
        let (quadrant, remainder) = reduce(-x);
        assert_eq!(quadrant, 3);
        assert!(remainder.hi < 0.0);
    }
}
