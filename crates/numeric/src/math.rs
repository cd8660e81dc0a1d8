//! Reproducible elementary functions.
//!
//! They use only basic `f64` arithmetic, without libm or fused multiply-add, so the results are bit-for-bit identical
//! on every machine and instruction set. The functions that kernels call (`exp`, `ln`, `log1p`, `sigmoid`) have no
//! branches or lookup tables, so loops over them vectorize. The others serve SQL and favor accuracy.
//!
//! `exp` and `ln` follow fdlibm's argument reduction (Sun Microsystems, 1993). `pow` and the submodules use
//! double-double arithmetic for extra precision.
//!
//! The error is below 1 ulp for `exp`, `ln` and `log1p`, below 2 ulp for `expm1` and `pow`, and below 0.6 ulp for all
//! functions in the submodules. These bounds hold over the full range, including subnormals, and
//! `crates/numeric/tests/math_golden.rs` checks them.

mod cube_root;
mod double_double;
mod hyperbolic;
mod inverse_trigonometric;
mod logarithm;
mod range_reduction;
mod series;
mod trigonometric;

pub use cube_root::cbrt;
pub use hyperbolic::{cosh, sinh, tanh};
pub use inverse_trigonometric::{acos, asin, atan, atan2};
pub use logarithm::{acosh, asinh, atanh, log, log2, log10};
pub use trigonometric::{cos, cot, sin, tan};

/// High part of ln 2: its last 32 bits are zero, so that `k · LN2_HI` is exact for |k| < 2^20.
const LN2_HI: f64 = f64::from_bits(0x3fe6_2e42_fee0_0000);
/// ln 2 − `LN2_HI`.
const LN2_LO: f64 = f64::from_bits(0x3dea_39ef_3579_3c76);
/// ln 2 − `LN2_HI` − `LN2_LO`.
const LN2_LO_LO: f64 = 1.161_222_722_936_253_2e-26;
/// log2(e).
const LOG2_E: f64 = std::f64::consts::LOG2_E;
/// 1.5 · 2^52. Adding and then subtracting it rounds to the nearest integer, with ties to even.
const ROUND: f64 = 6_755_399_441_055_744.0;
/// Bits of sqrt(1/2): mantissas are brought to [sqrt(1/2), sqrt(2)).
const SQRT_HALF_BITS: u64 = 0x3fe6_a09e_667f_3bcd;
/// The bits of 1.0.
const ONE_BITS: u64 = 0x3ff0_0000_0000_0000;
/// The mask of the 52 mantissa bits.
const MANTISSA: u64 = 0x000f_ffff_ffff_ffff;
/// The bits of 2^52. Combining them with a small integer `n` by bitwise OR gives 2^52 + n.
const TWO52_BITS: u64 = 0x4330_0000_0000_0000;
/// 2^52.
const TWO52: f64 = 4_503_599_627_370_496.0;
/// 2^54 lifts subnormals into the normal range.
const TWO54: f64 = 18_014_398_509_481_984.0;

/// Returns `a` if `condition` holds, and `b` otherwise. Compiles to a blend instruction.
#[inline(always)]
fn select(condition: bool, a: f64, b: f64) -> f64 {
    if condition { a } else { b }
}

/// Returns 2^n for an integer `n` in [−1022, 1023] by constructing the exponent bits.
#[inline(always)]
fn exp2_int(n: f64) -> f64 {
    // ROUND + 1023 + n holds the biased exponent in its low bits; the shift drops everything above.
    f64::from_bits((n + (ROUND + 1023.0)).to_bits() << 52)
}

/// Returns (n, hi, lo) such that x = n · ln 2 + hi − lo, where n is an integer and |hi − lo| <= ln 2 / 2.
#[inline(always)]
fn reduce_ln2(x: f64) -> (f64, f64, f64) {
    let n = (x * LOG2_E + ROUND) - ROUND;
    (n, x - n * LN2_HI, n * LN2_LO)
}

/// Returns exp(r) − 1 − r for |r| <= 0.35, using the Taylor series up to r^13. The relative truncation error is below
/// 2^-57.
#[inline(always)]
fn exp_tail(r: f64) -> f64 {
    let r2 = r * r;
    let r4 = r2 * r2;
    let a = 1.0 / 6.0 + r * (1.0 / 24.0);
    let b = 1.0 / 120.0 + r * (1.0 / 720.0);
    let c = 1.0 / 5_040.0 + r * (1.0 / 40_320.0);
    let d = 1.0 / 362_880.0 + r * (1.0 / 3_628_800.0);
    let e = 1.0 / 39_916_800.0 + r * (1.0 / 479_001_600.0);
    let f = 1.0 / 6_227_020_800.0;
    let p = (a + r2 * b) + r4 * ((c + r2 * d) + r4 * (e + r2 * f));
    0.5 * r2 + (r * r2) * p
}

/// Returns e^x. Overflows to infinity above 709.78, and underflows gradually to reach 0 below −745.13.
#[inline(always)]
pub fn exp(x: f64) -> f64 {
    exp_sum(x, 0.0)
}

/// Returns e^(x + low), where |low| is much smaller than |x|.
#[inline(always)]
fn exp_sum(x: f64, low: f64) -> f64 {
    // Clamp just beyond the overflow and underflow thresholds, so that the exponent stays in range for `exp2_int`.
    let x = select(x > 710.0, 710.0, x);
    let x = select(x < -746.0, -746.0, x);
    let (n, hi, lo) = reduce_ln2(x);
    let lo = lo - low;
    let y = 1.0 + (hi + (exp_tail(hi - lo) - lo));
    // Apply 2^n as two factors, so that neither overflows or underflows before the result does.
    let half = (n * 0.5 + ROUND) - ROUND;
    y * exp2_int(half) * exp2_int(n - half)
}

/// Returns e^x − 1, accurately near 0.
#[inline(always)]
pub fn expm1(x: f64) -> f64 {
    // Below −60 the result rounds to −1, and above 50 subtracting 1 has no effect.
    let clamped = select(x < -60.0, -60.0, select(x > 50.0, 50.0, x));
    let (n, hi, lo) = reduce_ln2(clamped);
    let q = hi + (exp_tail(hi - lo) - lo);
    let scale = exp2_int(n);
    let reduced_result = scale * q + (scale - 1.0);
    let y = select(x > 50.0, exp(x), reduced_result);
    // Preserve the sign of zero.
    select(x == 0.0, x, y)
}

/// Returns (k, m) such that x = 2^k · m with m in [sqrt(1/2), sqrt(2)). `x` must be positive and normal.
#[inline(always)]
fn split_exponent(x: f64) -> (f64, f64) {
    // The offset carries into the exponent exactly when the mantissa is at least sqrt(2).
    let shifted = x.to_bits().wrapping_add(ONE_BITS - SQRT_HALF_BITS);
    // Convert the exponent field to `f64` without an integer conversion, and remove the bias.
    let k = f64::from_bits(TWO52_BITS | (shifted >> 52)) - (TWO52 + 1023.0);
    (k, f64::from_bits((shifted & MANTISSA) + SQRT_HALF_BITS))
}

/// Returns fdlibm's polynomial R(s²), where ln(1 + f) = f − f²/2 + s (f²/2 + R) and s = f / (2 + f).
#[inline(always)]
#[expect(clippy::excessive_precision, reason = "the constants are copied from fdlibm")]
fn log_tail(s: f64) -> f64 {
    let z = s * s;
    let w = z * z;
    let even = w * (3.999_999_999_940_941_908e-1 + w * (2.222_219_843_214_978_396e-1 + w * 1.531_383_769_920_937_332e-1));
    let odd = z
        * (6.666_666_666_666_735_13e-1
            + w * (2.857_142_874_366_239_149e-1 + w * (1.818_357_216_161_805_012e-1 + w * 1.479_819_860_511_658_591e-1)));
    even + odd
}

/// Returns the natural logarithm: −inf at 0, and NaN for negative arguments.
#[inline(always)]
pub fn ln(x: f64) -> f64 {
    let is_subnormal = x < f64::MIN_POSITIVE;
    let (k, m) = split_exponent(select(is_subnormal, x * TWO54, x));
    let k = k - select(is_subnormal, 54.0, 0.0);
    let f = m - 1.0;
    let s = f / (2.0 + f);
    let half_f_squared = 0.5 * f * f;
    let y = k * LN2_HI - ((half_f_squared - (s * (half_f_squared + log_tail(s)) + k * LN2_LO)) - f);
    let y = select(x == f64::INFINITY, x, y);
    let y = select(x == 0.0, f64::NEG_INFINITY, y);
    select(x >= 0.0, y, f64::NAN)
}

/// Returns ln(1 + x), accurately near 0. The result is −inf at −1, and NaN below that.
#[inline(always)]
pub fn log1p(x: f64) -> f64 {
    let u = 1.0 + x;
    let (k, m) = split_exponent(u);
    // Correct the logarithm for the rounding error of 1 + x.
    let rounding_error = select(k >= 2.0, 1.0 - (u - x), x - (u - 1.0)) / u;
    // If 1 + x is already between sqrt(1/2) and sqrt(2), use x itself, which has no rounding error.
    let is_near_zero = x > -0.292_893_218_813_452_37 && x < 0.414_213_562_373_095_03;
    let k = select(is_near_zero, 0.0, k);
    let f = select(is_near_zero, x, m - 1.0);
    let c = select(is_near_zero, 0.0, rounding_error);
    let s = f / (2.0 + f);
    let half_f_squared = 0.5 * f * f;
    let y = k * LN2_HI - ((half_f_squared - (s * (half_f_squared + log_tail(s)) + (k * LN2_LO + c))) - f);
    let y = select(x == f64::INFINITY, x, y);
    let y = select(x == -1.0, f64::NEG_INFINITY, y);
    let y = select(x == 0.0, x, y);
    select(x >= -1.0, y, f64::NAN)
}

/// Returns 1 / (1 + e^−x), without overflow for large arguments of either sign.
#[inline(always)]
pub fn sigmoid(x: f64) -> f64 {
    let e = exp(-x.abs());
    select(x >= 0.0, 1.0, e) / (1.0 + e)
}

/// Returns the softplus ln(1 + e^x), without overflow.
#[inline(always)]
pub fn log1pexp(x: f64) -> f64 {
    select(x < 0.0, 0.0, x) + log1p(exp(-x.abs()))
}

/// The sign bit.
pub const SIGN_BIT: u64 = 1 << 63;

/// The functions of a margin `s` that the logistic loss needs.
#[derive(Debug, Clone, Copy)]
pub struct LogisticTerms {
    /// 1 / (1 + e^−s).
    pub sigmoid: f64,
    /// Its derivative, sigmoid · (1 − sigmoid).
    pub derivative: f64,
    /// ln(1 + e^s).
    pub softplus: f64,
}

/// Minimax fit of (e^r − 1 − r) / r² for |r| <= ln 2 / 2, to 2^-55.8 of e^r.
const EXP_FIT: [f64; 10] = [
    0.5000000000000001,
    0.16666666666666669,
    0.04166666666662413,
    0.008333333333330062,
    0.0013888888917213717,
    0.00019841269863053618,
    2.4801521295954376e-5,
    2.7557268459997064e-6,
    2.7620088445409746e-7,
    2.510038549551032e-8,
];

/// Minimax fit of (2 atanh √z / √z − 2) / z for z in [0, 1/9], to 2^-56.9 of the logarithm.
const LOG_FIT: [f64; 10] = [
    0.6666666666666666,
    0.40000000000014585,
    0.2857142856710876,
    0.22222222717427864,
    0.18181789436132859,
    0.15385570064958623,
    0.13314144209654935,
    0.12001072809590713,
    0.08800738486144674,
    0.1616404561194353,
];

/// Evaluates c_0 + c_1 x + … + c_9 x⁹ with Estrin's scheme, which has short dependency chains.
#[inline(always)]
fn polynomial(c: &[f64; 10], x: f64) -> f64 {
    let x2 = x * x;
    let x4 = x2 * x2;
    let low = (c[0] + x * c[1]) + x2 * (c[2] + x * c[3]);
    let middle = (c[4] + x * c[5]) + x2 * (c[6] + x * c[7]);
    low + x4 * (middle + x4 * (c[8] + x * c[9]))
}

/// Computes the sigmoid, its derivative and the softplus of `s` with one exponential and one division. Each is within 4
/// ulp. e^−|s| is clamped to at least e^−708.
#[inline(always)]
pub fn logistic(s: f64) -> LogisticTerms {
    // Compute e = e^−|s| as in `exp`. The result is normal and at most 1, so one scale factor and one clamp suffice.
    let x = f64::from_bits(s.to_bits() | SIGN_BIT);
    let x = select(x < -708.0, -708.0, x);
    let biased = x * LOG2_E + (ROUND + 1023.0);
    let n = biased - (ROUND + 1023.0);
    let r = (x - n * LN2_HI) - n * LN2_LO;
    let e = (1.0 + (r + (r * r) * polynomial(&EXP_FIT, r))) * f64::from_bits(biased.to_bits() << 52);
    // ln(1 + e) = 2 atanh t with t = e / (2 + e) <= 1/3; 1 / (1 + e) and t share the division.
    let (one_plus_e, two_plus_e) = (1.0 + e, 2.0 + e);
    let inverse = 1.0 / (one_plus_e * two_plus_e);
    let sigmoid_abs = two_plus_e * inverse;
    let t = (one_plus_e * inverse) * e;
    let z = t * t;
    let log1p_e = t * (2.0 + z * polynomial(&LOG_FIT, z));
    LogisticTerms {
        sigmoid: sigmoid_abs * select(s >= 0.0, 1.0, e),
        derivative: (e * sigmoid_abs) * sigmoid_abs,
        softplus: select(s > 0.0, s, 0.0) + log1p_e,
    }
}

/// Returns a + b exactly, as (rounded sum, rounding error).
#[inline(always)]
pub(crate) fn two_sum(a: f64, b: f64) -> (f64, f64) {
    let s = a + b;
    let t = s - a;
    (s, (a - (s - t)) + (b - t))
}

/// Returns a · b exactly, as (rounded product, rounding error), using Dekker's algorithm without FMA.
#[inline(always)]
pub(crate) fn two_product(a: f64, b: f64) -> (f64, f64) {
    let split_halves = |x: f64| {
        // Multiplying by 2^27 + 1 splits x into two halves whose products are exact (Veltkamp's split).
        let c = 134_217_729.0 * x;
        let high = c - (c - x);
        (high, x - high)
    };
    let p = a * b;
    let ((ah, al), (bh, bl)) = (split_halves(a), split_halves(b));
    (p, ((ah * bh - p) + ah * bl + al * bh) + al * bl)
}

/// Writes x as 2^k · m, and returns k and the double-double ln m, with a relative error of about 2^-68. `x` must be
/// positive and finite.
fn ln_parts(x: f64) -> (f64, f64, f64) {
    let is_subnormal = x < f64::MIN_POSITIVE;
    let (k, m) = split_exponent(select(is_subnormal, x * TWO54, x));
    let k = k - select(is_subnormal, 54.0, 0.0);
    // s = (m − 1) / (m + 1) as (s, t).
    let f = m - 1.0;
    let (d, d_low) = two_sum(m, 1.0);
    let s = f / d;
    let (p, p_low) = two_product(s, d);
    let t = (((f - p) - p_low) - s * d_low) / d;
    // ln m = 2s + s·z·(2/3 + z·(2/5 + …)), z = s²; the first term of the tail in double-double.
    let (z, z_low) = two_product(s, s);
    let z_low = z_low + 2.0 * s * t;
    let mut series_tail = 2.0 / 27.0;
    for denominator in [25.0, 23.0, 21.0, 19.0, 17.0, 15.0, 13.0, 11.0, 9.0, 7.0, 5.0] {
        series_tail = 2.0 / denominator + z * series_tail;
    }
    let (a, a_low) = two_sum(2.0 / 3.0, z * series_tail);
    // Add the error of rounding 2/3 to `f64`.
    let a_low = a_low + 3.700_743_415_417_188e-17;
    let (b, b_low) = two_product(z, a);
    let b_low = b_low + (z * a_low + z_low * a);
    let (c, c_low) = two_product(s, b);
    let c_low = c_low + (s * b_low + t * b);
    let (y, y_low) = two_sum(2.0 * s, c);
    (k, y, y_low + (2.0 * t + c_low))
}

/// Returns the natural logarithm of a positive finite number as a double-double (high, low), with a relative error of
/// about 2^-68.
fn ln_double(x: f64) -> (f64, f64) {
    let (k, y, y_low) = ln_parts(x);
    let (h, h_low) = two_sum(k * LN2_HI, y);
    let (l, l_low) = two_product(k, LN2_LO);
    let (h2, h2_low) = two_sum(h, l);
    let low = h_low + y_low + h2_low + l_low + k * LN2_LO_LO;
    let (high, rest) = two_sum(h2, low);
    (high, rest)
}

/// Returns whether `y` is an integer, and whether it is an odd integer.
fn parity(y: f64) -> (bool, bool) {
    let is_integer = y.floor() == y && y.is_finite();
    // Every `f64` of magnitude 2^53 or more is even.
    (is_integer, is_integer && y.abs() < 2.0 * TWO52 && (y.abs() * 0.5).floor() * 2.0 != y.abs())
}

/// Returns x^y with the special cases of C99: pow(x, 0) = pow(1, y) = 1 even for NaN, and a negative x requires an
/// integer y.
pub fn pow(x: f64, y: f64) -> f64 {
    if y == 0.0 || x == 1.0 {
        return 1.0;
    }
    if x.is_nan() || y.is_nan() {
        return f64::NAN;
    }
    let (is_integer, is_odd) = parity(y);
    let base = x.abs();
    let sign = if x.is_sign_negative() && is_odd { -1.0 } else { 1.0 };
    if y.is_infinite() {
        return if base == 1.0 {
            1.0
        } else if (base > 1.0) == (y > 0.0) {
            f64::INFINITY
        } else {
            0.0
        };
    }
    if base == 0.0 || base.is_infinite() {
        return sign * if (base == 0.0) == (y > 0.0) { 0.0 } else { f64::INFINITY };
    }
    if x < 0.0 && !is_integer {
        return f64::NAN;
    }
    if base == 1.0 {
        return sign;
    }
    // For |y| > 2^70, every base except 1 overflows or underflows. Clamping keeps Dekker's products finite.
    let limit = 1_180_591_620_717_411_303_424.0;
    let y = y.clamp(-limit, limit);
    let (high, low) = ln_double(base);
    let (p, p_low) = two_product(y, high);
    let exponent_low = p_low + y * low;
    // A larger exponent overflows or underflows anyway, and its low part may be too large for `exp_sum`.
    let exponent_low = if p.abs() < 800.0 { exponent_low } else { 0.0 };
    sign * exp_sum(p, exponent_low)
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the standard library is the oracle here")]
mod tests {
    use super::*;

    /// Returns the distance from `a` to `b` in units in the last place of `b`.
    fn ulps(a: f64, b: f64) -> f64 {
        if a == b || (a.is_nan() && b.is_nan()) {
            return 0.0;
        }
        let ulp = f64::from_bits(b.abs().to_bits() + 1) - b.abs();
        (a - b).abs() / ulp
    }

    /// Returns uniformly distributed points in `low..high` from a fixed generator.
    fn points(low: f64, high: f64) -> Vec<f64> {
        let mut seed = 0x9e37_79b9_7f4a_7c15_u64;
        (0..200_000)
            .map(|_| {
                seed ^= seed << 13;
                seed ^= seed >> 7;
                seed ^= seed << 17;
                low + (high - low) * ((seed >> 11) as f64 / 9_007_199_254_740_992.0)
            })
            .collect()
    }

    fn max_ulp_error(low: f64, high: f64, function: impl Fn(f64) -> f64, reference: impl Fn(f64) -> f64) -> f64 {
        points(low, high).into_iter().map(|x| ulps(function(x), reference(x))).fold(0.0, f64::max)
    }

    #[test]
    fn exp_matches_std() {
        for (low, high) in [(-1.0, 1.0), (-30.0, 30.0), (-708.0, 709.0), (-1e-8, 1e-8)] {
            assert!(max_ulp_error(low, high, exp, f64::exp) <= 1.0, "{low}..{high}");
            assert!(max_ulp_error(low, high, expm1, f64::exp_m1) <= 2.0, "{low}..{high}");
        }
        assert!(points(-745.0, -708.0).into_iter().all(|x| (exp(x) - x.exp()).abs() <= 5e-324));
    }

    #[test]
    fn logarithms_match_std() {
        for (low, high) in [(0.0, 2.0), (0.5, 1.5), (0.0, 1e300), (0.0, 1e-300), (0.0, 1e-310)] {
            assert!(max_ulp_error(low, high, ln, f64::ln) <= 1.0, "{low}..{high}");
        }
        for (low, high) in [(-1.0, 1.0), (-1e-9, 1e-9), (0.0, 100.0), (0.0, 1e17)] {
            assert!(max_ulp_error(low, high, log1p, f64::ln_1p) <= 1.5, "{low}..{high}");
        }
    }

    #[test]
    fn pow_matches_std() {
        for y in [0.5, -0.5, 2.0, 3.0, -7.0, 1.0 / 3.0, 100.3, 0.01] {
            assert!(max_ulp_error(0.0, 1e3, |x| pow(x, y), |x| x.powf(y)) <= 2.0, "y {y}");
            assert!(max_ulp_error(0.5, 2.0, |x| pow(x, y), |x| x.powf(y)) <= 2.0, "y {y}");
        }
        assert!(max_ulp_error(-1000.0, 1000.0, |y| pow(1.9, y), |y| 1.9_f64.powf(y)) <= 2.0);
        assert!(max_ulp_error(0.99, 1.01, |x| pow(x, 60_000.0), |x| x.powf(60_000.0)) <= 2.0);
        assert_eq!(pow(2.0, 1023.0), 8.98846567431158e307);
        assert_eq!(pow(2.0, -1074.0), 5e-324);
        assert_eq!(pow(10.0, 3.0), 1000.0);
        assert_eq!(pow(-2.0, 3.0), -8.0);
    }

    #[test]
    fn special_values_match_std() {
        let values = [0.0, -0.0, 1.0, -1.0, 0.5, -0.5, 2.0, -2.0, 3.0, -3.0, 1e300, -1e300, 1e-320, -1e-320];
        let values = [&values[..], &[f64::INFINITY, f64::NEG_INFINITY, f64::NAN, f64::MAX, 9_007_199_254_740_993.0]].concat();
        let assert_close = |actual: f64, expected: f64, label: String| {
            assert!(
                ulps(actual, expected) <= 1.0 && (expected.is_nan() || actual.is_sign_negative() == expected.is_sign_negative()),
                "{label}: {actual} {expected}"
            );
        };
        for &x in &values {
            assert_close(exp(x), x.exp(), format!("exp {x}"));
            assert_close(expm1(x), x.exp_m1(), format!("expm1 {x}"));
            assert_close(ln(x), x.ln(), format!("ln {x}"));
            assert_close(log1p(x), x.ln_1p(), format!("log1p {x}"));
            for &y in &values {
                assert_close(pow(x, y), x.powf(y), format!("pow {x} {y}"));
            }
        }
    }

    #[test]
    fn logistic_terms_match_separate_functions() {
        for (low, high) in [(-1.0, 1.0), (-1e-9, 1e-9), (-40.0, 40.0), (-700.0, 700.0)] {
            assert!(max_ulp_error(low, high, |s| logistic(s).sigmoid, sigmoid) <= 4.0, "{low}..{high}");
            assert!(max_ulp_error(low, high, |s| logistic(s).softplus, log1pexp) <= 4.0, "{low}..{high}");
            let derivative = |s: f64| sigmoid(s) * sigmoid(-s);
            assert!(max_ulp_error(low, high, |s| logistic(s).derivative, derivative) <= 6.0, "{low}..{high}");
        }
        let terms = logistic(f64::INFINITY);
        assert!(terms.sigmoid == 1.0 && terms.derivative < 1e-300 && terms.softplus == f64::INFINITY);
        let terms = logistic(f64::NEG_INFINITY);
        assert!(terms.sigmoid < 1e-300 && terms.derivative < 1e-300 && terms.softplus < 1e-300);
        let nan = logistic(f64::NAN);
        assert!(nan.sigmoid.is_nan() && nan.derivative.is_nan() && nan.softplus.is_nan());
        assert_eq!(logistic(0.0).sigmoid, 0.5);
    }

    #[test]
    fn known_answers() {
        // Compare exact bits, so that any change to the results is noticed. Such a change requires a new numeric
        // version (the version number of Sheaf's numerical results).
        assert_eq!(exp(1.0).to_bits(), 0x4005_bf0a_8b14_5769);
        assert_eq!(ln(10.0).to_bits(), 0x4002_6bb1_bbb5_5516);
        assert_eq!(sigmoid(0.0), 0.5);
        assert_eq!(sigmoid(-800.0), 0.0);
        assert_eq!(sigmoid(800.0), 1.0);
        assert_eq!(log1pexp(0.0).to_bits(), std::f64::consts::LN_2.to_bits());
        assert_eq!(log1pexp(1000.0), 1000.0);
        assert!(sigmoid(f64::NAN).is_nan() && log1pexp(f64::NAN).is_nan());
    }
}
