//! Reduce-scatter tests, simulated in one process.
//!
//! The trees must be identical to those of a run without reduce-scatter, for any number of partition owners and even if
//! owners lose their caches. The coordinator must receive far fewer bytes.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::ops::Range;

use serde_json::{Value, json};
use sheaf_errors::LearnError;
use sheaf_learn::algorithms::gradient_boosting::from_params;
use sheaf_learn::registry;
use sheaf_learn_core::algorithm::{AlgorithmProgress, MergeStrategy};
use sheaf_learn_core::program::reduce_scatter::{ErasedOwnerCache, ExchangePlan, ExchangeResources, ShuffleCapacity};
use sheaf_learn_core::program::{
    BroadcastVariables, DistributedProgram, ErasedAlgorithm, ErasedPartial, ErasedShardState, ProgramSpec, ProgramStep, run,
    sync_broadcast_variables,
};
use sheaf_learn_core::shard::{EncodedColumn, EncodedFeature, EncodedSchema, EncodedShard, FeatureKind};
use sheaf_learn_core::shared_merger::SharedMerger;
use sheaf_learn_trees::params::TreeBatchLimits;
use sheaf_numeric::reduction_tree::{covering_blocks, reduce};
use sheaf_numeric::simd::SimdLevel;

use crate::common::MmixRng;

/// The result and statistics of a run with reduce-scatter.
#[derive(Debug, Default)]
pub struct ExchangeOutcome {
    pub result: String,
    /// The number of steps that used reduce-scatter.
    pub exchanged: usize,
    /// The number of those steps that failed.
    pub aborted: usize,
    /// The bytes of partials and results that reached the coordinator.
    pub received: usize,
    /// The bytes of partials that went from one worker to another.
    pub between_workers: usize,
}

/// Runs a program as a cluster would. `workers` gives the number of workers of each attempt at a step, or 0 if the coordinator
/// merges its partials. All owners but one lose their caches before each attempt for which `loses_cache` holds.
pub fn run_exchanged(
    program: &dyn DistributedProgram,
    shards: &[EncodedShard],
    workers: impl Fn(usize) -> u32,
    loses_cache: impl Fn(usize) -> bool,
) -> ExchangeOutcome {
    run_with_memory(program, shards, 32 << 10, workers, loses_cache)
}

/// Like [`run_exchanged`], with the memory that each worker offers for a step.
pub fn run_with_memory(
    program: &dyn DistributedProgram,
    shards: &[EncodedShard],
    bytes_per_worker: u64,
    workers: impl Fn(usize) -> u32,
    loses_cache: impl Fn(usize) -> bool,
) -> ExchangeOutcome {
    let (mut state, mut chapters, exchanger) =
        (program.start().unwrap(), program.new_broadcast_variables(), program.as_reduce_scatter().unwrap());
    let mut locals: Vec<ErasedShardState> = shards.iter().map(|_| program.new_shard_state()).collect();
    let (mut caches, mut outcome, mut are_caches_lost) = (BTreeMap::new(), ExchangeOutcome::default(), false);
    for attempt in 0.. {
        let shuffle = ShuffleCapacity { workers: workers(attempt), bytes_per_worker };
        let offer = ExchangeResources { workers: shuffle.workers, min_bytes: 0, are_caches_lost, shuffle };
        let plan = exchanger.plan_step(&mut state, offer).unwrap();
        let count = sync_broadcast_variables(program, &state, &mut chapters).unwrap();
        let step = program.open_step(&chapters, count, &program.step_input(&state).unwrap()).unwrap();
        let partials = compute_partials(program, step.as_ref(), shards, &mut locals);
        if loses_cache(attempt) {
            caches.retain(|partition, _| *partition == attempt % 4);
        }
        let progress = if let Some(plan) = plan {
            outcome.exchanged += 1;
            let Ok(results) = reduce_partitions(program, &chapters, &plan, partials, &mut caches, &mut outcome.between_workers)
            else {
                assert!(!are_caches_lost, "a step that needs no caches failed");
                (outcome.aborted, are_caches_lost) = (outcome.aborted + 1, true);
                continue;
            };
            outcome.received += results.iter().flatten().map(Vec::len).sum::<usize>();
            exchanger.gather_results(&mut state, &results.iter().map(Option::as_deref).collect::<Vec<_>>())
        } else {
            let encoded: Vec<_> =
                partials.into_iter().map(|(range, partial)| (range, partial.map(ErasedPartial::into_bytes))).collect();
            outcome.received += encoded.iter().filter_map(|(_, bytes)| bytes.as_ref()).map(Vec::len).sum::<usize>();
            program.update(&mut state, merge_encoded(program, encoded))
        };
        are_caches_lost = false;
        if progress.unwrap() == AlgorithmProgress::Done {
            break;
        }
    }
    ExchangeOutcome { result: program.finish(state).unwrap().to_string(), ..outcome }
}

/// Returns the partials of three workers with unequal shares.
fn compute_partials(
    program: &dyn DistributedProgram,
    step: &dyn ProgramStep,
    shards: &[EncodedShard],
    locals: &mut [ErasedShardState],
) -> Vec<(Range<u32>, Option<ErasedPartial>)> {
    let count = shards.len() as u32;
    let leases = [count * 2 / 3..count, 0..count / 5, count / 5..count * 2 / 3].into_iter().filter(|lease| !lease.is_empty());
    let is_sum = program.merge_strategy() == MergeStrategy::Sum;
    let cut = |lease: Range<u32>| {
        if is_sum { vec![lease] } else { covering_blocks(lease, count).iter().map(|block| block.range(count)).collect() }
    };
    let mut compute = |range: Range<u32>| {
        let indices = range.start as usize..range.end as usize;
        let mut total = None;
        if is_sum {
            indices.for_each(|i| step.accumulate(&shards[i], &mut locals[i], &mut total).unwrap());
        } else {
            total =
                reduce(indices.map(|i| step.partial(&shards[i], &mut locals[i])).collect(), |a, b| program.merge(a, b)).unwrap();
        }
        (range, total)
    };
    leases.flat_map(cut).map(&mut compute).collect()
}

fn merge_encoded(program: &dyn DistributedProgram, partials: Vec<(Range<u32>, Option<Vec<u8>>)>) -> Option<ErasedPartial> {
    let merger = SharedMerger::new(partials.iter().map(|(range, _)| range.end).max().unwrap(), program.merge_strategy());
    for (range, bytes) in partials {
        merger.insert(range, bytes.map(|bytes| program.decode_partial(&bytes).unwrap()), |a, b| program.merge(a, b)).unwrap();
    }
    merger.take_total().unwrap()
}

fn reduce_partitions(
    program: &dyn DistributedProgram,
    chapters: &BroadcastVariables,
    plan: &ExchangePlan,
    partials: Vec<(Range<u32>, Option<ErasedPartial>)>,
    caches: &mut BTreeMap<usize, ErasedOwnerCache>,
    between_workers: &mut usize,
) -> Result<Vec<Option<Vec<u8>>>, LearnError> {
    let exchanger = program.as_reduce_scatter().unwrap();
    let mut pieces = vec![Vec::new(); plan.tasks.len()];
    for (range, partial) in partials {
        let mut split = partial.into_iter().flat_map(|partial| exchanger.split_partial(&plan.routing, partial).unwrap());
        pieces.iter_mut().for_each(|own| own.push((range.clone(), split.next().flatten().map(ErasedPartial::into_bytes))));
    }
    let mut results = Vec::new();
    for (partition, (task, pieces)) in plan.tasks.iter().zip(pieces).enumerate() {
        let remote_pieces = pieces.iter().enumerate().filter(|(holder, _)| *holder != partition);
        *between_workers += remote_pieces.filter_map(|(_, (_, bytes))| bytes.as_ref()).map(Vec::len).sum::<usize>();
        let total = merge_encoded(program, pieces);
        assert!(total.is_none() || task.as_ref().is_some_and(|task| task.needs_partials), "a piece has no owner");
        let cache = caches.entry(partition).or_default();
        results.push(task.as_ref().map(|task| exchanger.reduce_partition(&task.request, chapters, total, cache)).transpose()?);
    }
    Ok(results)
}

const FEATURES: usize = 21;

fn create_schema(classes: usize) -> EncodedSchema {
    let numeric = FeatureKind::Numeric { shift: 0.0, scale: 1.0 };
    let mut features: Vec<EncodedFeature> =
        (0..FEATURES).map(|j| EncodedFeature { name: format!("x{j}"), kind: numeric.clone() }).collect();
    features[9].kind = FeatureKind::Categorical { names: (0..300).map(|level| format!("level {level}")).collect() };
    EncodedSchema { features, classes: (0..classes).map(|class| format!("class {class}")).collect() }
}

/// Shards of unequal sizes with ties, missing values, a constant column and more categories than bins.
pub fn generate_shards(rows: usize, classes: usize) -> Vec<EncodedShard> {
    let mut random = MmixRng(77);
    let create = |(index, share): (u32, usize)| {
        let n = rows * share / 32;
        let mut values: Vec<Vec<f32>> =
            (0..FEATURES).map(|j| (0..n).map(|_| random.below(3 + 40 * j as u32) as f32).collect()).collect();
        let score = |row: usize| values[1][row] / 43.0 + values[17][row] / 683.0 + values[9][row] % 3.0 / 3.0;
        let target: Vec<f64> =
            (0..n).map(|row| ((score(row) * 1.3 + random.below(100) as f32 / 90.0) as usize % classes) as f64).collect();
        values[4].fill(1.0);
        values[17].iter_mut().step_by(9).for_each(|value| *value = f32::NAN);
        let codes = EncodedColumn::Code(values[9].iter().map(|&value| value as u32 % 300).collect());
        let mut columns: Vec<EncodedColumn> = values.into_iter().map(|column| EncodedColumn::F32(column.into())).collect();
        columns[9] = codes;
        EncodedShard { index, rows: n, bounds: [0, n, n, n], columns, target: Some(target.into()), ..Default::default() }
    };
    (0..).zip([1, 9, 2, 6, 1, 8, 5]).map(create).collect()
}

pub fn build_program(name: &str, params: Value, classes: usize) -> Box<dyn DistributedProgram> {
    registry::build(&ProgramSpec { name: name.into(), params, schema: create_schema(classes) }).unwrap()
}

/// Asserts that runs with various numbers of owners, a changing number of owners, and lost caches all match a
/// single-process run. Returns the number of steps aborted by lost caches.
fn assert_same_trees(program: &dyn DistributedProgram, shards: &[EncodedShard], name: &str) -> usize {
    let expected = run(program, shards).unwrap().to_string();
    for workers in [1, 3, 16] {
        let outcome = run_exchanged(program, shards, |_| workers, |_| false);
        assert!(outcome.result == expected, "{name}: the trees differ with {workers} owners");
        assert!(
            outcome.exchanged > 3 && outcome.aborted == 0,
            "{name}: {} steps, {} aborted",
            outcome.exchanged,
            outcome.aborted
        );
    }
    let changing = run_exchanged(program, shards, |attempt| [4, 4, 4, 0, 0, 4, 4, 5, 5, 2][attempt % 10], |_| false);
    assert!(changing.result == expected && changing.aborted == 0, "{name}: the trees differ on a changing cluster");
    let losing = run_exchanged(program, shards, |_| 4, |attempt| attempt % 3 == 0);
    assert!(losing.result == expected, "{name}: the trees differ after caches were lost");
    losing.aborted
}

#[test]
fn reduce_scatter_grows_the_same_trees_as_one_process() {
    let cases = [
        ("gradient_boosting", 2, json!({"task": "binary", "trees": 2, "max_leaves": 90, "min_samples_leaf": 5})),
        (
            "gradient_boosting",
            3,
            json!({"task": "multiclass", "trees": 1, "growth": "depth_wise", "max_depth": 7, "max_leaves": 128,
            "subsample": 0.7, "colsample_bytree": 0.5, "colsample_bynode": 0.6, "seed": 4}),
        ),
        ("random_forest", 2, json!({"task": "binary", "trees": 2, "max_depth": 11, "seed": 1})),
        ("random_forest", 4, json!({"task": "multiclass", "trees": 2, "max_depth": 9, "seed": 2})),
        ("extra_trees", 3, json!({"task": "multiclass", "trees": 2, "max_depth": 9, "seed": 3})),
    ];
    for (name, classes, params) in cases {
        let program = build_program(name, params.clone(), classes);
        let aborted = assert_same_trees(program.as_ref(), &generate_shards(12_000, classes), &format!("{name} {params}"));
        assert!(aborted > 0, "{name} {params}: no lost cache was noticed");
    }
}

/// An interaction group of all features constrains nothing, but makes the workers build histograms of all features. The
/// class weights make the estimated row counts differ from the real ones.
#[test]
fn histograms_of_a_nodes_own_features_give_the_same_trees() {
    let params = json!({"objective": "binary", "trees": 2, "growth": "depth_wise", "max_depth": 7, "colsample_bynode": 0.2,
        "colsample_bytree": 0.9, "class_weight": {"class 1": 30}});
    let mut boosting = from_params(&serde_json::from_value(params).unwrap(), &create_schema(2), SimdLevel::detect()).unwrap();
    let shards = generate_shards(12_000, 2);
    let per_node = ErasedAlgorithm(boosting.clone());
    assert_same_trees(&per_node, &shards, "features per node");
    boosting.settings.interactions = vec![(0..FEATURES as u32).collect()];
    assert!(run(&per_node, &shards).unwrap() == run(&ErasedAlgorithm(boosting), &shards).unwrap());
}

#[test]
fn owners_handle_wide_sums_several_ranges_and_small_limits() {
    let params = serde_json::from_value(json!({"objective": "binary", "trees": 1, "max_leaves": 24})).unwrap();
    let mut boosting = from_params(&params, &create_schema(2), SimdLevel::detect()).unwrap();
    // Sums over more than 65,536 rows use a wider representation.
    assert_same_trees(&ErasedAlgorithm(boosting.clone()), &generate_shards(150_000, 2), "many rows");
    for limits in [
        TreeBatchLimits { features_per_range: 8, ..TreeBatchLimits::default() },
        TreeBatchLimits { max_cells: 9_000, max_cached_cells: 5_000, ..TreeBatchLimits::default() },
    ] {
        boosting.settings.limits = limits;
        assert_same_trees(&ErasedAlgorithm(boosting.clone()), &generate_shards(9_000, 2), &format!("{limits:?}"));
    }
}

#[test]
fn the_coordinator_receives_results_instead_of_histograms() {
    let program = build_program("gradient_boosting", json!({"task": "binary", "trees": 2, "max_leaves": 64}), 2);
    let shards = generate_shards(40_000, 2);
    let [direct, exchanged] = [0, 3].map(|workers| run_exchanged(program.as_ref(), &shards, |_| workers, |_| false).received);
    assert!(exchanged * 20 < direct, "{exchanged} bytes with owners, {direct} without");
}

/// Two workers that compute the same shards on several threads must send the same bytes, or the job fails as nondeterministic.
#[test]
fn encoded_histograms_of_sampled_columns_do_not_depend_on_the_order_of_shards() {
    let program = build_program("gradient_boosting", json!({"task": "binary", "trees": 1, "colsample_bytree": 0.3}), 2);
    let shards = generate_shards(4_000, 2);
    let (mut state, mut chapters) = (program.start().unwrap(), program.new_broadcast_variables());
    loop {
        let count = sync_broadcast_variables(program.as_ref(), &state, &mut chapters).unwrap();
        let step = program.open_step(&chapters, count, &program.step_input(&state).unwrap()).unwrap();
        let [forward, backward] = [shards.iter().collect::<Vec<_>>(), shards.iter().rev().collect()].map(|order| {
            let mut total = None;
            order.into_iter().for_each(|shard| step.accumulate(shard, &mut program.new_shard_state(), &mut total).unwrap());
            total.unwrap().into_bytes()
        });
        assert!(forward == backward, "the partials differ");
        if program.update(&mut state, Some(program.decode_partial(&forward).unwrap())).unwrap() == AlgorithmProgress::Done {
            break;
        }
    }
}
