//! Benchmark of gradient boosted trees on one thread: first the kernels, then each step of a full fit.
//!
//! Run `cargo run --release -p sheaf-learn --features tools --example trees_speed [ROWS [COLUMNS [TREES [DEPTH]]]]
//! [--leaves LEAVES] [--categories CATEGORIES] [--write FILE]`. Timings are thread CPU time, which other processes
//! affect less than wall time. `--leaves` selects leaf-wise growth. `--categories` makes every column categorical with
//! that many categories. `--write` saves the rows as row-major f32 values with the target last, for comparison with
//! other libraries.

#![expect(clippy::disallowed_methods, reason = "a bench reads the clock and writes a file")]

use std::hint::black_box;
use std::io::Write;
use std::time::Instant;

use serde_json::json;
use sheaf_errors::LearnError;
use sheaf_learn::algorithms::gradient_boosting::from_params;
use sheaf_learn::model::Model;
use sheaf_learn::registry;
use sheaf_learn_core::algorithm::AlgorithmProgress;
use sheaf_learn_core::program::{ErasedPartial, ErasedShardState, ProgramSpec, sync_broadcast_variables};
use sheaf_learn_core::shard::{EncodedColumn, EncodedFeature, EncodedSchema, EncodedShard, FeatureKind};
use sheaf_learn_trees::CELLS_PER_FEATURE;
use sheaf_learn_trees::binning::bins::{BinMappers, FeatureBins};
use sheaf_learn_trees::histogram::Histogram;
use sheaf_learn_trees::histogram::cell_layout::CellLayout;
use sheaf_learn_trees::histogram::layout::BinnedShard;
use sheaf_learn_trees::histogram::partition::{PartitionSplit, RowPartition};
use sheaf_learn_trees::loss::gradient_pair::{GradientScale, pack};
use sheaf_learn_trees::loss::gradients::{GradientInputs, compute_gradients, quantize_gradients};
use sheaf_learn_trees::loss::objective::{BinaryObjective, TreeObjective};
use sheaf_learn_trees::model::binned_tree::SplitRule;
use sheaf_learn_trees::model::shap::contributions_with_simd_level;
use sheaf_learn_trees::split::split_gain::NodeTotals;
use sheaf_learn_trees::split::{self, NodeHistogram};
use sheaf_numeric::simd::SimdLevel;

const SHARD_ROWS: usize = 65_536;

/// Returns the CPU time of this thread in nanoseconds. Other operating systems fall back to wall time.
#[cfg(target_os = "linux")]
fn now(_: Instant) -> f64 {
    unsafe extern "C" {
        fn clock_gettime(clock: i32, time: *mut [i64; 2]) -> i32;
    }
    const THREAD_CPU_TIME: i32 = 3;
    let mut time = [0; 2];
    // SAFETY: a `timespec` is two 64-bit integers here, and the pointer is to one.
    let status = unsafe { clock_gettime(THREAD_CPU_TIME, &raw mut time) };
    assert_eq!(status, 0, "clock_gettime failed");
    time[0] as f64 * 1e9 + time[1] as f64
}

/// Returns the elapsed wall time in nanoseconds.
#[cfg(not(target_os = "linux"))]
fn now(start: Instant) -> f64 {
    start.elapsed().as_secs_f64() * 1e9
}

/// Returns a deterministic pseudorandom number in [−1, 1).
fn pseudorandom(i: usize, j: usize) -> f64 {
    let mut x = (i as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ (j as u64 + 1).wrapping_mul(0xd1b5_4a32_d192_ed03);
    x ^= x >> 31;
    x = x.wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^= x >> 29;
    (x >> 11) as f64 / 4_503_599_627_370_496.0 - 1.0
}

/// Returns an approximately standard normal number.
fn normal(i: usize, j: usize) -> f64 {
    (0..4).map(|k| pseudorandom(i, 1_000 * (k + 1) + j)).sum::<f64>() * 0.866
}

/// The size of the dataset and of the model.
#[derive(Clone, Copy)]
struct BenchmarkConfig {
    rows: usize,
    columns: usize,
    trees: usize,
    depth: usize,
    /// The number of leaves, for leaf-wise growth.
    leaves: Option<usize>,
    /// The number of categories in every column; `None` means numeric columns.
    categories: Option<usize>,
}

/// Returns a category index; higher indices are rarer. A category's effect on the target is a hash of its index.
fn category(i: usize, j: usize, categories: usize) -> u32 {
    let x = pseudorandom(i, j) * 0.5 + 0.5;
    ((x * x * categories as f64) as u32).min(categories as u32 - 1)
}

fn generate_shard(index: usize, rows: usize, shape: BenchmarkConfig) -> EncodedShard {
    let (first, columns) = (index * SHARD_ROWS, shape.columns);
    let codes: Vec<Vec<u32>> = match shape.categories {
        Some(count) => (0..columns).map(|j| (0..rows).map(|i| category(first + i, j, count)).collect()).collect(),
        None => Vec::new(),
    };
    let value = |i: usize, j: usize| match codes.get(j) {
        Some(codes) => normal(codes[i] as usize, 500 + j) as f32,
        None => normal(first + i, j) as f32,
    };
    let values: Vec<Vec<f32>> = (0..columns).map(|j| (0..rows).map(|i| value(i, j)).collect()).collect();
    let x = |i: usize, j: usize| f64::from(values[j % columns][i]);
    let target = |i: usize| {
        let score = x(i, 0) * x(i, 1) + 0.6 * x(i, 2) - 0.4 * x(i, 3) * x(i, 3) + (x(i, 4) + x(i, 5)).abs() - 0.7 * x(i, 6)
            + 0.5 * f64::from(x(i, 7) > 0.3) * x(i, 8)
            + 0.3 * x(i, 9);
        f64::from(score + 1.2 * normal(first + i, 777) > 0.6)
    };
    EncodedShard {
        index: index as u32,
        rows,
        bounds: [0, rows, rows, rows],
        target: Some((0..rows).map(target).collect()),
        columns: if codes.is_empty() {
            values.iter().map(|v| EncodedColumn::F32(v.clone().into())).collect()
        } else {
            codes.into_iter().map(|codes| EncodedColumn::Code(codes.into())).collect()
        },
        ..Default::default()
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let flag = |name: &str| arguments.iter().position(|a| a == name).and_then(|at| arguments.get(at + 1));
    let number = |name: &str| flag(name).and_then(|value| value.parse().ok());
    let positional = arguments.iter().take_while(|a| !a.starts_with("--")).map(|a| a.parse().ok());
    let positional: Vec<Option<usize>> = positional.collect();
    let positional_or = |n: usize, default: usize| positional.get(n).copied().flatten().unwrap_or(default);
    let (leaves, categories) = (number("--leaves"), number("--categories"));
    let shape = BenchmarkConfig {
        rows: positional_or(0, 2_000_000),
        columns: positional_or(1, 28),
        trees: positional_or(2, 10),
        depth: positional_or(3, 8),
        leaves,
        categories,
    };
    let rows_of = |i: usize| SHARD_ROWS.min(shape.rows - i * SHARD_ROWS);
    let shards: Vec<EncodedShard> = (0..shape.rows.div_ceil(SHARD_ROWS)).map(|i| generate_shard(i, rows_of(i), shape)).collect();
    if let Some(path) = flag("--write") {
        write_rows(path, &shards)?;
    }
    if categories.is_none() {
        time_kernels(&shards[0], shape.columns)?;
    }
    fit(&shards, shape)
}

fn write_rows(path: &str, shards: &[EncodedShard]) -> std::io::Result<()> {
    let mut out = std::io::BufWriter::new(std::fs::File::create(path)?);
    for shard in shards {
        for i in 0..shard.rows {
            for column in &shard.columns {
                out.write_all(&(column.number(i).unwrap_or(f64::NAN) as f32).to_le_bytes())?;
            }
            let target = shard.target.as_ref().map_or(0.0, |y| y[i]);
            out.write_all(&(target as f32).to_le_bytes())?;
        }
    }
    out.flush()
}

/// Returns the fastest of 20 runs, in nanoseconds.
fn fastest_ns(mut run: impl FnMut()) -> f64 {
    let start = Instant::now();
    let mut out = f64::INFINITY;
    for _ in 0..20 {
        let before = now(start);
        run();
        out = out.min(now(start) - before);
    }
    out
}

fn time_kernels(shard: &EncodedShard, columns: usize) -> Result<(), LearnError> {
    let level = SimdLevel::detect();
    let rows = shard.rows;
    let edges: Vec<f64> = (0..254).map(|i| f64::from((i as f32 - 127.0) / 50.0)).collect();
    let bins = BinMappers { features: vec![FeatureBins::from_edges(edges); columns], ..BinMappers::default() };
    let schema = numeric_schema(columns);
    let bin = fastest_ns(|| drop(black_box(BinnedShard::new(level, &schema, &bins, shard, rows))));
    let binned = BinnedShard::new(level, &schema, &bins, shard, rows)?;
    let pairs: Vec<u64> = (0..rows).map(|i| pack((i % 1_000) as i32 - 500, 200)).collect();
    let all: Vec<u16> = (0..rows).map(|i| i as u16).collect();
    let some: Vec<u16> = all.iter().copied().filter(|&i| pseudorandom(usize::from(i), 5) > 0.4).collect();
    let mut histogram = Histogram::new(0, CellLayout::uniform(columns));
    let all_rows_time = fastest_ns(|| histogram.add(&binned, &pairs, &all));
    let subset_time = fastest_ns(|| histogram.add(&binned, &pairs, &some));
    let bin_columns: Vec<_> = (0..columns).map(|j| binned.column(j)).collect();
    let at = |node, j: usize| PartitionSplit {
        node,
        column: &bin_columns[j],
        rule: SplitRule::Threshold { bin: 119, missing_left: false },
        missing_bin: 255,
    };
    let mut cut = f64::INFINITY;
    for _ in 0..20 {
        let mut partition = RowPartition::new(all.clone());
        partition.apply_splits(level, &[at(0, 0)]);
        let start = Instant::now();
        let before = now(start);
        partition.apply_splits(level, &[at(1, 1), at(2, 1)]);
        cut = cut.min(now(start) - before);
    }
    let scores = vec![0.1; rows];
    let target = shard.target.as_deref().unwrap_or_default();
    let targets = GradientInputs { target, weight: None, class_weight: None };
    let mut out = vec![[0.0; 2]; rows];
    let gradient_time = fastest_ns(|| {
        black_box(compute_gradients(level, TreeObjective::Binary(BinaryObjective), &scores, rows, targets, &mut out));
    });
    let mut words = vec![0; rows];
    let rounded = fastest_ns(|| {
        quantize_gradients(
            level,
            &out,
            GradientScale { gradient: 1.0, hessian: 0.25, dispersion: 1.0, l2: 0.0, min_gain_per_level: 0.0, row_hessian: None },
            7,
            &mut words,
        )
    });
    let per = |time: f64, count: usize| time / count as f64;
    println!("{} rows x {columns} columns, one thread, {}", rows, level.name());
    println!("binning    {:6.2} ns per cell", per(bin, rows * columns));
    println!(
        "histogram  {:6.3} ns per cell for all rows, {:.3} for a third of the rows",
        per(all_rows_time, rows * columns),
        per(subset_time, some.len() * columns)
    );
    println!("partition  {:6.2} ns per row", per(cut, rows));
    println!("gradients  {:6.2} ns per row, rounding {:.2}", per(gradient_time, rows), per(rounded, rows));
    let [many, few] = time_split_search(level, &bins, &binned, &pairs);
    println!("splits     {few:6.2} ns per cell for a small node, {many:.2} for a large node");
    Ok(())
}

/// Times the split search for a node with all rows and for a node with 5% of them, in nanoseconds per histogram cell.
fn time_split_search(level: SimdLevel, bins: &BinMappers, binned: &BinnedShard, pairs: &[u64]) -> [f64; 2] {
    let columns = binned.features();
    let params = json!({"objective": "binary"});
    let Ok(params) = serde_json::from_value(params) else { return [f64::NAN; 2] };
    let Ok(boosting) = from_params(&params, &EncodedSchema::default(), level) else { return [f64::NAN; 2] };
    let features: Vec<u32> = (0..columns as u32).collect();
    [(1, 3), (20, 1)].map(|(step, times)| {
        let rows: Vec<u16> = (0..binned.rows()).step_by(step).map(|i| i as u16).collect();
        let mut histogram = Histogram::new(0, CellLayout::uniform(columns));
        (0..times).for_each(|_| histogram.add(binned, pairs, &rows));
        let (rows, sums) = (histogram.rows(), histogram.into_sums());
        let whole = NodeTotals {
            rows,
            total: sums.total(),
            scale: GradientScale {
                gradient: 1.0,
                hessian: 0.25,
                dispersion: 1.0,
                l2: 0.0,
                min_gain_per_level: 0.0,
                row_hessian: None,
            },
            bounds: [f64::NEG_INFINITY, f64::INFINITY],
        };
        let node = NodeHistogram { sums: &sums, first_feature: 0, totals: whole };
        let rules = &boosting.settings.regularization;
        let time = fastest_ns(|| {
            black_box(split::find_best_split(level, rules, bins, node, &features, |_| None, |_| 0));
        });
        time / (columns * CELLS_PER_FEATURE) as f64
    })
}

fn numeric_schema(columns: usize) -> EncodedSchema {
    schema_of(columns, &FeatureKind::Numeric { shift: 0.0, scale: 1.0 })
}

fn schema(shape: BenchmarkConfig) -> EncodedSchema {
    let Some(count) = shape.categories else { return numeric_schema(shape.columns) };
    let names = (0..count).map(|c| format!("c{c}")).collect();
    schema_of(shape.columns, &FeatureKind::Categorical { names })
}

fn schema_of(columns: usize, kind: &FeatureKind) -> EncodedSchema {
    let features = (0..columns).map(|j| EncodedFeature { name: format!("x{j}"), kind: kind.clone() }).collect();
    EncodedSchema { features, classes: Vec::new() }
}

/// Fits a model as `program::run` does, and prints the time of each step of a tree, taking the minimum over all trees.
fn fit(shards: &[EncodedShard], shape: BenchmarkConfig) -> Result<(), Box<dyn std::error::Error>> {
    let BenchmarkConfig { rows, columns, trees, .. } = shape;
    let mut params = json!({"objective": "binary", "trees": trees, "min_samples_leaf": 20, "learning_rate": 0.1});
    match shape.leaves {
        Some(leaves) => (params["growth"], params["max_leaves"]) = ("leaf_wise".into(), leaves.into()),
        None => (params["growth"], params["max_depth"]) = ("depth_wise".into(), shape.depth.into()),
    }
    let spec = ProgramSpec { name: "gradient_boosting".into(), params, schema: schema(shape) };
    let program = registry::build(&spec)?;
    let (mut state, mut chapters) = (program.start()?, program.new_broadcast_variables());
    let mut locals: Vec<ErasedShardState> = shards.iter().map(|_| program.new_shard_state()).collect();
    let start = Instant::now();
    let mut steps: Vec<StepTiming> = Vec::new();
    loop {
        let begun = now(start);
        let message = program.step_input(&state)?;
        let count = sync_broadcast_variables(program.as_ref(), &state, &mut chapters)?;
        let step = program.open_step(&chapters, count, &message)?;
        let mut total = None;
        for (shard, local) in shards.iter().zip(&mut locals) {
            step.accumulate(shard, local, &mut total)?;
        }
        drop(step);
        let work = now(start) - begun;
        // Serialize and deserialize the partial result, as if it were sent to another process.
        let sent = now(start);
        let bytes = total.map(ErasedPartial::into_bytes);
        let total = bytes.as_deref().map(|bytes| program.decode_partial(bytes)).transpose()?;
        let (bytes, sent) = (bytes.map_or(0, |bytes| bytes.len()), now(start) - sent);
        let decided = now(start);
        let progress = program.update(&mut state, total)?;
        steps.push(StepTiming { tree: count, work, sent, decide: now(start) - decided, bytes });
        if progress == AlgorithmProgress::Done {
            break;
        }
    }
    print_timings(&steps, rows, columns, trees);
    let result = program.finish(state)?;
    let model: Model = serde_json::from_value(result["model"].clone())?;
    println!("loss {}", result["loss"]);
    let mut fastest = f64::INFINITY;
    for _ in 0..3 {
        let at = now(start);
        for shard in shards {
            black_box(model.predict(&spec.schema, shard, 0..shard.rows));
        }
        fastest = fastest.min(now(start) - at);
    }
    println!("prediction {:.2} million rows per second", rows as f64 / fastest * 1e3);
    time_contributions(&model, &spec.schema, &shards[0]);
    Ok(())
}

/// The number of rows for which SHAP contributions are timed.
const EXPLAINED_ROWS: usize = 16_384;

fn time_contributions(model: &Model, schema: &EncodedSchema, shard: &EncodedShard) {
    let Model::Trees(model) = model else { return };
    let rows = EXPLAINED_ROWS.min(shard.rows);
    for level in SimdLevel::available() {
        let start = Instant::now();
        let mut fastest = f64::INFINITY;
        for _ in 0..3 {
            let before = now(start);
            black_box(contributions_with_simd_level(level, model, schema, shard, 0..rows));
            fastest = fastest.min(now(start) - before);
        }
        println!("contributions {:.1} thousand rows per second, {}", rows as f64 / fastest * 1e6, level.name());
    }
}

/// The cost of one step. Times are in nanoseconds.
struct StepTiming {
    /// The number of broadcast variables: 0 before the bins exist, then the 1-based number of the tree.
    tree: usize,
    work: f64,
    /// The time to serialize and deserialize the partial result.
    sent: f64,
    decide: f64,
    bytes: usize,
}

fn print_timings(steps: &[StepTiming], rows: usize, columns: usize, trees: usize) {
    let steps_of_tree = |tree: usize| steps.iter().filter(move |s| s.tree == tree);
    let before: f64 = steps_of_tree(0).map(|s| s.work + s.decide).sum();
    // The first step of the first tree bins the shards.
    let binning = steps_of_tree(1).next().map_or(0.0, |s| s.work);
    let max_steps = (2..=trees).map(|t| steps_of_tree(t).count()).max().unwrap_or(0);
    let full_trees: Vec<usize> = (2..=trees).filter(|&t| steps_of_tree(t).count() == max_steps).collect();
    let fastest = |of_step: &dyn Fn(&StepTiming) -> f64, at: usize| {
        full_trees.iter().filter_map(|&t| steps_of_tree(t).nth(at)).map(of_step).fold(f64::INFINITY, f64::min) / 1e6
    };
    let work: Vec<f64> = (0..max_steps).map(|at| fastest(&|s| s.work, at)).collect();
    let decide: f64 = (0..max_steps).map(|at| fastest(&|s| s.decide, at)).sum();
    let sent: f64 = (0..max_steps).map(|at| fastest(&|s| s.sent, at)).sum();
    let mean: f64 = full_trees.iter().flat_map(|&t| steps_of_tree(t)).map(|s| s.work + s.sent + s.decide).sum::<f64>()
        / 1e6
        / full_trees.len().max(1) as f64;
    println!(
        "{rows} rows x {columns} columns, {trees} trees: CPU ms per tree {:.1} (workers {:.1}, serialization {sent:.1}, \
         coordinator {decide:.1}), mean {mean:.1}",
        work.iter().sum::<f64>() + sent + decide,
        work.iter().sum::<f64>(),
    );
    let steps: Vec<String> = work.iter().map(|w| format!("{w:.1}")).collect();
    println!("workers by step (gradients, levels, leaves): {}", steps.join(" "));
    let bytes: usize = steps_of_tree(trees).map(|s| s.bytes).sum();
    println!(
        "statistics and sampling {:.0} ms, binning {:.0} ms; partials of a tree {:.2} MB",
        before / 1e6,
        binning / 1e6,
        bytes as f64 / 1e6
    );
}
