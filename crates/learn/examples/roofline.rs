//! Roofline benchmark: compares the main kernels with this machine's memory bandwidth and arithmetic peaks, on one core.
//!
//! Run `cargo run --release -p sheaf-learn --features tools --example roofline`. It prints a Markdown table.
#![expect(clippy::disallowed_methods, reason = "a bench reads the clock")]

use std::hint::black_box;
use std::time::Instant;

use sheaf_learn::registry;
use sheaf_learn_core::kernels::gemm::{MatrixView, PackedMatrix, gemm};
use sheaf_learn_core::kernels::{AffineTransform, DesignMatrix, GlmLoss, LinearPredictor, RowTargets, gradient, second_order};
use sheaf_learn_core::program::ProgramSpec;
use sheaf_learn_core::shard::{EncodedColumn, EncodedFeature, EncodedSchema, EncodedShard, FeatureKind};
use sheaf_learn_trees::binning::bins::{BinMappers, FeatureBins};
use sheaf_learn_trees::histogram::Histogram;
use sheaf_learn_trees::histogram::cell_layout::CellLayout;
use sheaf_learn_trees::histogram::layout::BinnedShard;
use sheaf_learn_trees::loss::gradient_pair::pack;
use sheaf_numeric::philox::RandomStream;
use sheaf_numeric::simd::{F32Vector, SimdKernel, SimdLevel, SimdVector};

const SHARDS: u32 = 16;
const SHARD_ROWS: usize = 65_536;
const COLUMNS: usize = 28;
/// The number of feature values in all shards. They take 117 MB, which exceeds common CPU caches.
const VALUES: usize = SHARDS as usize * SHARD_ROWS * COLUMNS;
const CLUSTERS: usize = 20;
/// The number of independent dependency chains, and their length, with which the arithmetic peaks are measured.
const CHAINS: usize = 12;
const CHAIN_LENGTH: usize = 1 << 22;

/// A measured limit of the machine, in billions per second.
struct MachineLimit {
    name: &'static str,
    unit: &'static str,
    rate: f64,
}

impl MachineLimit {
    /// Prints the table row of a kernel that does `work` units in `nanoseconds`.
    fn compare(&self, kernel: &str, work: usize, nanoseconds: f64) {
        let (Self { name, unit, rate }, achieved) = (self, work as f64 / nanoseconds);
        println!("| {kernel} | {achieved:.1} {unit} | {name} | {rate:.1} {unit} | {:.0}% |", 100.0 * achieved / rate);
    }
}

/// Returns the time of the fastest of five runs, in nanoseconds.
fn time<T>(mut run: impl FnMut() -> T) -> f64 {
    let time_once = |_| {
        let start = Instant::now();
        black_box(run());
        start.elapsed().as_secs_f64() * 1e9
    };
    (0..5).map(time_once).fold(f64::INFINITY, f64::min)
}

/// A loop that saturates one resource. It returns the number of bytes or operations.
#[derive(Clone, Copy)]
enum PeakKernel<'a> {
    Read(&'a [u32]),
    MultiplyAndAdd,
    FusedMultiplyAdd,
    UpdateCells,
}

impl SimdKernel for PeakKernel<'_> {
    type Output = usize;

    #[inline(always)]
    fn run<V: SimdVector>(self) -> usize {
        match self {
            Self::Read(words) => {
                let mut sum = 0u32;
                for word in words {
                    sum = sum.wrapping_add(*word);
                }
                black_box(sum);
                size_of_val(words)
            }
            Self::MultiplyAndAdd => {
                let (mut sums, factor) = black_box(([V::splat(1.0); CHAINS], V::splat(0.5)));
                for _ in 0..CHAIN_LENGTH {
                    for sum in &mut sums {
                        *sum = sum.times(factor).plus(factor);
                    }
                }
                black_box(sums);
                2 * CHAINS * CHAIN_LENGTH * V::WIDTH
            }
            Self::FusedMultiplyAdd => {
                let (mut sums, factor) = black_box(([V::F32::splat(1.0); CHAINS], V::F32::splat(0.5)));
                for _ in 0..CHAIN_LENGTH {
                    for sum in &mut sums {
                        *sum = sum.fused_multiply_add(factor, factor);
                    }
                }
                black_box(sums);
                2 * CHAINS * CHAIN_LENGTH * V::F32::WIDTH
            }
            Self::UpdateCells => {
                let (mut cells, indices) = ([0usize; 256], black_box(std::array::from_fn::<u8, 256, _>(|i| (i * 77) as u8)));
                for round in 0..CHAIN_LENGTH / 64 {
                    indices.iter().for_each(|index| cells[usize::from(*index)] += round);
                }
                black_box(cells);
                CHAIN_LENGTH / 64 * indices.len()
            }
        }
    }
}

/// Returns a shard of uniform random values in [0, 1).
fn generate_shard(index: u32) -> EncodedShard {
    let column = |column: usize| {
        let stream = RandomStream::new(0, "roofline", index.into(), column as u64);
        EncodedColumn::F32((0..SHARD_ROWS).map(|row| stream.uniform(row as u128) as f32).collect())
    };
    let (rows, columns) = (SHARD_ROWS, (0..COLUMNS).map(column).collect());
    EncodedShard { index, rows, bounds: [0, rows, rows, rows], columns, ..Default::default() }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let level = SimdLevel::detect();
    let measure = |name, unit, kernel: PeakKernel<'_>| MachineLimit {
        name,
        unit,
        rate: level.run(kernel) as f64 / time(|| level.run(kernel)),
    };
    let memory = measure("Sequential reads from memory", "GB/s", PeakKernel::Read(&vec![1; VALUES]));
    let double = measure("`f64` multiplications and additions", "GFLOP/s", PeakKernel::MultiplyAndAdd);
    let single = measure("`f32` fused multiply-adds", "GFLOP/s", PeakKernel::FusedMultiplyAdd);
    let updates = measure("Indexed additions in the L1 cache", "billion/s", PeakKernel::UpdateCells);
    println!("| Kernel ({}) | Rate | Limit | Rate of the limit | Share |\n|---|---|---|---|---|", level.name());

    let feature = |j| EncodedFeature { name: format!("x{j}"), kind: FeatureKind::Numeric { shift: 0.0, scale: 1.0 } };
    let schema = EncodedSchema { features: (0..COLUMNS).map(feature).collect(), classes: Vec::new() };
    let shards: Vec<EncodedShard> = (0..SHARDS).map(generate_shard).collect();

    let designs = shards.iter().map(|shard| DesignMatrix::new(&schema, shard, 0..SHARD_ROWS)).collect::<Result<Vec<_>, _>>()?;
    let target: Vec<f64> = (0..SHARD_ROWS).map(|row| f64::from(row % 3 == 0)).collect();
    let targets = RowTargets { target: &target, weight: None, offset: None, class_weight: None };
    let linear = LinearPredictor { intercept: 0.1, shift: &[0.5; COLUMNS], weight: &[0.05; COLUMNS] };
    let affine = AffineTransform { shift: linear.shift, scale: linear.weight };
    let first = |design| gradient(level, GlmLoss::Logistic, design, linear, targets).loss;
    memory.compare("Logistic gradient", 4 * VALUES, time(|| designs.iter().map(first).sum::<f64>()));
    let second = |design| second_order(level, GlmLoss::Logistic, design, linear, affine, targets).loss;
    let triangle_operations = VALUES / COLUMNS * (COLUMNS + 1) * (COLUMNS + 2);
    double.compare("Logistic Hessian", triangle_operations, time(|| designs.iter().map(second).sum::<f64>()));

    let edges = (1..255).map(|edge| f64::from(edge) / 256.0).collect();
    let bins = BinMappers { features: vec![FeatureBins::from_edges(edges); COLUMNS], ..BinMappers::default() };
    let bin = |shard| BinnedShard::new(level, &schema, &bins, shard, SHARD_ROWS);
    memory.compare("Binning and transposing", 4 * VALUES, time(|| shards.iter().map(bin).map(black_box).for_each(drop)));
    let binned = shards.iter().map(bin).collect::<Result<Vec<_>, _>>()?;
    let (pairs, rows) = (vec![pack(-3, 2); SHARD_ROWS], (0..=u16::MAX).collect::<Vec<_>>());
    let mut histogram = Histogram::new(0, CellLayout::uniform(COLUMNS));
    updates.compare("Histogram of a root", VALUES, time(|| binned.iter().for_each(|shard| histogram.add(shard, &pairs, &rows))));

    // The difference between two fits leaves ten iterations without the initialization.
    let time_kmeans = |iterations: u32| -> Result<f64, Box<dyn std::error::Error>> {
        let params = format!(r#"{{"k": {CLUSTERS}, "starts": 1, "tolerance": 0, "max_iterations": {iterations}}}"#).parse()?;
        let program = registry::build(&ProgramSpec { name: "kmeans".into(), params, schema: schema.clone() })?;
        sheaf_learn_core::program::run(program.as_ref(), &shards)?;
        Ok(time(|| sheaf_learn_core::program::run(program.as_ref(), &shards)))
    };
    single.compare("k-means iteration", 10 * 2 * VALUES * CLUSTERS, time_kmeans(11)? - time_kmeans(1)?);

    let (size, repeats) = (256, 100);
    let (matrix, mut product) = (vec![0.5; size * size], vec![0.0; size * size]);
    let packed = PackedMatrix::new(level, MatrixView::row_major(&matrix, size), size, size);
    let multiply = || (0..repeats).for_each(|_| gemm(MatrixView::row_major(&matrix, size), &packed, size, &mut product));
    single.compare("Matrix multiplication", 2 * size * size * size * repeats, time(multiply));
    Ok(())
}
