//! Benchmark of the linear-model kernels for each SIMD instruction set that this machine supports.
//!
//! Run `cargo run --release -p sheaf-learn-core --features tools --example kernel_speed [COLUMNS [ROWS [LEVEL]]]`.
//! Auto-vectorization is brittle, so if a timing doubles, inspect the loop. A baseline that only reads and sums the
//! same columns shows the memory bandwidth that is currently available. With 4096 rows per shard the data stays in the
//! CPU cache, and no kernel waits for memory.

#![expect(clippy::disallowed_methods, reason = "a bench reads the clock")]

use std::hint::black_box;
use std::time::Instant;

use sheaf_errors::LearnError;
use sheaf_learn_core::kernels::{
    AffineTransform, DesignColumn, DesignMatrix, GlmLoss, LinearPredictor, RowTargets, compute_statistics, gradient, margins,
    second_order,
};
use sheaf_learn_core::shard::{EncodedColumn, EncodedFeature, EncodedSchema, EncodedShard, FeatureKind};
use sheaf_numeric::simd::{LANES, SimdKernel, SimdLevel, SimdVector};

/// The total number of rows across all shards.
const ROWS: usize = 1 << 20;
const REPEATS: usize = 15;

fn main() -> Result<(), LearnError> {
    let number = |n: usize, default: usize| std::env::args().nth(n).and_then(|a| a.parse().ok()).unwrap_or(default);
    let (width, rows) = (number(1, 28), number(2, 65_536));
    let levels = std::env::args()
        .nth(3)
        .map_or_else(|| Ok(SimdLevel::available()), |name| SimdLevel::from_name(&name).map(|level| vec![level]))?;
    let kind = FeatureKind::Numeric { shift: 0.0, scale: 1.0 };
    let features = (0..width).map(|j| EncodedFeature { name: format!("x{j}"), kind: kind.clone() }).collect();
    let schema = EncodedSchema { features, classes: Vec::new() };
    let value = |i: usize, j: usize| ((i * 7_919 + j * 104_729) % 1_000) as f32 * 0.002 - 1.0;
    let column = |j: usize| EncodedColumn::F32((0..rows).map(|i| value(i, j)).collect());
    let shard = |_| EncodedShard { rows, columns: (0..width).map(column).collect(), ..Default::default() };
    // With small shards, process a single shard repeatedly so that it stays in the cache.
    let shards: Vec<EncodedShard> = (0..if rows < 65_536 { 1 } else { ROWS / rows }).map(shard).collect();
    let passes = ROWS / rows / shards.len();
    let target: Vec<f64> = (0..rows).map(|i| f64::from(i % 3 == 0)).collect();
    let (shift, weight) = (vec![0.1; width], vec![0.05; width]);
    let linear = LinearPredictor { intercept: 0.1, shift: &shift, weight: &weight };
    let targets = RowTargets { target: &target, weight: None, offset: None, class_weight: None };
    let designs = shards.iter().map(|s| DesignMatrix::new(&schema, s, 0..rows)).collect::<Result<Vec<_>, _>>()?;

    let total = passes * shards.len() * rows;
    println!("{:.2} million rows, {width} f32 columns, best of {REPEATS} per shard, one thread, ms", total as f64 / 1e6);
    // The f32 data that one pass reads.
    let gigabytes = (total * width * 4) as f64 / 1e9;
    for level in levels {
        let mut out = vec![0.0; rows];
        let affine = AffineTransform { shift: &shift, scale: &weight };
        let read = passes as f64 * fastest_total_ms(&designs, |d| black_box(level.run(ReadBaselineKernel(d))));
        let time = |each: &mut dyn FnMut(&DesignMatrix<'_>) -> f64| passes as f64 * fastest_total_ms(&designs, each);
        let logistic = time(&mut |d| black_box(gradient(level, GlmLoss::Logistic, d, linear, targets)).loss);
        let scored = time(&mut |d| {
            margins(level, d, linear, None, &mut out);
            black_box(out[0])
        });
        let newton = time(&mut |d| black_box(second_order(level, GlmLoss::Logistic, d, linear, affine, targets)).loss);
        let first = time(&mut |d| black_box(compute_statistics(level, 2, false, d, targets)).classes[0].weight);
        println!(
            "{:7} read {read:5.1} = {:5.2} GB/s  gradient {logistic:5.1} = {:5.2} GB/s, {:.2} x read  margins \
             {scored:5.1}  second order {newton:6.1}  survey {first:6.1}",
            level.name(),
            gigabytes / (read / 1e3),
            gigabytes / (logistic / 1e3),
            logistic / read,
        );
    }
    Ok(())
}

/// The memory bandwidth baseline: sums every f32 column.
struct ReadBaselineKernel<'d, 'a>(&'d DesignMatrix<'a>);

impl SimdKernel for ReadBaselineKernel<'_, '_> {
    type Output = f64;

    #[inline(always)]
    fn run<V: SimdVector>(self) -> f64 {
        let mut sums = [V::splat(0.0); LANES];
        for (_, term) in &self.0.columns {
            let DesignColumn::F32(x) = term else { continue };
            for block in x.as_chunks::<LANES>().0 {
                for (part, sum) in sums.iter_mut().enumerate().take(V::PARTS) {
                    *sum = sum.plus(V::load_f32(block, part));
                }
            }
        }
        let mut out = [0.0; LANES];
        for (part, sum) in sums.into_iter().enumerate().take(V::PARTS) {
            sum.store(&mut out, part);
        }
        out.iter().sum()
    }
}

/// Returns the total time over all design matrices in milliseconds. Each contributes its fastest run, to reduce noise
/// from other processes.
fn fastest_total_ms(designs: &[DesignMatrix<'_>], mut each: impl FnMut(&DesignMatrix<'_>) -> f64) -> f64 {
    let mut fastest = vec![f64::INFINITY; designs.len()];
    for _ in 0..REPEATS {
        for (design, fastest) in designs.iter().zip(&mut fastest) {
            let start = Instant::now();
            black_box(each(design));
            *fastest = fastest.min(start.elapsed().as_secs_f64() * 1e3);
        }
    }
    fastest.iter().sum()
}
