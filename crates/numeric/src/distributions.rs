//! Probability distributions for statistical tests, with bit-for-bit identical results on every platform.
//!
//! Sources: the NIST Digital Library of Mathematical Functions (DLMF), Wichura (1988) for the normal quantile, and
//! Godfrey (2001) for the Lanczos coefficients of ln Γ.

use crate::math::{exp, ln, log1p};

/// The maximum number of terms of a series or continued fraction. It suffices for a million degrees of freedom.
const MAX_TERMS: u32 = 100_000;
/// Replaces 0 in a continued fraction, to avoid division by zero.
const TINY: f64 = 1e-300;

/// Returns the digamma function ψ(x) for x > 0, to about 10 digits (DLMF 5.5.2 and 5.11.2). It has no branches.
#[inline(always)]
pub fn digamma(x: f64) -> f64 {
    // The six terms 1 / (x + i) of the recurrence are added in pairs.
    let (product, r) = (x * (x + 5.0), 1.0 / (x + 6.0));
    let (recurrence, s) = ((2.0 * x + 5.0) * (1.0 / product + 1.0 / (product + 4.0) + 1.0 / (product + 6.0)), r * r);
    ln(x + 6.0) - recurrence - 0.5 * r - s * (1.0 / 12.0 - s * (1.0 / 120.0 - s * (1.0 / 252.0 - s * (1.0 / 240.0))))
}

/// Returns ln Γ(x) for x > 0.
pub fn ln_gamma(x: f64) -> f64 {
    // The Lanczos approximation, with g = 7 and nine coefficients.
    const G: f64 = 7.0;
    const CONSTANT_COEFFICIENT: f64 = 0.999_999_999_999_809_9;
    const COEFFICIENTS: [f64; 8] = [
        676.520_368_121_885_1,
        -1_259.139_216_722_402_8,
        771.323_428_777_653_1,
        -176.615_029_162_140_6,
        12.507_343_278_686_905,
        -0.138_571_095_265_720_12,
        9.984_369_578_019_572e-6,
        1.505_632_735_149_311_6e-7,
    ];
    const HALF_LN_2_PI: f64 = 0.918_938_533_204_672_8;
    if x < 0.5 {
        // Γ(x) = Γ(x + 1) / x.
        return ln_gamma(x + 1.0) - ln(x);
    }
    let x = x - 1.0;
    let mut sum = CONSTANT_COEFFICIENT;
    for (i, c) in COEFFICIENTS.iter().enumerate() {
        sum += c / (x + (i + 1) as f64);
    }
    let t = x + G + 0.5;
    HALF_LN_2_PI + (x + 0.5) * ln(t) - t + ln(sum)
}

/// Returns Q(a, x), the regularized upper incomplete gamma function, for a > 0 and x ≥ 0 (DLMF 8.2.4).
pub fn upper_gamma(a: f64, x: f64) -> f64 {
    if x <= 0.0 {
        return 1.0;
    }
    let scale = exp(a * ln(x) - x - ln_gamma(a));
    if x < a + 1.0 {
        // Series expansion (DLMF 8.7.1).
        let (mut term, mut sum, mut n) = (1.0 / a, 1.0 / a, a);
        for _ in 0..MAX_TERMS {
            n += 1.0;
            term *= x / n;
            sum += term;
            if term < sum * f64::EPSILON {
                break;
            }
        }
        return clamp_probability(1.0 - scale * sum);
    }
    // Continued fraction (DLMF 8.9.2), evaluated with Lentz's method.
    let mut b = x + 1.0 - a;
    let mut c = 1.0 / TINY;
    let mut d = 1.0 / b;
    let mut h = d;
    for i in 1..MAX_TERMS {
        let i = f64::from(i);
        let an = -i * (i - a);
        b += 2.0;
        d = 1.0 / avoid_zero(an * d + b);
        c = avoid_zero(b + an / c);
        let step = d * c;
        h *= step;
        if (step - 1.0).abs() < f64::EPSILON {
            break;
        }
    }
    clamp_probability(scale * h)
}

/// Returns I_x(a, b), the regularized incomplete beta function, for a, b > 0 and x from 0 to 1 (DLMF 8.17.2).
pub fn incomplete_beta(a: f64, b: f64, x: f64) -> f64 {
    if x <= 0.0 || x >= 1.0 {
        return if x <= 0.0 { 0.0 } else { 1.0 };
    }
    let prefactor = exp(ln_gamma(a + b) - ln_gamma(a) - ln_gamma(b) + a * ln(x) + b * log1p(-x));
    // The continued fraction converges quickly only below this point. Above it, use I_x(a, b) = 1 − I_(1−x)(b, a).
    if x < (a + 1.0) / (a + b + 2.0) {
        clamp_probability(prefactor * beta_fraction(a, b, x) / a)
    } else {
        clamp_probability(1.0 - prefactor * beta_fraction(b, a, 1.0 - x) / b)
    }
}

/// Evaluates the continued fraction of the incomplete beta function (DLMF 8.17.22) with Lentz's method.
fn beta_fraction(a: f64, b: f64, x: f64) -> f64 {
    let mut c = 1.0;
    let mut d = 1.0 / avoid_zero(1.0 - (a + b) * x / (a + 1.0));
    let mut h = d;
    for m in 1..MAX_TERMS {
        let m = f64::from(m);
        let mut step = 1.0;
        for an in [
            m * (b - m) * x / ((a + 2.0 * m - 1.0) * (a + 2.0 * m)),
            -(a + m) * (a + b + m) * x / ((a + 2.0 * m) * (a + 2.0 * m + 1.0)),
        ] {
            d = 1.0 / avoid_zero(1.0 + an * d);
            c = avoid_zero(1.0 + an / c);
            step = d * c;
            h *= step;
        }
        if (step - 1.0).abs() < f64::EPSILON {
            break;
        }
    }
    h
}

fn avoid_zero(x: f64) -> f64 {
    if x.abs() < TINY { TINY } else { x }
}

/// Clamps a probability to [0, 1], which it may have left through rounding.
fn clamp_probability(x: f64) -> f64 {
    x.clamp(0.0, 1.0)
}

/// Returns the survival function P(X > x) of the χ² distribution with `df` degrees of freedom.
pub fn chi_squared_survival(x: f64, df: f64) -> f64 {
    if x.is_nan() || df <= 0.0 { f64::NAN } else { upper_gamma(df / 2.0, x / 2.0) }
}

/// Returns the survival function P(X > x) of the F distribution.
pub fn f_survival(x: f64, df1: f64, df2: f64) -> f64 {
    if x.is_nan() || df1 <= 0.0 || df2 <= 0.0 {
        return f64::NAN;
    }
    if x == f64::INFINITY { 0.0 } else { incomplete_beta(df2 / 2.0, df1 / 2.0, df2 / (df2 + df1 * x)) }
}

/// Returns the two-sided p-value P(|T| > |t|) of Student's t distribution.
pub fn t_two_sided_p_value(t: f64, df: f64) -> f64 {
    if t.is_nan() || df <= 0.0 {
        return f64::NAN;
    }
    if t.is_infinite() { 0.0 } else { incomplete_beta(df / 2.0, 0.5, df / (df + t * t)) }
}

/// Returns the cumulative distribution function of the standard normal distribution.
pub fn normal_cdf(z: f64) -> f64 {
    if z.is_nan() {
        return z;
    }
    let tail = 0.5 * upper_gamma(0.5, z * z / 2.0);
    if z < 0.0 { tail } else { 1.0 - tail }
}

/// Returns the `p` quantile of the standard normal distribution. Uses Wichura's algorithm AS 241 (PPND16), which is
/// accurate to about 16 digits.
pub fn normal_quantile(p: f64) -> f64 {
    // The coefficients of three rational approximations, named as in AS 241: A / B for the center, C / D for the tails,
    // and E / F for the far tails.
    const A: [f64; 8] = [
        3.387_132_872_796_366_6,
        133.141_667_891_784_38,
        1_971.590_950_306_551_4,
        13_731.693_765_509_46,
        45_921.953_931_549_87,
        67_265.770_927_008_7,
        33_430.575_583_588_13,
        2_509.080_928_730_122_7,
    ];
    const B: [f64; 8] = [
        1.0,
        42.313_330_701_600_91,
        687.187_007_492_057_9,
        5_394.196_021_424_751,
        21_213.794_301_586_597,
        39_307.895_800_092_71,
        28_729.085_735_721_943,
        5_226.495_278_852_854,
    ];
    const C: [f64; 8] = [
        1.423_437_110_749_683_6,
        4.630_337_846_156_546,
        5.769_497_221_460_691,
        3.647_848_324_763_204_5,
        1.270_458_252_452_368_4,
        0.241_780_725_177_450_6,
        0.022_723_844_989_269_184,
        0.000_774_545_014_278_341_4,
    ];
    const D: [f64; 8] = [
        1.0,
        2.053_191_626_637_759,
        1.676_384_830_183_803_8,
        0.689_767_334_985_1,
        0.148_103_976_427_480_08,
        0.015_198_666_563_616_457,
        0.000_547_593_808_499_534_5,
        1.050_750_071_644_416_9e-9,
    ];
    const E: [f64; 8] = [
        6.657_904_643_501_103,
        5.463_784_911_164_114,
        1.784_826_539_917_291_3,
        0.296_560_571_828_504_87,
        0.026_532_189_526_576_124,
        0.001_242_660_947_388_078_4,
        0.000_027_115_555_687_434_876,
        2.010_334_399_292_288_1e-7,
    ];
    const F: [f64; 8] = [
        1.0,
        0.599_832_206_555_888,
        0.136_929_880_922_735_8,
        0.014_875_361_290_850_615,
        0.000_786_869_131_145_613_3,
        0.000_018_463_183_175_100_548,
        1.421_511_758_316_446e-7,
        2.044_263_103_389_939_8e-15,
    ];
    let ratio = |numerator: &[f64; 8], denominator: &[f64; 8], r: f64| {
        let value = |c: &[f64; 8]| c.iter().rev().fold(0.0, |sum, c| sum * r + c);
        value(numerator) / value(denominator)
    };
    if p.is_nan() || !(0.0..=1.0).contains(&p) {
        return f64::NAN;
    }
    let q = p - 0.5;
    if q.abs() <= 0.425 {
        return q * ratio(&A, &B, 0.180_625 - q * q);
    }
    let tail = if q < 0.0 { p } else { 1.0 - p };
    if tail <= 0.0 {
        return if q < 0.0 { f64::NEG_INFINITY } else { f64::INFINITY };
    }
    let r = (-ln(tail)).sqrt();
    let x = if r <= 5.0 { ratio(&C, &D, r - 1.6) } else { ratio(&E, &F, r - 5.0) };
    if q < 0.0 { -x } else { x }
}

/// Returns the survival function of the Kolmogorov distribution, which is the limit of √n times the Kolmogorov-Smirnov
/// statistic (Smirnov 1948).
pub fn kolmogorov_survival(x: f64) -> f64 {
    if x.is_nan() {
        return x;
    }
    // The series converges slowly for small x, where the result is 1 to about 12 digits.
    if x < 0.2 {
        return 1.0;
    }
    let (mut sum, mut sign) = (0.0, 1.0);
    for k in 1..101 {
        let k = f64::from(k);
        let term = exp(-2.0 * k * k * x * x);
        sum += sign * term;
        sign = -sign;
        if term < 1e-17 {
            break;
        }
    }
    clamp_probability(2.0 * sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_close(actual: f64, expected: f64) {
        let scale = expected.abs().max(1e-300);
        // ln Γ(10⁶) is only accurate to eight decimal places.
        assert!((actual - expected).abs() <= 2e-8 * scale, "{actual:e} is not {expected:e}");
    }

    #[test]
    fn distribution_functions_match_scipy() {
        // SciPy 1.17: special.gammaln, stats.chi2.sf, f.sf, 2 * t.sf, norm.cdf, norm.ppf, special.kolmogorov
        for (x, expected) in [
            (0.1, 2.252712651734206),
            (0.5, 0.5723649429247),
            (1.5, -0.12078223763524526),
            (10.0, 12.801827480081469),
            (171.0, 706.5730622457875),
            (1000000.0, 12815504.569147611),
        ] {
            assert_close(ln_gamma(x), expected);
        }
        for (x, expected) in [
            (0.1, 0.9918374237318764),
            (3.0, 0.3916251762710877),
            (14.1429, 0.002716955227919728),
            (200.0, 4.218541107192018e-43),
        ] {
            assert_close(chi_squared_survival(x, 3.0), expected);
        }
        for (x, expected) in [(900.0, 0.9892827619087102), (1100.0, 0.014614408126295192)] {
            assert_close(chi_squared_survival(x, 1000.0), expected);
        }
        for (x, expected) in
            [(0.01, 0.9900580750430654), (1.0, 0.39656945660396603), (8.5, 0.005019951125957954), (300.0, 5.6830168459916284e-11)]
        {
            assert_close(f_survival(x, 2.0, 12.0), expected);
        }
        for (x, expected) in [(0.5, 0.4795002869586557), (4.0, 0.04550053385131924), (40.0, 2.5406949007254186e-10)] {
            assert_close(f_survival(x, 1.0, 1e6), expected);
        }
        for (x, expected) in [(-2.5, 0.04099221858575289), (0.3, 0.7728900504021342), (12.0, 6.358310378185098e-06)] {
            assert_close(t_two_sided_p_value(x, 7.0), expected);
        }
        for (x, expected) in [
            (-8.0, 6.22096057427174e-16),
            (-1.0, 0.15865525393145707),
            (0.0, 0.5),
            (0.5, 0.6914624612740131),
            (3.0, 0.9986501019683699),
        ] {
            assert_close(normal_cdf(x), expected);
        }
        for (x, expected) in [
            (1e-20, -9.262340089798409),
            (0.001, -3.090232306167813),
            (0.3, -0.5244005127080409),
            (0.975, 1.959963984540054),
            (0.999999, 4.753424308817087),
        ] {
            assert_close(normal_quantile(x), expected);
        }
        for (x, expected) in
            [(0.3, 0.9999906941986655), (0.8, 0.5441424115741981), (1.36, 0.049485876755377876), (3.0, 3.045995948942526e-08)]
        {
            assert_close(kolmogorov_survival(x), expected);
        }
        assert!(
            normal_quantile(0.0) == f64::NEG_INFINITY
                && normal_quantile(1.5).is_nan()
                && f_survival(f64::INFINITY, 1.0, 5.0) == 0.0
        );
    }
}
