//! Conformance tests for all feature steps.
//!
//! A row's features must be the same in any batch, and values unseen in training must be accepted. Constant columns, a
//! single training row or no training rows must give finite numbers or a data error.

use std::sync::Arc;

use arrow::array::{ArrayRef, Date32Array, Float64Array, Int64Array, ListBuilder, StringArray, StringBuilder};
use arrow::record_batch::RecordBatch;
use sheaf_data_features::encoding::prepared::PreparedShard;
use sheaf_data_features::encoding::{CompiledEncoding, EncodingSpec};
use sheaf_data_features::features::FitError;
use sheaf_job_spec::features::STEPS;
use sheaf_job_spec::file::{JobOverrides, JobSource, read, render};
use sheaf_job_spec::{FeatureStep, Job};
use sheaf_learn_core::scaling::feature_shifts_and_scales;
use sheaf_learn_core::shard::EncodedColumn;

use super::{batches, check_each};
use crate::fitting::{fit, session};

/// Returns the steps that need no interpreter. `tests/python/test_embeddings.py` covers the others.
fn list_native_steps() -> impl Iterator<Item = &'static str> {
    let create_step = |name: &str| FeatureStep { id: String::new(), name: name.to_owned(), args: serde_json::Value::Null };
    STEPS.iter().map(|step| step.name).filter(move |name| !create_step(name).runs_python())
}

/// Returns a job that applies `step` to suitable columns.
fn job_for_step(step: &str) -> Job {
    let (columns, keys) = match step {
        "binarize" | "impute" | "interaction" | "keep" | "normalize" | "polynomial" => ("a, b", "columns: [a, b]"),
        "max_abs" | "min_max" | "power" | "quantile_bins" | "robust" | "standardize" | "drop" => ("a, b", "columns: a"),
        "quantile_transform" => ("a", "columns: a, quantiles: 10"),
        "bucketize" => ("a", "columns: a, edges: [2, 5]"),
        "pca" => ("a, b", "columns: [a, b], components: 2, whiten: true"),
        "select" => ("a, b", "columns: [a, b], top: 1"),
        "sql" => ("a, b", "c: a + b"),
        "index_to_string" => ("city", "columns: city, categories: [p, q, r]"),
        "rename" => ("a", "a: c"),
        "count_encode" | "one_hot" | "ordinal" | "target_encode" | "woe" | "count_words" | "tf_idf" => ("city", "columns: city"),
        "hash" | "hash_words" => ("city", "columns: city, size: 16"),
        "multi_hot" => ("tags", "columns: tags"),
        "word2vec" => ("city", "columns: city, vector_size: 3, sample: 0, epochs: 1"),
        "sparse_vector" => ("pairs", "columns: pairs, size: 16"),
        "categorize" => ("a, b", "columns: [a, b], max_categories: 6"),
        "cyclical" | "date_parts" => ("since", "columns: since, parts: [month, day_of_week]"),
        other => panic!("add a test configuration for the step `{other}`"),
    };
    let algorithm = if step == "woe" { "logistic_regression" } else { "linear_regression" };
    // This step reads indices and writes strings, which a linear model does not accept.
    let (before, after) = if step == "index_to_string" { ("\n  - ordinal: city", "\n  - one_hot: city") } else { ("", "") };
    let text = format!(
        "version: 1
name: steps
tables: {{rows: /rows.parquet}}
columns: {{target: label}}
split: {{by: column, column: part}}
features:
  - keep: {{columns: [{columns}]}}{before}
  - {step}: {{{keys}}}{after}
train: {{algorithm: {algorithm}}}
"
    );
    let source = JobSource { name: "job.yaml".into(), text };
    read(&source, &JobOverrides::default()).unwrap_or_else(|errors| panic!("{}", render(&source, &errors, false))).job
}

/// Returns `rows` rows whose features have `values` distinct values. The first `training` rows are in the train split.
fn table(rows: usize, values: usize, training: usize) -> RecordBatch {
    let value = || (0..rows).map(move |row| row % values);
    let part = (0..rows).map(|row| if row < training { "train" } else { "test" });
    let mut tags = ListBuilder::new(StringBuilder::new());
    value().for_each(|v| tags.append_value([Some(format!("tag {v}")), None, Some(format!("tag {}", v / 2))]));
    let columns: [(&str, ArrayRef); 8] = [
        ("tags", Arc::new(tags.finish())),
        ("a", Arc::new(Float64Array::from_iter_values(value().map(|v| 0.3 + v as f64)))),
        ("b", Arc::new(Float64Array::from_iter_values(value().map(|v| (v * v % 11) as f64 - 2.5)))),
        ("city", Arc::new(StringArray::from_iter_values(value().map(|v| format!("new town{v}"))))),
        ("pairs", Arc::new(StringArray::from_iter_values(value().map(|v| format!("15:{v}.5 {v}:-2"))))),
        ("since", Arc::new(Date32Array::from_iter_values(value().map(|v| 19_000 + 17 * v as i32)))),
        ("label", Arc::new(Int64Array::from_iter_values((0..rows).map(|row| (row % 2) as i64)))),
        ("part", Arc::new(StringArray::from_iter_values(part))),
    ];
    RecordBatch::try_from_iter(columns).unwrap()
}

/// Returns each row's feature indices and the bit patterns of their values.
fn features(view: &CompiledEncoding, batch: &RecordBatch) -> Vec<Vec<(u32, u64)>> {
    let shard = view.encode(&PreparedShard { index: 0, batch: batch.clone(), row_ids: vec![0; batch.num_rows()] }).unwrap();
    let cells = |column: &EncodedColumn, row: usize| match (column, column.number(row)) {
        (EncodedColumn::Code(codes), _) => vec![(codes[row], 1.0_f64.to_bits())],
        (_, Some(number)) => vec![(0, number.to_bits())],
        _ => column.entries(row).into_iter().map(|(slot, value)| (slot, f64::from(value).to_bits())).collect(),
    };
    (0..shard.rows).map(|row| shard.columns.iter().flat_map(|column| cells(column, row)).collect()).collect()
}

fn are_finite(rows: &[Vec<(u32, u64)>]) -> bool {
    rows.iter().flatten().all(|(_, bits)| f64::from_bits(*bits).is_finite())
}

#[test]
fn seen_and_unseen_values_have_the_same_features_in_any_batch() {
    let (training, later, session) = (table(100, 7, 90), table(8_200, 13, 0), session());
    check_each(list_native_steps(), |step| {
        let (pipeline, _, _) = fit(&job_for_step(step), &training, 64).unwrap();
        let view = EncodingSpec::scoring(&pipeline).compile(later.schema(), &session).unwrap();
        let whole = features(&view, &later);
        // Ordinal encoding has no code for an unseen category, so it is missing.
        assert_eq!(are_finite(&whole), step != "ordinal", "{step}: {:?}", &whole[..13]);
        for (start, rows) in batches() {
            assert!(features(&view, &later.slice(start, rows)) == whole[start..start + rows], "{step}: {rows} rows from {start}");
        }
    });
}

/// Fits every step on constant columns with `training` training rows, and asserts finite features or a data error.
fn assert_finite_or_data_error(training: usize) {
    let (batch, session) = (table(40, 1, training), session());
    check_each(list_native_steps(), |step| match fit(&job_for_step(step), &batch, 16) {
        Ok((pipeline, _, _)) => {
            let (shifts, scales) = feature_shifts_and_scales(&pipeline.schema);
            assert!(shifts.iter().chain(&scales).all(|x| x.is_finite()), "{step}: {shifts:?} {scales:?}");
            // JSON has no NaN, so check that the stored form can be read back.
            let view: EncodingSpec =
                serde_json::from_str(&serde_json::to_string(&EncodingSpec::scoring(&pipeline)).unwrap()).unwrap();
            assert!(are_finite(&features(&view.compile(batch.schema(), &session).unwrap(), &batch)), "{step}");
        }
        Err(error) => assert!(training < 2 && matches!(error, FitError::Data(_)), "{step}: {error}"),
    });
}

#[test]
fn constant_columns_become_numbers() {
    assert_finite_or_data_error(30);
}

#[test]
fn one_training_row_is_handled() {
    assert_finite_or_data_error(1);
}

#[test]
fn no_training_rows_are_handled() {
    assert_finite_or_data_error(0);
}
