//! Benchmark of the elementary functions against those of the standard library.
//!
//! Run `cargo run --release -p sheaf-numeric --features tools --example math_speed`. It reports nanoseconds per value,
//! for the fastest of several single-threaded passes over an array.

#![expect(clippy::disallowed_methods, reason = "a bench reads the clock and calls what it compares with")]

use std::hint::black_box;
use std::time::Instant;

use sheaf_numeric::math;

const VALUES: usize = 16_384;
const REPEATS: usize = 30;

type UnaryFn = fn(f64) -> f64;

fn main() {
    let cases: [(&str, f64, f64, UnaryFn, UnaryFn); 24] = [
        ("exp", -30.0, 30.0, |x| math::exp(x), f64::exp),
        ("ln", 0.0, 1e6, |x| math::ln(x), f64::ln),
        ("pow 1.7", 0.0, 100.0, |x| math::pow(x, 1.7), |x| x.powf(1.7)),
        ("sin < 0.8", -0.78, 0.78, math::sin, f64::sin),
        ("sin < 100", -100.0, 100.0, math::sin, f64::sin),
        ("sin < 1e300", -1e300, 1e300, math::sin, f64::sin),
        ("cos < 100", -100.0, 100.0, math::cos, f64::cos),
        ("tan < 100", -100.0, 100.0, math::tan, f64::tan),
        ("cot < 100", -100.0, 100.0, math::cot, |x| 1.0 / x.tan()),
        ("asin", -1.0, 1.0, math::asin, f64::asin),
        ("acos", -1.0, 1.0, math::acos, f64::acos),
        ("atan", -10.0, 10.0, math::atan, f64::atan),
        ("atan2", -10.0, 10.0, |x| math::atan2(x, 3.0), |x| x.atan2(3.0)),
        ("sinh", -10.0, 10.0, math::sinh, f64::sinh),
        ("cosh", -10.0, 10.0, math::cosh, f64::cosh),
        ("tanh", -10.0, 10.0, math::tanh, f64::tanh),
        ("asinh", -10.0, 10.0, math::asinh, f64::asinh),
        ("acosh", 1.0, 10.0, math::acosh, f64::acosh),
        ("atanh", -1.0, 1.0, math::atanh, f64::atanh),
        ("cbrt", -1e6, 1e6, math::cbrt, f64::cbrt),
        ("log2", 0.0, 1e6, math::log2, f64::log2),
        ("log10", 0.0, 1e6, math::log10, f64::log10),
        ("log 7", 0.0, 1e6, |x| math::log(7.0, x), |x| x.log(7.0)),
        ("sqrt", 0.0, 1e6, f64::sqrt, f64::sqrt),
    ];
    println!("ns/value      ours     std");
    for (name, low, high, ours, std) in cases {
        let step = (high - low) / VALUES as f64;
        // Visit the range with a large stride, so that branches are as hard to predict as in real data.
        let values: Vec<f64> = (0..VALUES).map(|i| low + ((i * 7_919) % VALUES) as f64 * step + step * 0.37).collect();
        println!("{name:11} {:6.1}  {:6.1}", fastest_ns_per_value(&values, ours), fastest_ns_per_value(&values, std));
    }
}

fn fastest_ns_per_value(values: &[f64], function: UnaryFn) -> f64 {
    let pass = |_| {
        let start = Instant::now();
        let sum: f64 = values.iter().map(|x| function(*x)).sum();
        black_box(sum);
        start.elapsed().as_nanos() as f64 / values.len() as f64
    };
    (0..REPEATS).map(pass).fold(f64::INFINITY, f64::min)
}
