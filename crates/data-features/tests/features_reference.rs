//! Reference tests of feature steps against scikit-learn and pandas (`tests/reference/make_features_reference.py`).
#![expect(clippy::unwrap_used, reason = "tests")]

use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, Date32Array, Float64Array, Int64Array, StringArray, TimestampNanosecondArray};
use arrow::record_batch::RecordBatch;
use serde_json::{Value, json};
use sheaf_data_features::encoding::EncodingSpec;
use sheaf_data_features::features::FeatureOp;
use sheaf_data_features::pipeline::FeaturePipeline;
use sheaf_job_spec::Job;
use sheaf_learn_core::shard::{EncodedColumn, FeatureKind};
use sheaf_numeric::hash::{RandomFolds, physical_row_id};

use crate::fitting::{encode, fit, job, shards};

fn reference() -> Value {
    serde_json::from_str(include_str!("../../../tests/reference/features.json")).unwrap()
}

fn list<T>(values: &Value, read: impl Fn(&Value) -> T) -> Vec<T> {
    values.as_array().unwrap().iter().map(read).collect()
}

fn batch(reference: &Value) -> RecordBatch {
    let input = &reference["input"];
    let floats = |name: &str| Arc::new(Float64Array::from(list(&input[name], Value::as_f64))) as ArrayRef;
    let columns = [
        ("amount", floats("amount")),
        ("small", floats("small")),
        ("gaps", floats("gaps")),
        ("count", Arc::new(Int64Array::from(list(&input["count"], Value::as_i64))) as ArrayRef),
        ("city", Arc::new(StringArray::from(list(&input["city"], |v| v.as_str().map(String::from)))) as ArrayRef),
        ("flag", Arc::new(BooleanArray::from(list(&input["flag"], Value::as_bool))) as ArrayRef),
        ("at", Arc::new(TimestampNanosecondArray::from(list(&input["stamp_ns"], Value::as_i64))) as ArrayRef),
        ("day", Arc::new(Date32Array::from(list(&input["day"], |v| v.as_i64().map(|d| d as i32)))) as ArrayRef),
    ];
    RecordBatch::try_from_iter(columns).unwrap()
}

/// Fits `features` on the reference rows. Returns the pipeline, and the encoded values and kinds of the columns `keep`.
fn column(features: Value, keep: &[&str], shard_rows: usize) -> (FeaturePipeline, Vec<EncodedColumn>, Vec<FeatureKind>) {
    let mut features = features;
    features.as_array_mut().unwrap().push(json!({"keep": {"columns": keep}}));
    let job = job(json!({"features": features}));
    let batch = batch(&reference());
    let (pipeline, _, _) = fit(&job, &batch, shard_rows).unwrap();
    let view = EncodingSpec::features(&job, &pipeline);
    let encoded = encode(&view, &shards(&batch, batch.num_rows())).unwrap();
    let kinds = view.schema().features.into_iter().map(|f| f.kind).collect();
    (pipeline, encoded[0].columns.clone(), kinds)
}

fn scaled(column: &EncodedColumn, kind: &FeatureKind) -> Vec<f64> {
    let FeatureKind::Numeric { shift, scale } = kind else { panic!("{kind:?}") };
    let rows = match column {
        EncodedColumn::F32(v) => v.len(),
        EncodedColumn::F64(v) => v.len(),
        other => panic!("{other:?}"),
    };
    (0..rows).map(|i| (column.number(i).unwrap() - shift) * scale).collect()
}

fn assert_close(a: &[f64], b: &[Option<f64>], tolerance: f64) {
    assert_eq!(a.len(), b.len());
    for (i, (a, b)) in a.iter().zip(b).enumerate() {
        match b {
            None => assert!(a.is_nan(), "row {i}: {a}"),
            Some(b) => assert!((a - b).abs() <= tolerance * b.abs().max(1.0), "row {i}: {a} {b}"),
        }
    }
}

#[test]
fn scaling_agrees_with_scikit_learn() {
    let reference = reference();
    for (step, how) in [("standardize", "standardize"), ("min_max", "min_max")] {
        for name in ["amount", "small", "gaps", "count"] {
            // Both implementations lose precision on `small`, whose values are 1e-6 apart around 5.
            let tolerance = if name == "small" { 1e-8 } else { 1e-12 };
            let (_, columns, kinds) = column(json!([{step: {"columns": [name]}}]), &[name], 64);
            assert_close(&scaled(&columns[0], &kinds[0]), &list(&reference[how][name]["out"], Value::as_f64), tolerance);
        }
    }
}

/// Covers every step with numeric output, on data with missing values and ties.
#[test]
fn numeric_steps_agree_with_scikit_learn() {
    for case in reference()["steps"].as_array().unwrap() {
        let step = &case["step"];
        for (name, expected) in case["columns"].as_object().unwrap() {
            let (_, columns, kinds) = column(json!([step]), &[name], 64);
            println!("{step} {name}");
            assert_close(&scaled(&columns[0], &kinds[0]), &list(expected, Value::as_f64), 1e-12);
        }
    }
}

/// New rows match scikit-learn's `TargetEncoder`, and training rows get out-of-fold values.
#[test]
fn target_encoding_agrees_with_scikit_learn() {
    let reference = reference();
    let batch = batch(&reference);
    let target = list(&reference["input"]["amount"], |v| v.as_f64().unwrap());
    for case in reference["target_encode"].as_array().unwrap() {
        let name = case["column"].as_str().unwrap();
        let job = job(json!({
            "columns": {"target": "amount"}, "train": {"algorithm": "linear_regression"}, "features": [case["step"], {"keep": {"columns": [name]}}]
        }));
        let (pipeline, _, _) = fit(&job, &batch, 64).unwrap();
        let encoded = |pipeline: &FeaturePipeline| {
            let shard = encode(&EncodingSpec::features(&job, pipeline), &shards(&batch, batch.num_rows())).unwrap().remove(0);
            (0..shard.rows).map(|row| shard.columns[0].number(row).unwrap()).collect::<Vec<f64>>()
        };
        println!("{}", case["step"]);
        assert_close(&encoded(&pipeline.clone().for_scoring()), &list(&case["out"], Value::as_f64), 1e-12);
        let Some(smoothing) = case["step"]["target_encode"]["smoothing"].as_f64() else { continue };
        // Compute the expected out-of-fold value of each row directly.
        let category = list(&reference["input"][name], Value::clone);
        let folds = RandomFolds::new(7, "cross fitting", 3);
        let fold: Vec<u32> = (0..target.len()).map(|row| folds.fold_of(physical_row_id("t", "f", row as u64))).collect();
        let mean = |rows: &[usize]| rows.iter().map(|row| target[*row]).sum::<f64>() / rows.len() as f64;
        let expected = (0..target.len()).map(|row| {
            let others: Vec<usize> = (0..target.len()).filter(|other| fold[*other] != fold[row]).collect();
            let own: Vec<usize> = others.iter().copied().filter(|other| category[*other] == category[row]).collect();
            let n = own.len() as f64;
            Some(if own.is_empty() { mean(&others) } else { (n * mean(&own) + smoothing * mean(&others)) / (n + smoothing) })
        });
        assert_close(&encoded(&pipeline), &expected.collect::<Vec<_>>(), 1e-12);
    }
}

#[test]
fn imputed_values_agree_with_scikit_learn() {
    let reference = reference();
    for strategy in ["mean", "median", "most_frequent"] {
        let (pipeline, columns, _) = column(json!([{"impute": {"columns": ["gaps"], "strategy": strategy}}]), &["gaps"], 64);
        let expected = reference["impute"]["gaps"][strategy].as_f64().unwrap();
        let FeatureOp::Fill(fill) = &pipeline.steps[0].ops[0] else { panic!() };
        let found: f64 = fill.value.parse().unwrap();
        assert!((found - expected).abs() <= 1e-14 * expected.abs(), "{strategy}: {found} {expected}");
        let filled = list(&reference["input"]["gaps"], |v| Some(v.as_f64().unwrap_or(found)));
        assert_close(&scaled(&columns[0], &FeatureKind::Numeric { shift: 0.0, scale: 1.0 }), &filled, 0.0);
    }
    let (pipeline, _, _) = column(
        json!([{"impute": {"columns": ["city"], "strategy": "most_frequent"}}, {"one_hot": {"columns": ["city"]}}]),
        &["city"],
        64,
    );
    let FeatureOp::Fill(fill) = &pipeline.steps[0].ops[0] else { panic!() };
    assert_eq!(fill.value, reference["impute"]["city"]["most_frequent"].as_str().unwrap());
}

#[test]
fn categories_agree_with_scikit_learn() {
    let reference = reference();
    for name in ["city", "count", "flag"] {
        let (_, columns, kinds) = column(json!([{"one_hot": {"columns": [name]}}]), &[name], 64);
        let FeatureKind::Categorical { names } = &kinds[0] else { panic!() };
        let expected: Vec<String> = list(&reference["one_hot"][name], |v| v.as_str().unwrap().to_string());
        assert_eq!(names, &expected);
        let EncodedColumn::Code(codes) = &columns[0] else { panic!() };
        let input = list(&reference["input"][name], |v| match v {
            Value::String(s) => Some(s.clone()),
            Value::Null => None,
            other => Some(other.to_string()),
        });
        for (code, value) in codes.iter().zip(input) {
            assert_eq!(names.get(*code as usize), value.as_ref());
        }
    }
}

#[test]
fn hashing_agrees_with_scikit_learn() {
    let reference = reference();
    let step = json!([{"hash": {"columns": ["city", "count"], "size": 64, "output": "h"}}]);
    let (_, columns, kinds) = column(step, &["h"], 64);
    assert_eq!(kinds[0], FeatureKind::Sparse { width: 64 });
    let expected =
        list(&reference["hash"]["rows"], |row| list(row, |e| (e[0].as_u64().unwrap() as u32, e[1].as_f64().unwrap() as f32)));
    for (i, row) in expected.iter().enumerate() {
        assert_eq!(&columns[0].entries(i), row, "row {i}");
    }
}

#[test]
fn date_parts_agree_with_pandas() {
    let reference = reference();
    let whole = ["year", "month", "day", "hour", "minute", "day_of_week", "day_of_year", "is_weekend"];
    let of_date: Vec<&str> = whole.into_iter().filter(|p| !["hour", "minute"].contains(p)).collect();
    for (source, expected, parts) in [("at", "timestamp_parts", whole.to_vec()), ("day", "date_parts", of_date)] {
        let names: Vec<String> = parts.iter().map(|p| format!("{source}_{p}")).collect();
        let keep: Vec<&str> = names.iter().map(String::as_str).collect();
        let (_, columns, kinds) = column(json!([{"date_parts": {"columns": [source], "parts": parts}}]), &keep, 64);
        for ((part, column), kind) in parts.iter().zip(&columns).zip(&kinds) {
            assert_close(&scaled(column, kind), &list(&reference[expected][part], Value::as_f64), 0.0);
        }
    }
}

#[test]
fn zoned_date_parts_agree_with_pandas() {
    let reference = reference();
    for (zone, parts) in reference["zones"].as_object().unwrap() {
        for (part, expected) in parts.as_object().unwrap() {
            let (step, name) =
                (json!([{"date_parts": {"columns": ["at"], "parts": [part], "zone": zone}}]), format!("at_{part}"));
            let (_, columns, kinds) = column(step, &[&name], 64);
            assert_close(&scaled(&columns[0], &kinds[0]), &list(expected, Value::as_f64), 0.0);
        }
    }
}

/// Returns the values of the only feature.
fn encoded(job: &Job, pipeline: &FeaturePipeline, batch: &RecordBatch) -> Vec<f64> {
    let shard = encode(&EncodingSpec::features(job, pipeline), &shards(batch, batch.num_rows())).unwrap().remove(0);
    (0..shard.rows).map(|row| shard.columns[0].number(row).unwrap()).collect()
}

/// python: category_encoders.WOEEncoder(regularization=1.0).fit(city, y).transform(city)
#[test]
fn weight_of_evidence_agrees_with_category_encoders() {
    let city: Vec<String> = "aaaabbbbbcccdddddda".chars().map(String::from).collect();
    let y = vec![1_i64, 0, 0, 1, 1, 1, 1, 0, 1, 0, 0, 0, 1, 0, 1, 0, 0, 0, 0];
    let theirs = [("a", -0.02531780798428988), ("b", 1.178654996341646), ("c", -1.1239300966523995), ("d", -0.24846135929849953)];
    let columns =
        [("city", Arc::new(StringArray::from(city.clone())) as ArrayRef), ("y", Arc::new(Int64Array::from(y)) as ArrayRef)];
    let batch = RecordBatch::try_from_iter(columns).unwrap();
    let features = json!([{"woe": {"columns": ["city"], "regularization": 1.0, "folds": 5, "suffix": null}}]);
    let job = job(json!({"columns": {"target": "y"}, "train": {"algorithm": "logistic_regression"}, "features": features}));
    let (pipeline, _, _) = fit(&job, &batch, 64).unwrap();
    let expected = city.iter().map(|city| theirs.iter().find(|(name, _)| name == city).map(|(_, value)| *value));
    assert_close(&encoded(&job, &pipeline.for_scoring(), &batch), &expected.collect::<Vec<_>>(), 1e-12);
}

#[test]
fn target_encoding_in_a_time_split_uses_only_earlier_rows() {
    let columns = [
        ("at", Arc::new(TimestampNanosecondArray::from((0..8).collect::<Vec<i64>>())) as ArrayRef),
        ("city", Arc::new(StringArray::from(vec!["a", "b", "a", "a", "b", "a", "b", "a"])) as ArrayRef),
        ("y", Arc::new(Float64Array::from(vec![1.0, 5.0, 3.0, 10.0, 20.0, 30.0, 100.0, 100.0])) as ArrayRef),
    ];
    let batch = RecordBatch::try_from_iter(columns).unwrap();
    let bounds = json!({"train": 6, "validation": [6, 6], "test": [6, 100]});
    let step = json!({"target_encode": {"columns": ["city"], "smoothing": 0.0, "folds": 2, "suffix": null}});
    let job = job(json!({
        "columns": {"target": "y", "time": "at"}, "train": {"algorithm": "linear_regression"}, "features": [step],
        "split": {"by": "time", "test": {"from": 6}, "bounds": bounds, "parts": [1, 2, 3, 4, 5, 6, 7]},
    }));
    let (pipeline, _, _) = fit(&job, &batch, 64).unwrap();
    // The second period begins at the median of times 1 to 5. Rows of the first period have no history, and test rows
    // use all training rows.
    let expected = [3.0, 3.0, 3.0, 2.0, 5.0, 2.0, 12.5, 11.0].map(Some);
    assert_close(&encoded(&job, &pipeline, &batch), &expected, 1e-12);
}

#[test]
fn cyclical_encoding_of_hours() {
    let hours = [0_i64, 6, 12, 23];
    let at = TimestampNanosecondArray::from(hours.map(|hour| hour * 3_600_000_000_000).to_vec());
    let batch = RecordBatch::try_from_iter([("at", Arc::new(at) as ArrayRef)]).unwrap();
    let keep = json!({"keep": {"columns": ["at_hour_sin"]}});
    let job = job(json!({"features": [{"cyclical": {"columns": ["at"], "parts": ["hour"]}}, keep]}));
    let (pipeline, _, _) = fit(&job, &batch, 64).unwrap();
    let expected = hours.map(|hour| Some((std::f64::consts::TAU * hour as f64 / 24.0).sin()));
    assert_close(&encoded(&job, &pipeline, &batch), &expected, 1e-15);
}
