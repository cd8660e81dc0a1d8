//! Hyperbolic functions.
//!
//! The argument is reduced to x = n ln 2 + r, as in `exp`. Then e^x = 2^n (cosh r + sinh r) and e^−x are computed from
//! the same two series, in double-double arithmetic. The error is below 0.6 ulp.

use super::double_double::DoubleDouble;
use super::series::SeriesFamily::Hyperbolic;
use super::{exp2_int, reduce_ln2};

/// 2^-28. For smaller arguments, the second series term of sinh and tanh is below half an ulp.
const TINY: f64 = 3.725_290_298_461_914e-9;

/// Returns the hyperbolic sine. It overflows beyond ±710.48.
pub fn sinh(x: f64) -> f64 {
    let a = x.abs();
    if a < TINY || !x.is_finite() {
        return x;
    }
    let argument = ReducedArgument::new(a);
    // If n is 0, the argument needed no reduction and the series gives the result directly.
    match argument.n == 0.0 {
        true => argument.sinh_r.value().copysign(x),
        false => argument.rescale(argument.scaled_exp() - argument.scaled_exp_neg()).copysign(x),
    }
}

/// Returns the hyperbolic cosine. It overflows beyond ±710.48.
pub fn cosh(x: f64) -> f64 {
    if !x.is_finite() {
        return x.abs();
    }
    let argument = ReducedArgument::new(x.abs());
    match argument.n == 0.0 {
        true => argument.cosh_r.value(),
        false => argument.rescale(argument.scaled_exp() + argument.scaled_exp_neg()),
    }
}

/// Returns the hyperbolic tangent.
#[inline]
pub fn tanh(x: f64) -> f64 {
    let a = x.abs();
    if a < TINY || x.is_nan() {
        return x;
    }
    // Beyond 22, the result rounds to ±1.
    if a > 22.0 {
        return 1.0_f64.copysign(x);
    }
    let argument = ReducedArgument::new(a);
    let quotient = match argument.n == 0.0 {
        true => argument.sinh_r / argument.cosh_r,
        false => (argument.scaled_exp() - argument.scaled_exp_neg()) / (argument.scaled_exp() + argument.scaled_exp_neg()),
    };
    quotient.value().copysign(x)
}

/// An argument reduced to a = n ln 2 + r.
struct ReducedArgument {
    n: f64,
    cosh_r: DoubleDouble,
    sinh_r: DoubleDouble,
}

impl ReducedArgument {
    #[inline(always)]
    fn new(a: f64) -> Self {
        // Beyond 711 both functions are infinite.
        let (n, hi, lo) = reduce_ln2(if a > 711.0 { 711.0 } else { a });
        let r = DoubleDouble::sum(hi, -lo);
        Self { n, cosh_r: Hyperbolic.cosine(r), sinh_r: Hyperbolic.sine(r) }
    }

    /// Returns e^a / 2^n.
    #[inline(always)]
    fn scaled_exp(&self) -> DoubleDouble {
        self.cosh_r + self.sinh_r
    }

    /// Returns e^−a / 2^n. The scale factor is clamped at 2^-1000, where this term is negligible.
    #[inline(always)]
    fn scaled_exp_neg(&self) -> DoubleDouble {
        let exponent = 2.0 * self.n;
        (self.cosh_r - self.sinh_r).scale(exp2_int(-(if exponent > 1000.0 { 1000.0 } else { exponent })))
    }

    /// Returns 2^(n − 1) · `sum`. It multiplies in two steps, because the power alone may overflow.
    #[inline(always)]
    fn rescale(&self, sum: DoubleDouble) -> f64 {
        sum.value() * exp2_int(self.n - 2.0) * 2.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_values() {
        for f in [sinh, tanh] {
            assert_eq!(f(0.0).to_bits(), 0.0_f64.to_bits());
            assert_eq!(f(-0.0).to_bits(), (-0.0_f64).to_bits());
            assert_eq!(f(-5e-324), -5e-324);
        }
        let inf = f64::INFINITY;
        assert_eq!((sinh(inf), sinh(-inf), cosh(inf), cosh(-inf)), (inf, -inf, inf, inf));
        assert_eq!((tanh(inf), tanh(-inf), tanh(20.0)), (1.0, -1.0, 1.0));
        assert_eq!((cosh(0.0), cosh(-0.0), cosh(1e-200)), (1.0, 1.0, 1.0));
        assert_eq!((sinh(710.5), sinh(-1e300), cosh(-710.5), cosh(f64::MAX)), (inf, -inf, inf, inf));
        assert!(sinh(710.475).is_finite() && cosh(710.475).is_finite());
        assert!(sinh(f64::NAN).is_nan() && cosh(f64::NAN).is_nan() && tanh(f64::NAN).is_nan());
    }

    #[test]
    fn hyperbolic_identities_hold() {
        for i in -2_000..=2_000 {
            let x = f64::from(i) / 200.0;
            let (s, c) = (sinh(x), cosh(x));
            assert!(((c - s) * (c + s) - 1.0).abs() <= 4.0 * f64::EPSILON * c * c, "{x}");
            assert!((tanh(x) - s / c).abs() <= 2.0 * f64::EPSILON, "{x}");
            assert_eq!((sinh(-x).to_bits(), cosh(-x).to_bits()), ((-s).to_bits(), c.to_bits()), "{x}");
        }
    }
}
