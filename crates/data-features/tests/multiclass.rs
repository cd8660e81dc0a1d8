//! Multiclass targets: class order, validation, and predictions in the target's type.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Float64Array, Int32Array, RecordBatch, StringArray};
use arrow::datatypes::{DataType, Float64Type, Int32Type};
use serde_json::{Value, json};
use sheaf_data_features::encoding::EncodingSpec;
use sheaf_data_features::score::{CompiledScorer, ScorerSpec};
use sheaf_job_spec::Job;
use sheaf_learn::model::Model;
use sheaf_learn::registry;
use sheaf_learn_core::program::ProgramSpec;

use crate::fitting::{encode, errors, fit, job, session, shards};

const ROWS: usize = 600;

/// Returns the feature of row `i`: one of thirty values, ten per class.
fn x(i: usize) -> usize {
    i * 7 % 30
}

/// Returns rows with several targets that are determined by `x`: fractions, integers, strings, integral floats and
/// booleans.
fn batch() -> RecordBatch {
    let third = |i: usize| x(i) / 10;
    let words = (0..ROWS).map(|i| Some(["mid", "high", "Low"][third(i)]));
    let columns: Vec<(&str, ArrayRef)> = vec![
        ("x", Arc::new(Float64Array::from_iter_values((0..ROWS).map(|i| x(i) as f64)))),
        ("half", Arc::new(Float64Array::from_iter_values((0..ROWS).map(|i| third(i) as f64 / 2.0)))),
        ("grade", Arc::new(Int32Array::from_iter_values((0..ROWS).map(|i| [10, -3, 4][third(i)])))),
        ("word", Arc::new(words.collect::<StringArray>())),
        ("whole", Arc::new(Float64Array::from_iter_values((0..ROWS).map(|i| [2.0, 100.0, 30.0][third(i)])))),
        ("flag", Arc::new(BooleanArray::from_iter((0..ROWS).map(|i| Some(third(i) == 1))))),
    ];
    RecordBatch::try_from_iter(columns).unwrap()
}

fn multiclass_job(target: &str, params: Value) -> Job {
    let mut all = json!({"task": "multiclass", "trees": 5, "min_samples_leaf": 5, "max_leaves": 6, "learning_rate": 0.5});
    all.as_object_mut().unwrap().extend(params.as_object().unwrap().clone());
    job(json!({
        "columns": {"target": target},
        "features": [{"keep": {"columns": ["x"]}}],
        "train": {"algorithm": "gradient_boosting", "params": all},
    }))
}

fn train(job: &Job, batch: &RecordBatch) -> CompiledScorer {
    let (pipeline, _, _) = fit(job, batch, 64).unwrap();
    let params = serde_json::to_value(&job.train.as_ref().unwrap().params).unwrap();
    let program =
        registry::build(&ProgramSpec { name: "gradient_boosting".into(), params, schema: pipeline.schema.clone() }).unwrap();
    let encoded = encode(&EncodingSpec::features(job, &pipeline), &shards(batch, 64)).unwrap();
    let output = sheaf_learn_core::program::run(program.as_ref(), &encoded).unwrap();
    let model: Model = serde_json::from_value(output["model"].clone()).unwrap();
    let scorer = ScorerSpec::new(pipeline, model);
    scorer.compile(batch.schema(), &session()).unwrap()
}

fn names(batch: &RecordBatch) -> Vec<String> {
    batch.schema().fields().iter().map(|f| f.name().clone()).collect()
}

#[test]
fn a_prediction_has_the_type_of_the_target() {
    let batch = batch();
    for (target, classes) in [
        ("grade", &["-3", "4", "10"][..]),
        ("word", &["Low", "high", "mid"]),
        ("whole", &["2", "30", "100"]),
        ("flag", &["false", "true"]),
    ] {
        let scored = train(&multiclass_job(target, json!({})), &batch).score(&batch).unwrap();
        let columns: Vec<String> = classes.iter().map(|class| format!("probability_{class}")).collect();
        assert_eq!(names(&scored), [&["prediction".to_owned()][..], &columns].concat());
        let truth = batch.column_by_name(target).unwrap();
        let predicted = scored.column_by_name("prediction").unwrap();
        assert_eq!(predicted.data_type(), truth.data_type());
        assert_eq!(predicted, truth, "`x` determines the class of every row");
        for row in 0..ROWS {
            let p: Vec<f64> = columns.iter().map(|c| scored[c.as_str()].as_primitive::<Float64Type>().value(row)).collect();
            assert!((p.iter().sum::<f64>() - 1.0).abs() < 1e-12 && p.iter().all(|p| (0.0..=1.0).contains(p)), "{p:?}");
        }
    }
}

#[test]
fn ties_predict_the_first_class() {
    let batch = batch();
    let (pipeline, _, _) = fit(&multiclass_job("grade", json!({})), &batch, 64).unwrap();
    let model = json!({"trees": {"task": "multiclass", "link": "softmax", "base": [-1.0, 0.5, 0.5], "trees": []}});
    let model: Model = serde_json::from_value(model).unwrap();
    let mut scorer = ScorerSpec::new(pipeline, model);
    let scored = scorer.compile(batch.schema(), &session()).unwrap().score(&batch).unwrap();
    assert!(scored["prediction"].as_primitive::<Int32Type>().values().iter().all(|grade| *grade == 4));
    assert_eq!(scored["prediction"].data_type(), &DataType::Int32);
    let empty = scorer.compile(batch.schema(), &session()).unwrap().score(&batch.slice(0, 0)).unwrap();
    assert_eq!((empty.num_rows(), empty.num_columns()), (0, 4));
    // A model whose class count differs from its pipeline's is corrupt.
    scorer.pipeline.schema.classes.pop();
    let error = scorer.compile(batch.schema(), &session()).err().unwrap().to_string();
    assert!(error.starts_with("the model does not match its features"), "{error}");
}

#[test]
fn error_names_an_unknown_class() {
    let batch = batch();
    let job = multiclass_job("grade", json!({}));
    let (pipeline, _, _) = fit(&job, &batch, 64).unwrap();
    assert_eq!(pipeline.schema.classes, ["-3", "4", "10"]);
    let mut columns = batch.columns().to_vec();
    columns[2] = Arc::new(Int32Array::from_iter_values((0..ROWS).map(|i| if i == 70 { 7 } else { 4 })));
    let other = RecordBatch::try_new(batch.schema(), columns).unwrap();
    let error = encode(&EncodingSpec::features(&job, &pipeline), &shards(&other, 64)).unwrap_err().to_string();
    assert_eq!(error, "target `grade` has the value `7`, which is not one of the model's classes: `-3`, `4`, `10`");
}

#[test]
fn invalid_multiclass_targets_are_rejected() {
    let batch = batch();
    let error = fit(&multiclass_job("half", json!({})), &batch, 64).unwrap_err().to_string();
    assert!(error.contains("class labels must be strings, booleans or integers"), "{error}");
    let wide = Int32Array::from_iter_values((0..1_200).map(|i| i % 1_001));
    let x = Float64Array::from_iter_values((0..1_200).map(|i| x(i) as f64));
    let wide = RecordBatch::try_from_iter([("grade", Arc::new(wide) as ArrayRef), ("x", Arc::new(x) as ArrayRef)]).unwrap();
    let error = fit(&multiclass_job("grade", json!({})), &wide, 64).unwrap_err().to_string();
    assert!(
        error.contains("column `grade` has more than 1000 distinct values: that is the maximum number of classes"),
        "{error}"
    );
    let mut positive = multiclass_job("grade", json!({}));
    positive.columns.positive = Some(json!(4));
    positive.columns.offset = Some("whole".into());
    let found = errors(&positive, &batch);
    assert_eq!(
        found,
        [
            "columns.positive: gradient_boosting learns a multiclass target here, which has no positive class\n  hint: \
             remove it, or use `task: binary`",
            "columns.offset: gradient_boosting does not support an offset for multiclass targets\n  hint: remove it"
        ]
    );
}
