//! Benchmark of f32 matrix multiplication (GEMM): single-threaded GFLOP/s for each SIMD instruction set.
//!
//! Run `cargo run --release -p sheaf-learn-core --features tools --example gemm_speed`.
#![expect(clippy::disallowed_methods, reason = "it measures time")]

use std::time::Instant;

use sheaf_learn_core::kernels::gemm::{MatrixView, PackedMatrix, gemm};
use sheaf_numeric::simd::SimdLevel;

fn main() {
    for [m, k, n] in [[256, 28, 256], [256, 256, 256], [28, 256, 256], [256, 256, 1]] {
        for level in SimdLevel::available().into_iter().skip(1) {
            let (a, b, mut c) = (vec![0.5; m * k], vec![0.25; k * n], vec![0.0; m * n]);
            let packed = PackedMatrix::new(level, MatrixView::row_major(&b, n), k, n);
            let (repeats, began) = (2_000_000_000 / (2 * m * k * n), Instant::now());
            for _ in 0..repeats {
                gemm(MatrixView::row_major(&a, k), &packed, m, &mut c);
            }
            let flops = (2 * m * k * n * repeats) as f64 / began.elapsed().as_secs_f64();
            println!("{m} x {k} x {n}, {}: {:.0} GFLOP/s", level.name(), flops / 1e9);
        }
    }
}
