//! Tests of growing trees in batches and building histograms in feature ranges.
//!
//! The memory limits must not change the trees, and a batch must take no more steps than a single tree.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;

use serde_json::{Value, json};
use sheaf_learn::algorithms::gradient_boosting::from_params;
use sheaf_learn_core::algorithm::AlgorithmProgress;
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ErasedShardState, sync_broadcast_variables};
use sheaf_learn_core::shard::{EncodedColumn, EncodedFeature, EncodedSchema, EncodedShard, FeatureKind};
use sheaf_learn_trees::loss::objective::{MulticlassBrierObjective, TreeObjective};
use sheaf_learn_trees::params::{GrowthPolicy, TreeBatchLimits};
use sheaf_learn_trees::training::boosting::TreeBoosting;
use sheaf_numeric::simd::SimdLevel;

use crate::common::MmixRng;

const ROWS: usize = 1_200;
const FEATURES: usize = 52;
const CLASSES: usize = 3;

fn schema() -> EncodedSchema {
    let numeric = FeatureKind::Numeric { shift: 0.0, scale: 1.0 };
    let mut features: Vec<EncodedFeature> =
        (0..FEATURES).map(|j| EncodedFeature { name: format!("x{j}"), kind: numeric.clone() }).collect();
    features[20].kind = FeatureKind::Categorical { names: (0..6).map(|c| format!("level {c}")).collect() };
    EncodedSchema { features, classes: (0..CLASSES).map(|c| format!("class {c}")).collect() }
}

/// Generates shards whose class depends on features with distant indices, so that they fall in different ranges.
fn shards() -> Vec<EncodedShard> {
    let mut random = MmixRng(31);
    let shard = |index: usize| {
        let n = 200;
        let mut columns: Vec<Vec<f32>> = vec![Vec::new(); FEATURES];
        let mut target = Vec::new();
        for _ in 0..n {
            let x: Vec<f32> = (0..FEATURES).map(|_| random.below(40) as f32).collect();
            let kind = x[20] as u32 % 6;
            let score = x[1] + x[17] * 0.7 + f64::from(kind) as f32 * 4.0 - x[40] * 0.5 + random.below(15) as f32;
            target.push(if score < 30.0 {
                0.0
            } else if score < 48.0 {
                1.0
            } else {
                2.0
            });
            x.iter().zip(&mut columns).for_each(|(x, column)| column.push(*x));
        }
        let kinds = EncodedColumn::Code(columns[20].iter().map(|&x| x as u32 % 6).collect());
        let mut columns: Vec<EncodedColumn> = columns.into_iter().map(|x| EncodedColumn::F32(x.into())).collect();
        columns[20] = kinds;
        EncodedShard {
            index: index as u32,
            rows: n,
            bounds: [0, 160, n, n],
            columns,
            target: Some(target.into()),
            ..Default::default()
        }
    };
    (0..ROWS / 200).map(shard).collect()
}

fn boosting(params: Value) -> TreeBoosting {
    let params: BTreeMap<String, Value> = serde_json::from_value(params).unwrap();
    from_params(&params, &schema(), SimdLevel::detect()).unwrap()
}

/// Like `boosting`, but configured as a forest.
fn forest(params: Value, random_thresholds: bool) -> TreeBoosting {
    let mut out = boosting(params);
    out.objective = TreeObjective::MulticlassBrier(MulticlassBrierObjective { classes: CLASSES as u32 });
    out.settings.forest = true;
    out.settings.bootstrap = !random_thresholds;
    out.settings.random_thresholds = f64::from(random_thresholds);
    out.settings.growth = GrowthPolicy::DepthWise;
    out.settings.learning_rate = 1.0;
    out
}

/// Returns the result and the number of steps. With `restart`, the state is serialized and reloaded before each step.
fn fit(boosting: &TreeBoosting, limits: TreeBatchLimits, shards: &[EncodedShard], restart: bool) -> (String, usize) {
    let mut boosting = boosting.clone();
    boosting.settings.limits = limits;
    let program = ErasedAlgorithm(boosting);
    let (mut state, mut chapters) = (program.start().unwrap(), program.new_broadcast_variables());
    let mut locals: Vec<ErasedShardState> = shards.iter().map(|_| program.new_shard_state()).collect();
    for steps in 1.. {
        if restart {
            state = program.load(&program.save(&state).unwrap()).unwrap();
        }
        let message = program.step_input(&state).unwrap();
        let count = sync_broadcast_variables(&program, &state, &mut chapters).unwrap();
        let step = program.open_step(&chapters, count, &message).unwrap();
        let mut total = None;
        for (i, (shard, local)) in shards.iter().zip(&mut locals).enumerate() {
            if restart && (i + steps).is_multiple_of(4) {
                *local = program.new_shard_state();
            }
            step.accumulate(shard, local, &mut total).unwrap();
        }
        drop(step);
        // Serialize the total, as if it came from another process.
        let total = total.map(|t| program.decode_partial(&t.encode()).unwrap());
        if program.update(&mut state, total).unwrap() == AlgorithmProgress::Done {
            return (program.finish(state).unwrap().to_string(), steps);
        }
    }
    unreachable!("the loop returns when training is done")
}

/// Returns the default limits, without the memory in which a forest would grow whole trees.
fn histogram_limits() -> TreeBatchLimits {
    TreeBatchLimits { max_table_bytes: 0, ..TreeBatchLimits::default() }
}

fn cases() -> Vec<(&'static str, TreeBoosting)> {
    let leaf_wise = json!({"objective": "multiclass", "trees": 3, "max_leaves": 9, "min_samples_leaf": 5});
    let subsampled = json!({"objective": "multiclass", "trees": 2, "growth": "depth_wise", "max_depth": 4, "min_samples_leaf": 3,
        "subsample": 0.7, "colsample_bytree": 0.5, "colsample_bynode": 0.6, "class_weight": {"class 2": 2.5}, "seed": 4});
    let groups = json!({"objective": "multiclass", "trees": 2, "max_leaves": 6,
        "interactions": [["x1", "x17", "x20"], ["x40", "x20"], ["x2", "x3"]], "monotone": {"x1": 1}});
    let deep = json!({"objective": "multiclass", "trees": 5, "max_depth": 6, "max_leaves": 64, "min_samples_leaf": 1,
        "colsample_bynode": 0.3, "seed": 9});
    vec![
        ("leaf-wise", boosting(leaf_wise)),
        ("drawn", boosting(subsampled)),
        ("groups", boosting(groups)),
        ("random forest", forest(deep.clone(), false)),
        ("extra trees", forest(deep, true)),
    ]
}

#[test]
#[ignore = "full tier"]
fn limits_change_no_tree() {
    let shards = shards();
    let defaults = histogram_limits();
    for (name, boosting) in cases() {
        let (want, steps) = fit(&boosting, defaults, &shards, false);
        let whole_trees = fit(&boosting, TreeBatchLimits { max_trees: 2, ..TreeBatchLimits::default() }, &shards, true).0;
        assert!(whole_trees == want, "{name}: the trees differ with memory for all rows");
        let check = |what: &str, limits: TreeBatchLimits, restart: bool| {
            let (found, more) = fit(&boosting, limits, &shards, restart);
            assert!(found == want, "{name}: the trees differ with {what}");
            assert!(more >= steps, "{name}: {what} takes {more} steps where {steps} were enough");
            more
        };
        let single = check("a tree at a time", TreeBatchLimits { max_trees: 1, ..defaults }, false);
        assert!(single > steps + steps / 2, "{name}: {single} steps where a batch takes {steps}");
        check("two trees at a time", TreeBatchLimits { max_trees: 2, ..defaults }, true);
        check("a histogram at a time", TreeBatchLimits { max_cells: 1, ..defaults }, false);
        check(
            "some histograms at a time, none cached",
            TreeBatchLimits { max_cells: 400_000, max_cached_cells: 0, ..defaults },
            false,
        );
        check("few histograms cached", TreeBatchLimits { max_cached_cells: 60_000, ..defaults }, true);
        for (range, count) in [(8, 7), (24, 3), (32, 2)] {
            assert_eq!(sheaf_learn_trees::growth::feature_partitions::feature_ranges(FEATURES, range).len(), count);
            check("ranges", TreeBatchLimits { features_per_range: range, ..defaults }, false);
            check(
                "ranges, restarts and few histograms",
                TreeBatchLimits {
                    features_per_range: range,
                    max_cells: 30_000,
                    max_cached_cells: 100_000,
                    max_trees: 2,
                    ..defaults
                },
                true,
            );
        }
    }
}

#[test]
fn a_batch_takes_the_steps_of_one_tree() {
    let shards = shards();
    let (_, many) = fit(&cases().remove(3).1, histogram_limits(), &shards, false);
    // The steps are the statistics pass, two for sampling the columns, the gradients, at most six tree levels, the
    // leaves and the losses.
    assert!(many <= 1 + 2 + 1 + 6 + 1 + 1, "{many}");
}
