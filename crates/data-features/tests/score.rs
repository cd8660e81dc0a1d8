//! Scoring: predictions are bit-for-bit identical for every batch size, use the same encoding as training, and do not
//! need training-only columns.
#![expect(clippy::unwrap_used, reason = "tests")]

mod steps;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Float64Array, Int32Array, Int64Array, StringArray};
use arrow::datatypes::{DataType, Float64Type};
use arrow::record_batch::RecordBatch;
use serde_json::{Value, json};
use sheaf_data_features::encoding::EncodingSpec;
use sheaf_data_features::pipeline::FeaturePipeline;
use sheaf_data_features::score::{ScorerSpec, StreamingScorer, pipeline_features, set_scoring_input};
use sheaf_data_formats::convert::default_parse_options;
use sheaf_job_spec::Job;
use sheaf_learn::decision::calibration::ProbabilityCalibration;
use sheaf_learn::decision::with_calibration_and_threshold;
use sheaf_learn::model::conformal::ConformalIntervals;
use sheaf_learn::model::ensemble::{EnsembleMember, EnsembleModel};
use sheaf_learn::model::{KINDS, Model};
use sheaf_learn::registry;
use sheaf_learn_core::program::ProgramSpec;
use sheaf_learn_core::shard::DataSplit;
use sheaf_numeric::target_transform::TargetTransform;
use sheaf_table_spec::LabelUse;

use crate::fitting::{encode, fit, job, session, shards};

const ROWS: usize = 10_000;

fn batch() -> RecordBatch {
    let noise = |i: usize, k: usize| ((i * 7919 + k * 104_729) % 10_007) as f64 / 10_007.0;
    let amount = (0..ROWS).map(|i| (i % 9 != 0).then(|| noise(i, 1) * 100.0));
    let columns: Vec<(&str, ArrayRef)> = vec![
        ("id", Arc::new(Int64Array::from_iter_values(0..ROWS as i64))),
        ("amount", Arc::new(amount.collect::<Float64Array>())),
        ("age", Arc::new(Int64Array::from_iter_values((0..ROWS).map(|i| (noise(i, 2) * 80.0) as i64)))),
        ("city", Arc::new((0..ROWS).map(|i| Some(["Oslo", "Bern", "Zürich", "Lyon"][i % 4])).collect::<StringArray>())),
        ("part", Arc::new((0..ROWS).map(|i| Some(if i % 5 == 0 { "test" } else { "train" })).collect::<StringArray>())),
        ("weight", Arc::new(Float64Array::from_iter_values((0..ROWS).map(|i| 1.0 + (i % 2) as f64)))),
        (
            "label",
            Arc::new(
                (0..ROWS).map(|i| Some(if noise(i, 2) + noise(i, 3) > 1.1 { "bad" } else { "good" })).collect::<StringArray>(),
            ),
        ),
    ];
    RecordBatch::try_from_iter(columns).unwrap()
}

fn scoring_job(unknown: &str) -> Job {
    job(json!({
        "columns": {"target": "label", "positive": "bad", "key": ["id"], "weight": "weight"},
        "split": {"by": "column", "column": "part"},
        "features": [
            {"sql": {"expressions": [["log_amount", "ln(amount + 1)"]]}},
            {"impute": {"columns": ["amount", "log_amount"], "strategy": "median", "indicator": true}},
            {"standardize": {"columns": ["*"]}},
            {"hash": {"columns": ["city"], "size": 16, "output": "h"}},
            {"one_hot": {"columns": ["city"], "unknown": unknown}},
        ],
        "train": {"algorithm": "logistic_regression", "params": {"l2": 0.001}},
    }))
}

fn train(job: &Job, batch: &RecordBatch) -> ScorerSpec {
    let (pipeline, _, _) = fit(job, batch, 1536).unwrap();
    let train = job.train.as_ref().unwrap();
    let params = serde_json::to_value(&train.params).unwrap();
    let program =
        registry::build(&ProgramSpec { name: train.algorithm.clone(), params, schema: pipeline.schema.clone() }).unwrap();
    let encoded = encode(&EncodingSpec::features(job, &pipeline), &shards(batch, 1536)).unwrap();
    let output = sheaf_learn_core::program::run(program.as_ref(), &encoded).unwrap();
    let model: Model = serde_json::from_value(output["model"].clone()).unwrap();
    let scorer = ScorerSpec { key: vec!["id".into()], keep: vec!["city".into()], ..ScorerSpec::new(pipeline, model) };
    serde_json::from_str(&serde_json::to_string(&scorer).unwrap()).unwrap()
}

fn without(batch: &RecordBatch, names: &[&str]) -> RecordBatch {
    let keep: Vec<usize> =
        (0..batch.num_columns()).filter(|i| !names.contains(&batch.schema().field(*i).name().as_str())).collect();
    batch.project(&keep).unwrap()
}

fn probability_bits(batch: &RecordBatch) -> Vec<u64> {
    let column = batch.column_by_name("probability").unwrap();
    column.as_primitive::<Float64Type>().values().iter().map(|v| v.to_bits()).collect()
}

#[test]
fn predictions_do_not_depend_on_batch_size() {
    let batch = batch();
    let job = scoring_job("zero");
    let scorer = train(&job, &batch);
    assert_eq!(scorer.inputs(), ["age", "amount", "city", "id"]);
    let bare = without(&batch, &["part", "weight", "label"]);
    let compiled = scorer.compile(bare.schema(), &session()).unwrap();
    let whole = compiled.score(&bare).unwrap();
    let schema = compiled.schema();
    let names: Vec<&str> = schema.fields().iter().map(|f| f.name().as_str()).collect();
    assert_eq!(names, ["id", "city", "prediction", "probability"]);
    assert_eq!(whole.num_rows(), ROWS);
    for size in [1, 7, 8191] {
        let limit = if size == 1 { 300 } else { ROWS };
        let mut found = Vec::new();
        for start in (0..limit).step_by(size) {
            found.extend(probability_bits(&compiled.score(&bare.slice(start, size.min(limit - start))).unwrap()));
        }
        assert_eq!(found, probability_bits(&whole)[..limit], "batches of {size}");
    }
    // Predictions are the target's own labels, and positive from a probability of 0.5.
    let classes = whole.column_by_name("prediction").unwrap().as_string::<i32>().clone();
    let probability = whole.column_by_name("probability").unwrap().as_primitive::<Float64Type>().clone();
    assert!(classes.iter().zip(probability.iter()).all(|(c, p)| c == Some(if p.unwrap() >= 0.5 { "bad" } else { "good" })));
    // The model is more than 70% accurate.
    let truth = batch.column_by_name("label").unwrap().as_string::<i32>();
    let right = truth.iter().zip(classes.iter()).filter(|(a, b)| a == b).count();
    assert!(right * 10 > ROWS * 7, "{right}");
}

/// Runs `check` for every name, and reports all that fail.
fn check_each(names: impl Iterator<Item = &'static str>, check: impl Fn(&str)) {
    let failed: Vec<&str> = names.filter(|&name| catch_unwind(AssertUnwindSafe(|| check(name))).is_err()).collect();
    assert!(failed.is_empty(), "these cases failed (see the messages above, in order): {failed:?}");
}

/// Returns the offset and length of batches with 0, 1, 7 and 8,191 rows.
fn batches() -> impl Iterator<Item = (usize, usize)> {
    (0..20).flat_map(|i| [(i, 1), (7 * i, 7)]).chain([(0, 0), (3, 8191)])
}

fn scorer_of_kind(kind: &str, batch: &RecordBatch) -> ScorerSpec {
    let (binary, multiclass) = (json!({"target": "label", "positive": "bad"}), json!({"target": "label"}));
    let (columns, algorithm, params) = match kind {
        "Linear" => (binary, "logistic_regression", json!({"l2": 0.01})),
        "Softmax" => (multiclass, "logistic_regression", json!({"task": "multiclass", "l2": 0.01})),
        "Trees" => (binary, "gradient_boosting", json!({"task": "binary", "trees": 9})),
        "Isolation" => (json!({}), "isolation_forest", json!({"trees": 9, "contamination": 0.1})),
        "Clusters" => (json!({}), "kmeans", json!({"k": 5})),
        "Network" => (multiclass, "mlp", json!({"task": "multiclass", "hidden": [33, 5], "epochs": 2})),
        "Bayes" => (multiclass, "naive_bayes", json!({"task": "multiclass", "model_type": "gaussian"})),
        "OneVsRest" => (multiclass, "linear_svm", json!({"task": "multiclass", "loss": "squared_hinge"})),
        "Factorization" => (binary, "factorization_machine", json!({"task": "binary", "epochs": 5})),
        "Survival" => (json!({"target": "weight"}), "cox", json!({"l2": 0.1, "times": [1.5]})),
        "Mixture" => (json!({}), "gaussian_mixture", json!({"k": 3})),
        "Hierarchy" => (json!({}), "bisecting_kmeans", json!({"k": 5})),
        "Topics" => (json!({}), "lda", json!({"k": 3, "epochs": 2})),
        "Isotonic" => {
            let (features, learner) = (json!([{"keep": {"columns": ["age"]}}]), json!({"algorithm": "isotonic_regression"}));
            return train(&job(json!({"columns": {"target": "weight"}, "features": features, "train": learner})), batch);
        }
        "Patterns" => {
            let learner = json!({"algorithm": "prefix_span"});
            return train(&job(json!({"columns": {"items": "city"}, "train": learner})), batch);
        }
        "Vertices" => {
            let learner = json!({"algorithm": "power_iteration_clustering", "params": {"k": 2}});
            return train(&job(json!({"columns": {"source": "city", "destination": "age"}, "train": learner})), batch);
        }
        "Ensemble" => {
            let scorers = ["Linear", "Trees"].map(|kind| scorer_of_kind(kind, batch));
            let (pipeline, columns) = FeaturePipeline::concatenate(&scorers.each_ref().map(|scorer| scorer.pipeline.clone()));
            let members = scorers.iter().zip(columns).map(|(scorer, columns)| EnsembleMember {
                algorithm: String::new(),
                weight: 0.5,
                columns,
                model: scorer.model.clone(),
            });
            return ScorerSpec {
                pipeline,
                model: Model::Ensemble(EnsembleModel { members: members.collect() }),
                ..scorers[0].clone()
            };
        }
        "Conformal" => {
            let learner = json!({"algorithm": "gradient_boosting", "params": {"task": "regression", "trees": 9}});
            let features = json!([{"keep": {"columns": ["age"]}}]);
            let bare = train(&job(json!({"columns": {"target": "weight"}, "features": features, "train": learner})), batch);
            let Model::Trees(scale) = bare.model.clone() else { panic!("expected trees") };
            let intervals = ConformalIntervals {
                level: 0.9,
                scale: Some(scale),
                quantile: 0.2,
                is_non_negative: true,
                transform: None,
                floor_margin: None,
            };
            return ScorerSpec { model: bare.model.clone().with_intervals(intervals), ..bare };
        }
        "Decided" => {
            let bare = scorer_of_kind("Trees", batch);
            return ScorerSpec {
                model: with_calibration_and_threshold(
                    &bare.model,
                    Some(ProbabilityCalibration::Platt { slope: 0.8, intercept: 0.1 }),
                    0.3,
                ),
                ..bare
            };
        }
        "Forecast" => {
            // Three copies of a feature serve as the level, the scale and the floor.
            let mut bare = scorer_of_kind("Transformed", batch);
            let features = &mut bare.pipeline.schema.features;
            *features = vec![features[0].clone(); 4];
            let model = Box::new(bare.model.base_model().clone());
            return ScorerSpec {
                model: Model::Forecast(sheaf_learn::model::forecast::ForecastModel { model, shrinkage: Some(0.25) }),
                ..bare
            };
        }
        "Transformed" => {
            let learner = json!({"algorithm": "linear_regression"});
            let features = json!([{"keep": {"columns": ["age"]}}]);
            let bare = train(&job(json!({"columns": {"target": "weight"}, "features": features, "train": learner})), batch);
            return ScorerSpec { model: bare.model.clone().with_target_transform(Some(TargetTransform::Log1p)), ..bare };
        }
        other => panic!("add a test configuration for the model kind `{other}`"),
    };
    let features = json!([
        {"keep": {"columns": ["amount", "age", "city"]}},
        {"impute": {"columns": ["amount"], "strategy": "mean", "indicator": true}},
        {"one_hot": {"columns": ["city"], "unknown": "zero"}},
    ]);
    train(&job(json!({"columns": columns, "features": features, "train": {"algorithm": algorithm, "params": params}})), batch)
}

#[test]
fn no_kind_of_model_depends_on_the_batch() {
    let batch = batch();
    // Factor models need a store, so tests/python/test_recommender.py compares their batch and online predictions.
    // Modules also need PyTorch; see tests/python/test_torch_full.py.
    check_each(KINDS.iter().map(|(kind, _)| *kind).filter(|kind| !["Factors", "Module"].contains(kind)), |kind| {
        let scorer = scorer_of_kind(kind, &batch.slice(0, 1_000));
        assert_eq!(scorer.model.kind_name(), kind);
        let compiled = scorer.compile(batch.schema(), &session()).unwrap();
        let whole = compiled.score(&batch).unwrap();
        assert!(whole.columns().iter().all(|column| column.null_count() == 0), "{kind}");
        for (start, rows) in batches() {
            // Arrow compares floats by their bytes.
            let found = compiled.score(&batch.slice(start, rows)).unwrap();
            assert_eq!(found, whole.slice(start, rows), "{kind}: {rows} rows from {start}");
        }
    });
}

#[test]
fn training_and_scoring_encode_alike() {
    let batch = batch();
    let job = scoring_job("zero");
    let scorer = train(&job, &batch);
    let compiled = scorer.compile(batch.schema(), &session()).unwrap();
    let scored = probability_bits(&compiled.score(&batch).unwrap());
    let view = EncodingSpec::features(&job, &scorer.pipeline);
    let encoded = encode(&view, &shards(&batch, 1536)).unwrap();
    let segments = (0..ROWS).map(|i| if i % 5 == 0 { DataSplit::Test } else { DataSplit::Train });
    let mut next: Vec<[usize; 3]> = encoded.iter().map(|s| [s.bounds[0], s.bounds[1], s.bounds[2]]).collect();
    for (i, segment) in segments.enumerate() {
        let shard = i / 1536;
        let row = next[shard][segment as usize];
        next[shard][segment as usize] += 1;
        let p = scorer.model.predict(&view.schema(), &encoded[shard], row..row + 1);
        assert_eq!(p[0].to_bits(), scored[i], "row {i}");
    }
}

#[test]
fn compatible_input_types_give_the_same_predictions() {
    let batch = batch();
    let scorer = train(&scoring_job("zero"), &batch);
    let expected = probability_bits(&scorer.compile(batch.schema(), &session()).unwrap().score(&batch).unwrap());
    let replace = |name: &str, array: ArrayRef| {
        let schema = batch.schema();
        let columns = schema
            .fields()
            .iter()
            .zip(batch.columns())
            .map(|(f, c)| (f.name().clone(), if f.name() == name { Arc::clone(&array) } else { Arc::clone(c) }));
        RecordBatch::try_from_iter(columns.collect::<Vec<_>>()).unwrap()
    };
    let age = batch.column_by_name("age").unwrap();
    let narrow = replace("age", arrow::compute::cast(age, &DataType::Int32).unwrap());
    assert!(narrow.column_by_name("age").unwrap().as_any().is::<Int32Array>());
    assert_eq!(probability_bits(&scorer.compile(narrow.schema(), &session()).unwrap().score(&narrow).unwrap()), expected);
    let view = replace("city", arrow::compute::cast(batch.column_by_name("city").unwrap(), &DataType::Utf8View).unwrap());
    assert_eq!(probability_bits(&scorer.compile(view.schema(), &session()).unwrap().score(&view).unwrap()), expected);

    let text = replace("age", arrow::compute::cast(age, &DataType::Utf8).unwrap());
    let error = scorer.compile(text.schema(), &session()).err().unwrap().to_string();
    assert_eq!(error, "column `age` is utf8, but int64 is needed; cast it in `prepare`");
    let gone = without(&batch, &["age"]);
    let error = scorer.compile(gone.schema(), &session()).err().unwrap().to_string();
    assert!(error.starts_with("column `age` not found; available columns: `id`"), "{error}");
}

#[test]
fn unknown_categories_are_counted_or_rejected() {
    let batch = batch();
    let strange = {
        let mut columns = batch.columns().to_vec();
        columns[3] = Arc::new((0..ROWS).map(|i| Some(if i == 17 { "Atlantis" } else { "Oslo" })).collect::<StringArray>());
        RecordBatch::try_new(batch.schema(), columns).unwrap()
    };
    let lenient = train(&scoring_job("zero"), &batch).compile(batch.schema(), &session()).unwrap();
    lenient.score(&strange).unwrap();
    assert_eq!(lenient.unknown_categories(), [("city".to_string(), 1)].into());
    let strict = train(&scoring_job("error"), &batch).compile(batch.schema(), &session()).unwrap();
    let error = strict.score(&strange).unwrap_err().to_string();
    assert!(error.starts_with("column `city` contains the category `Atlantis`, which was not seen in training"), "{error}");
}

#[test]
fn regression_predicts_numbers_and_adds_the_offset() {
    let batch = batch();
    let parts: Value = json!({
        "columns": {"target": "amount", "offset": "weight", "key": ["id"]},
        "features": [{"keep": {"columns": ["age"]}}],
        "train": {"algorithm": "linear_regression"},
    });
    let full = arrow::compute::filter_record_batch(
        &batch,
        &arrow::compute::is_not_null(batch.column_by_name("amount").unwrap()).unwrap(),
    )
    .unwrap();
    let scorer = train(&job(parts), &full);
    assert_eq!(scorer.inputs(), ["age", "city", "id", "weight"]);
    let scored = scorer.compile(full.schema(), &session()).unwrap().score(&full).unwrap();
    assert_eq!(scored.num_columns(), 3);
    let mean = |b: &RecordBatch, name: &str| {
        let values = b.column_by_name(name).unwrap().as_primitive::<Float64Type>();
        values.iter().flatten().sum::<f64>() / values.len() as f64
    };
    // With an intercept the mean prediction is the mean target.
    assert!((mean(&scored, "prediction") - mean(&full, "amount")).abs() < 1e-9);
    let empty = scorer.compile(full.schema(), &session()).unwrap().score(&full.slice(0, 0)).unwrap();
    assert_eq!(empty.num_rows(), 0);
}

/// Data frames such as those of pandas store integers with missing values as floats, use dictionary-encoded strings,
/// and have extra columns.
#[test]
fn streaming_scoring_matches_batch_scoring() {
    let batch = batch();
    let scorer = train(&scoring_job("zero"), &batch);
    let expected = probability_bits(&scorer.compile(batch.schema(), &session()).unwrap().score(&batch).unwrap());
    let with = |columns: &[(&str, ArrayRef)]| {
        let column = |(at, name): (usize, &str)| {
            let other = columns.iter().find(|(other, _)| *other == name).map(|(_, column)| Arc::clone(column));
            (name.to_owned(), other.unwrap_or_else(|| Arc::clone(batch.column(at))))
        };
        let names = ["id", "amount", "age", "city"];
        let of = |name: &str| batch.schema().index_of(name).unwrap();
        let more = ("nested".to_owned(), Arc::new(arrow::array::NullArray::new(ROWS)) as ArrayRef);
        RecordBatch::try_from_iter(names.map(|name| column((of(name), name))).into_iter().chain([more])).unwrap()
    };
    let cast = |name: &str, to: &DataType| arrow::compute::cast(batch.column_by_name(name).unwrap(), to).unwrap();
    let dictionary = DataType::Dictionary(Box::new(DataType::Int32), Box::new(DataType::Utf8));
    let frame = with(&[("age", cast("age", &DataType::Float64)), ("city", cast("city", &dictionary))]);
    let streaming = StreamingScorer::for_prepared_rows(&scorer, &frame.schema(), &default_parse_options(), &session()).unwrap();
    assert_eq!(probability_bits(&streaming.score(&frame).unwrap()), expected);
    assert_eq!(probability_bits(&streaming.score(&frame.slice(100, 50)).unwrap()), expected[100..150]);
    // Score without the key column, and with an empty batch.
    let streaming =
        StreamingScorer::for_prepared_rows(&scorer, &without(&frame, &["id"]).schema(), &default_parse_options(), &session())
            .unwrap();
    let names: Vec<String> = streaming.schema().fields().iter().map(|f| f.name().clone()).collect();
    assert_eq!(names, ["city", "prediction", "probability"]);
    assert_eq!(streaming.score(&without(&frame.slice(0, 0), &["id"])).unwrap().num_rows(), 0);

    let halves = with(&[("age", Arc::new(Float64Array::from(vec![0.5; ROWS])))]);
    let streaming = StreamingScorer::for_prepared_rows(&scorer, &halves.schema(), &default_parse_options(), &session()).unwrap();
    let error = streaming.score(&halves).unwrap_err().to_string();
    assert_eq!(error, "column `age` contains 0.5; the model expects integers");
    let error =
        StreamingScorer::for_prepared_rows(&scorer, &without(&frame, &["age"]).schema(), &default_parse_options(), &session())
            .err()
            .unwrap()
            .to_string();
    assert!(error.starts_with("column `age` not found; available columns: `id`"), "{error}");
}

/// Raw table rows are prepared with the model's own query, as in training.
#[tokio::test]
async fn streaming_scoring_applies_the_prepare_query() {
    let batch = batch();
    let table = json!({"name": "people", "path": "people.parquet", "types": {"years": "int64", "label": "utf8"}});
    let text = "SELECT id, amount, years + 0 AS age, substr(town, 3) AS city, label FROM people WHERE years < 70";
    let mut job: Job = serde_json::from_value({
        let mut job = serde_json::to_value(scoring_job("zero")).unwrap();
        (job["tables"], job["prepare"]) = (json!([table]), json!(text));
        job
    })
    .unwrap();
    let scorer = train(&scoring_job("zero"), &batch);
    let kinds = [("id", "int64"), ("amount", "float64"), ("years", "int64"), ("town", "utf8"), ("label", "utf8")];
    let columns = kinds.map(|(name, kind)| json!({"name": name, "type": kind}));
    let read = serde_json::from_value(json!({"name": "people", "reading": 2, "format": "parquet", "columns": columns})).unwrap();
    set_scoring_input(&mut job, &[read], &pipeline_features(&scorer.pipeline), LabelUse::Optional);
    let column = |name: &str| Arc::clone(batch.column_by_name(name).unwrap());
    let years = arrow::compute::cast(&column("age"), &DataType::Float64).unwrap();
    let towns = column("city");
    let towns: StringArray = towns.as_string::<i32>().iter().map(|town| town.map(|town| format!("1 {town}"))).collect();
    let frame = [("id", column("id")), ("amount", column("amount")), ("years", years), ("town", Arc::new(towns) as ArrayRef)];
    let frame = RecordBatch::try_from_iter(frame).unwrap();
    let streaming = StreamingScorer::for_table(&scorer, &job, &frame.schema(), &session(), 0).await.unwrap();
    let scored = streaming.score(&frame).unwrap();
    assert_eq!(scored.num_rows(), ROWS);
    let found = scored.column_by_name("probability").unwrap().as_primitive::<Float64Type>();
    let expected = probability_bits(&scorer.compile(batch.schema(), &session()).unwrap().score(&batch).unwrap());
    let ages = batch.column_by_name("age").unwrap().as_primitive::<arrow::datatypes::Int64Type>();
    for (row, expected) in expected.into_iter().enumerate() {
        let wanted = (ages.value(row) < 70).then_some(expected);
        assert_eq!(found.is_valid(row).then(|| found.value(row).to_bits()), wanted, "row {row}");
    }

    let general = Job { prepare: Some("SELECT avg(amount) AS amount FROM people GROUP BY town".into()), ..job };
    let error = StreamingScorer::for_table(&scorer, &general, &frame.schema(), &session(), 0).await.err().unwrap().to_string();
    assert!(error.contains("cannot be evaluated row by row"), "{error}");
}
