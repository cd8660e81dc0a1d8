//! Conformance tests, which every learner in the registry must pass.
//!
//! * The result is bit-for-bit identical for any assignment of shards to workers, order of arrival and SIMD instruction
//!   set.
//! * Resuming from a checkpoint, recomputing a partial and losing caches do not change the result.
//! * Summing partials gives the same result as merging them along the reduction tree.
//! * Invalid data gives an error that suggests a fix.
//!
//! A synthetic algorithm with integer partials and broadcast variables (`conformance/integer_program.rs`) is tested
//! alongside the learners.

#![expect(clippy::unwrap_used, reason = "tests")]

mod cases;
mod cluster;
mod fingerprints;
mod integer_program;
mod recommenders;
mod rows;
mod special_inputs;
mod user_modules;

use serde_json::{Value, json};
use sheaf_learn::registry;
use sheaf_learn_core::algorithm::MergeStrategy;
use sheaf_learn_core::program::{ProgramSpec, run};
use sheaf_learn_core::shard::{EncodedColumn, EncodedShard};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use cases::{ConformanceCase, each_case, each_spec, is_linear, schema, shards, shards_of, statistics, task_of};
use cluster::{FaultInjection, record, resume_from, run_cluster};
pub(crate) use recommenders::MemoryBlobStore;

/// Asserts that a cluster gives the result of a plain loop, with each of the named sets of faults.
fn assert_same_result(case: &ConformanceCase, size: usize, runs: &[(&str, FaultInjection)]) {
    let shards = case.shards(size);
    let want = run(case.build().as_ref(), &shards).unwrap().to_string();
    for (what, faults) in runs {
        assert_eq!(run_cluster(case, &shards, faults), want, "{case} {what}, shards of {size}");
    }
}

#[test]
fn any_grouping_and_order_gives_the_same_bytes() {
    each_case(|spec| {
        for (size, groupings) in [(64, [vec![17], vec![5, 6, 31], vec![1, 2, 3, 40]]), (1_536, [vec![1], vec![2], vec![1, 2]])] {
            let mut runs = vec![("a second run", FaultInjection::default())];
            for (shuffle, cuts) in (7..).zip(groupings) {
                runs.push(("grouped", FaultInjection { cuts: cuts.clone(), shuffle, ..Default::default() }));
                if spec.build().merge_strategy() == MergeStrategy::Sum {
                    runs.push(("merged", FaultInjection { cuts, shuffle, merge: true, ..Default::default() }));
                }
            }
            assert_same_result(spec, size, &runs);
        }
    });
}

#[test]
fn reduce_scatter_gives_the_same_bytes() {
    each_case(|case| {
        let (program, shards) = (case.build(), case.shards(200));
        if program.as_reduce_scatter().is_none() {
            return;
        }
        let expected = run(program.as_ref(), &shards).unwrap().to_string();
        for workers in [1, 5] {
            let outcome =
                crate::reduce_scatter::run_exchanged(program.as_ref(), &shards, |_| workers, |attempt| attempt % 4 == 3);
            assert!(outcome.exchanged > 0 && outcome.result == expected, "{case} with {workers} owners");
        }
    });
}

#[test]
fn statistics_in_a_shared_scan_match_separate_runs() {
    let [both, moments, quantiles] = statistics();
    let mut shards = shards_of(&both, 700);
    let all = run(registry::build(&both).unwrap().as_ref(), &shards).unwrap();
    let quantiles_of = |shards: &[EncodedShard]| run(registry::build(&quantiles).unwrap().as_ref(), shards).unwrap();
    let first = run(registry::build(&moments).unwrap().as_ref(), &shards_of(&moments, 700)).unwrap();
    shards.iter_mut().for_each(|shard| drop(shard.columns.drain(..2)));
    assert_eq!(all, serde_json::json!([first, quantiles_of(&shards)]));
}

#[test]
fn every_instruction_set_and_a_mixture_give_the_same_bytes() {
    assert_same_on_every_instruction_set(1_536);
}

#[test]
#[ignore = "full tier"]
fn every_instruction_set_gives_the_same_bytes_on_small_shards() {
    assert_same_on_every_instruction_set(64);
}

fn assert_same_on_every_instruction_set(shard_rows: usize) {
    let mut runs = vec![("mixed", FaultInjection { cuts: vec![1, 2], levels: SimdLevel::available(), ..Default::default() })];
    for level in SimdLevel::available() {
        runs.push((level.name(), FaultInjection { levels: vec![level], ..Default::default() }));
    }
    each_case(|spec| assert_same_result(spec, shard_rows, &runs));
}

#[test]
fn recomputing_losing_caches_and_restarting_change_nothing() {
    let runs = [("disturbed", FaultInjection { recompute: true, drop_caches: true, restart: true, ..Default::default() })];
    each_case(|spec| assert_same_result(spec, 64, &runs));
}

#[test]
fn spilling_the_state_of_shards_changes_nothing() {
    let runs = [("spilled", FaultInjection { spill: true, ..Default::default() })];
    each_case(|spec| assert_same_result(spec, 64, &runs));
    let [(_, faults)] = runs;
    assert!(faults.spilled_states.into_inner() > 0, "no learner spilled its state");
}

#[test]
fn resuming_from_checkpoints_gives_the_same_bytes() {
    assert_same_after_resuming(3);
}

#[test]
#[ignore = "full tier"]
fn resuming_from_any_checkpoint_gives_the_same_bytes() {
    assert_same_after_resuming(1);
}

/// Resumes each case from its last checkpoint and from every `stride`-th one.
fn assert_same_after_resuming(stride: usize) {
    each_case(|case| {
        let shards = case.shards(64);
        let mut recorded = record(case, &shards);
        let mut locals = std::mem::take(&mut recorded.locals);
        let is_selected = |step: usize| step.is_multiple_of(stride) || step + 1 == recorded.states.len();
        for (step, state) in recorded.states.iter().enumerate().filter(|(step, _)| is_selected(*step)) {
            let (result, newer) = resume_from(case, &shards, state, &recorded, locals);
            assert_eq!(result, recorded.result, "{case} from step {step}");
            locals = newer;
        }
    });
}

#[test]
fn opening_a_step_with_a_missing_broadcast_variable_fails() {
    let program = integer_program::program();
    let message = program.step_input(&program.start().unwrap()).unwrap();
    let error = program.open_step(&program.new_broadcast_variables(), 1, &message).err().unwrap().to_string();
    assert_eq!(error, "the step needs 1 broadcast variables, but only 0 have been received");
}

#[test]
fn first_order_runs_take_many_steps() {
    let spec = ProgramSpec {
        name: "logistic_regression".into(),
        params: json!({"solver": "lbfgs", "l2": 1e-5, "tolerance": 1e-9}),
        schema: schema(),
    };
    let result = run(registry::build(&spec).unwrap().as_ref(), &shards(64)).unwrap();
    assert!(result["iterations"].as_u64().unwrap() > 15, "{result}");
    assert_eq!(result["converged"], json!(true));
}

#[test]
fn a_constant_column_gets_zero_and_a_warning() {
    each_spec(is_linear, |spec| {
        let result = run(registry::build(spec).unwrap().as_ref(), &shards_of(spec, 64)).unwrap();
        let coefficients = match &result["model"]["softmax"]["coefficients"] {
            Value::Array(classes) => &classes[0],
            _ => &result["model"]["linear"]["coefficients"],
        };
        let plain = spec.params["fit_intercept"] == json!(false) && spec.params["standardization"] == json!(false);
        if plain {
            assert_ne!(coefficients[5], json!(0.0), "a column of ones is an intercept here: {result}");
        } else {
            assert_eq!(coefficients[5], json!(0.0), "{result}");
            assert!(result["warnings"][0].as_str().unwrap().contains("constant"), "{result}");
        }
        // The category that never occurs.
        assert_eq!(coefficients[9], json!(0.0), "{result}");
        assert_eq!(result["converged"], json!(true), "{} {}: {result}", spec.name, spec.params);
    });
}

/// Asserts that training fails with all `expected` fragments in its message after `corrupt` has modified each shard.
fn assert_rejected(spec: &ProgramSpec, corrupt: impl Fn(&mut EncodedShard), expected: &[&str]) {
    let mut shards = shards_of(spec, 64);
    shards.iter_mut().for_each(corrupt);
    let program = registry::build(spec).unwrap();
    let error = run(program.as_ref(), &shards).expect_err("bad data").to_string();
    assert!(expected.iter().all(|e| error.contains(e)), "{}: {error}", spec.name);
}

#[test]
fn bad_data_is_a_clear_error() {
    each_spec(
        |_| true,
        |spec| {
            let nan = |s: &mut EncodedShard| {
                if let (EncodedColumn::F32(x), true) = (&mut s.columns[1], s.index == 2) {
                    x[..3].fill(f32::NAN);
                }
            };
            let takes_missing = sheaf_learn::registry::learner(&spec.name).unwrap().accepts_missing;
            if !takes_missing {
                assert_rejected(spec, nan, &["feature `b` has 3 missing or infinite values", "add an impute step"]);
            }
            let infinite = |s: &mut EncodedShard| {
                if let (EncodedColumn::F64(x), true) = (&mut s.columns[4], s.index == 40) {
                    x[0] = f64::INFINITY;
                }
            };
            if !takes_missing {
                assert_rejected(spec, infinite, &["feature `e` has 1 missing"]);
            }
            assert_rejected(spec, |s| s.bounds = [0, 0, 0, s.rows], &["no training rows"]);
            assert_rejected(
                spec,
                |s| s.columns[0] = EncodedColumn::from_byte_values(vec![None; s.rows]),
                &["column `a`", "one_hot"],
            );
            let columns = format!("3 feature columns, the schema has {}", spec.schema.features.len());
            assert_rejected(spec, |s| s.columns.truncate(3), &[&columns]);
            if spec.name == "isolation_forest" {
                // Isolation forests ignore the target, weight and offset.
                return;
            }
            let weight = |s: &mut EncodedShard| {
                // Corrupt the first row of the shard, if it is a training row.
                s.weight.iter_mut().flat_map(|w| w.iter_mut()).take(s.bounds[1].min(1)).for_each(|w| *w = -1.0);
            };
            assert_rejected(spec, weight, &["missing, infinite or negative weight"]);
            assert_rejected(spec, |s| s.weight = Some(vec![0.0; s.rows].into()), &["the weights of all", "are 0"]);
            if task_of(&spec.name, &spec.params) == Some(PredictionTask::Cluster) {
                // Clustering ignores the target and the offset.
                return;
            }
            let target = |s: &mut EncodedShard| {
                s.target.iter_mut().flat_map(|y| y.iter_mut()).take(usize::from(s.index < 2)).for_each(|y| *y = f64::NAN)
            };
            assert_rejected(spec, target, &["2 of ", "no finite target"]);
            let task = task_of(&spec.name, &spec.params);
            let offset = if task == Some(PredictionTask::Multiclass) { "leave out `columns.offset`" } else { "no finite offset" };
            assert_rejected(spec, |s| s.offset = Some(vec![f64::NAN; s.rows].into()), &[offset]);
            assert_rejected(spec, |s| s.target = None, &["there is no target"]);
            if task == Some(PredictionTask::Multiclass) {
                assert_rejected(
                    spec,
                    |s| s.target = Some(vec![1.0; s.rows].into()),
                    &["the target `maybe`", "at least two classes"],
                );
                for invalid in [3.0, 0.5, -1.0] {
                    let expected = ["have a target that is none of the classes"];
                    assert_rejected(spec, |s| s.target = Some(vec![invalid; s.rows].into()), &expected);
                }
            }
            if task == Some(PredictionTask::Binary) {
                assert_rejected(
                    spec,
                    |s| s.target = Some(vec![1.0; s.rows].into()),
                    &["have the target `yes`", "needs both classes"],
                );
                assert_rejected(spec, |s| s.target = Some(vec![2.0; s.rows].into()), &["target other than 0 and 1"]);
            }
        },
    );
}

#[test]
fn held_out_rows_do_not_affect_training() {
    each_spec(is_linear, |spec| {
        let clean = shards_of(spec, 64);
        let mut corrupted = clean.clone();
        for shard in &mut corrupted {
            let first = shard.bounds[1];
            shard.target.as_mut().unwrap()[first..].fill(f64::NAN);
            for column in &mut shard.columns {
                match column {
                    EncodedColumn::F32(x) => x[first..].fill(f32::NAN),
                    EncodedColumn::F64(x) => x[first..].fill(1e300),
                    EncodedColumn::Code(x) => x[first..].fill(3),
                    _ => {}
                }
            }
        }
        let program = registry::build(spec).unwrap();
        assert_eq!(run(program.as_ref(), &clean).unwrap(), run(program.as_ref(), &corrupted).unwrap());
    });
}
