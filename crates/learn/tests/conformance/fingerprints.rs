//! Fingerprints of training runs, which `check-arm.sh` compares between x86-64 and Arm.
//!
//! A fingerprint covers the partial results and checkpoints as well as the model, because the machines of a cluster
//! exchange them and compare their bytes.

use std::sync::Arc;

use serde_json::Value;
use sheaf_learn::model::Model;
use sheaf_learn::registry::learner;
use sheaf_learn_core::algorithm::AlgorithmProgress;
use sheaf_learn_core::kernels::self_test_at;
use sheaf_learn_core::program::{DistributedProgram, sync_broadcast_variables};
use sheaf_learn_core::shard::{EncodedColumn, EncodedShard, F32Column};
use sheaf_numeric::reduction_tree::reduce;
use sheaf_numeric::simd::SimdLevel;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::cases::{ConformanceCase, each_case};

/// Runs the program. Returns its result, the hash of its partial results and the hash of its checkpoints.
fn run_and_hash(program: &dyn DistributedProgram, shards: &[EncodedShard]) -> (Value, u64, u64) {
    let (mut partials_hash, mut checkpoints_hash) = (Xxh3::new(), Xxh3::new());
    let mut state = program.start().unwrap();
    let mut variables = program.new_broadcast_variables();
    let mut shard_states: Vec<_> = shards.iter().map(|_| program.new_shard_state()).collect();
    loop {
        checkpoints_hash.update(&program.save(&state).unwrap());
        let input = program.step_input(&state).unwrap();
        let count = sync_broadcast_variables(program, &state, &mut variables).unwrap();
        let step = program.open_step(&variables, count, &input).unwrap();
        let partials: Vec<_> = shards.iter().zip(&mut shard_states).map(|(shard, state)| step.partial(shard, state)).collect();
        partials.iter().flatten().for_each(|partial| partials_hash.update(&partial.encode()));
        let total = reduce(partials, |a, b| program.merge(a, b)).unwrap();
        if program.update(&mut state, total).unwrap() == AlgorithmProgress::Done {
            return (program.finish(state).unwrap(), partials_hash.digest(), checkpoints_hash.digest());
        }
    }
}

/// Returns the hashes of one run, and of its model's predictions if the case is a learner.
fn fingerprint(case: &ConformanceCase, shards: &[EncodedShard], level: SimdLevel) -> String {
    let (result, partials, checkpoints) = run_and_hash(case.build_at(level).as_ref(), shards);
    let result_hash = xxh3_64(result.to_string().as_bytes());
    let mut hashes = format!("partials={partials:016x} checkpoints={checkpoints:016x} result={result_hash:016x}");
    if let (ConformanceCase::Registered(spec), Some(model)) = (case, result.get("model")) {
        let model: Model = serde_json::from_value(model.clone()).unwrap();
        let predictions = shards.iter().flat_map(|shard| model.predict(&spec.schema, shard, 0..shard.rows));
        let bytes: Vec<u8> = predictions.flat_map(f64::to_le_bytes).collect();
        hashes += &format!(" predictions={:016x}", xxh3_64(&bytes));
    }
    hashes
}

fn is_numeric(column: &EncodedColumn) -> bool {
    matches!(column, EncodedColumn::F32(_) | EncodedColumn::F64(_))
}

/// Inserts the values that architectures are most likely to treat differently: zeros of both signs, subnormal numbers
/// and, if the learner accepts missing values, NaNs of both signs.
fn insert_special_values(case: &ConformanceCase, shards: &mut [EncodedShard]) {
    let mut special = vec![0.0, -0.0, 1e-42];
    if matches!(case, ConformanceCase::Registered(spec) if learner(&spec.name).is_ok_and(|entry| entry.accepts_missing)) {
        special.extend([f32::NAN, -f32::NAN]);
    }
    for shard in shards {
        // Replace the negative values, so that the two zeros tie for the minimum. Counts have none, so replace zeros too.
        let special = special.iter().cycle();
        match shard.columns.iter_mut().find(|column| is_numeric(column)) {
            Some(EncodedColumn::F32(values)) => values.iter_mut().filter(|x| **x <= 0.0).zip(special).for_each(|(x, y)| *x = *y),
            Some(EncodedColumn::F64(values)) => {
                values.iter_mut().filter(|x| **x <= 0.0).zip(special).for_each(|(x, y)| *x = f64::from(*y))
            }
            _ => panic!("the shard must have a numeric column"),
        }
    }
}

/// Asserts that `compute` gives the same fingerprint with every instruction set, and prints it.
fn check_and_print(label: &str, compute: impl Fn(SimdLevel) -> String) {
    let levels = SimdLevel::available();
    let expected = compute(levels[0]);
    for &level in &levels[1..] {
        assert_eq!(compute(level), expected, "{label} with {}", level.name());
    }
    println!("fingerprint: {expected} {label}");
}

#[test]
fn narrow_columns_give_the_same_fingerprints_as_floats() {
    each_case(|case| {
        let accepts_missing =
            matches!(case, ConformanceCase::Registered(spec) if learner(&spec.name).is_ok_and(|entry| entry.accepts_missing));
        let (mut plain, mut narrow) = (case.shards(1_536), case.shards(1_536));
        for (plain, narrow) in plain.iter_mut().zip(&mut narrow) {
            for (index, column) in plain.columns.iter_mut().enumerate().filter(|(_, column)| is_numeric(column)) {
                // The columns need bits, bytes, and bytes with a code for missing values.
                let round = |row: usize| match (index % 3, column.number(row).unwrap()) {
                    (0, x) => f32::from(x > 0.0),
                    (2, _) if accepts_missing && row.is_multiple_of(7) => f32::NAN,
                    (_, x) => f32::from((x * 3.0) as i8 / 2),
                };
                let values: Vec<f32> = (0..plain.rows).map(round).collect();
                narrow.columns[index] = EncodedColumn::F32(F32Column::narrow(values.clone()));
                assert!(plain.rows < 64 || narrow.columns[index].bytes() <= plain.rows, "column {index} of {case}");
                *column = EncodedColumn::F32(values.into());
            }
        }
        if plain[0].columns.iter().any(is_numeric) {
            assert_eq!(fingerprint(case, &narrow, SimdLevel::detect()), fingerprint(case, &plain, SimdLevel::detect()), "{case}");
        }
    });
}

#[test]
#[ignore = "full tier"]
fn every_instruction_set_gives_the_same_fingerprints() {
    check_and_print("self-test", self_test_at);
    each_case(|case| {
        let mut shards = case.shards(1_536);
        check_and_print(&case.to_string(), |level| fingerprint(case, &shards, level));
        if !shards[0].columns.iter().any(is_numeric) {
            // Recommenders, pattern miners and graph learners have no numeric features.
            return;
        }
        insert_special_values(case, &mut shards);
        // Other rows make another job, which has its own blobs.
        let case = match case {
            ConformanceCase::Module(spec, _) => &ConformanceCase::Module(spec.clone(), Arc::default()),
            other => other,
        };
        check_and_print(&format!("special values: {case}"), |level| fingerprint(case, &shards, level));
    });
}
