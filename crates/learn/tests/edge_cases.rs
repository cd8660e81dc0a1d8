//! Edge-case data: numbers whose squares overflow, datasets without rows, shards without columns, and splits with a
//! single class.
//!
//! Every program must return either a finite result or a clear error.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::sync::Arc;

use serde_json::{Value, json};
use sheaf_learn::algorithms::glm::summary;
use sheaf_learn::metrics;
use sheaf_learn::metrics::model_assessment::{AssessmentResult, AssessmentSpec, CaseMetrics};
use sheaf_learn::model::Model;
use sheaf_learn::registry::{self, ALGORITHMS, ProgramKind};
use sheaf_learn::stacking;
use sheaf_learn_core::blob::SharedBlobStore;
use sheaf_learn_core::program::{DistributedProgram, ProgramSpec, ProgramState, run};
use sheaf_learn_core::shard::{DataSplit, EncodedColumn, EncodedFeature, EncodedSchema, EncodedShard, FeatureKind};
use sheaf_model_spec::task::PredictionTask;

use crate::conformance::MemoryBlobStore;

fn schema(names: &[&str]) -> EncodedSchema {
    let kind = FeatureKind::Numeric { shift: 0.0, scale: 1.0 };
    let features = names.iter().map(|n| EncodedFeature { name: (*n).into(), kind: kind.clone() }).collect();
    EncodedSchema { features, classes: Vec::new() }
}

/// Builds a shard of training rows.
fn shard(index: u32, columns: Vec<Vec<f64>>, target: Vec<f64>) -> EncodedShard {
    let rows = target.len();
    let columns = columns.into_iter().map(|x| EncodedColumn::F64(x.into())).collect();
    EncodedShard { index, rows, bounds: [0, rows, rows, rows], columns, target: Some(target.into()), ..Default::default() }
}

/// Builds and runs a program. Returns the result as JSON, or the error message.
fn try_run(name: &str, params: Value, schema: EncodedSchema, shards: &[EncodedShard]) -> Result<String, String> {
    let program =
        registry::build(&ProgramSpec { name: name.into(), params, schema: schema.clone() }).map_err(|e| e.to_string())?;
    if name == stacking::NAME {
        // A worker reads the candidates from the store.
        let store: SharedBlobStore = Arc::new(MemoryBlobStore::default());
        let model = json!({"linear": {"task": "regression", "intercept": 0.1, "coefficients": vec![0.5; schema.width()]}});
        store.write_temporary("linear", json!([null, model]).to_string().into_bytes()).unwrap();
        program.scorers().into_iter().try_for_each(|scorer| scorer.load_blobs(Some(&store))).map_err(|e| e.to_string())?;
    }
    let mut result = run(program.as_ref(), shards).map_err(|e| e.to_string())?;
    let fits = match &mut result {
        Value::Array(fits) => &mut fits[..],
        fit => std::slice::from_mut(fit),
    };
    // As in a job, a fit can be followed by its summary, which must not fail a fit that succeeded.
    for request in fits.iter_mut().filter_map(|fit| fit.as_object_mut()?.remove(summary::REQUEST_KEY)) {
        let table = try_run(summary::NAME, request.clone(), schema.clone(), shards);
        assert!(table.is_ok(), "the summary of {request} failed: {table:?}");
    }
    Ok(result.to_string())
}

const SOLVERS: [(&str, &str); 4] = [
    ("linear_regression", "gram"),
    ("linear_regression", "lbfgs"),
    ("logistic_regression", "newton"),
    ("logistic_regression", "lbfgs"),
];

fn wave(i: usize) -> f64 {
    ((i * 37) % 19) as f64 - 9.0
}

#[test]
fn a_loss_that_overflows_is_an_error() {
    for (size, l1) in [(1e155, 0.0), (1e155, 0.1), (3e300, 0.0), (1e308, 0.5), (1e153, 0.0)] {
        for solver in ["gram", "lbfgs"] {
            for fit_intercept in [true, false] {
                let shards: Vec<_> = (0..3)
                    .map(|s| {
                        let x: Vec<f64> = (0..20).map(|i| wave(20 * s + i)).collect();
                        shard(s as u32, vec![x.clone()], x.iter().map(|x| size * (x / 9.0 + x * x / 81.0 - 0.3) / 2.0).collect())
                    })
                    .collect();
                let params = json!({"solver": solver, "l1": l1, "fit_intercept": fit_intercept});
                let found = try_run("linear_regression", params.clone(), schema(&["x"]), &shards);
                match size {
                    1e153 => assert!(!found.clone().unwrap().contains("null"), "{params} {found:?}"),
                    _ => assert!(
                        found.clone().unwrap_err().starts_with("the loss overflows: scale the features or the target"),
                        "{size} {params} {found:?}"
                    ),
                }
            }
        }
    }
}

#[test]
fn a_feature_whose_variance_overflows_is_an_error() {
    for (name, solver) in SOLVERS {
        for params in
            [json!({}), json!({"standardization": false, "l2": 0.1}), json!({"standardization": false, "fit_intercept": false})]
        {
            let rows = |s: usize| (0..20).map(move |i| wave(20 * s + i));
            let scaled_shard = |size: f64, s: usize| {
                let target = rows(s).map(|x| if x > 0.0 { 1.0 } else { 0.0 }).collect();
                shard(s as u32, vec![rows(s).map(|x| x * x).collect(), rows(s).map(|x| size * x).collect()], target)
            };
            let mut params = params.clone();
            params["solver"] = json!(solver);
            for size in [1e155, 1e300] {
                // The variance overflows within one shard, within all shards, or only when shards are merged.
                let constant_shard = |s: usize| {
                    shard(
                        s as u32,
                        vec![vec![wave(s); 20], vec![size * s as f64; 20]],
                        rows(s).map(|x| if x > 0.0 { 1.0 } else { 0.0 }).collect(),
                    )
                };
                for shards in [
                    vec![scaled_shard(1.0, 0), scaled_shard(size, 1)],
                    vec![scaled_shard(size, 0), scaled_shard(size, 1)],
                    (0..4).map(constant_shard).collect(),
                ] {
                    let error = try_run(name, params.clone(), schema(&["small", "large"]), &shards).unwrap_err();
                    assert_eq!(
                        error, "column `large` is too large to be standardized: its variance overflows; scale it first",
                        "{name} {params} {size}"
                    );
                }
            }
        }
    }
}

#[test]
fn a_large_constant_column_is_a_constant() {
    for (name, solver) in SOLVERS {
        let make_shard = |s: usize| {
            let x: Vec<f64> = (0..20).map(|i| wave(20 * s + i)).collect();
            let target = x.iter().enumerate().map(|(i, x)| if x + wave(i * i) > 0.0 { 1.0 } else { 0.0 }).collect();
            shard(s as u32, vec![x, vec![1e200; 20]], target)
        };
        let found =
            try_run(name, json!({"solver": solver, "l2": 0.01}), schema(&["x", "large"]), &[make_shard(0), make_shard(1)])
                .unwrap();
        assert!(
            found.contains("constant in the training rows and get a coefficient of 0: large") && !found.contains("null"),
            "{found}"
        );
    }
}

fn metric_names_for(task: &str) -> Vec<&'static str> {
    metrics::metric_names(serde_json::from_value::<PredictionTask>(json!(task)).unwrap())
}

/// Returns the schema with two classes if the parameters specify a multiclass task.
fn with_classes(schema: &EncodedSchema, params: &Value) -> EncodedSchema {
    let is_multiclass = ["task", "objective"].iter().any(|key| params[*key] == "multiclass") || params["classifier"].is_object();
    EncodedSchema { classes: if is_multiclass { vec!["a".into(), "b".into()] } else { Vec::new() }, ..schema.clone() }
}

/// Returns parameter sets that cover each mode of a program.
fn variants(name: &str, schema: &EncodedSchema) -> Vec<Value> {
    let linear = |task: &str| {
        let coefficients = vec![0.5; schema.width()];
        json!({"task": task, "model": {"linear": {"task": task, "intercept": 0.1, "coefficients": coefficients}},
               "metrics": metric_names_for(task), "per_pass": 3})
    };
    let draw = json!({"seed": 7, "rows": 40});
    match name {
        "linear_regression" | "logistic_regression" => {
            let solvers = SOLVERS.into_iter().filter(|(n, _)| *n == name).map(|(_, solver)| solver);
            let cases = solvers.flat_map(|solver| {
                [
                    json!({"solver": solver}),
                    json!({"solver": solver, "fit_intercept": false}),
                    json!({"solver": solver, "l1": 0.1, "l2": 0.1, "fit_intercept": false, "standardization": false}),
                ]
            });
            cases.collect()
        }
        "gradient_boosting" => {
            let few = |objective: &str| json!({"objective": objective, "trees": 3, "min_samples_leaf": 1, "max_leaves": 4});
            ["squared_error", "binary", "multiclass", "absolute", "huber", "quantile", "poisson", "tweedie", "gamma"]
                .map(few)
                .to_vec()
        }
        "random_forest" | "extra_trees" => {
            ["regression", "binary", "multiclass"].map(|task| json!({"task": task, "trees": 3, "max_depth": 3})).to_vec()
        }
        "decision_tree" => ["regression", "binary", "multiclass"].map(|task| json!({"task": task, "max_depth": 3})).to_vec(),
        "isolation_forest" => [json!({"trees": 3}), json!({"trees": 2, "max_samples": 2, "contamination": 0.3})].to_vec(),
        "mlp" => ["regression", "binary", "multiclass"]
            .map(|task| json!({"task": task, "hidden": [3], "epochs": 2, "class_weight": if task == "regression" { Value::Null } else { json!("balanced") }}))
            .to_vec(),
        "category_targets" => vec![json!({"limit": 5, "folds": 3, "purpose": "folds", "seed": 7})],
        "examples" => vec![json!({"most": 3, "flags": 0}), json!({"most": 3, "flags": 1})],
        "generalized_linear_model" => {
            ["gaussian", "binomial", "poisson", "gamma", "tweedie", "negative_binomial"].map(|family| json!({"family": family})).to_vec()
        }
        // These learners have no numeric features, or expand into others. The Python tests have their edge cases.
        "als" | "auto" | "fp_growth" | "prefix_span" | "power_iteration_clustering" => Vec::new(),
        // These need a host for user code. The Python tests have their edge cases.
        "torch" | "keras" | "partial_dependence" => Vec::new(),
        "aft" | "cox" | "huber_regression" | "quantile_regression" => vec![json!({}), json!({"l1": 0.1, "standardization": false})],
        "linear_svm" => vec![json!({"task": "binary"}), json!({"task": "multiclass", "loss": "squared_hinge", "solver": "lbfgs"})],
        "isotonic_regression" => vec![json!({}), json!({"max_bins": 2, "increasing": false})],
        "one_vs_rest" => vec![json!({"classifier": {"algorithm": "logistic_regression"}})],
        "naive_bayes" => ["multinomial", "bernoulli", "complement", "gaussian"].map(|kind| json!({"task": "binary", "model_type": kind})).to_vec(),
        "factorization_machine" => ["regression", "binary", "multiclass"].map(|task| json!({"task": task, "epochs": 3})).to_vec(),
        "bisecting_kmeans" | "gaussian_mixture" | "lda" => vec![json!({"k": 1}), json!({"k": 2})],
        "residual_products" => {
            let candidate = json!(["linear", (0..schema.features.len())]);
            vec![json!({"candidates": [candidate, candidate]})]
        }
        // These read only validation rows. The Python tests have their edge cases.
        "conformity_scores" | "residual_scale" => Vec::new(),
        // `try_run` runs it after the fits that ask for it.
        summary::NAME => Vec::new(),
        "kmeans" => vec![json!({"k": 1}), json!({"k": 2, "starts": 3})],
        "together" => vec![
            json!({"parts": []}),
            json!({"parts": [
                {"name": "moments", "params": {}, "columns": schema.features.len()}, {"name": "counts", "params": {}, "columns": 0},
            ]}),
        ],
        "quantiles" => vec![json!({"probabilities": []}), json!({"probabilities": [0.0, 0.3, 1.0], "segment": "test"})],
        "duplicates" => vec![json!({}), json!({"per_pass": 0})],
        "power" => vec![json!({"family": "yeo-johnson"}), json!({"family": "box-cox"})],
        "strata" => vec![json!({"seed": 1, "shares": [0.2, 0.5], "limit": 2})],
        "relations" => vec![json!({"limit": 100}), json!({"limit": 1})],
        "word_vectors" => vec![json!({
            "column": "x", "analysis": {"lowercase": true, "ngrams": [1, 1]}, "size": 2, "window": 2, "negative": 2, "least_times": 1,
            "most_words": 10, "sample": 0.0, "epochs": 1, "learning_rate": 0.025, "seed": 7,
        })],
        "words" => {
            let analysis = json!({"lowercase": true, "ngrams": [1, 2]});
            vec![json!({"analysis": analysis, "least_texts": 1, "most_share": 1.0, "most_terms": 10})]
        }
        "vocabulary" => vec![json!({}), json!({"limit": 0})],
        "metrics" => {
            let trees = json!({"trees": {"task": "multiclass", "link": "softmax", "base": [0.1, 0.3], "trees": []}});
            let many = json!({"task": "multiclass", "model": trees, "metrics": metric_names_for("multiclass"), "per_pass": 3});
            vec![linear("binary"), linear("regression"), many]
        }
        "counts" | "covariance" | "moments" | "target_summary" => vec![json!({})],
        "penalties" => ["linear_regression", "logistic_regression"].map(|name| json!({"algorithm": name, "each": [{}, {"l1": 0.1}, {"l2": 1}]})).to_vec(),
        "row_sketch" => {
            let identity = json!({"columns": [], "is_grouped": true, "has_key": false});
            vec![json!({"identity": identity, "rows": 0, "includes_validation": true})]
        }
        "sample" => vec![json!({"segment": "train", "seed": 7, "most": 3})],
        "scores" => vec![json!({"model": linear("binary")["model"], "features": schema.features.len(), "terms": []})],
        "assess" => {
            let assessment_for = |task: &str| {
                let model: Model = serde_json::from_value(linear(task)["model"].take()).unwrap();
                let (features, names) = (schema.features.len(), metric_names_for(task).into_iter().map(str::to_owned).collect());
                let assessment = AssessmentSpec::new(model.task(), vec![model; 2], features, DataSplit::Train, names);
                json!(AssessmentSpec { sampling_key_column: features.checked_sub(1), replicates: 3 * features as u32, ..assessment })
            };
            vec![assessment_for("binary"), assessment_for("regression")]
        }
        "overlap" => {
            let entities = Vec::from_iter(schema.features.len().checked_sub(1).map(|feature| (feature, 5_u64)));
            let spec = |task| json!({"model": linear(task)["model"], "split": "test", "rows": 9, "held_out_rows": 3, "entities": entities});
            ["regression", "binary"].map(spec).to_vec()
        }
        "profile" => vec![json!({"draw": draw})],
        "predictions" => ["regression", "binary"].map(|task| json!({"model": linear(task)["model"], "draw": draw})).to_vec(),
        other => panic!("add test parameters for `{other}`"),
    }
}

/// Runs every program on the shards, and asserts that none panics or returns a non-finite number.
///
/// Null is allowed only for a metric that has a reason, and for a moment that overflows, as documented.
fn run_all_programs(columns: &[&str], shards: &[EncodedShard]) -> Vec<(String, Result<String, String>)> {
    let mut out = Vec::new();
    for entry in ALGORITHMS {
        let schema = schema(columns);
        for params in variants(entry.name, &schema) {
            let found = try_run(entry.name, params.clone(), with_classes(&schema, &params), shards);
            let what = format!("{} {params} on {} shards", entry.name, shards.len());
            match &found {
                Ok(text) => {
                    let is_number = !text.replace("\"nulls\"", "").contains("null");
                    assert!(is_number || is_explained(entry.name, text), "{what}: {text}");
                }
                Err(error) => assert!(error.len() > 10, "{what}: {error}"),
            }
            out.push((what, found));
        }
    }
    out
}

fn is_explained(name: &str, text: &str) -> bool {
    matches!(name, "moments" | "together" | "target_summary" | "profile" | "predictions") || reasons_are_given(text)
}

fn reasons_are_given(text: &str) -> bool {
    if let Ok(AssessmentResult { models, replicates, .. }) = serde_json::from_str(text) {
        let are_given =
            |found: &CaseMetrics| found.metrics.iter().all(|(name, v)| v.is_none() == found.undefined.contains_key(name));
        return models.iter().chain(&replicates).all(are_given);
    }
    let result: Value = serde_json::from_str(text).unwrap();
    let Some(undefined) = result["undefined"].as_object() else { return false };
    result["segments"].as_object().unwrap().iter().all(|(segment, metrics)| {
        metrics
            .as_object()
            .unwrap()
            .iter()
            .all(|(metric, v)| v.is_null() == undefined.get(segment).is_some_and(|r| r[metric].is_string()))
    })
}

fn is_learner(what: &str) -> bool {
    ALGORITHMS
        .iter()
        .any(|e| (e.kind == ProgramKind::Learner || e.name == "penalties") && what.starts_with(&format!("{} ", e.name)))
}

#[test]
fn a_dataset_without_rows_is_handled() {
    let empty = |i: u32| EncodedShard {
        row_ids: Some(Vec::new().into()),
        weight: Some(Vec::new().into()),
        ..shard(i, vec![Vec::new()], Vec::new())
    };
    for shards in [vec![], vec![empty(0)], (0..5).map(empty).collect(), vec![EncodedShard::default(); 3]] {
        for (what, found) in run_all_programs(&["x"], &shards) {
            match is_learner(&what) {
                true => assert_eq!(found, Err("there are no training rows".into()), "{what}"),
                false => assert!(found.is_ok(), "{what} {found:?}"),
            }
        }
    }
}

#[test]
fn shards_without_columns_are_handled() {
    for target in [vec![0.0, 1.0, 1.0], vec![1.0, 1.0, 1.0], vec![0.5, -2.0, 7.0]] {
        let of =
            |i: u32| EncodedShard { row_ids: Some(vec![1, 2, u128::from(i)].into()), ..shard(i, Vec::new(), target.clone()) };
        for (what, found) in run_all_programs(&[], &[of(0), of(1), EncodedShard::default()]) {
            let classes = what.contains("binary") || what.contains("multiclass");
            let needs_features = what.contains("\"k\"") || what.starts_with("isotonic");
            let limits_target =
                what.starts_with("aft") || what.starts_with("gradient_boosting") || what.contains("family") && is_learner(&what);
            match what.contains("logistic") || needs_features || classes || limits_target {
                true => {}
                false => assert!(found.is_ok(), "{what} {found:?}"),
            }
            if what.starts_with("linear_regression") && !what.contains("false") {
                let mean = target.iter().sum::<f64>() / 3.0;
                let result: Value = serde_json::from_str(&found.unwrap()).unwrap();
                assert!((result["model"]["linear"]["intercept"].as_f64().unwrap() - mean).abs() < 1e-12, "{what} {result}");
            }
        }
    }
}

#[test]
fn degenerate_splits_are_handled() {
    // Vary the split sizes, the targets (so that some splits have one class) and the magnitude of the weights.
    for bounds in [[0, 4, 4, 4], [0, 0, 0, 4], [0, 1, 2, 4], [0, 3, 4, 4]] {
        for target in [[0.0, 1.0, 0.0, 1.0], [1.0; 4], [0.0; 4], [1.0, 0.0, 0.0, 0.0]] {
            for weight in
                [None, Some([0.0; 4]), Some([0.0, 1.0, 2.0, 0.0]), Some([1e308; 4]), Some([1e-320; 4]), Some([1e200; 4])]
            {
                for x in
                    [[0.0, 1.0, 2.0, 4.0], [-0.0, 0.0, -0.0, 0.0], [5e-324, -5e-324, 1e-200, 0.0], [1e300, -1e300, 3.0, 1e308]]
                {
                    let make_shard = |i: u32| EncodedShard {
                        bounds,
                        weight: weight.map(|w| w.to_vec().into()),
                        row_ids: Some((0..4).map(|r| u128::from(r % (i + 2))).collect()),
                        ..shard(i, vec![x.to_vec()], target.to_vec())
                    };
                    run_all_programs(
                        &["x"],
                        &[
                            make_shard(0),
                            EncodedShard { columns: vec![EncodedColumn::F64(Vec::new().into())], ..Default::default() },
                            make_shard(1),
                        ],
                    );
                }
            }
        }
    }
}

#[test]
fn metrics_that_overflow_have_a_reason() {
    let make_shard = |y: [f64; 2], weight: f64| EncodedShard {
        weight: Some(vec![weight; 2].into()),
        ..shard(0, vec![vec![0.0, 1.0]], y.to_vec())
    };
    let measure = |task: &str, shards: &[EncodedShard]| -> Value {
        let params = json!({"task": task, "scores": "x", "metrics": metric_names_for(task)});
        serde_json::from_str(&try_run("metrics", params, schema(&["x"]), shards).unwrap()).unwrap()
    };
    let found = measure("regression", &[make_shard([1e155, -1e155], 1.0)]);
    assert_eq!(found["segments"]["train"]["mse"], Value::Null);
    assert_eq!(found["undefined"]["train"]["mse"], json!("the value is too large to represent"));
    assert_eq!(found["undefined"]["train"]["r2"], json!("the variance of the target is too large to represent"));
    assert_eq!(found["segments"]["train"]["mae"], json!(1e155));
    // The variance overflows only when the two shards are merged.
    let found = measure("regression", &[make_shard([1e155; 2], 1.0), make_shard([-1e155; 2], 1.0)]);
    assert_eq!(found["undefined"]["train"]["r2"], json!("the variance of the target is too large to represent"));
    for task in ["binary", "regression"] {
        let found = measure(task, &[make_shard([0.0, 1.0], 1e308), make_shard([1.0, 0.0], 1e308)]);
        for name in metric_names_for(task) {
            assert_eq!(found["segments"]["train"][name], Value::Null, "{found}");
            assert_eq!(found["undefined"]["train"][name], json!("the sum of the weights is too large to represent"));
        }
    }
    let error = try_run("target_summary", json!({}), schema(&["x"]), &[make_shard([0.0, 1.0], 1e308)]).unwrap_err();
    assert!(error.contains("weights overflow"), "{error}");
}

#[test]
fn shards_of_another_shape_are_an_error_not_a_panic() {
    let good = shard(0, vec![vec![1.0, 2.0]], vec![0.0, 1.0]);
    let bad = [
        EncodedShard { columns: Vec::new(), ..good.clone() },
        EncodedShard { columns: vec![EncodedColumn::Code(vec![0, 1].into())], ..good.clone() },
        EncodedShard { offset: Some(vec![0.5].into()), ..good.clone() },
        EncodedShard { weight: Some(vec![0.5].into()), ..good.clone() },
        EncodedShard { target: Some(vec![0.5].into()), ..good.clone() },
        EncodedShard { target: None, ..good.clone() },
    ];
    let schema = schema(&["x"]);
    for bad in bad {
        for name in ["metrics", "linear_regression", "logistic_regression", "gradient_boosting", "random_forest"] {
            for params in variants(name, &schema) {
                let error =
                    try_run(name, params.clone(), with_classes(&schema, &params), &[good.clone(), bad.clone()]).unwrap_err();
                assert!(error.contains("shard 0") || error.contains("no target"), "{name} {params}: {error}");
            }
        }
    }
}

#[test]
fn a_partial_of_another_schema_is_an_error() {
    for (name, solver) in SOLVERS {
        let build = |columns: &[&str]| {
            registry::build(&ProgramSpec { name: name.into(), params: json!({"solver": solver}), schema: schema(columns) })
                .unwrap()
        };
        let (one, two) = (build(&["a"]), build(&["a", "b"]));
        let data = |columns: usize| shard(0, vec![vec![1.0, 2.0, 4.0]; columns], vec![0.0, 1.0, 0.0]);
        let answer = |program: &dyn DistributedProgram, state: &ProgramState, columns: usize| {
            let message = program.step_input(state).unwrap();
            program
                .open_step(&program.new_broadcast_variables(), 0, &message)
                .unwrap()
                .partial(&data(columns), &mut program.new_shard_state())
                .unwrap()
                .encode()
        };
        let (mut state, mut other) = (one.start().unwrap(), two.start().unwrap());
        for _ in 0..2 {
            let (mine, wide) = (answer(one.as_ref(), &state, 1), answer(two.as_ref(), &other, 2));
            let read = |bytes: &[u8]| one.decode_partial(bytes).unwrap();
            let merged = |a: &[u8], b: &[u8]| one.merge(read(a), read(b)).unwrap();
            for mismatched in [read(&wide), merged(&mine, &wide), merged(&wide, &mine)] {
                let mut copy = one.load(&one.save(&state).unwrap()).unwrap();
                let error = one.update(&mut copy, Some(mismatched)).unwrap_err().to_string();
                assert!(error.contains("not match the training schema") || error.contains("from different steps"), "{error}");
            }
            one.update(&mut state, Some(read(&mine))).unwrap();
            two.update(&mut other, Some(two.decode_partial(&wide).unwrap())).unwrap();
        }
    }
}
