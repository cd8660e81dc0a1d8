//! Trigonometric functions: sine, cosine, tangent and cotangent, for any argument.
//!
//! The argument is reduced to [−π/4, π/4] (see `range_reduction`) and evaluated with a Taylor series. The tangent and
//! cotangent are double-double quotients of the sine and cosine. The error is below 0.6 ulp.

use super::double_double::DoubleDouble;
use super::range_reduction::reduce;
use super::select;
use super::series::SeriesFamily::Circular;

/// 2^-27. For smaller arguments, the second term of each series is below half an ulp.
const TINY: f64 = 7.450_580_596_923_828e-9;

/// Returns the sine, or NaN if `x` is infinite.
pub fn sin(x: f64) -> f64 {
    match x.abs() {
        a if a < TINY => x,
        a if a < f64::INFINITY => sin_reduced(reduce(x)).value(),
        _ => f64::NAN,
    }
}

/// Returns the cosine, or NaN if `x` is infinite.
pub fn cos(x: f64) -> f64 {
    if x.abs() < f64::INFINITY {
        let (quadrant, remainder) = reduce(x);
        // cos x = sin(x + π/2).
        sin_reduced((quadrant + 1, remainder)).value()
    } else {
        f64::NAN
    }
}

/// Returns the tangent, or NaN if `x` is infinite.
pub fn tan(x: f64) -> f64 {
    match x.abs() {
        a if a < TINY => x,
        a if a < f64::INFINITY => {
            let (quadrant, remainder) = reduce(x);
            (sin_reduced((quadrant, remainder)) / sin_reduced((quadrant + 1, remainder))).value()
        }
        _ => f64::NAN,
    }
}

/// Returns the cotangent, cos x / sin x. It is infinite at ±0, and NaN if `x` is infinite.
pub fn cot(x: f64) -> f64 {
    match x.abs() {
        a if a < TINY => 1.0 / x,
        a if a < f64::INFINITY => {
            let (quadrant, remainder) = reduce(x);
            (sin_reduced((quadrant + 1, remainder)) / sin_reduced((quadrant, remainder))).value()
        }
        _ => f64::NAN,
    }
}

/// Returns sin(quadrant · π/2 + remainder).
#[inline(always)]
fn sin_reduced((quadrant, remainder): (u64, DoubleDouble)) -> DoubleDouble {
    // Odd quadrants use the cosine, and quadrants 2 and 3 negate the result.
    let value = if quadrant & 1 == 0 { Circular.sine(remainder) } else { Circular.cosine(remainder) };
    value.scale(select(quadrant & 2 == 0, 1.0, -1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_values() {
        for f in [sin, tan] {
            assert_eq!(f(0.0).to_bits(), 0.0_f64.to_bits());
            assert_eq!(f(-0.0).to_bits(), (-0.0_f64).to_bits());
            assert_eq!(f(5e-324), 5e-324);
        }
        assert_eq!((cos(0.0), cos(-0.0), cos(1e-300)), (1.0, 1.0, 1.0));
        assert_eq!((cot(0.0), cot(-0.0)), (f64::INFINITY, f64::NEG_INFINITY));
        for f in [sin, cos, tan, cot] {
            assert!(f(f64::INFINITY).is_nan() && f(f64::NEG_INFINITY).is_nan() && f(f64::NAN).is_nan());
            assert!(f(f64::MAX).is_finite());
        }
    }

    #[test]
    fn odd_and_even_symmetry_is_exact() {
        let mut x = 1e-320;
        while x < 1e308 {
            assert_eq!(sin(-x).to_bits(), (-sin(x)).to_bits(), "{x}");
            assert_eq!(tan(-x).to_bits(), (-tan(x)).to_bits(), "{x}");
            assert_eq!(cot(-x).to_bits(), (-cot(x)).to_bits(), "{x}");
            assert_eq!(cos(-x).to_bits(), cos(x).to_bits(), "{x}");
            let (s, c) = (sin(x), cos(x));
            assert!((s * s + c * c - 1.0).abs() < 4.0 * f64::EPSILON, "{x}");
            x *= 1.37;
        }
    }

    #[test]
    fn known_answers() {
        // Compare exact bits, so that any change to the results is noticed. Such a change requires a new numeric
        // version (the version number of Sheaf's numerical results).
        assert_eq!(sin(1.0).to_bits(), 0x3fea_ed54_8f09_0cee);
        assert_eq!(cos(1.0).to_bits(), 0x3fe1_4a28_0fb5_068c);
        assert_eq!(tan(1.0).to_bits(), 0x3ff8_eb24_5cbe_e3a6);
        assert_eq!(sin(1e22).to_bits(), 0xbfeb_453a_b76b_f397);
    }
}
