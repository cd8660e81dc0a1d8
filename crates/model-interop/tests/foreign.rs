//! Checks that imported models predict the same values as their original libraries on every row.
//!
//! `foreign/make.py` trained the models and recorded the expected predictions.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use arrow::array::{AsArray, RecordBatch};
use arrow::compute::{cast, concat_batches};
use arrow::datatypes::{DataType, Float64Type};
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use serde_json::Value;
use sheaf_data_features::score::ScorerSpec;
use sheaf_data_storage::stores::{StoreOptions, StoreRegistry};
use sheaf_model_interop::import::{ImportOptions, ImportedModel, import};
use sheaf_sql_planner::session::create_session;

fn fixture_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/foreign")
}

fn table(name: &str) -> RecordBatch {
    let reader =
        ParquetRecordBatchReaderBuilder::try_new(File::open(fixture_dir().join(name)).unwrap()).unwrap().build().unwrap();
    let batches: Vec<RecordBatch> = reader.map(Result::unwrap).collect();
    concat_batches(&batches[0].schema(), &batches).unwrap()
}

fn numbers(batch: &RecordBatch, column: usize) -> Vec<f64> {
    let array = cast(batch.column(column), &DataType::Float64).unwrap();
    let array = array.as_primitive::<Float64Type>();
    array.iter().map(|value| value.unwrap_or(f64::NAN)).collect()
}

fn score_rows(imported: &ImportedModel, rows: &RecordBatch) -> RecordBatch {
    let scorer = ScorerSpec::new(imported.artifact.pipeline.clone(), imported.artifact.model.clone());
    let stores = StoreRegistry::new(StoreOptions::default()).unwrap();
    scorer.compile(rows.schema(), &create_session(&stores, 0)).unwrap().score(rows).unwrap()
}

/// Parses the import options that were recorded for a model file.
fn import_options(options: &Value) -> ImportOptions {
    let list = |items: &Value| {
        let items = items.as_array().into_iter().flatten();
        items.map(|item| item.as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    let categories = options["categories"].as_object().into_iter().flatten();
    ImportOptions {
        columns: list(&options["columns"]),
        classes: list(&options["classes"]),
        categories: categories.map(|(column, names)| (column.clone(), list(names))).collect(),
        ..ImportOptions::default()
    }
}

/// Returns the distance between two f32 values in units in the last place (ULPs).
fn ulp_distance(a: f32, b: f32) -> u32 {
    let ordinal = |x: f32| if x.is_sign_negative() { -((x.to_bits() & 0x7fff_ffff) as i64) } else { i64::from(x.to_bits()) };
    ordinal(a).abs_diff(ordinal(b)) as u32
}

#[test]
fn imported_models_match_their_original_libraries() {
    let (rows, expected) = (table("rows.parquet"), table("expected.parquet"));
    let notes: Value = serde_json::from_slice(&fs::read(fixture_dir().join("said.json")).unwrap()).unwrap();
    let mut columns: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    let schema = expected.schema();
    for (i, field) in schema.fields().iter().enumerate() {
        columns.entry(field.name().split_once(':').unwrap().0).or_default().push(i);
    }
    assert!(columns.len() >= 40, "the fixture models are missing");
    let mut mismatches = Vec::new();
    for (file, columns) in columns {
        let bytes = fs::read(fixture_dir().join(file)).unwrap();
        let imported = match import(&bytes, "m", &import_options(&notes["files"][file])) {
            Ok(imported) => imported,
            Err(error) => {
                mismatches.push(format!("{file}: {error} ({})", error.hint));
                continue;
            }
        };
        let found = score_rows(&imported, &rows);
        let schema = found.schema();
        let probabilities: Vec<usize> =
            (0..found.num_columns()).filter(|i| schema.field(*i).name().starts_with("probability")).collect();
        let places = if probabilities.is_empty() { vec![0] } else { probabilities };
        assert_eq!(places.len(), columns.len(), "{file}");
        for (ours, theirs) in places.into_iter().zip(columns) {
            let (ours, theirs) = (numbers(&found, ours), numbers(&expected, theirs));
            let mut worst = (0.0_f64, 0);
            for (row, (a, b)) in ours.iter().zip(&theirs).enumerate() {
                let scaled_error = match file {
                    // XGBoost does not specify the order of this sum.
                    "xgb-linear.json" => (a - b).abs() / 1e-6,
                    // The f32 sums have the same order, but the libraries' `ln` and `exp` may differ in the last digit.
                    file if file.starts_with("xgb") && !file.ends_with(".onnx") => {
                        f64::from(ulp_distance(*a as f32, *b as f32)) / 2.0
                    }
                    file if file.starts_with("lgb") => (a - b).abs() / (1e-13 * b.abs().max(1.0)),
                    // ONNX export rounds everything to f32, including the parameters.
                    _ => (a - b).abs() / (4e-6 * b.abs().max(1.0)),
                };
                let scaled_error = if scaled_error.is_nan() { f64::INFINITY } else { scaled_error };
                if scaled_error > worst.0 {
                    worst = (scaled_error, row);
                }
            }
            if worst.0 > 1.0 {
                let many = ours.iter().zip(&theirs).filter(|(a, b)| (*a - *b).abs() > 1e-5).count();
                mismatches.push(format!(
                    "{file}: row {}: got {}, expected {}; {many} rows differ by more than 1e-5",
                    worst.1, ours[worst.1], theirs[worst.1]
                ));
            }
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

#[test]
fn unsupported_or_corrupt_files_are_rejected_with_a_reason() {
    let import_error = |bytes: &[u8], options: &ImportOptions| import(bytes, "m", options).unwrap_err();
    let file = |name: &str| fs::read(fixture_dir().join(name)).unwrap();
    let none = ImportOptions::default();
    assert!(import_error(b"\x80\x04\x95", &none).hint.contains("save_model"));
    assert!(import_error(b"hello", &none).hint.contains("`.onnx`"));
    let json = String::from_utf8(file("xgb-squares.json")).unwrap();
    assert!(import_error(&json.as_bytes()[..json.len() / 2], &none).message.contains("truncated"));
    assert!(import_error(json.replace("reg:squarederror", "my:own").as_bytes(), &none).message.contains("`my:own`"));
    assert!(import_error(&file("xgb-town.json"), &none).hint.contains("--categories town="));
    let text = String::from_utf8(file("lgb-squares.txt")).unwrap();
    assert!(import_error(&text.as_bytes()[..text.len() / 3], &none).message.contains("truncated"));
    assert!(import_error(text.replace("is_linear=0", "is_linear=1").as_bytes(), &none).message.contains("linear models"));
    assert!(import_error(&file("skl-forest.onnx"), &none).hint.contains("--columns"));
    let two = ImportOptions { columns: vec!["a".into(), "b".into()], ..ImportOptions::default() };
    assert!(import_error(&file("skl-forest.onnx"), &two).message.contains("3 features"));
    let classes = ImportOptions { classes: vec!["a".into(), "b".into(), "c".into()], ..ImportOptions::default() };
    assert!(import_error(&file("xgb-binary.ubj"), &classes).message.contains("2 classes"));
    assert!(import_error(&file("lgb-squares.txt"), &classes).message.contains("no classes"));
    // Truncating or corrupting a file at any position must not cause a panic.
    for name in ["xgb-binary.ubj", "lgb-place.txt", "skl-columns.onnx"] {
        let original = file(name);
        for at in (0..original.len()).step_by(97) {
            let mut changed = original.clone();
            changed[at] = changed[at].wrapping_add(1);
            let _ = import(&changed, "m", &none);
            let _ = import(&original[..at], "m", &none);
        }
    }
}
