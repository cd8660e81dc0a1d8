//! Benchmark of k-means and multiclass logistic regression, with all shards on one thread.
//!
//! Run `cargo run --release -p sheaf-learn --features tools --example clusters_speed [ROWS [COLUMNS [FILE]]]`. It
//! reports the wall time of each fit; the k-means results are averaged over eight seeds. If FILE is given, the rows are
//! written to it as row-major f32 values with the class last, for comparison with other libraries.

#![expect(clippy::disallowed_methods, reason = "a bench reads the clock and writes a file")]

use std::io::Write;
use std::time::Instant;

use serde_json::{Value, json};
use sheaf_learn::registry;
use sheaf_learn_core::program::{ProgramSpec, run};
use sheaf_learn_core::shard::{EncodedColumn, EncodedFeature, EncodedSchema, EncodedShard, FeatureKind};

const SHARD_ROWS: usize = 65_536;
const SEEDS: u64 = 8;
const CLASSES: usize = 6;

/// Returns a deterministic pseudorandom number in [−1, 1).
fn pseudorandom(i: usize, j: usize) -> f64 {
    let mut x = (i as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ (j as u64 + 1).wrapping_mul(0xd1b5_4a32_d192_ed03);
    x ^= x >> 31;
    x = x.wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^= x >> 29;
    (x >> 11) as f64 / 4_503_599_627_370_496.0 - 1.0
}

/// Returns a feature value near one of 30 cluster centers, with enough noise that the clusters overlap.
fn feature_value(row: usize, column: usize) -> f32 {
    let center = (pseudorandom(row, 1000) * 15.0 + 15.0) as usize;
    let noise: f64 = (0..3).map(|k| pseudorandom(row, 2000 + 3 * column + k)).sum();
    (2.0 * pseudorandom(center, column) + noise) as f32
}

fn class(row: usize) -> usize {
    let score = |class: usize| {
        (0..4).map(|c| pseudorandom(class, c) * f64::from(feature_value(row, c))).sum::<f64>() + pseudorandom(row, 3000 + class)
    };
    (0..CLASSES).max_by(|a, b| score(*a).total_cmp(&score(*b))).unwrap_or_default()
}

fn generate_shard(index: usize, (rows, columns): (usize, usize)) -> EncodedShard {
    let row_range = index * SHARD_ROWS..rows.min((index + 1) * SHARD_ROWS);
    let column = |j: usize| EncodedColumn::F32(row_range.clone().map(|row| feature_value(row, j)).collect());
    EncodedShard {
        index: index as u32,
        rows: row_range.len(),
        bounds: [0, row_range.len(), row_range.len(), row_range.len()],
        columns: (0..columns).map(column).collect(),
        target: Some(row_range.clone().map(|row| class(row) as f64).collect()),
        ..EncodedShard::default()
    }
}

/// Fits a learner and returns the elapsed seconds, the number of iterations and the loss.
fn time_fit(
    name: &str,
    params: Value,
    schema: &EncodedSchema,
    shards: &[EncodedShard],
) -> Result<[f64; 3], Box<dyn std::error::Error>> {
    let spec = ProgramSpec { name: name.into(), params, schema: schema.clone() };
    let (program, start) = (registry::build(&spec)?, Instant::now());
    let fitted = run(program.as_ref(), shards)?;
    let number = |key: &str| fitted[key].as_f64().unwrap_or(f64::NAN);
    Ok([start.elapsed().as_secs_f64(), number("iterations"), number("loss")])
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut arguments = std::env::args().skip(1);
    let rows: usize = arguments.next().map_or(Ok(1_000_000), |rows| rows.parse())?;
    let columns: usize = arguments.next().map_or(Ok(20), |columns| columns.parse())?;
    let feature = |j: usize| EncodedFeature { name: format!("x{j}"), kind: FeatureKind::Numeric { shift: 0.0, scale: 1.0 } };
    let schema =
        EncodedSchema { features: (0..columns).map(feature).collect(), classes: (0..CLASSES).map(|c| c.to_string()).collect() };
    let shards: Vec<EncodedShard> = (0..rows.div_ceil(SHARD_ROWS)).map(|index| generate_shard(index, (rows, columns))).collect();
    if let Some(file) = arguments.next() {
        let mut out = std::io::BufWriter::new(std::fs::File::create(file)?);
        for row in 0..rows {
            (0..columns).try_for_each(|j| out.write_all(&feature_value(row, j).to_le_bytes()))?;
            out.write_all(&(class(row) as f32).to_le_bytes())?;
        }
        out.flush()?;
    }
    let mut sums = [0.0; 3];
    for seed in 1..=SEEDS {
        let found = time_fit("kmeans", json!({"k": 20, "seed": seed}), &schema, &shards)?;
        sums.iter_mut().zip(found).for_each(|(sum, x)| *sum += x);
    }
    let [seconds, steps, loss] = sums.map(|sum| sum / SEEDS as f64);
    println!("kmeans: {seconds:.2} s, {steps:.0} steps, loss {loss:.4}");
    let [seconds, steps, loss] =
        time_fit("logistic_regression", json!({"task": "multiclass", "l2": 1e-6, "tolerance": 1e-4}), &schema, &shards)?;
    println!("logistic_regression: {seconds:.2} s, {steps} steps, loss {loss:.4}");
    Ok(())
}
