//! Inverse trigonometric functions.
//!
//! All are derived from atan(a/b) with 0 <= a <= b. With c as the multiple of 1/16 nearest to a/b, the addition theorem
//! gives atan(a/b) = atan(c) + atan((a − c b) / (b + c a)), and a short series evaluates the second term. The arguments
//! are double-doubles, so the square roots in `asin` and `acos` lose no accuracy. The error is below 0.6 ulp.

use super::double_double::DoubleDouble;
use super::range_reduction::HALF_PI;
use super::{TWO54, exp2_int};

/// π as a double-double.
const PI: DoubleDouble = DoubleDouble::from_bits(0x4009_21fb_5444_2d18, 0x3ca1_a626_3314_5c07);
/// atan(i / 16) for i in 0..=16.
const ATAN_TABLE: [DoubleDouble; 17] = [
    DoubleDouble::from_bits(0x0000_0000_0000_0000, 0x0000_0000_0000_0000),
    DoubleDouble::from_bits(0x3faf_f55b_b72c_fdea, 0xbc3c_934d_86d2_3f1d),
    DoubleDouble::from_bits(0x3fbf_d5ba_9aac_2f6e, 0xbc4c_d376_8676_0c17),
    DoubleDouble::from_bits(0x3fc7_b97b_4bce_5b02, 0x3c53_47b0_b4f8_81ca),
    DoubleDouble::from_bits(0x3fcf_5b75_f92c_80dd, 0x3c68_ab6e_3cf7_afbd),
    DoubleDouble::from_bits(0x3fd3_6277_3707_ebcc, 0xbc69_63a5_44b6_72d8),
    DoubleDouble::from_bits(0x3fd6_f619_41e4_def1, 0xbc7c_63aa_e6f6_e918),
    DoubleDouble::from_bits(0x3fda_64ee_c3cc_23fd, 0xbc72_4dec_1b50_b7ff),
    DoubleDouble::from_bits(0x3fdd_ac67_0561_bb4f, 0x3c7a_2b7f_222f_65e2),
    DoubleDouble::from_bits(0x3fe0_657e_94db_30d0, 0xbc7d_5b49_5f63_49e6),
    DoubleDouble::from_bits(0x3fe1_e00b_abde_feb4, 0xbc59_28df_287a_668f),
    DoubleDouble::from_bits(0x3fe3_45f0_1cce_37bb, 0x3c81_0211_37c7_1102),
    DoubleDouble::from_bits(0x3fe4_978f_a326_9ee1, 0x3c72_419a_87f2_a458),
    DoubleDouble::from_bits(0x3fe5_d589_8716_9b18, 0x3c60_028e_4bc5_e7ca),
    DoubleDouble::from_bits(0x3fe7_00a7_c578_4634, 0xbc78_c34d_25aa_def6),
    DoubleDouble::from_bits(0x3fe8_19d0_b715_8a4d, 0xbc7b_f762_29d3_b917),
    DoubleDouble::from_bits(0x3fe9_21fb_5444_2d18, 0x3c81_a626_3314_5c07),
];
/// 2^-28. For smaller arguments, the second series term of asin and atan is below half an ulp.
const TINY: f64 = 3.725_290_298_461_914e-9;
/// 2^60. The arctangent of a larger ratio rounds to π/2.
const HUGE: f64 = 1_152_921_504_606_846_976.0;

/// Returns the arcsine, in [−π/2, π/2], or NaN if |x| > 1.
pub fn asin(x: f64) -> f64 {
    let a = x.abs();
    if a < TINY {
        return x;
    }
    match a <= 1.0 {
        true => atan_ratio(DoubleDouble::new(a, 0.0), sqrt_one_minus_square(a)).value().copysign(x),
        false => f64::NAN,
    }
}

/// Returns the arccosine, in [0, π], or NaN if |x| > 1.
pub fn acos(x: f64) -> f64 {
    let a = x.abs();
    if a <= 1.0 {
        reflect_if_negative(atan_ratio(sqrt_one_minus_square(a), DoubleDouble::new(a, 0.0)), x).value()
    } else {
        f64::NAN
    }
}

/// Returns the arctangent, in [−π/2, π/2].
pub fn atan(x: f64) -> f64 {
    let a = x.abs();
    if a < TINY || x.is_nan() {
        x
    } else if a > HUGE {
        HALF_PI.hi.copysign(x)
    } else {
        atan_ratio(DoubleDouble::new(a, 0.0), DoubleDouble::new(1.0, 0.0)).value().copysign(x)
    }
}

/// Returns the four-quadrant arctangent of y / x, in [−π, π].
///
/// Special values follow C99: the sign of a zero matters, and two infinities give an odd multiple of π/4.
pub fn atan2(y: f64, x: f64) -> f64 {
    if x.is_nan() || y.is_nan() {
        return f64::NAN;
    }
    let (y, x) = if y.is_infinite() || x.is_infinite() { (direction(y), direction(x)) } else { (y, x) };
    let (a, b) = (y.abs(), x.abs());
    let larger = if a > b { a } else { b };
    let smaller = if a > b { b } else { a };
    // One argument is zero or negligible compared with the other.
    if smaller <= larger * (1.0 / HUGE) && smaller < larger || larger == 0.0 {
        return atan2_near_axis(y, x);
    }
    // Scale both arguments by the same power of two, so that the double-double arithmetic cannot overflow or underflow.
    let factor = normalizing_factor(larger);
    let subnormal_scale = if larger < f64::MIN_POSITIVE { TWO54 } else { 1.0 };
    let normalize = |v: f64| DoubleDouble::new(v * subnormal_scale * factor, 0.0);
    reflect_if_negative(atan_ratio(normalize(a), normalize(b)), x).value().copysign(y)
}

/// Maps ±infinity to ±1, and any other value to ±0.
fn direction(v: f64) -> f64 {
    f64::from(u8::from(v.is_infinite())).copysign(v)
}

/// Computes `atan2` when the smaller magnitude is below 2^-60 times the larger, or both are zero.
fn atan2_near_axis(y: f64, x: f64) -> f64 {
    if y.abs() > x.abs() {
        HALF_PI.hi.copysign(y)
    } else if x.is_sign_negative() {
        PI.hi.copysign(y)
    } else if x == 0.0 {
        y
    } else {
        y / x
    }
}

/// Returns the power of two that scales a positive number into [1, 4). A subnormal number must be multiplied by 2^54
/// first.
fn normalizing_factor(v: f64) -> f64 {
    let v = if v < f64::MIN_POSITIVE { v * TWO54 } else { v };
    let exponent = (v.to_bits() >> 52) as i32 - 1023;
    exp2_int(-f64::from(exponent.min(1022)))
}

/// Returns sqrt(1 − a²) for a in [0, 1].
#[inline(always)]
fn sqrt_one_minus_square(a: f64) -> DoubleDouble {
    (DoubleDouble::sum(1.0, -a) * DoubleDouble::sum(1.0, a)).sqrt()
}

/// Returns π − `angle` if `x` is negative, and `angle` otherwise.
#[inline(always)]
fn reflect_if_negative(angle: DoubleDouble, x: f64) -> DoubleDouble {
    if x < 0.0 { PI - angle } else { angle }
}

/// Returns atan(a / b) for a, b >= 0, not both zero.
#[inline(always)]
fn atan_ratio(a: DoubleDouble, b: DoubleDouble) -> DoubleDouble {
    if a.hi <= b.hi { atan_first_octant(a, b) } else { HALF_PI - atan_first_octant(b, a) }
}

/// Returns atan(a / b) for 0 <= a <= b.
#[inline(always)]
fn atan_first_octant(a: DoubleDouble, b: DoubleDouble) -> DoubleDouble {
    let table_index = (a.hi / b.hi * 16.0 + 0.5) as usize;
    let c = table_index as f64 * 0.0625;
    let times_c = |v: DoubleDouble| {
        let product = DoubleDouble::product(v.hi, c);
        DoubleDouble::new(product.hi, product.lo + v.lo * c)
    };
    let t = (a - times_c(b)) / (b + times_c(a));
    let z = t.hi * t.hi;
    // The Taylor series is atan t = t − t³ · (1/3 − t²/5 + t⁴/7 − …).
    let series = (1.0 / 3.0 - z * (1.0 / 5.0)) + (z * z) * ((1.0 / 7.0 - z * (1.0 / 9.0)) + (z * z) * (1.0 / 11.0));
    ATAN_TABLE[table_index.min(16)] + DoubleDouble::fast_two_sum(t.hi, t.lo - (t.hi * z) * series)
}

#[cfg(test)]
mod tests {
    use std::f64::consts::{FRAC_PI_2, FRAC_PI_4};

    use super::*;

    #[test]
    fn special_values() {
        for f in [asin, atan] {
            assert_eq!(f(0.0).to_bits(), 0.0_f64.to_bits());
            assert_eq!(f(-0.0).to_bits(), (-0.0_f64).to_bits());
            assert_eq!(f(-5e-324), -5e-324);
        }
        assert_eq!((asin(1.0), asin(-1.0)), (FRAC_PI_2, -FRAC_PI_2));
        assert_eq!((acos(1.0).to_bits(), acos(-1.0), acos(0.0)), (0, std::f64::consts::PI, FRAC_PI_2));
        assert_eq!((acos(5e-324), acos(-5e-324)), (FRAC_PI_2, FRAC_PI_2));
        assert_eq!((atan(f64::INFINITY), atan(f64::NEG_INFINITY)), (FRAC_PI_2, -FRAC_PI_2));
        assert_eq!((atan(1.0), atan(-1.0)), (FRAC_PI_4, -FRAC_PI_4));
        for x in [1.0 + f64::EPSILON, -2.0, f64::INFINITY, f64::NEG_INFINITY, f64::NAN] {
            assert!(asin(x).is_nan() && acos(x).is_nan(), "{x}");
        }
        assert!(atan(f64::NAN).is_nan() && atan2(f64::NAN, 1.0).is_nan() && atan2(f64::INFINITY, f64::NAN).is_nan());
    }

    #[test]
    fn atan2_handles_all_quadrants_and_axes() {
        let (pi, inf) = (std::f64::consts::PI, f64::INFINITY);
        let three_quarters = 2.356_194_490_192_345;
        for (y, x, expected) in [
            (0.0, 0.0, 0.0),
            (0.0, -0.0, pi),
            (0.0, 7.0, 0.0),
            (0.0, -7.0, pi),
            (3.0, 0.0, FRAC_PI_2),
            (3.0, -0.0, FRAC_PI_2),
            (2.0, 2.0, FRAC_PI_4),
            (2.0, -2.0, three_quarters),
            (inf, inf, FRAC_PI_4),
            (inf, -inf, three_quarters),
            (inf, 1.0, FRAC_PI_2),
            (1.0, inf, 0.0),
            (1.0, -inf, pi),
            (5e-324, 5e-324, FRAC_PI_4),
            (1e308, -1e308, three_quarters),
            (1.7e308, 1e-308, FRAC_PI_2),
            (1e-308, -1.7e308, pi),
            (1e-308, 1.7e308, 0.0),
            (1e-320, 1.0, 1e-320),
            (3e-320, 2e-320, 0.982_793_723_247_329),
        ] {
            assert_eq!(atan2(y, x).to_bits(), f64::to_bits(expected), "atan2({y}, {x}) = {}", atan2(y, x));
            assert_eq!(atan2(-y, x).to_bits(), (-atan2(y, x)).to_bits(), "atan2(-{y}, {x})");
        }
    }

    #[test]
    fn asin_plus_acos_is_half_pi() {
        for i in -1_000..=1_000 {
            let x = f64::from(i) / 1_000.0;
            assert!((asin(x) + acos(x) - FRAC_PI_2).abs() <= 2.0 * f64::EPSILON, "{x}");
            assert_eq!(asin(-x).to_bits(), (-asin(x)).to_bits(), "{x}");
            assert_eq!(atan2(x, 1.0).to_bits(), atan(x).to_bits(), "{x}");
        }
    }
}
