//! Tests of forests that grow whole trees from a copy of all rows.
//!
//! The reference is the same forest on workers with too little memory for the rows, which merge histograms instead.

#![expect(clippy::unwrap_used, reason = "tests")]

use serde_json::json;
use sheaf_learn_core::program::run;
use sheaf_learn_core::shard::{EncodedColumn, EncodedShard};

use crate::common::{self, MmixRng};
use crate::reduce_scatter::{build_program, generate_shards, run_exchanged, run_with_memory};

const AMPLE_MEMORY: u64 = 1 << 30;

/// Gives the rows weights, of which some are zero and some are quantized to zero, and makes every tenth a validation row.
fn add_weights(mut shards: Vec<EncodedShard>) -> Vec<EncodedShard> {
    let mut random = MmixRng(5);
    for shard in &mut shards {
        shard.weight = Some((0..shard.rows).map(|_| [0.0, 1e-5, 0.3, 1.0, 2.5][random.below(5) as usize]).collect());
        shard.bounds[1] = shard.rows * 9 / 10;
    }
    shards
}

#[test]
fn whole_trees_equal_those_from_histograms() {
    let weighted = |rows, classes| add_weights(generate_shards(rows, classes));
    let mut with_offsets = weighted(5_000, 7);
    with_offsets.iter_mut().for_each(|shard| shard.offset = Some((0..shard.rows).map(|row| row as f64 / 999.0).collect()));
    let cases = [
        // More rows than packed cells hold, with and without histogram subtraction.
        ("random_forest", 2, json!({"task": "binary", "trees": 3, "max_depth": 8}), generate_shards(80_000, 2)),
        ("decision_tree", 0, json!({"task": "regression", "max_leaves": 300}), generate_shards(80_000, 7)),
        ("random_forest", 0, json!({"task": "regression", "trees": 3, "min_samples_leaf": 20}), with_offsets),
        ("extra_trees", 2, json!({"task": "binary", "trees": 3, "max_depth": 9, "class_weight": "balanced"}), weighted(5_000, 2)),
        ("random_forest", 4, json!({"task": "multiclass", "trees": 3, "max_depth": 7}), weighted(9_000, 4)),
        ("extra_trees", 3, json!({"task": "multiclass", "trees": 3, "max_depth": 7}), weighted(5_000, 3)),
        // One tree per class.
        (
            "random_forest",
            3,
            json!({"task": "multiclass", "trees": 2, "max_depth": 6, "monotone": {"x1": 1}}),
            weighted(3_000, 3),
        ),
        // The roots are small nodes.
        ("random_forest", 2, json!({"task": "binary", "trees": 6}), generate_shards(200, 2)),
    ];
    for (name, classes, params, shards) in cases {
        let program = build_program(name, params.clone(), classes);
        let expected = run_exchanged(program.as_ref(), &shards, |_| 8, |_| false);
        assert!(expected.exchanged > 4, "{name} {params}: the reference grew whole trees");
        let unplanned = run(program.as_ref(), &shards).unwrap().to_string();
        assert!(unplanned == expected.result, "{name} {params}: in one process");
        let outcome = run_with_memory(program.as_ref(), &shards, AMPLE_MEMORY, |_| 2, |_| false);
        assert!(outcome.result == expected.result, "{name} {params}: on two workers");
        // One step computes the bins, and one grows all trees.
        assert_eq!(outcome.exchanged, 2, "{name} {params}");
    }
}

#[test]
fn zero_weights_do_not_make_multiclass_trees_depend_on_the_owners_of_histograms() {
    let program = build_program("random_forest", json!({"task": "multiclass", "trees": 2, "max_depth": 6}), 3);
    let shards = add_weights(generate_shards(3_000, 3));
    let [coordinator, workers] = [0, 16].map(|workers| run_exchanged(program.as_ref(), &shards, |_| workers, |_| false).result);
    assert!(coordinator == workers);
}

#[test]
fn owners_keep_the_rows_between_steps_and_recover_from_losing_them() {
    let shards = generate_shards(2_000, 2);
    let build = |trees: u32| build_program("random_forest", json!({"task": "binary", "trees": trees, "max_depth": 2}), 2);
    let program = build(200);
    let expected = run_exchanged(program.as_ref(), &shards, |_| 0, |_| false).result;
    let steady = run_with_memory(program.as_ref(), &shards, AMPLE_MEMORY, |_| 2, |_| false);
    // Two owners grow 64 trees per step, and receive no more than for one step.
    assert!(steady.result == expected && steady.exchanged == 1 + 4);
    let one_step = run_with_memory(build(10).as_ref(), &shards, AMPLE_MEMORY, |_| 2, |_| false);
    assert_eq!(steady.between_workers, one_step.between_workers);
    let losing = run_with_memory(program.as_ref(), &shards, AMPLE_MEMORY, |_| 2, |attempt| attempt % 2 == 0);
    assert!(losing.result == expected && losing.aborted > 0);
    let changing =
        run_with_memory(program.as_ref(), &shards, AMPLE_MEMORY, |attempt| [2, 2, 1, 1, 1, 0, 3][attempt % 7], |_| false);
    assert!(changing.result == expected && changing.aborted == 0);
}

/// This is the `forest` workload of the benchmark suite with an eighth of its rows, and therefore three fewer levels.
#[test]
fn workers_send_at_most_five_times_the_size_of_the_bins() {
    const SHARD_ROWS: usize = 10_000;
    const FEATURES: usize = 28;
    let mut random = MmixRng(11);
    let mut generate = |index: u32| {
        let mut uniform = || random.below(1 << 24) as f32 / (1 << 23) as f32 - 1.0;
        let columns: Vec<Vec<f32>> = (0..FEATURES).map(|_| (0..SHARD_ROWS).map(|_| uniform()).collect()).collect();
        let label = |row: usize| f64::from(columns.iter().map(|column| column[row]).sum::<f32>() > 6.0 * uniform());
        let target = Some((0..SHARD_ROWS).map(label).collect());
        let columns = columns.into_iter().map(|column| EncodedColumn::F32(column.into())).collect();
        EncodedShard {
            index,
            rows: SHARD_ROWS,
            bounds: [0, SHARD_ROWS, SHARD_ROWS, SHARD_ROWS],
            columns,
            target,
            ..Default::default()
        }
    };
    let shards: Vec<EncodedShard> = (0..5).map(&mut generate).collect();
    let names: Vec<String> = (0..FEATURES).map(|feature| format!("x{feature}")).collect();
    let params = json!({"task": "binary", "trees": 30, "max_depth": 11, "colsample_bynode": 5.0 / 28.0});
    let program = common::program("random_forest", params, &names.iter().map(String::as_str).collect::<Vec<_>>());
    let outcome = run_with_memory(program.as_ref(), &shards, 256 << 20, |_| 3, |_| false);
    let bin_bytes = shards.len() * SHARD_ROWS * FEATURES;
    let sent = outcome.between_workers + outcome.received;
    assert!((2 * bin_bytes..=5 * bin_bytes).contains(&sent), "three workers sent {sent} bytes for {bin_bytes} bytes of bins");
}
