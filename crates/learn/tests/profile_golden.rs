//! Golden tests of data profiles against pandas, NumPy and SciPy (see `tests/reference/make_profile_reference.py`).
//!
//! They also cover any number of workers, the accuracy of sampling, and prediction profiles with and without metrics.

#![expect(clippy::unwrap_used, clippy::disallowed_methods, reason = "tests read reference files")]

use serde_json::{Value, json};
use sheaf_learn::metrics::MetricsOutput;
use sheaf_learn::registry;
use sheaf_learn_core::program::ProgramSpec;
use sheaf_learn_core::shard::{DataSplit, EncodedColumn, EncodedShard};
use sheaf_learn_statistics::moments::MomentsOutput;
use sheaf_learn_statistics::profile::{ColumnProfile, PROBABILITIES, PROFILE_SAMPLE_ROWS, ProfileOutput};

use crate::common::{self, MmixRng, TestDataset, assert_independent_of_workers, program, run};

const ROWS: usize = 3_000;
const NAMES: [&str; 3] = ["amount", "small", "category"];

/// Generates exactly the columns of the reference script as training rows, each followed by a test row.
fn dataset() -> TestDataset {
    let mut random = MmixRng(23);
    let (mut amount, mut small, mut category) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..ROWS {
        let (kind, size) = (random.below(20), f64::from(random.below(2_000_001)) / 7.0 - 1e5);
        let value = match kind {
            0 => f64::NAN,
            1 => f64::INFINITY,
            2 => 0.0,
            3 => size * 1e3,
            _ => size,
        };
        amount.extend([value, 1e12]);
        small.extend([random.below(9) as f32 - 4.0, 77.0]);
        let which = random.below(30) as usize;
        let text = ["grocery", "travel", "fuel", "Zürich", ""][which % 5];
        category.extend([(which < 28).then(|| text.as_bytes().into()), Some(b"test".as_slice().into())]);
    }
    let segments = [DataSplit::Train, DataSplit::Test].repeat(ROWS);
    TestDataset {
        segments,
        columns: vec![
            EncodedColumn::F64(amount.into()),
            EncodedColumn::F32(small.into()),
            EncodedColumn::from_byte_values(category),
        ],
        ..TestDataset::default()
    }
}

fn is_close(found: &Value, expected: &Value) -> bool {
    match (found.as_f64(), expected.as_f64()) {
        (Some(found), Some(expected)) => (found - expected).abs() <= 1e-11 * expected.abs().max(1.0),
        _ => found == expected,
    }
}

#[test]
fn column_profiles_match_pandas() {
    let rows = dataset();
    let program = program("profile", json!({"draw": {"seed": 1, "rows": 2 * ROWS}}), &NAMES);
    let found = assert_independent_of_workers(program.as_ref(), &rows.shards(64));
    let output: ProfileOutput = serde_json::from_value(found).unwrap();
    let reference =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/reference/profile.json")).unwrap();
    let reference: Value = serde_json::from_str(&reference).unwrap();
    assert_eq!(output.columns.iter().map(|column| column.name.as_str()).collect::<Vec<_>>(), NAMES);
    for column in &output.columns {
        let (found, expected) = (json!(column), &reference[&column.name]);
        assert_eq!((column.rows, column.exact), (ROWS as u64, true));
        for (key, expected) in expected.as_object().unwrap() {
            let name = &column.name;
            let found = found.get(key).unwrap_or(&found["numbers"][key]);
            match (key.as_str(), expected) {
                ("top", Value::Array(top)) => {
                    let found = found.as_array().unwrap().iter().map(|top| json!([top["value"], top["rows"]])).take(top.len());
                    assert!(
                        found.zip(top).all(|(found, expected)| is_close(&found[0], &expected[0]) && found[1] == expected[1]),
                        "{name}"
                    );
                }
                (_, Value::Array(all)) => {
                    let pairs = found.as_array().unwrap().iter().zip(all);
                    assert!(
                        found.as_array().unwrap().len() == all.len() && pairs.clone().all(|(f, e)| is_close(f, e)),
                        "{name} {key}"
                    );
                }
                _ => assert!(is_close(found, expected), "{name} {key}: {found} is not {expected}"),
            }
        }
    }
}

/// Generates training rows with a heavy-tailed column `x` and a high-cardinality column `k`, in which code 0 covers a
/// fifth of the rows.
fn high_cardinality_dataset(rows: usize) -> TestDataset {
    let mut random = MmixRng(5);
    let mut uniform = || f64::from(random.next()) / 4_294_967_296.0;
    let (mut x, mut k) = (Vec::new(), Vec::new());
    for _ in 0..rows {
        x.push((uniform() + uniform() + uniform() - 1.5) / (uniform() + 0.01));
        k.push(if uniform() < 0.2 { 0.0 } else { (uniform() * 5_000.0).floor() as f32 });
    }
    let columns = vec![EncodedColumn::F64(x.into()), EncodedColumn::F32(k.into())];
    TestDataset { segments: vec![DataSplit::Train; rows], columns, ..TestDataset::default() }
}

#[test]
fn sampled_profile_approximates_all_rows() {
    const ROWS: usize = 200_000;
    let rows = high_cardinality_dataset(ROWS);
    let program = program("profile", json!({"draw": {"seed": 3, "rows": ROWS}}), &["x", "k"]);
    let output: ProfileOutput = serde_json::from_value(run(program.as_ref(), &rows.shards(10_000))).unwrap();
    let mut all: Vec<f64> = (0..ROWS).map(|row| rows.columns[0].number(row).unwrap()).collect();
    all.sort_by(f64::total_cmp);
    let (x, k) = (&output.columns[0], &output.columns[1]);
    assert!(!x.exact && x.sampled.abs_diff(PROFILE_SAMPLE_ROWS) < PROFILE_SAMPLE_ROWS / 20, "{} rows were sampled", x.sampled);
    let numbers = x.numbers.as_ref().unwrap();
    assert_eq!((numbers.min, numbers.max), (all.first().copied(), all.last().copied()), "the minimum and maximum cover all rows");
    for (probability, quantile) in PROBABILITIES.iter().zip(&numbers.quantiles) {
        let share = all.partition_point(|value| value < quantile) as f64 / ROWS as f64;
        assert!((share - probability).abs() < 0.012, "{share} instead of {probability}");
    }
    assert!((x.distinct as f64 / ROWS as f64 - 1.0).abs() < 0.1 && (k.distinct as f64 / 5_000.0 - 1.0).abs() < 0.1);
    assert_eq!(json!(k.top[0].value), json!(0.0));
    assert!((k.top[0].rows as f64 / k.sampled as f64 - 0.2).abs() < 0.015);
}

#[test]
fn wide_tables_take_several_steps_and_give_the_same_profiles() {
    let names: Vec<String> = (0..150).map(|i| format!("c{i}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let narrow = dataset();
    let columns = (0..150).map(|i| narrow.columns[i % 2].clone()).collect();
    let wide = TestDataset { columns, ..narrow.clone() };
    let draw = json!({"draw": {"seed": 1, "rows": 2 * ROWS}});
    let profile_of = |rows: &TestDataset, names: &[&str]| -> ProfileOutput {
        let found = assert_independent_of_workers(program("profile", draw.clone(), names).as_ref(), &rows.shards(500));
        serde_json::from_value(found).unwrap()
    };
    let (few, many) = (profile_of(&narrow, &NAMES), profile_of(&wide, &names));
    assert_eq!(many.columns.len(), 150);
    for (i, column) in many.columns.iter().enumerate() {
        assert_eq!(*column, ColumnProfile { name: names[i].to_owned(), ..few.columns[i % 2].clone() });
    }
    let moments: MomentsOutput =
        serde_json::from_value(run(program("moments", json!({}), &names).as_ref(), &wide.shards(500))).unwrap();
    assert_eq!(many.moments, moments);
}

/// Returns a `predictions` spec with a binary model over `x` and `k`, and shards with a target.
fn predictions_fixture(rows: usize) -> (ProgramSpec, Vec<EncodedShard>) {
    let mut rows = high_cardinality_dataset(rows);
    rows.target = Some((0..rows.segments.len()).map(|i| f64::from(u8::from(i % 3 == 0))).collect());
    let schema =
        sheaf_learn_core::shard::EncodedSchema { classes: vec!["no".into(), "yes".into()], ..common::schema(&["x", "k"]) };
    let model = json!({"linear": {"task": "binary", "intercept": -0.5, "coefficients": [0.25, 0.0001]}});
    let params = json!({"model": model, "draw": {"seed": 3, "rows": rows.segments.len()}});
    (ProgramSpec { name: "predictions".into(), params, schema }, rows.shards(1_000))
}

#[test]
fn prediction_profiles_match_with_and_without_metrics() {
    let (spec, shards) = predictions_fixture(9_000);
    let alone = assert_independent_of_workers(registry::build(&spec).unwrap().as_ref(), &shards);
    let predictions: Vec<ColumnProfile> = serde_json::from_value(alone).unwrap();
    assert_eq!(predictions.iter().map(|column| column.name.as_str()).collect::<Vec<_>>(), ["prediction", "probability"]);
    let model: sheaf_learn::model::Model = serde_json::from_value(spec.params["model"].clone()).unwrap();
    let all: Vec<f64> = shards.iter().flat_map(|shard| model.predict(&spec.schema, shard, 0..shard.rows)).collect();
    let positive = all.iter().filter(|score| **score >= 0.5).count();
    let counts: Value = predictions[0].top.iter().map(|top| json!([top.value, top.rows])).collect();
    assert_eq!(counts, json!([["no", all.len() - positive], ["yes", positive]]));
    let mean = predictions[1].numbers.as_ref().unwrap().mean.unwrap();
    assert!((mean - all.iter().sum::<f64>() / all.len() as f64).abs() < 1e-12 && predictions[1].exact);
    let metrics = |draw: bool| -> MetricsOutput {
        let mut params = spec.params.clone();
        params["task"] = json!("binary");
        if !draw {
            params.as_object_mut().unwrap().remove("draw");
        }
        let spec = ProgramSpec { name: "metrics".into(), params, schema: spec.schema.clone() };
        serde_json::from_value(assert_independent_of_workers(registry::build(&spec).unwrap().as_ref(), &shards)).unwrap()
    };
    assert_eq!(metrics(true), MetricsOutput { predictions: Some(predictions), ..metrics(false) });
}
