//! Compatibility of scoring inputs: a model always reads new files with the types and options of its training.
//!
//! Models from earlier releases record less about their tables, and must still give the same predictions.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::{Value, json};
use sheaf_tests::SheafRunner;
use sheaf_tests::chaos::files::copy_directory;

fn sheaf() -> SheafRunner {
    SheafRunner::new(crate::program())
}

/// Returns the rows in a directory as CSV, ordered by ID.
fn rows(sheaf: &SheafRunner, folder: &str) -> String {
    // The first column identifies the row.
    let arguments = ["sql", "SELECT * FROM t ORDER BY 1", "--table", &format!("t={folder}"), "--workers", "1", "-o", "csv"];
    sheaf.run(&arguments).succeeded().stdout
}

/// Changes one digit of a stored model, checks that the corruption is detected, and restores the file.
fn assert_corruption_is_detected(sheaf: &SheafRunner, model: &str, table: &str) {
    let record = std::fs::read_to_string(sheaf.folder().join(format!("store/models/{model}/000001.json"))).unwrap();
    let record: Value = serde_json::from_str(&record).unwrap();
    let artifact = sheaf.folder().join(format!("store/objects/{}.json", record["artifact"].as_str().unwrap()));
    let text = std::fs::read_to_string(&artifact).unwrap();
    // The first decimal number in a model is its intercept or the base score of its trees.
    let (features, weights) = text.split_once("\"model\":").unwrap();
    std::fs::write(&artifact, format!("{features}\"model\":{}", weights.replacen('.', ".1", 1))).unwrap();
    let rejected = sheaf.run(&["predict", model, "--store", "store", "--table", table, "--to", "damaged"]);
    assert!(rejected.code != 0 && rejected.stderr.contains("is corrupt"), "{model}: {rejected:?}");
    std::fs::write(&artifact, text).unwrap();
}

#[test]
fn released_models_give_unchanged_predictions() {
    let sheaf = sheaf();
    copy_directory(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/data/released")), &sheaf.folder().join("store"));
    let transaction_models = ["linear", "logistic", "boosting", "dart", "classes", "forest", "extra", "tree", "anomalies"];
    let csv_models = ["codes", "text"].map(|model| (model, "rows=store/rows.csv", &["--workers", "2"][..]));
    let models = transaction_models.map(|model| (model, "transactions=store/transactions.parquet", &[][..]));
    for (model, table, workers) in
        models.into_iter().chain([("ranking", "results=store/results.parquet", &[][..])]).chain(csv_models)
    {
        let expected = std::fs::read_to_string(sheaf.folder().join(format!("store/answers/{model}.csv"))).unwrap();
        for workers in BTreeSet::from([&[][..], workers]) {
            let to = format!("{model}-{}", workers.len());
            let arguments = ["predict", model, "--store", "store", "--table", table, "--to", &to, "--quiet"];
            sheaf.run(&[&arguments[..], workers].concat()).succeeded();
            assert_eq!(rows(&sheaf, &to), expected, "{to}");
        }
        assert_corruption_is_detected(&sheaf, model, table);
    }
    // These records list no table types, so the feature types apply: postal codes are read as strings even without a
    // leading zero.
    sheaf.write("numbers.csv", "id,zip,city\n1,10115,Bonn\n");
    sheaf.write("mixed.csv", "id,zip,city\n1,10115,Bonn\n2,01067,Bonn\n");
    for file in ["numbers", "mixed"] {
        sheaf.run(&["predict", "codes", "--store", "store", "--table", &format!("rows={file}.csv"), "--to", file]).succeeded();
    }
    assert!(rows(&sheaf, "mixed").starts_with(&rows(&sheaf, "numbers")));
    let shown = sheaf.run(&["models", "show", "codes", "--store", "store", "-o", "json"]).succeeded().json();
    assert!(shown.get("tables").is_none() && shown.get("profile").is_none());
}

/// The data follows `pay = 10 * years + 5`, plus 100 for the postal code 10115.
const JOB: &str = "version: 1
name: pay
tables: {t: train.csv, more: more.csv}
prepare: PREPARE
columns: {target: pay, key: id}
features:
  - impute: {columns: years, strategy: constant, fill_value: 0}
  - one_hot: {columns: [zip], drop: first}
train: {algorithm: linear_regression}
publish: {}
";

const NEW_FILES: [(&str, &str); 4] = [
    ("only a missing value", "1,,01067\n"),
    ("a code that looks like a number", "1,2,10115\n"),
    ("an integer written as a decimal", "1,2.0,01067\n2,,10115\n"),
    ("both together", "1,2.00,10115\n2,3,01067\n"),
];
const EXPECTED_PAY: [&[f64]; 4] = [&[5.0], &[125.0], &[25.0, 105.0], &[125.0, 35.0]];

fn trained(prepare: &str, more: &str) -> SheafRunner {
    let sheaf = sheaf();
    let row = |n: usize| format!("{n},{},{},{}\n", n % 7, ["01067", "10115"][n % 2], n % 7 * 10 + 5 + n % 2 * 100);
    sheaf.write("train.csv", &format!("id,years,zip,pay\n{}", (0..60).map(row).collect::<String>()));
    sheaf.write("more.csv", "zip,region\n01067,east\n10115,north\n");
    for (i, (_, new)) in NEW_FILES.iter().enumerate() {
        sheaf.write(&format!("new{i}.csv"), &format!("id,years,zip\n{new}"));
    }
    sheaf.write("job.yaml", &(JOB.replace("PREPARE", prepare) + more));
    sheaf.run(&["run", "job.yaml", "--store", "store", "--quiet"]).succeeded();
    sheaf
}

fn assert_predictions(sheaf: &SheafRunner, folder: &str, expected: &[f64], what: &str) {
    let found = rows(sheaf, folder);
    let paid: Vec<f64> = found.lines().skip(1).map(|line| line.rsplit(',').next().unwrap().parse().unwrap()).collect();
    let same = paid.len() == expected.len() && paid.iter().zip(expected).all(|(a, b)| (a - b).abs() < 1e-6);
    assert!(same, "{what}: {paid:?} instead of {expected:?}");
}

/// Checks that new files get the same predictions from a job and from `sheaf predict`, with and without workers.
fn assert_types_hold(prepare: &str) {
    let sheaf = trained(prepare, "predict: {tables: {t: new3.csv}, to: section}\n");
    assert_predictions(&sheaf, "section", EXPECTED_PAY[3], "the job's own predictions");
    for (i, (what, _)) in NEW_FILES.iter().enumerate() {
        let table = format!("t=new{i}.csv");
        for workers in [&[][..], &["--workers", "2"]] {
            let to = format!("out{i}-{}", workers.len());
            let arguments = ["predict", "pay", "--store", "store", "--table", &table, "--to", &to, "--quiet"];
            sheaf.run(&[&arguments[..], workers].concat()).succeeded();
            assert_predictions(&sheaf, &to, EXPECTED_PAY[i], what);
        }
        let job = format!("version: 1\nname: again\nmodel: pay@1\ntables: {{t: new{i}.csv}}\npredict: {{to: job{i}}}\n");
        sheaf.write("again.yaml", &job);
        sheaf.run(&["run", "again.yaml", "--store", "store", "--quiet"]).succeeded();
        assert_predictions(&sheaf, &format!("job{i}"), EXPECTED_PAY[i], what);
    }
}

#[test]
fn inferred_training_types_apply_to_new_files() {
    assert_types_hold("SELECT * FROM t");
}

#[test]
fn inferred_training_types_apply_in_distributed_queries() {
    assert_types_hold("SELECT t.* FROM t JOIN more ON t.zip = more.zip");
}

#[test]
fn model_records_its_read_options_and_training_profile() {
    let sheaf = trained("SELECT t.* FROM t JOIN more ON t.zip = more.zip", "");
    let shown = sheaf.run(&["models", "show", "pay", "--store", "store", "-o", "json"]).succeeded().json();
    let csv =
        json!({"delimiter": ",", "quote": "\"", "escape": null, "header": true, "null": [""], "trim": true, "encoding": "utf-8"});
    let table = |name: &str, columns: &[(&str, &str)]| {
        let columns: Vec<Value> = columns.iter().map(|(name, kind)| json!({"name": name, "type": kind})).collect();
        json!({"name": name, "reading": 3, "format": "csv", "csv": csv, "columns": columns})
    };
    let t = table("t", &[("id", "int64"), ("years", "int64"), ("zip", "utf8"), ("pay", "int64")]);
    assert_eq!(shown["tables"], json!([t, table("more", &[("zip", "utf8"), ("region", "utf8")])]));
    let profile = &shown["profile"];
    let column = |list: &str, name: &str| -> Value {
        profile[list].as_array().unwrap().iter().find(|column| column["name"] == name).unwrap().clone()
    };
    let zip = column("columns", "zip");
    assert_eq!(
        (&zip["type"], &zip["rows"], &zip["missing"], &zip["distinct"]),
        (&json!("utf8"), &json!(60), &json!(0), &json!(2))
    );
    assert_eq!(zip["top"], json!([{"value": "01067", "rows": 30}, {"value": "10115", "rows": 30}]));
    let (years, predicted) = (column("columns", "years"), column("predictions", "prediction"));
    let mean = (0..60).map(|n| f64::from(n % 7)).sum::<f64>() / 60.0;
    assert!((years["numbers"]["mean"].as_f64().unwrap() - mean).abs() < 1e-12);
    assert!((predicted["numbers"]["mean"].as_f64().unwrap() - (10.0 * mean + 55.0)).abs() < 1e-6);
    let card = sheaf.run(&["models", "show", "pay", "--store", "store"]).succeeded().stdout;
    assert!(card.contains("training data") && card.contains("01067 50 %, 10115 50 %"), "{card}");
}
