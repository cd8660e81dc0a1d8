//! Property tests of exact floating-point summation.
//!
//! The sums are compared with a simple big integer implementation, and must not depend on the order of the rows, on how
//! they are partitioned and merged, or on rows that are added and then retracted. `known_values` compares them with
//! published results.

#![expect(clippy::unwrap_used, reason = "tests")]

mod integer;
mod known_values;

use proptest::prelude::*;
use sheaf_numeric::reproducible::{
    CovarianceState, ExactAccumulator, ExactAggregate, ProjectedState, RegressionState, SumState, VarianceState, add_column,
    add_products,
};
use sheaf_numeric::simd::SimdLevel;

use integer::{BigInteger, SCALE, is_nearest};

/// Returns 2^e for an exponent in the normal range of `f64`.
fn power_of_two(e: i32) -> f64 {
    f64::from_bits(((e + 1023) as u64) << 52)
}

/// Generates a mix of values: everyday magnitudes, arbitrary bit patterns, short mantissas, zeros and extreme values.
fn value() -> impl Strategy<Value = f64> {
    prop_oneof![
        6 => -1e6..1e6f64,
        2 => any::<u64>().prop_map(f64::from_bits).prop_filter("finite", |x| x.is_finite()),
        2 => (-1000i32..1000).prop_map(|k| f64::from(k) * 0.25),
        2 => (-40i32..40, 1.0..2.0f64).prop_map(|(e, m)| m * power_of_two(e)),
        1 => prop::sample::select(vec![0.0, -0.0, f64::MAX, f64::MIN, 5e-324, -5e-324, f64::MIN_POSITIVE, 1.0]),
    ]
}

fn column() -> impl Strategy<Value = Vec<f64>> {
    prop::collection::vec(value(), 0..60)
}

/// Generates columns with a narrow range of magnitudes, like most real columns.
fn narrow_range_column() -> impl Strategy<Value = Vec<f64>> {
    prop::collection::vec(-1e3..1e3f64, 0..60)
}

fn rows() -> impl Strategy<Value = Vec<[f64; 2]>> {
    let rows = |values: BoxedStrategy<f64>| prop::collection::vec([values.clone(), values], 0..40);
    prop_oneof![rows(value().boxed()), rows((-50.0..50.0f64).boxed()), rows((-3..4i32).prop_map(f64::from).boxed())]
}

fn bytes<const C: usize>(sums: &impl ExactAggregate<C>) -> Vec<u8> {
    let mut bytes = Vec::new();
    sums.write(&mut bytes);
    bytes
}

fn accumulate<const C: usize, S: ExactAggregate<C>>(rows: &[[f64; C]]) -> S {
    let mut sums = S::default();
    rows.iter().for_each(|row| {
        sums.add(*row);
    });
    sums
}

/// Shuffles the rows, divides them into `parts` parts, and merges their sums pairwise, some through their serialized
/// form.
fn merge_in_parts<const C: usize, S: ExactAggregate<C>>(rows: &[[f64; C]], order: &[prop::sample::Index], parts: usize) -> S {
    let mut rows = rows.to_vec();
    for (i, index) in order.iter().enumerate().take(rows.len()) {
        let other = index.index(rows.len());
        rows.swap(i, other);
    }
    let size = rows.len().div_ceil(parts).max(1);
    let mut level: Vec<S> = rows.chunks(size).map(accumulate).collect();
    while level.len() > 1 {
        level = level
            .chunks(2)
            .enumerate()
            .map(|(i, pair)| {
                let mut left = pair[0].clone();
                match pair.get(1) {
                    Some(right) if i % 2 == 0 => drop(left.merge(right)),
                    Some(right) => drop(left.merge_bytes(&bytes(right)).unwrap()),
                    None => {}
                }
                left
            })
            .collect();
    }
    level.pop().unwrap_or_default()
}

/// Returns the sums of `rows`, with `extra` added before them and retracted afterwards.
fn add_and_retract<const C: usize, S: ExactAggregate<C>>(rows: &[[f64; C]], extra: &[[f64; C]]) -> S {
    let mut sums: S = accumulate(extra);
    rows.iter().for_each(|row| {
        sums.add(*row);
    });
    extra.iter().for_each(|row| {
        sums.retract(*row);
    });
    sums
}

fn assert_same_bytes<const C: usize, S: ExactAggregate<C>>(
    rows: &[[f64; C]],
    extra: &[[f64; C]],
    order: &[prop::sample::Index],
    parts: usize,
) {
    let expected = bytes(&accumulate::<C, S>(rows));
    assert_eq!(bytes(&merge_in_parts::<C, S>(rows, order, parts)), expected, "merged");
    assert_eq!(bytes(&add_and_retract::<C, S>(rows, extra)), expected, "retracted");
    let columns: [Vec<f64>; C] = std::array::from_fn(|c| rows.iter().map(|r| r[c]).collect());
    for level in SimdLevel::available() {
        let mut sums = S::default();
        sums.add_columns(level, std::array::from_fn(|c| columns[c].as_slice()));
        assert_eq!(bytes(&sums), expected, "{}", level.name());
    }
    let mut read = S::default();
    read.merge_bytes(&expected).unwrap();
    assert_eq!((bytes(&read), read.count()), (expected, rows.len() as u64));
}

fn exact_sum(column: &[f64]) -> BigInteger {
    column.iter().fold(BigInteger::default(), |sum, x| sum.plus(&BigInteger::scaled(*x)))
}

/// Returns n · Σxy − Σx · Σy, scaled by 2^(2 · SCALE).
fn centered_product(x: &[f64], y: &[f64]) -> BigInteger {
    let products = x.iter().zip(y).map(|(x, y)| BigInteger::scaled(*x).times(&BigInteger::scaled(*y)));
    let sum = products.fold(BigInteger::default(), |sum, p| sum.plus(&p));
    sum.times(&BigInteger::from_u64(x.len() as u64)).minus(&exact_sum(x).times(&exact_sum(y)))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn a_sum_and_its_mean_are_the_nearest_f64(column in prop_oneof![column(), narrow_range_column()]) {
        let sums: SumState = accumulate(&column.iter().map(|x| [*x]).collect::<Vec<_>>());
        let exact = exact_sum(&column);
        match sums.sum() {
            None => prop_assert!(column.is_empty()),
            Some(sum) => {
                let nearest = |x: f64| is_nearest(x, &exact, &BigInteger::from_u64(1), SCALE);
                prop_assert!(nearest(sum), "{sum:e} of {column:?}");
let others = [sum.next_up(), sum.next_down()].into_iter().filter(|x| *x != sum);
                prop_assert!(!others.into_iter().any(nearest), "the reference must distinguish neighboring floats");
                let mean = sums.mean().unwrap();
                prop_assert!(is_nearest(mean, &exact, &BigInteger::from_u64(column.len() as u64), SCALE), "mean {mean:e} of {column:?}");
            }
        }
    }

    #[test]
    fn a_variance_is_the_nearest_f64(column in prop_oneof![column(), narrow_range_column()]) {
        let sums: VarianceState = accumulate(&column.iter().map(|x| [*x]).collect::<Vec<_>>());
        let (n, exact) = (column.len() as u64, centered_product(&column, &column));
        let check = |found: Option<f64>, divisor: u64| match found {
            None => divisor == 0,
            Some(found) => is_nearest(found, &exact, &BigInteger::from_u64(divisor), 2 * SCALE),
        };
        prop_assert!(check(sums.variance(false), n * n), "population {:?} of {column:?}", sums.variance(false));
        prop_assert!(check(sums.variance(true), n * n.saturating_sub(1)), "sample {:?} of {column:?}", sums.variance(true));
        prop_assert!(check(sums.sum_of_squared_deviations(), n), "squares {:?} of {column:?}", sums.sum_of_squared_deviations());
        if let Some(variance) = sums.variance(true).filter(|v| *v > 1e-290 && v.is_finite()) {
            prop_assert_eq!(sums.std_dev(true).unwrap().to_bits(), variance.sqrt().to_bits());
        }
    }

    #[test]
    fn regression_statistics_are_the_nearest_f64(rows in rows()) {
        let (y, x): (Vec<f64>, Vec<f64>) = rows.iter().map(|[y, x]| (*y, *x)).unzip();
        let (pair, fit): (CovarianceState, RegressionState) = (accumulate(&rows), accumulate(&rows));
        let (n, xx, yy, xy) = (BigInteger::from_u64(rows.len() as u64), centered_product(&x, &x), centered_product(&y, &y), centered_product(&x, &y));
        if let Some(covariance) = pair.covariance(true) {
            let divisor = n.times(&n.minus(&BigInteger::from_u64(1)));
            prop_assert!(is_nearest(covariance, &xy, &divisor, 2 * SCALE), "covariance {covariance:e}");
            prop_assert!(is_nearest(pair.sum_of_cross_deviations().unwrap(), &xy, &n, 2 * SCALE));
        }
        let line = rows.len() > 1 && !xx.is_zero();
        prop_assert_eq!((fit.slope().is_some(), fit.intercept().is_some()), (line, line));
        prop_assert_eq!(fit.correlation().is_some(), line && !yy.is_zero());
        prop_assert_eq!(fit.r_squared().is_some(), line && !yy.is_zero());
        if line {
            let (slope, intercept) = (fit.slope().unwrap(), fit.intercept().unwrap());
            prop_assert!(is_nearest(slope, &xy, &xx, 0), "slope {slope:e} of {rows:?}");
            let above = exact_sum(&y).times(&xx).minus(&exact_sum(&x).times(&xy));
            prop_assert!(is_nearest(intercept, &above, &n.times(&xx), SCALE), "intercept {intercept:e} of {rows:?}");
        }
        if let (Some(r2), Some(r)) = (fit.r_squared(), fit.correlation()) {
            prop_assert!(is_nearest(r2, &xy.times(&xy), &xx.times(&yy), 0), "R² {r2:e} of {rows:?}");
            prop_assert!(r.abs() <= 1.0 && (r2 < 1e-290 || (r * r / r2 - 1.0).abs() < 1e-15), "r {r:e}, R² {r2:e}");
            prop_assert!(r == 0.0 || (r < 0.0) == xy.is_negative(), "sign of {r:e}");
        }
    }

    #[test]
    fn bytes_depend_on_the_multiset_alone(
        rows in rows(),
        extra in rows(),
        order in prop::collection::vec(any::<prop::sample::Index>(), 40),
        parts in 1..9usize,
        odd in prop::collection::vec((any::<prop::sample::Index>(), prop::sample::select(vec![f64::NAN, f64::INFINITY, f64::NEG_INFINITY])), 0..3),
    ) {
        let mut rows = rows;
        for (at, x) in odd {
            if !rows.is_empty() {
                let at = at.index(rows.len());
                rows[at][1] = x;
            }
        }
        let column = |rows: &[[f64; 2]]| rows.iter().map(|r| [r[1]]).collect::<Vec<_>>();
        assert_same_bytes::<1, SumState>(&column(&rows), &column(&extra), &order, parts);
        assert_same_bytes::<1, VarianceState>(&column(&rows), &column(&extra), &order, parts);
        assert_same_bytes::<2, CovarianceState>(&rows, &extra, &order, parts);
        assert_same_bytes::<2, RegressionState>(&rows, &extra, &order, parts);
        assert_same_bytes::<2, ProjectedState<VarianceState, 1>>(&rows, &extra, &order, parts);
    }

    #[test]
    fn long_columns_add_up_as_their_terms(seed in any::<u64>(), length in 0..5000usize, wide in 0..3u32) {
        // The terms have one magnitude, many magnitudes, or a few outliers too small to share a block with the others.
        let draw = |i: usize, bits: u32| (seed ^ (i as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15)).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> (64 - bits);
        let term = |i: usize| {
            let x = draw(i, 53) as f64 * power_of_two(-52) - 1.0;
            match wide {
                0 => x,
                1 => x * power_of_two(draw(i + 1, 5) as i32),
                _ => x * power_of_two(if draw(i + 2, 10) == 0 { -300 } else { 0 }),
            }
        };
        let column: Vec<f64> = (0..length).map(term).collect();
        let mut one: ExactAccumulator<2> = ExactAccumulator::default();
        column.iter().for_each(|x| { one.add(*x); });
        let mut expected = Vec::new();
        one.write(&mut expected);
        for level in SimdLevel::available() {
            let mut sum = ExactAccumulator::default();
            add_column(level, &column, &mut sum);
            let mut found = Vec::new();
            sum.write(&mut found);
            prop_assert_eq!(&found, &expected, "{}", level.name());
        }
    }

    #[test]
    fn long_columns_of_products_add_up_as_their_terms(
        x in prop::collection::vec(-1.0..1.0f64, 48..1100),
        scales in (-600..500i32, -600..500i32),
        odd in prop::collection::vec((any::<prop::sample::Index>(), value()), 0..2),
    ) {
        let y: Vec<f64> = x.iter().rev().map(|y| y * power_of_two(scales.1)).collect();
        let mut x: Vec<f64> = x.iter().map(|x| x * power_of_two(scales.0)).collect();
        for (at, value) in odd {
            let at = at.index(x.len());
            x[at] = value;
        }
        let mut one: ExactAccumulator<4> = ExactAccumulator::default();
        x.iter().zip(&y).for_each(|(x, y)| { one.add(*x, *y); });
        let mut expected = Vec::new();
        one.write(&mut expected);
        for level in SimdLevel::available() {
            let mut sum = ExactAccumulator::default();
            add_products(level, &x, &y, &mut sum);
            let mut found = Vec::new();
            sum.write(&mut found);
            prop_assert_eq!(&found, &expected, "{}", level.name());
        }
    }

    #[test]
    fn corrupt_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..80)) {
        let mut sums = RegressionState::default();
        if sums.merge_bytes(&bytes).is_ok() {
            prop_assert!(sums.correlation().is_none_or(|r| r.is_nan() || r.is_finite()));
        }
        let mut written = Vec::new();
        sums.write(&mut written);
    }
}
