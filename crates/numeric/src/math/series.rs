//! Taylor series shared by the trigonometric and hyperbolic functions. Negating the square of the argument turns the
//! series of sinh into sin, and that of cosh into cos.

use super::double_double::DoubleDouble;

/// The coefficients 1 / (2k + 1)!, starting at 1/5!.
const SINE_COEFFICIENTS: [f64; 8] = [
    1.0 / 120.0,
    1.0 / 5_040.0,
    1.0 / 362_880.0,
    1.0 / 39_916_800.0,
    1.0 / 6_227_020_800.0,
    1.0 / 1_307_674_368_000.0,
    1.0 / 355_687_428_096_000.0,
    1.0 / 121_645_100_408_832_000.0,
];
/// The coefficients 1 / (2k)!, starting at 1/4!.
const COSINE_COEFFICIENTS: [f64; 8] = [
    1.0 / 24.0,
    1.0 / 720.0,
    1.0 / 40_320.0,
    1.0 / 3_628_800.0,
    1.0 / 479_001_600.0,
    1.0 / 87_178_291_200.0,
    1.0 / 20_922_789_888_000.0,
    1.0 / 6_402_373_705_728_000.0,
];

/// Selects the trigonometric or the hyperbolic series.
#[derive(Clone, Copy)]
pub(super) enum SeriesFamily {
    /// The series of sin and cos, whose signs alternate.
    Circular,
    /// The series of sinh and cosh, whose terms are all added.
    Hyperbolic,
}

impl SeriesFamily {
    #[inline(always)]
    fn sign(self) -> f64 {
        match self {
            SeriesFamily::Circular => -1.0,
            SeriesFamily::Hyperbolic => 1.0,
        }
    }

    /// Returns sin r or sinh r for |r| <= 0.79. The cubic term is a double-double, which keeps the relative error below
    /// 2^-58.
    #[inline(always)]
    pub(super) fn sine(self, r: DoubleDouble) -> DoubleDouble {
        let sign = self.sign();
        let square = DoubleDouble::product(r.hi, r.hi);
        // Compute r² / 6 in two parts. Six times the high part is exactly representable as a sum of two terms.
        let square_over_six = square.hi * (1.0 / 6.0);
        let reconstructed_square = DoubleDouble::sum(4.0 * square_over_six, 2.0 * square_over_six);
        let square_over_six_low = ((square.hi - reconstructed_square.hi) - reconstructed_square.lo + square.lo) * (1.0 / 6.0);
        let cubic = DoubleDouble::product(r.hi, sign * square_over_six);
        let w = sign * square.hi;
        let tail = r.hi * (w * w) * polynomial(w, SINE_COEFFICIENTS);
        // The low part of r contributes in proportion to the derivative, 1 + w/2 + …
        let low = (cubic.lo + sign * (r.hi * square_over_six_low)) + (tail + r.lo * (1.0 + 0.5 * w));
        let leading_terms = DoubleDouble::fast_two_sum(r.hi, cubic.hi);
        DoubleDouble::fast_two_sum(leading_terms.hi, leading_terms.lo + low)
    }

    /// Returns cos r or cosh r for |r| <= 0.79, with a relative error below 2^-56.
    #[inline(always)]
    pub(super) fn cosine(self, r: DoubleDouble) -> DoubleDouble {
        let sign = self.sign();
        let square = DoubleDouble::product(r.hi, r.hi);
        let w = sign * square.hi;
        let leading_terms = DoubleDouble::fast_two_sum(1.0, 0.5 * w);
        let derivative = sign * r.hi * (1.0 + w * (1.0 / 6.0));
        let low = leading_terms.lo + (0.5 * sign * square.lo + derivative * r.lo);
        DoubleDouble::fast_two_sum(leading_terms.hi, (w * w) * polynomial(w, COSINE_COEFFICIENTS) + low)
    }
}

/// Evaluates Σ c[i] w^i with Estrin's scheme, which has more instruction-level parallelism than Horner's.
#[inline(always)]
fn polynomial(w: f64, c: [f64; 8]) -> f64 {
    let w2 = w * w;
    let low = (c[0] + w * c[1]) + w2 * (c[2] + w * c[3]);
    let high = (c[4] + w * c[5]) + w2 * (c[6] + w * c[7]);
    low + (w2 * w2) * high
}
