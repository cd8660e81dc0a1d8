//! Logarithms to bases other than e, and the inverse hyperbolic functions.
//!
//! All are built on the double-double natural logarithm that `pow` uses. The error is below 0.6 ulp, so integer results
//! are exact.

use super::double_double::DoubleDouble;
use super::{ln, ln_double, ln_parts};

/// ln 2.
const LN2: DoubleDouble = DoubleDouble::from_bits(0x3fe6_2e42_fefa_39ef, 0x3c7a_bc9e_3b39_803f);
/// 1 / ln 2.
const INV_LN2: DoubleDouble = DoubleDouble::from_bits(0x3ff7_1547_652b_82fe, 0x3c77_77d0_ffda_0d24);
/// 1 / ln 10.
const INV_LN10: DoubleDouble = DoubleDouble::from_bits(0x3fdb_cb7b_1526_e50e, 0x3c69_5355_baaa_fad3);
/// 2^-28. For smaller arguments, the second series term of asinh and atanh is below half an ulp.
const TINY: f64 = 3.725_290_298_461_914e-9;
/// 2^28. For larger arguments, asinh and acosh are computed as ln(2x).
const LARGE: f64 = 268_435_456.0;

/// Returns whether `x` has a finite logarithm.
#[inline(always)]
fn is_positive_finite(x: f64) -> bool {
    x > 0.0 && x < f64::INFINITY
}

/// Returns ln x as a double-double, for a positive finite x.
#[inline(always)]
fn ln_extended(x: f64) -> DoubleDouble {
    let (hi, lo) = ln_double(x);
    DoubleDouble::new(hi, lo)
}

/// Returns ln v for a positive double-double, with a first-order correction for its low part.
#[inline(always)]
fn ln_of_double_double(v: DoubleDouble) -> DoubleDouble {
    let (hi, lo) = ln_double(v.hi);
    DoubleDouble::sum(hi, lo + v.lo / v.hi)
}

/// Returns the base-2 logarithm: −inf at 0, and NaN for negative arguments.
#[inline]
pub fn log2(x: f64) -> f64 {
    if !is_positive_finite(x) {
        return ln(x);
    }
    let (k, hi, lo) = ln_parts(x);
    (DoubleDouble::new(k, 0.0) + DoubleDouble::new(hi, lo) * INV_LN2).value()
}

/// Returns the base-10 logarithm: −inf at 0, and NaN for negative arguments.
pub fn log10(x: f64) -> f64 {
    if is_positive_finite(x) { (ln_extended(x) * INV_LN10).value() } else { ln(x) }
}

/// Returns the logarithm of `x` to any base, ln x / ln base.
pub fn log(base: f64, x: f64) -> f64 {
    match is_positive_finite(x) && is_positive_finite(base) && base != 1.0 {
        true => (ln_extended(x) / ln_extended(base)).value(),
        false => ln(x) / ln(base),
    }
}

/// Returns the inverse hyperbolic sine.
pub fn asinh(x: f64) -> f64 {
    let a = x.abs();
    if a < TINY || !x.is_finite() {
        return x;
    }
    let value =
        if a >= LARGE { ln_extended(a) + LN2 } else { ln_of_double_double(DoubleDouble::new(a, 0.0) + sqrt_square_plus(a, 1.0)) };
    value.value().copysign(x)
}

/// Returns the inverse hyperbolic cosine, or NaN if x < 1.
pub fn acosh(x: f64) -> f64 {
    if x == f64::INFINITY {
        x
    } else if x >= LARGE {
        (ln_extended(x) + LN2).value()
    } else if x > 1.0 {
        let product = DoubleDouble::sum(x, -1.0) * DoubleDouble::sum(x, 1.0);
        ln_of_double_double(DoubleDouble::new(x, 0.0) + product.sqrt()).value()
    } else if x == 1.0 {
        0.0
    } else {
        f64::NAN
    }
}

/// Returns the inverse hyperbolic tangent. It is infinite at ±1, and NaN if |x| > 1.
pub fn atanh(x: f64) -> f64 {
    let a = x.abs();
    if a < TINY {
        x
    } else if a < 1.0 {
        ln_of_double_double(DoubleDouble::sum(1.0, a) / DoubleDouble::sum(1.0, -a)).scale(0.5).value().copysign(x)
    } else if a == 1.0 {
        f64::INFINITY.copysign(x)
    } else {
        f64::NAN
    }
}

/// Returns sqrt(a² + b).
#[inline(always)]
fn sqrt_square_plus(a: f64, b: f64) -> DoubleDouble {
    (DoubleDouble::product(a, a) + DoubleDouble::new(b, 0.0)).sqrt()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::math::pow;

    #[test]
    fn integer_logarithms_are_exact() {
        for power in -1074..=1023 {
            assert_eq!(log2(pow(2.0, f64::from(power))), f64::from(power));
        }
        for power in 0..=22 {
            assert_eq!(log10(pow(10.0, f64::from(power))), f64::from(power));
        }
        for base in 2..=9 {
            let mut x = 1.0;
            for power in 0..=16 {
                assert_eq!(log(f64::from(base), x), f64::from(power), "base {base}");
                x *= f64::from(base);
            }
        }
        assert_eq!(log(0.5, 8.0), -3.0);
        assert_eq!(log10(2.0).to_bits(), std::f64::consts::LOG10_2.to_bits());
        assert_eq!(log2(10.0).to_bits(), std::f64::consts::LOG2_10.to_bits());
    }

    #[test]
    fn special_values() {
        let inf = f64::INFINITY;
        for f in [log2, log10] {
            assert_eq!((f(0.0), f(-0.0), f(inf), f(1.0).to_bits()), (-inf, -inf, inf, 0));
            assert!(f(-1.0).is_nan() && f(-inf).is_nan() && f(f64::NAN).is_nan());
        }
        assert_eq!((log(10.0, 0.0), log(0.5, 0.0), log(2.0, inf), log(1.0, 2.0)), (-inf, inf, inf, inf));
        assert!(log(-2.0, 4.0).is_nan() && log(2.0, -4.0).is_nan() && log(1.0, 1.0).is_nan());
        assert!(log(f64::NAN, 4.0).is_nan() && log(2.0, f64::NAN).is_nan());
        for f in [asinh, atanh] {
            assert_eq!(f(0.0).to_bits(), 0.0_f64.to_bits());
            assert_eq!(f(-0.0).to_bits(), (-0.0_f64).to_bits());
            assert_eq!(f(-5e-324), -5e-324);
        }
        assert_eq!((asinh(inf), asinh(-inf), acosh(inf), acosh(1.0).to_bits()), (inf, -inf, inf, 0));
        assert_eq!((atanh(1.0), atanh(-1.0)), (inf, -inf));
        assert!(acosh(1.0 - f64::EPSILON).is_nan() && acosh(-inf).is_nan() && acosh(f64::NAN).is_nan());
        assert!(atanh(1.0 + f64::EPSILON).is_nan() && atanh(f64::NAN).is_nan() && asinh(f64::NAN).is_nan());
        assert!(asinh(f64::MAX).is_finite() && acosh(f64::MAX).is_finite());
    }

    #[test]
    fn inverse_hyperbolic_functions_round_trip() {
        for i in 1..=2_000 {
            let x = f64::from(i) / 200.0;
            let close = |round_tripped: f64| (round_tripped - x).abs() <= 8.0 * f64::EPSILON * x;
            assert!(close(asinh(crate::math::sinh(x))), "{x}");
            assert!(close(crate::math::sinh(asinh(x))), "{x}");
            assert!(x < 0.1 || close(acosh(crate::math::cosh(x))) || x < 1.0, "{x}");
            assert!(x > 1.0 || close(atanh(crate::math::tanh(x))), "{x}");
        }
    }
}
