//! Benchmark of exact (reproducible) aggregates against ordinary floating-point aggregates.
//!
//! Run `cargo run --release -p sheaf-numeric --features tools --example reproducible_speed`. It reports nanoseconds per
//! row, for the fastest of several single-threaded passes. The baselines are what a query engine normally uses: a SIMD
//! sum, Welford's variance, sums of products for correlation, and one accumulator per group.

#![expect(clippy::disallowed_methods, reason = "a bench reads the clock")]

use std::hint::black_box;
use std::time::Instant;

use sheaf_numeric::reproducible::{ExactAggregate, RegressionState, SumState, VarianceState};
use sheaf_numeric::simd::SimdLevel;

const ROWS: usize = 1 << 17;
const REPEATS: usize = 15;

fn main() {
    let mut state = 7u64;
    let mut uniform = move || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 11) as f64 / (1u64 << 53) as f64
    };
    let x: Vec<f64> = (0..ROWS).map(|_| (uniform() - 0.3) * 1000.0).collect();
    let y: Vec<f64> = x.iter().map(|x| 2.0 * x + uniform() * 10.0).collect();
    let prices: Vec<f64> = (0..ROWS).map(|_| (uniform() * 100_000.0).round() / 100.0).collect();
    let spread: Vec<f64> = (0..ROWS).map(|_| uniform() / (uniform() * 1e-3 + 1e-9)).collect();
    println!("ns/row                exact   plain");
    for level in SimdLevel::available() {
        println!("sum of {:14} {:6.2}  {:6.2}", level.name(), time_exact_sum(level, &x), fastest_ns_per_row(|| simd_sum(&x)));
    }
    let level = SimdLevel::detect();
    println!("sum of prices         {:6.2}  {:6.2}", time_exact_sum(level, &prices), fastest_ns_per_row(|| simd_sum(&prices)));
    println!("sum of wide spread    {:6.2}  {:6.2}", time_exact_sum(level, &spread), fastest_ns_per_row(|| simd_sum(&spread)));
    let variance = fastest_ns_per_row(|| {
        let mut sums = VarianceState::default();
        sums.add_columns(level, [&x]);
        sums.variance(true)
    });
    println!("variance              {variance:6.2}  {:6.2}", fastest_ns_per_row(|| welford(&x)));
    let correlation = fastest_ns_per_row(|| {
        let mut sums = RegressionState::default();
        sums.add_columns(level, [&y, &x]);
        sums.correlation()
    });
    println!("correlation           {correlation:6.2}  {:6.2}", fastest_ns_per_row(|| correlation_sums(&x, &y)));
    for groups in [10, 1000, 100_000] {
        let group: Vec<usize> = (0..ROWS).map(|_| (uniform() * groups as f64) as usize).collect();
        let one = |x: f64| [x];
        println!(
            "sum of {groups:6} groups  {:6.2}  {:6.2}",
            time_grouped_exact::<SumState>(&group, groups, &x, one),
            fastest_ns_per_row(|| grouped_sum(&group, groups, &x))
        );
        println!(
            "var of {groups:6} groups  {:6.2}  {:6.2}",
            time_grouped_exact::<VarianceState>(&group, groups, &x, one),
            fastest_ns_per_row(|| grouped_welford(&group, groups, &x))
        );
    }
    time_evaluation(&x, &y);
}

fn time_exact_sum(level: SimdLevel, x: &[f64]) -> f64 {
    fastest_ns_per_row(|| {
        let mut sums = SumState::default();
        sums.add_columns(level, [x]);
        sums.sum()
    })
}

fn simd_sum(x: &[f64]) -> f64 {
    let mut lanes = [0.0; 16];
    for block in x.as_chunks::<16>().0 {
        lanes.iter_mut().zip(block).for_each(|(lane, x)| *lane += x);
    }
    lanes.iter().sum()
}

fn welford(x: &[f64]) -> f64 {
    let (mut n, mut mean, mut squares) = (0u64, 0.0, 0.0);
    for x in x {
        n += 1;
        let before = x - mean;
        mean += before / n as f64;
        squares += before * (x - mean);
    }
    squares / (n - 1) as f64
}

fn correlation_sums(x: &[f64], y: &[f64]) -> [f64; 5] {
    let mut sums = [0.0; 5];
    for (x, y) in x.iter().zip(y) {
        for (sum, term) in sums.iter_mut().zip([*x, *y, x * x, y * y, x * y]) {
            *sum += term;
        }
    }
    sums
}

fn time_grouped_exact<S: ExactAggregate<1>>(group: &[usize], groups: usize, x: &[f64], row: impl Fn(f64) -> [f64; 1]) -> f64 {
    let mut sums = vec![S::default(); groups];
    fastest_ns_per_row(|| {
        for (group, x) in group.iter().zip(x) {
            black_box(sums[*group].add(row(*x)));
        }
    })
}

fn grouped_sum(group: &[usize], groups: usize, x: &[f64]) -> Vec<f64> {
    let mut sums = vec![0.0; groups];
    for (group, x) in group.iter().zip(x) {
        sums[*group] += x;
    }
    sums
}

fn grouped_welford(group: &[usize], groups: usize, x: &[f64]) -> Vec<f64> {
    let (mut n, mut mean, mut squares) = (vec![0u64; groups], vec![0.0; groups], vec![0.0; groups]);
    for (g, x) in group.iter().zip(x) {
        n[*g] += 1;
        let before = x - mean[*g];
        mean[*g] += before / n[*g] as f64;
        squares[*g] += before * (x - mean[*g]);
    }
    squares
}

/// Measures the cost of evaluating a final result, and of serializing and merging the state of one group.
fn time_evaluation(x: &[f64], y: &[f64]) {
    let (mut total, mut spread, mut fit) = (SumState::default(), VarianceState::default(), RegressionState::default());
    for i in 0..1000 {
        total.add([x[i]]);
        spread.add([x[i]]);
        fit.add([y[i], x[i]]);
    }
    let each = |time: f64| time * ROWS as f64;
    println!(
        "ns per result: sum {:.0}, mean {:.0}",
        each(fastest_ns_per_row(|| total.sum())),
        each(fastest_ns_per_row(|| total.mean()))
    );
    println!(
        "  variance {:.0}, correlation {:.0}",
        each(fastest_ns_per_row(|| spread.variance(true))),
        each(fastest_ns_per_row(|| fit.correlation()))
    );
    let (mut bytes, mut others) = (Vec::new(), Vec::new());
    total.write(&mut bytes);
    fit.write(&mut others);
    let written = each(fastest_ns_per_row(|| {
        bytes.clear();
        total.write(&mut bytes);
    }));
    let merged = each(fastest_ns_per_row(|| SumState::default().merge_bytes(&bytes)));
    println!(
        "state of a sum: {} bytes, written {written:.0} ns, merged {merged:.0} ns; of a correlation {} bytes",
        bytes.len(),
        others.len()
    );
    println!("in memory: {} and {} bytes", size_of::<SumState>(), size_of::<RegressionState>());
}

fn fastest_ns_per_row<T>(mut pass: impl FnMut() -> T) -> f64 {
    let time = |_| {
        let start = Instant::now();
        black_box(pass());
        start.elapsed().as_nanos() as f64 / ROWS as f64
    };
    (0..REPEATS).map(time).fold(f64::INFINITY, f64::min)
}
