//! ONNX export, checked with onnxruntime. Every row must reach the same leaf of every tree, and predictions may only
//! differ by the rounding of 32-bit sums.
//!
//! The Rust runtime tract has no `TreeEnsembleRegressor`, so the models are run from Python.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use sheaf_data_features::pipeline::FeaturePipeline;
use sheaf_data_features::pipeline::artifact::ModelArtifact;
use sheaf_learn::decision::calibration::ProbabilityCalibration;
use sheaf_learn::decision::with_calibration_and_threshold;
use sheaf_learn::model::Model;
use sheaf_learn::registry;
use sheaf_learn_core::program::{ProgramSpec, run};
use sheaf_learn_core::shard::{EncodedColumn, EncodedFeature, EncodedSchema, EncodedShard, FeatureKind};
use sheaf_learn_trees::binning::bins::{is_exact_f32, round_up};
use sheaf_learn_trees::loss::objective::LinkFunction;
use sheaf_learn_trees::model::TreeModel;
use sheaf_model_interop::onnx;
use sheaf_model_spec::task::PredictionTask;
use sheaf_tests::python::reference_python;

const ROWS: usize = 1_500;

/// Knuth's MMIX linear congruential generator, which yields numbers in [0, 1).
struct TestRng(u64);

impl TestRng {
    fn next(&mut self) -> f64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 11) as f64 / (1u64 << 53) as f64
    }
}

fn schema() -> EncodedSchema {
    let number = |name: &str, shift, scale| EncodedFeature { name: name.into(), kind: FeatureKind::Numeric { shift, scale } };
    let categorical = |name: &str, count: usize| {
        let names = (0..count).map(|i| format!("{name} {i}")).collect();
        EncodedFeature { name: name.into(), kind: FeatureKind::Categorical { names } }
    };
    let features = vec![
        number("a", 0.0, 1.0),
        categorical("few", 4),
        number("b", 3.0, 0.5),
        number("gaps", 0.0, 1.0),
        categorical("many", 400),
    ];
    EncodedSchema { features, classes: vec!["no".into(), "yes".into()] }
}

/// Returns the schema of the test case `name`, with two or three classes.
fn schema_of(name: &str) -> EncodedSchema {
    let many = ["many", "shares"].contains(&name);
    let classes: &[&str] = if many { &["low", "middle", "high"] } else { &["no", "yes"] };
    EncodedSchema { classes: classes.iter().map(|&c| c.to_owned()).collect(), ..schema() }
}

/// Generates rows with missing values, infinities, unknown categories, and `f64` values that are not exact in `f32`.
/// `target` maps a score and noise to the target.
fn shard(target: impl Fn(f64, f64) -> f64) -> EncodedShard {
    let mut rng = TestRng(41);
    let (mut a, mut b, mut gaps, mut few, mut many, mut y) = (vec![], vec![], vec![], vec![], vec![], vec![]);
    for i in 0..ROWS {
        let (u, v, w) = (rng.next(), rng.next(), rng.next());
        let (c, m) = ((rng.next() * 4.0) as u32, (rng.next() * 400.0) as u32);
        a.push(if i % 97 == 0 { f64::INFINITY } else { u * 10.0 - 3.0 });
        b.push((v * 4.0) as f32);
        gaps.push(if i % 7 == 0 { f64::NAN } else { w });
        few.push(if i % 50 == 0 { u32::MAX } else { c });
        many.push(if i % 41 == 0 { u32::MAX } else { m });
        let score = u * v + if c == 2 { 0.7 } else { 0.0 } + f64::from(m % 3) * 0.2 + if i % 7 == 0 { 0.3 } else { w * 0.1 };
        y.push(target(score, rng.next()));
    }
    EncodedShard {
        index: 0,
        rows: ROWS,
        bounds: [0, ROWS, ROWS, ROWS],
        columns: vec![
            EncodedColumn::F64(a.into()),
            EncodedColumn::Code(few.into()),
            EncodedColumn::F32(b.into()),
            EncodedColumn::F64(gaps.into()),
            EncodedColumn::Code(many.into()),
        ],
        target: Some(y.into()),
        ..Default::default()
    }
}

fn artifact(schema: &EncodedSchema, model: Model, offset: bool) -> ModelArtifact {
    let offset = offset.then(|| "exposure".to_owned());
    let pipeline = FeaturePipeline {
        identifiers: Vec::new(),
        raw_targets: None,
        steps: Vec::new(),
        schema: schema.clone(),
        target: None,
        inputs: Vec::new(),
        offset,
    };
    ModelArtifact::new(pipeline, model)
}

fn fit(algorithm: &str, params: Value, schema: &EncodedSchema, shard: &EncodedShard) -> Model {
    let spec = ProgramSpec { name: algorithm.into(), params, schema: schema.clone() };
    let result = run(registry::build(&spec).unwrap().as_ref(), std::slice::from_ref(shard)).unwrap();
    serde_json::from_value(result["model"].clone()).unwrap()
}

/// Returns the model inputs of one row. Category codes become numbers, and unknown categories become NaN.
fn features(shard: &EncodedShard, row: usize) -> Vec<f64> {
    let to_number = |column: &EncodedColumn| match column {
        EncodedColumn::Code(x) if x[row] == u32::MAX => f64::NAN,
        EncodedColumn::Code(x) => f64::from(x[row]),
        other => other.number(row).unwrap(),
    };
    shard.columns.iter().map(to_number).collect()
}

fn narrow(x: f64) -> f32 {
    if x.is_infinite() { x as f32 } else { round_up(x) }
}

/// The models to run, with one directory each.
struct OnnxCases {
    folder: tempfile::TempDir,
    names: Vec<String>,
}

impl OnnxCases {
    fn new() -> Self {
        Self { folder: tempfile::tempdir().unwrap(), names: Vec::new() }
    }

    fn add(&mut self, name: &str, artifact: &ModelArtifact, shard: &EncodedShard) {
        let folder = self.folder.path().join(name);
        std::fs::create_dir(&folder).unwrap();
        let bytes = onnx::export(artifact).unwrap();
        assert_eq!(onnx::export(artifact).unwrap(), bytes, "{name}: the export must be deterministic");
        std::fs::write(folder.join("model.onnx"), bytes).unwrap();
        let double = match artifact.model.base_model() {
            Model::Linear(_) | Model::Softmax(_) | Model::Network(_) => true,
            Model::Trees(model) => model.trees.iter().flat_map(|tree| &tree.threshold).any(|&t| !is_exact_f32(t)),
            _ => false,
        };
        let bytes_of = |x: f64| if double { x.to_le_bytes().to_vec() } else { narrow(x).to_le_bytes().to_vec() };
        let bytes: Vec<u8> = (0..shard.rows).flat_map(|row| features(shard, row)).flat_map(bytes_of).collect();
        std::fs::write(folder.join("features.bin"), bytes).unwrap();
        if let Some(offset) = &shard.offset {
            let bytes_of = |x: &f64| if double { x.to_le_bytes().to_vec() } else { (*x as f32).to_le_bytes().to_vec() };
            std::fs::write(folder.join("offset.bin"), offset.iter().flat_map(bytes_of).collect::<Vec<u8>>()).unwrap();
        }
        let case = json!({"columns": shard.columns.len(), "type": if double { "<f8" } else { "<f4" }});
        std::fs::write(folder.join("case.json"), case.to_string()).unwrap();
        self.names.push(name.to_owned());
    }

    /// Runs all models in onnxruntime and returns their outputs.
    fn run(&self) -> BTreeMap<String, Value> {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("reference/run_onnx.py");
        let folders = self.names.iter().map(|name| self.folder.path().join(name));
        let mut python = Command::new(reference_python());
        // Without a bytecode cache, every run would compile NumPy again.
        python.env_remove("PYTHONDONTWRITEBYTECODE");
        let output = python.arg(script).args(folders).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let read = |name: &String| {
            let text = std::fs::read_to_string(self.folder.path().join(name).join("out.json")).unwrap();
            (name.clone(), serde_json::from_str(&text).unwrap())
        };
        self.names.iter().map(read).collect()
    }
}

fn numbers(result: &Value, output: &str) -> Vec<f64> {
    result["outputs"][output].as_array().unwrap().iter().map(|x| x.as_f64().unwrap()).collect()
}

/// Checks that the error is at most `tolerance`, relative to the larger of the expected magnitude and `unit`.
fn assert_close(name: &str, found: &[f64], expected: &[f64], tolerance: f64, unit: f64) {
    assert_eq!(found.len(), expected.len(), "{name}");
    let error = |(found, expected): (&f64, &f64)| (found - expected).abs() / expected.abs().max(unit);
    let worst = found.iter().zip(expected).map(error).fold(0.0, f64::max);
    println!("{name}: differs by {worst:.1e} at most");
    assert!(worst <= tolerance, "{name}: {worst}");
}

/// A tree test case: the name, the algorithm, its parameters, and the function that generates the target.
type TreeCase = (&'static str, &'static str, Value, fn(f64, f64) -> f64);

fn tree_cases() -> Vec<TreeCase> {
    let boosted =
        |objective: &str| json!({"objective": objective, "trees": 60, "max_leaves": 24, "min_samples_leaf": 5, "cat_smooth": 1});
    let number = |score: f64, noise: f64| score + 0.3 * noise;
    let class = |score: f64, noise: f64| f64::from(u8::from(score + noise > 1.2));
    let count = |score: f64, noise: f64| (3.0 * score * noise).floor();
    let third = |score: f64, noise: f64| (1.3 * score + 0.5 * noise).floor().min(2.0);
    vec![
        ("regression", "gradient_boosting", boosted("squared_error"), number),
        ("binary", "gradient_boosting", boosted("binary"), class),
        ("poisson", "gradient_boosting", boosted("poisson"), count),
        ("forest", "random_forest", json!({"task": "binary", "trees": 20, "max_depth": 8, "cat_smooth": 1}), class),
        ("extra", "extra_trees", json!({"task": "regression", "trees": 20, "max_depth": 6}), number),
        ("tree", "decision_tree", json!({"task": "regression", "max_depth": 3}), number),
        ("many", "gradient_boosting", json!({"task": "multiclass", "trees": 12, "max_leaves": 12}), third),
        ("shares", "random_forest", json!({"task": "multiclass", "trees": 8, "max_depth": 6}), third),
        ("constant", "gradient_boosting", boosted("squared_error"), |_, _| 2.5),
    ]
}

/// Checks the probabilities and labels of a classifier. With two classes, `expected` only holds the probabilities of
/// the second.
fn check_classes(name: &str, result: &Value, classes: &[String], expected: &[f64]) {
    let all: Vec<f64> = match classes.len() {
        2 => expected.iter().flat_map(|p| [1.0 - p, *p]).collect(),
        _ => expected.to_vec(),
    };
    assert_eq!(result["shapes"]["probabilities"], json!([ROWS, classes.len()]), "{name}");
    assert_close(name, &numbers(result, "probabilities"), &all, 1e-5, 0.1);
    let labels = result["outputs"]["label"].as_array().unwrap();
    assert_eq!(labels.len(), ROWS, "{name}");
    for (label, row) in labels.iter().zip(all.chunks(classes.len())) {
        let highest = row.iter().copied().fold(0.0, f64::max);
        let predicted = classes.iter().position(|class| label == class).unwrap();
        // If two probabilities are equal up to rounding, either class is acceptable.
        assert!(row[predicted] > highest - 1e-6, "{name}: {label} of {row:?}");
    }
}

#[test]
fn trees_predict_the_same_in_another_runtime() {
    let (mut cases, mut models) = (OnnxCases::new(), BTreeMap::new());
    for (name, algorithm, params, target) in tree_cases() {
        let schema = schema_of(name);
        let shard = shard(target);
        let model = fit(algorithm, params, &schema, &shard);
        cases.add(name, &artifact(&schema, model.clone(), false), &shard);
        models.insert(name.to_owned(), (model, shard));
    }
    let results = cases.run();
    for (name, (model, shard)) in &models {
        let schema = schema_of(name);
        let (result, expected) = (&results[name], model.predict(&schema, shard, 0..ROWS));
        if model.task() == PredictionTask::Regression {
            assert_eq!(result["shapes"]["prediction"], json!([ROWS, 1]), "{name}");
            assert_close(name, &numbers(result, "prediction"), &expected, 1e-5, 0.1);
            continue;
        }
        check_classes(name, result, &schema.classes, &expected);
    }
    let metadata = |key: &str| serde_json::from_str::<Value>(results["binary"]["metadata"][key].as_str().unwrap()).unwrap();
    assert_eq!(metadata("sheaf.classes"), json!(["no", "yes"]));
    assert_eq!(metadata("sheaf.features")[1]["values"], json!(["few 0", "few 1", "few 2", "few 3"]));
    assert_eq!(
        metadata("sheaf.model")["sha256"],
        artifact(&schema_of("binary"), models["binary"].0.clone(), false).sha256().unwrap()
    );
}

#[test]
fn values_that_round_to_the_same_f32_are_distinguished() {
    let mut shard = shard(|score, _| score);
    let second = |i: usize| if i.is_multiple_of(41) { f64::NAN } else { 1_750_000_000.0 + (i * 37 % 60) as f64 };
    let late = (0..ROWS).map(|i| f64::from(u8::from(second(i) > 1_750_000_020.0)) + shard.target.as_ref().unwrap()[i]);
    shard.target = Some(late.collect());
    shard.columns[0] = EncodedColumn::F64((0..ROWS).map(second).collect());
    let (schema, mut cases) = (schema(), OnnxCases::new());
    let model = fit("gradient_boosting", json!({"objective": "squared_error", "trees": 20}), &schema, &shard);
    cases.add("seconds", &artifact(&schema, model.clone(), false), &shard);
    assert_close("seconds", &numbers(&cases.run()["seconds"], "prediction"), &model.predict(&schema, &shard, 0..ROWS), 1e-5, 0.1);
}

/// Returns a model whose outputs are the leaf indices of each tree of `model`.
fn leaf_index_model(model: &TreeModel, schema: &EncodedSchema) -> (EncodedSchema, Model) {
    let mut trees = model.trees.clone();
    trees.iter_mut().flat_map(|tree| tree.value.iter_mut().enumerate()).for_each(|(leaf, value)| *value = leaf as f64);
    let classes = (0..trees.len()).map(|t| format!("tree {t}")).collect();
    let model = TreeModel {
        task: PredictionTask::Multiclass,
        link: LinkFunction::Identity,
        base: vec![0.0; trees.len()],
        trees,
        ..model.clone()
    };
    (EncodedSchema { classes, ..schema.clone() }, Model::Trees(model))
}

#[test]
fn every_row_reaches_the_same_leaf_of_every_tree() {
    let (mut cases, mut leaves) = (OnnxCases::new(), BTreeMap::new());
    let isolation = json!({"trees": 30, "max_samples": 200, "seed": 5});
    for (name, algorithm, params, target) in
        tree_cases().into_iter().chain([("isolation", "isolation_forest", isolation, tree_cases()[0].3)])
    {
        let (schema, shard) = (schema_of(name), shard(target));
        let model = match fit(algorithm, params, &schema, &shard) {
            Model::Trees(model) => model,
            Model::Isolation(model) => model.forest,
            other => panic!("{name} is made of trees: {other:?}"),
        };
        if model.trees.is_empty() {
            continue;
        }
        leaves.insert(name.to_owned(), model.leaves(&schema, &shard, 0..ROWS));
        let (schema, numbered) = leaf_index_model(&model, &schema);
        cases.add(name, &artifact(&schema, numbered, false), &shard);
    }
    assert!(leaves.len() > 5, "most models have trees");
    for (name, result) in cases.run() {
        let found: Vec<u32> = numbers(&result, "probabilities").into_iter().map(|x| x as u32).collect();
        assert_eq!(found.len(), leaves[&name].len(), "{name}");
        let mismatches = found.iter().zip(&leaves[&name]).filter(|(a, b)| a != b).count();
        assert_eq!(mismatches, 0, "{name}: {mismatches} of {} leaves differ", found.len());
    }
}

#[test]
fn anomalies_are_found_in_another_runtime() {
    let (schema, mut cases, shard) = (schema(), OnnxCases::new(), shard(|score, _| score));
    let params = json!({"trees": 50, "contamination": 0.05, "seed": 9});
    let model = fit("isolation_forest", params, &schema, &shard);
    cases.add("anomalies", &artifact(&schema, model.clone(), false), &shard);
    let result = &cases.run()["anomalies"];
    let expected = model.predict(&schema, &shard, 0..ROWS);
    assert_close("anomalies", &numbers(result, "prediction"), &expected, 1e-5, 0.1);
    let Model::Isolation(forest) = &model else { panic!("an isolation forest") };
    let (threshold, flags) = (forest.threshold.unwrap(), result["outputs"]["anomaly"].as_array().unwrap());
    let clear = |score: f64| (score - threshold).abs() > 1e-6;
    assert!(flags.iter().zip(&expected).all(|(flag, score)| !clear(*score) || *flag == json!(*score > threshold)));
}

#[test]
fn offsets_are_added_before_the_link() {
    let (schema, mut cases) = (schema(), OnnxCases::new());
    let mut shard = shard(|score, noise| (3.0 * score * noise).floor());
    shard.offset = Some((0..ROWS).map(|i| (i % 5) as f64 * 0.25).collect());
    let model = fit("gradient_boosting", json!({"objective": "poisson", "trees": 20}), &schema, &shard);
    cases.add("offset", &artifact(&schema, model.clone(), true), &shard);
    assert_close("offset", &numbers(&cases.run()["offset"], "prediction"), &model.predict(&schema, &shard, 0..ROWS), 1e-5, 0.1);
}

/// Generates the rows of [`shard`] without missing values and infinities.
fn finite_shard(target: fn(f64, f64) -> f64) -> EncodedShard {
    let mut shard = shard(target);
    let plain = |x: &mut f64| *x = if x.is_finite() { *x } else { 0.5 };
    for column in &mut shard.columns {
        if let EncodedColumn::F64(x) = column {
            x.iter_mut().for_each(plain);
        }
    }
    shard
}

#[test]
fn linear_models_predict_in_double_precision() {
    let (schema, mut cases, mut models) = (schema(), OnnxCases::new(), BTreeMap::new());
    let multiclass_schema = schema_of("many");
    let many = finite_shard(tree_cases()[6].3);
    let softmax = fit("logistic_regression", json!({"task": "multiclass", "l2": 0.01}), &multiclass_schema, &many);
    cases.add("many", &artifact(&multiclass_schema, softmax.clone(), false), &many);
    for (name, algorithm, case_index) in [("linear", "linear_regression", 0), ("logistic", "logistic_regression", 1)] {
        let shard = finite_shard(tree_cases()[case_index].3);
        let model = fit(algorithm, json!({"l2": 0.01}), &schema, &shard);
        cases.add(name, &artifact(&schema, model.clone(), false), &shard);
        models.insert(name, (model, shard));
    }
    let results = cases.run();
    let expected = |name: &str| models[name].0.predict(&schema, &models[name].1, 0..ROWS);
    assert_close("linear", &numbers(&results["linear"], "prediction"), &expected("linear"), 1e-12, 0.1);
    let both: Vec<f64> = expected("logistic").iter().flat_map(|p| [1.0 - p, *p]).collect();
    assert_close("logistic", &numbers(&results["logistic"], "probabilities"), &both, 1e-12, 0.1);
    check_classes("many", &results["many"], &multiclass_schema.classes, &softmax.predict(&multiclass_schema, &many, 0..ROWS));
}

#[test]
fn networks_predict_the_same_in_another_runtime() {
    let (mut cases, mut models) = (OnnxCases::new(), BTreeMap::new());
    for (name, task, activation, case_index) in
        [("regression", "regression", "tanh", 0), ("binary", "binary", "gelu", 1), ("many", "multiclass", "relu", 6)]
    {
        let (schema, shard) = (schema_of(name), finite_shard(tree_cases()[case_index].3));
        let params = json!({"task": task, "activation": activation, "hidden": [20, 10], "epochs": 3, "learning_rate": 0.01});
        let model = fit("mlp", params, &schema, &shard);
        cases.add(name, &artifact(&schema, model.clone(), false), &shard);
        models.insert(name, (schema, model, shard));
    }
    let results = cases.run();
    for (name, (schema, model, shard)) in &models {
        let expected = model.predict(schema, shard, 0..ROWS);
        match model.task() {
            PredictionTask::Regression => assert_close(name, &numbers(&results[*name], "prediction"), &expected, 1e-5, 0.1),
            _ => check_classes(name, &results[*name], &schema.classes, &expected),
        }
    }
}

#[test]
fn hashed_features_cannot_be_exported() {
    let hashed = EncodedFeature { name: "words".into(), kind: FeatureKind::Sparse { width: 2 } };
    let schema = EncodedSchema { features: vec![hashed], classes: Vec::new() };
    let model = sheaf_learn::model::LinearModel {
        link: None,
        task: PredictionTask::Regression,
        intercept: 0.0,
        coefficients: vec![1.0, 2.0],
    };
    let error = onnx::export(&artifact(&schema, Model::Linear(model), false)).unwrap_err().to_string();
    assert!(error.contains("feature `words` is hashed") && error.contains("one_hot"), "{error}");
}

#[test]
fn calibration_and_threshold_are_exported() {
    let (schema, shard) = (schema(), shard(|score, noise| f64::from(u8::from(score + noise > 1.2))));
    let trees = fit("gradient_boosting", json!({"objective": "binary", "trees": 20}), &schema, &shard);
    let steps = ProbabilityCalibration::Isotonic(vec![(0.2, 0.05), (0.3, 0.05), (0.5, 0.4), (0.8, 0.9)]);
    let models = [("isotonic", steps), ("platt", ProbabilityCalibration::Platt { slope: 1.7, intercept: -0.4 })];
    let models = models.map(|(name, calibration)| (name, with_calibration_and_threshold(&trees, Some(calibration), 0.2)));
    let mut cases = OnnxCases::new();
    models.iter().for_each(|(name, model)| cases.add(name, &artifact(&schema, model.clone(), false), &shard));
    let results = cases.run();
    for (name, model) in models {
        let expected = model.predict(&schema, &shard, 0..ROWS);
        assert_close(
            name,
            &numbers(&results[name], "probabilities"),
            &expected.iter().flat_map(|p| [1.0 - p, *p]).collect::<Vec<_>>(),
            1e-5,
            0.1,
        );
        let labels: Value = expected.iter().map(|p| if *p >= 0.2 { "yes" } else { "no" }).collect();
        assert_eq!(results[name]["outputs"]["label"], labels, "{name}");
    }
}
