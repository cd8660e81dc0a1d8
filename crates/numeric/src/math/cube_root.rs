//! Cube root.
//!
//! An initial estimate from the exponent bits (Kahan's, as in fdlibm) is refined by two Halley steps and one Newton
//! step in double-double arithmetic. The error is below 0.51 ulp, so perfect cubes give exact results.

use super::double_double::DoubleDouble;
use super::{MANTISSA, ONE_BITS, TWO54, exp2_int};

/// Adding this to a third of a number's bit pattern estimates its cube root to five bits.
const INITIAL_ESTIMATE_BITS: u64 = 0x2a9f_7893_0000_0000;

/// Returns the cube root. `x` may be negative.
pub fn cbrt(x: f64) -> f64 {
    let a = x.abs();
    if a == 0.0 || !x.is_finite() {
        return x;
    }
    let is_subnormal = a < f64::MIN_POSITIVE;
    let bits = if is_subnormal { a * TWO54 } else { a }.to_bits();
    let exponent = (bits >> 52) as i32 - 1023;
    // a = m · 2^(3 root_exponent) with m in [1, 8).
    let root_exponent = exponent.div_euclid(3);
    let m = f64::from_bits((bits & MANTISSA) | ONE_BITS) * exp2_int(f64::from(exponent.rem_euclid(3)));
    // A subnormal argument was scaled by 2^54, so its root is too large by 2^18.
    let scale = exp2_int(f64::from(root_exponent - if is_subnormal { 18 } else { 0 }));
    (cbrt_reduced(m) * scale).copysign(x)
}

/// Returns the cube root of a number in [1, 8).
#[inline(always)]
fn cbrt_reduced(m: f64) -> f64 {
    let mut t = f64::from_bits(m.to_bits() / 3 + INITIAL_ESTIMATE_BITS);
    for _ in 0..2 {
        let cube = t * t * t;
        t = t * (cube + 2.0 * m) / (2.0 * cube + m);
    }
    let cube = DoubleDouble::product(t, t) * DoubleDouble::new(t, 0.0);
    t + ((m - cube.hi) - cube.lo) / (3.0 * t * t)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_values() {
        assert_eq!(cbrt(0.0).to_bits(), 0.0_f64.to_bits());
        assert_eq!(cbrt(-0.0).to_bits(), (-0.0_f64).to_bits());
        assert_eq!((cbrt(f64::INFINITY), cbrt(f64::NEG_INFINITY)), (f64::INFINITY, f64::NEG_INFINITY));
        assert!(cbrt(f64::NAN).is_nan());
    }

    #[test]
    fn perfect_cubes_are_exact() {
        for i in -2_000..=2_000 {
            let x = f64::from(i);
            assert_eq!(cbrt(x * x * x), x);
            assert_eq!(cbrt(x * x * x * exp2_int(-900.0)), x * exp2_int(-300.0));
        }
        assert_eq!(cbrt(5e-324), exp2_int(-358.0));
    }
}
