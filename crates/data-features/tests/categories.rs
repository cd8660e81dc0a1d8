//! Native categorical and missing value support in tree learners, and inference of the task from their parameters.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::sync::Arc;

use arrow::array::{ArrayRef, Date32Array, Float64Array, Int64Array, RecordBatch, StringArray};
use serde_json::{Value, json};
use sheaf_data_features::encoding::EncodingSpec;
use sheaf_data_features::pipeline::PipelineFitter;
use sheaf_job_spec::Job;
use sheaf_learn_core::shard::{EncodedColumn, FeatureKind};

use crate::fitting::{encode, errors, fit, job, shards};

const ROWS: usize = 300;

/// Returns test rows. `city` and `amount` have nulls, `zone` is an integer category, and one `city` occurs only in the
/// test split.
fn batch() -> RecordBatch {
    let part = (0..ROWS).map(|i| Some(if i % 10 == 9 { "test" } else { "train" }));
    let city = |i: usize| if i % 10 == 9 { "Ulm" } else { ["Zürich", "Bern", "Oslo"][i % 3] };
    let columns: Vec<(&str, ArrayRef)> = vec![
        ("amount", Arc::new((0..ROWS).map(|i| (i % 7 != 0).then(|| (i * i % 97) as f64 / 4.0)).collect::<Float64Array>())),
        ("city", Arc::new((0..ROWS).map(|i| (i % 11 != 3).then(|| city(i))).collect::<StringArray>())),
        ("zone", Arc::new(Int64Array::from_iter_values((0..ROWS).map(|i| [40, 7, 100][i / 2 % 3])))),
        ("part", Arc::new(part.collect::<StringArray>())),
        ("born", Arc::new(Date32Array::from_iter_values((0..ROWS).map(|i| i as i32)))),
        ("y", Arc::new(Int64Array::from_iter_values((0..ROWS).map(|i| i64::from(i % 10 < 3))))),
    ];
    RecordBatch::try_from_iter(columns).unwrap()
}

fn boosted(train: Value, ignore: &[&str]) -> Job {
    let mut section = json!({"algorithm": "gradient_boosting", "params": {"trees": 3}});
    section["params"].as_object_mut().unwrap().extend(train.as_object().unwrap().clone());
    job(json!({
        "columns": {"target": "y", "categorical": ["zone"], "ignore": ignore},
        "split": {"by": "column", "column": "part"},
        "train": section,
    }))
}

#[test]
fn categories_are_encoded_as_indices() {
    let job = boosted(json!({"objective": "binary"}), &["born"]);
    let (pipeline, _, _) = fit(&job, &batch(), 64).unwrap();
    let slots = |names: &[&str]| FeatureKind::Categorical { names: names.iter().map(|n| (*n).to_owned()).collect() };
    let kinds: Vec<(&str, &FeatureKind)> = pipeline.schema.features.iter().map(|f| (f.name.as_str(), &f.kind)).collect();
    let (city, zone) = (slots(&["Bern", "Oslo", "Zürich", "‹missing›"]), slots(&["100", "40", "7"]));
    assert_eq!(kinds, [("amount", &FeatureKind::Numeric { shift: 0.0, scale: 1.0 }), ("city", &city), ("zone", &zone)]);
    let encoded = encode(&EncodingSpec::features(&job, &pipeline), &shards(&batch(), 64)).unwrap();
    let [EncodedColumn::F32(amount), EncodedColumn::Code(city), EncodedColumn::Code(_)] = &encoded[0].columns[..] else {
        panic!("{:?}", encoded[0].columns)
    };
    assert!(amount[0].is_nan() && city[0] == 2 && city[3] == 3, "a null has the last category");
    let test = encoded[0].bounds[2];
    assert!(city[test..].iter().all(|slot| *slot == u32::MAX), "a category unseen in training has no index");
    let uses = PipelineFitter::new(&job, &batch().schema()).unwrap().column_uses();
    let why = |name: &str| uses.iter().find(|u| u.name == name).unwrap().reason.clone();
    assert_eq!((why("city"), why("zone")), ("feature, treated as categorical".into(), "feature, treated as categorical".into()));
}

#[test]
fn the_task_follows_from_the_parameters() {
    let target = |train: Value| fit(&boosted(train, &["born"]), &batch(), 64).unwrap().0.target.unwrap().classes().len();
    assert_eq!(target(json!({"objective": "binary"})), 2);
    assert_eq!(target(json!({"task": "binary"})), 2);
    assert_eq!(target(json!({"objective": "poisson"})), 0);
}

#[test]
fn date_columns_are_rejected_for_trees() {
    let found = errors(&boosted(json!({"objective": "binary"}), &[]), &batch());
    assert_eq!(found.len(), 1, "{found:?}");
    assert!(found[0].contains("column `born` is date, which gradient_boosting does not support"), "{found:?}");
}
