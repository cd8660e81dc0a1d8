//! Tests of wide linear models, which use integer sums and vector-free L-BFGS. The reference values are from
//! scikit-learn (see `tests/reference/make_wide_reference.py`).

#![expect(clippy::unwrap_used, reason = "tests")]

use serde_json::{Value, json};
use sheaf_learn::model::Model;
use sheaf_learn::registry;
use sheaf_learn_core::algorithm::{AlgorithmProgress, MergeStrategy};
use sheaf_learn_core::program::{DistributedProgram, ErasedPartial, ProgramSpec, ProgramState, run};
use sheaf_learn_core::shard::{EncodedColumn, EncodedFeature, EncodedSchema, EncodedShard, FeatureKind};
use sheaf_numeric::reduction_tree::covering_blocks;

use crate::common::{MmixRng, shuffle};
use crate::reduce_scatter::run_exchanged;

const WIDTH: u32 = 1 << 16;
/// The number of features that occur in the reference rows.
const FEATURES: u32 = 24;

/// Returns the index of a feature that occurs, and the factor of its values. The factors range from 2^-69 to 2^69.
fn locate_feature(feature: u32) -> (u32, f32) {
    (feature * (WIDTH - 1) / (FEATURES - 1), f32::from_bits((127 - 69 + 6 * feature) << 23))
}

fn build_program(algorithm: &str, params: Value, width: u32) -> Box<dyn DistributedProgram> {
    let classes = if params["task"] == "multiclass" { vec!["a".into(), "b".into(), "c".into()] } else { Vec::new() };
    let features = vec![EncodedFeature { name: "hashed".into(), kind: FeatureKind::Sparse { width } }];
    registry::build(&ProgramSpec { name: algorithm.into(), params, schema: EncodedSchema { features, classes } }).unwrap()
}

/// The entries, the target and the weight of a row.
type SparseRow = (Vec<(u32, f32)>, f64, f64);

fn create_shard(index: u32, rows: Vec<SparseRow>) -> EncodedShard {
    let (mut offsets, mut entries) = (vec![0], Vec::new());
    for (row, ..) in &rows {
        entries.extend_from_slice(row);
        offsets.push(entries.len() as u32);
    }
    EncodedShard {
        index,
        rows: rows.len(),
        bounds: [0, rows.len(), rows.len(), rows.len()],
        columns: vec![EncodedColumn::Sparse { offsets: offsets.into(), entries: entries.into() }],
        target: Some(rows.iter().map(|row| row.1).collect()),
        weight: Some(rows.iter().map(|row| row.2).collect()),
        ..Default::default()
    }
}

/// Returns the rows of the reference script, in shards of unequal sizes of which one is empty.
fn generate_shards(target: &str, weight_unit: f64) -> Vec<EncodedShard> {
    let mut random = MmixRng(71);
    let mut draw_row = || {
        let (mut entries, mut score) = (Vec::new(), 0.0);
        for feature in 0..FEATURES {
            let value = random.below(24).saturating_sub(15);
            let (index, factor) = locate_feature(feature);
            entries.extend((value > 0).then_some((index, value as f32 * factor)));
            score += (f64::from(feature % 5) - 2.0) * f64::from(value);
        }
        score += f64::from(random.below(41)) - 20.0;
        let target = match target {
            "score" => score,
            "count" => (score.abs() / 8.0).floor(),
            "binary" => f64::from(score > 0.0),
            _ => f64::from(score >= -10.0) + f64::from(score >= 10.0),
        };
        (entries, target, weight_unit * f64::from(1 + random.below(3)))
    };
    (0..).zip([150, 3, 0, 47, 200]).map(|(index, rows)| create_shard(index, (0..rows).map(|_| draw_row()).collect())).collect()
}

/// Returns the partial that a worker computes for these shards, in this order.
fn accumulate<'a>(
    program: &dyn DistributedProgram,
    state: &ProgramState,
    shards: impl IntoIterator<Item = &'a EncodedShard>,
) -> Option<ErasedPartial> {
    let variables = program.new_broadcast_variables();
    let step = program.open_step(&variables, 0, &program.step_input(state).unwrap()).unwrap();
    let mut total = None;
    shards.into_iter().for_each(|shard| step.accumulate(shard, &mut program.new_shard_state(), &mut total).unwrap());
    total
}

#[test]
fn features_and_weights_of_any_magnitude_give_the_models_of_scikit_learn() {
    let reference: Value = serde_json::from_str(include_str!("../../../tests/reference/wide.json")).unwrap();
    let cases = reference["cases"].as_array().unwrap();
    assert_eq!(cases.len(), 6);
    for (case, weight_unit) in cases.iter().zip([1e-30, 1e30, 1.0, 3e5, 1e-7, 1e5]) {
        let mut params = case["params"].clone();
        (params["standardization"], params["tolerance"]) = (json!(true), json!(1e-9));
        let name = format!("{} {params}", case["algorithm"]);
        let program = build_program(case["algorithm"].as_str().unwrap(), params, WIDTH);
        assert_eq!(program.merge_strategy(), MergeStrategy::Sum, "{name}");
        let result = run(program.as_ref(), &generate_shards(case["target"].as_str().unwrap(), weight_unit)).unwrap();
        assert!(result["converged"] == true && result["iterations"].as_u64() < Some(40), "{name}: {}", result["iterations"]);
        let model: Model = serde_json::from_value(result["model"].clone()).unwrap();
        let classes = match model {
            Model::Linear(model) => vec![model.coefficients],
            Model::Softmax(model) => model.coefficients,
            _ => panic!("{name} is not a linear model"),
        };
        let expected: Vec<Vec<f64>> = serde_json::from_value(case["coefficients"].clone()).unwrap();
        assert_eq!(classes.len(), expected.len(), "{name}");
        for (coefficients, expected) in classes.iter().zip(expected) {
            let count_nonzero = |values: &[f64]| values.iter().filter(|value| **value != 0.0).count();
            assert_eq!(count_nonzero(coefficients), count_nonzero(&expected), "{name}");
            for ((index, factor), expected) in (0..FEATURES).map(locate_feature).zip(expected) {
                let found = coefficients[index as usize] * f64::from(factor);
                assert!((found - expected).abs() < case["tolerance"].as_f64().unwrap(), "{name}: {found}, not {expected}");
            }
        }
    }
}

/// Asserts that the order of the shards, checkpoints, the numbers of threads and owners, and the loss of owners do not
/// change the result.
fn assert_reproducible(algorithm: &str, params: Value, target: &str) {
    let program = build_program(algorithm, params, WIDTH);
    let (program, shards) = (program.as_ref(), generate_shards(target, 0.1));
    let expected = run(program, &shards).unwrap().to_string();
    let pool = rayon::ThreadPoolBuilder::new().num_threads(3).build().unwrap();
    let exchanged = pool.install(|| run_exchanged(program, &shards, |attempt| [3, 7, 0, 1][attempt % 4], |_| true));
    assert!(exchanged.exchanged > 3 && exchanged.result == expected, "{algorithm} differs with owners");
    let mut random = MmixRng(5);
    let mut order: Vec<&EncodedShard> = shards.iter().collect();
    let mut state = program.start().unwrap();
    for step in 0.. {
        shuffle(&mut order, &mut random);
        let total = accumulate(program, &state, order.iter().copied());
        // Two workers that compute the same shards must send the same bytes.
        assert!(total == accumulate(program, &state, &shards), "{algorithm} sends other bytes in step {step}");
        if program.update(&mut state, total).unwrap() == AlgorithmProgress::Done {
            break;
        }
        if step % 4 == 0 {
            state = program.load(&program.save(&state).unwrap()).unwrap();
        }
    }
    let resumed = program.finish(state).unwrap().to_string();
    assert!(resumed == expected, "{algorithm} differs after resuming");
}

#[test]
fn order_threads_owners_and_checkpoints_do_not_change_the_model() {
    // There are more iterations than the history holds.
    let params = json!({"standardization": true, "l2": 1e-3, "tolerance": 0, "max_iterations": 14});
    assert_reproducible("logistic_regression", params, "binary");
    // OWL-QN, with ranges that span two classes.
    let params = json!({"task": "multiclass", "standardization": true, "l1": 0.01, "l2": 1e-3, "max_iterations": 5});
    assert_reproducible("logistic_regression", params, "ternary");
}

#[test]
#[ignore = "full tier"]
fn every_wide_learner_is_reproducible() {
    let cases = [
        ("linear_regression", json!({"l1": 0.1}), "score"),
        ("logistic_regression", json!({"task": "multiclass"}), "ternary"),
        ("generalized_linear_model", json!({"family": "poisson"}), "count"),
        ("linear_svm", json!({"task": "multiclass"}), "ternary"),
        ("huber_regression", json!({}), "score"),
        ("quantile_regression", json!({}), "score"),
    ];
    for (algorithm, mut params, target) in cases {
        (params["standardization"], params["l2"], params["max_iterations"]) = (json!(true), json!(1e-3), json!(14));
        assert_reproducible(algorithm, params, target);
    }
}

#[test]
fn a_worker_sends_one_vector_for_all_its_shards() {
    let mut random = MmixRng(3);
    // Every feature occurs in every shard.
    let mut draw_row = |row: u32| {
        ((row..WIDTH).step_by(64).map(|index| (index, 1.0)).collect(), f64::from(random.below(2)), f64::from(random.next()) / 1e9)
    };
    let shards: Vec<_> = (0..16).map(|index| create_shard(index, (0..64).map(&mut draw_row).collect())).collect();
    let program = build_program("logistic_regression", json!({}), WIDTH);
    let program = program.as_ref();
    let mut state = program.start().unwrap();
    let statistics = accumulate(program, &state, &shards);
    program.update(&mut state, statistics).unwrap();
    // Floats would take 8 bytes per feature for each of six blocks.
    assert_eq!(covering_blocks(1..15, 16).len(), 6);
    let gradient = accumulate(program, &state, &shards[1..15]).unwrap();
    let bytes = gradient.encode().len();
    assert!((8 * WIDTH as usize..11 * WIDTH as usize).contains(&bytes), "{bytes} bytes for the coordinator");
    let routing = sheaf_learn_core::program::encode(&64_u32);
    let pieces = program.as_reduce_scatter().unwrap().split_partial(&routing, gradient).unwrap();
    let bytes: usize = pieces.into_iter().flatten().map(|piece| piece.into_bytes().len()).sum();
    assert!(bytes < 11 * WIDTH as usize, "{bytes} bytes for 64 owners");
    // A feature that does not occur takes one bit.
    let bytes = accumulate(program, &state, &generate_shards("binary", 1.0)).unwrap().into_bytes().len();
    assert!(bytes < WIDTH as usize / 8 + 500, "{bytes} bytes for {FEATURES} features");
}

#[test]
fn narrow_models_keep_the_reduction_tree() {
    assert_eq!(build_program("logistic_regression", json!({}), WIDTH - 1).merge_strategy(), MergeStrategy::Tree);
}

#[test]
fn overflows_and_invalid_shards_are_errors() {
    let program = build_program("linear_regression", json!({}), WIDTH);
    let find_error = |corrupt: fn(&mut EncodedShard)| {
        let mut shards = generate_shards("score", 1.0);
        corrupt(&mut shards[1]);
        run(program.as_ref(), &shards).map(drop).unwrap_err().to_string()
    };
    let error = find_error(|shard| shard.target = Some(vec![1e200, -1e200, 0.0].into()));
    assert!(error.contains("the loss overflows"), "{error}");
    let error = find_error(|shard| shard.weight = Some(vec![1e300; 3].into()));
    assert!(error.contains("overflows"), "{error}");
    let error = find_error(|shard| shard.columns.clear());
    assert!(error.contains("shard 1 has 0 feature columns"), "{error}");
}
