//! The `predict`, `write` and `model` sections of a job: scoring rows, evaluating an existing model, and writing
//! intermediate data.
//!
//! Output directories are byte-identical for any number of workers, and are committed atomically.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::{Float64Type, Int64Type};
use sheaf_tests::results::{column_names, read_file_bytes, read_rows};
use sheaf_tests::{ProcessOutput, SheafRunner, write_parts};

/// Returns a job that reads seven files through a SQL view, with the section `more` appended.
fn job(name: &str, more: &str) -> String {
    format!(
        "version: 1
name: {name}
shard_rows: 64
params: {{most: 300, skipped: lima}}
tables:
  rows: data/
  cheap: {{sql: \"SELECT id, amount, age, city, flag, label FROM rows WHERE amount < $most\"}}
prepare: SELECT *, amount * 2 AS double FROM cheap
columns: {{target: label, key: id, ignore: flag}}
split: {{by: random, test: 0.2}}
features:
  - impute: {{columns: age, strategy: median}}
  - standardize: [amount, age]
  - one_hot: city
train: {{algorithm: logistic_regression, l2: 0.001}}
publish: {{model: {name}}}
{more}"
    )
}

fn sheaf() -> SheafRunner {
    let sheaf = SheafRunner::new(crate::program());
    write_parts(&sheaf.folder().join("data"), 7, 2000);
    write_parts(&sheaf.folder().join("new"), 8, 1500);
    sheaf
}

fn run(sheaf: &SheafRunner, text: &str, more: &[&str]) -> ProcessOutput {
    sheaf.write("job.yaml", text);
    sheaf.run(&[&["run", "job.yaml", "--quiet", "-o", "json", "--threads", "1"][..], more].concat())
}

fn ids(batch: &RecordBatch) -> Vec<i64> {
    batch.column_by_name("id").unwrap().as_primitive::<Int64Type>().values().to_vec()
}

#[test]
fn a_job_scores_rows_with_its_model() {
    let sheaf = sheaf();
    let section = "predict: {tables: {rows: new/}, where: amount < 100 AND city <> $skipped, keep: [city], to: scored/}\n";
    let mut all = Vec::new();
    for workers in ["1", "3"] {
        let outcome = run(&sheaf, &job("scored", section), &["--workers", workers]).succeeded().json();
        let predictions = read_rows(&sheaf.folder().join("scored"));
        assert_eq!(column_names(&predictions), ["id", "city", "prediction", "probability"]);
        assert_eq!(outcome["rows"]["scored"], predictions.num_rows() as u64);
        assert!(outcome["outputs"][0].as_str().unwrap().ends_with("/scored"), "{outcome:#}");
        let phases: Vec<_> = outcome["phases"].as_array().unwrap().iter().map(|p| p["name"].as_str().unwrap()).collect();
        assert_eq!(phases[phases.len() - 4..], ["publish", "plan predictions", "prepare predictions", "score"]);
        all.push(read_file_bytes(&sheaf.folder().join("scored")));
    }
    assert!(all[0] == all[1], "one and three workers write different bytes");

    // The predictions are a subset of those from `sheaf predict`.
    sheaf.run(&["predict", "scored@latest", "--table", "rows=new/", "--to", "every", "--quiet"]).succeeded();
    let (some, every) = (read_rows(&sheaf.folder().join("scored")), read_rows(&sheaf.folder().join("every")));
    let probability = |batch: &RecordBatch| -> BTreeMap<i64, u64> {
        let values = batch.column_by_name("probability").unwrap().as_primitive::<Float64Type>().clone();
        ids(batch).into_iter().zip(values.values().iter().map(|v| v.to_bits())).collect()
    };
    let (some, every) = (probability(&some), probability(&every));
    assert!(some.len() > 500 && some.len() < every.len(), "{} of {}", some.len(), every.len());
    assert!(some.iter().all(|(id, bits)| every.get(id) == Some(bits)));

    // Another job may not replace the output, and fails before it trains.
    let other = run(&sheaf, &job("other", section), &[]);
    assert_eq!(other.code, 2, "{other:?}");
    assert!(other.stderr.contains("written by `predict of job scored`") && other.stderr.contains("job.yaml:"), "{other:?}");
}

#[test]
fn predict_section_is_validated_against_the_model_inputs() {
    let sheaf = sheaf();
    // The view lacks the column `double`, which `prepare` computes.
    let lacking = run(&sheaf, &job("a", "predict: {from: cheap, to: out/}\n"), &[]);
    assert_eq!(lacking.code, 2, "{lacking:?}");
    assert!(lacking.stderr.contains("the model reads column `double`"), "{lacking:?}");
    for (section, message) in [
        ("predict: {where: \"amount < 5) OR (1 = 1\", to: out/}\n", "job.yaml:"),
        ("predict: {where: amuont < 5, to: out/}\n", "`amuont` not found"),
        ("predict: {keep: duoble, to: out/}\n", "did you mean `double`?"),
        ("predict: {keep: town, to: out/}\n", "`town`"),
        ("predict: {tables: {rows: nothing/}, to: out/}\n", "no data files found"),
        (
            "predict: {tables: {rows: {sql: SELECT 1 AS one}}, to: out/}\n",
            "with the tables of `predict`: column `amount` not found",
        ),
    ] {
        let rejected = run(&sheaf, &job("a", section), &[]);
        assert_eq!(rejected.code, 2, "{section} {rejected:?}");
        assert!(rejected.stderr.contains(message), "`{message}` is missing from: {rejected:?}");
    }
    assert!(!sheaf.folder().join("out").exists() && !sheaf.folder().join(".sheaf/models").exists());

    // A view with every column except the label is sufficient.
    let unlabelled = "predict: {from: features_of, tables: {rows: new/}, to: out/}\n";
    let view = "  features_of: {sql: \"SELECT id, amount, age, city, amount * 2 AS double FROM rows\"}\nprepare:";
    let text = job("a", unlabelled).replace("prepare:", view);
    let outcome = run(&sheaf, &text, &["--workers", "2"]).succeeded().json();
    assert_eq!(outcome["rows"]["scored"], 1500);
    // A violated threshold leaves the earlier predictions unchanged.
    let before = read_file_bytes(&sheaf.folder().join("out"));
    let limited = text.replace("publish:", "evaluate: {limits: {test.auc: {min: 0.999}}}\npublish:");
    let violated = run(&sheaf, &limited.replace("from: features_of", "from: features_of, where: id < 10"), &[]);
    assert_eq!(violated.code, 8, "{violated:?}");
    assert_eq!(violated.json()["outputs"].as_array().unwrap().len(), 0);
    assert!(read_file_bytes(&sheaf.folder().join("out")) == before);
}

#[test]
fn an_existing_model_is_evaluated_and_scores_rows() {
    let sheaf = sheaf();
    let trained = run(&sheaf, &job("m", ""), &[]).succeeded();
    let sha256 = trained.sha256();
    let model = |limit: &str| {
        format!(
            "version: 1
name: watch
model: m@latest
params: {{most: 200}}
tables: {{rows: new/}}
evaluate: {{metrics: [auc, log_loss], limits: {{test.auc: {limit}}}}}
predict: {{where: flag, keep: label, to: watched/}}
write: {{prepared: stages/prepared/, features: stages/features/}}
"
        )
    };
    let met = run(&sheaf, &model("{min: 0.5}"), &["--workers", "2"]).succeeded().json();
    assert_eq!(met["model"]["sha256"], sha256.as_str());
    assert_eq!((met["model"]["name"].as_str(), met["model"]["version"].as_u64()), (Some("m"), Some(1)));
    let splits: Vec<_> = met["metrics"].as_object().unwrap().keys().collect();
    assert_eq!(splits, ["test"]);
    let prepared = read_rows(&sheaf.folder().join("stages/prepared"));
    assert_eq!(met["rows"]["test"], prepared.num_rows() as u64);
    assert!(ids(&prepared).len() < 1500, "the model's view must use this job's parameter");
    assert_eq!(column_names(&read_rows(&sheaf.folder().join("stages/features")))[..3], ["id", "label", "amount"]);
    assert!(read_rows(&sheaf.folder().join("watched")).num_rows() < prepared.num_rows());
    let listed = sheaf.run(&["models", "list", "-o", "json"]).succeeded().json();
    assert_eq!(listed.as_array().unwrap().len(), 1, "nothing is published");

    let before = read_file_bytes(&sheaf.folder().join("watched"));
    let violated = run(&sheaf, &model("{min: 0.9999}").replace("where: flag, ", ""), &[]);
    assert_eq!(violated.code, 8, "{violated:?}");
    assert_eq!(violated.json()["limits"][0]["passed"], false);
    assert!(read_file_bytes(&sheaf.folder().join("watched")) == before, "a violated threshold must prevent predictions");

    // Scoring alone needs no labels, and a missing model is reported.
    let bare = "version: 1\nname: bare\nmodel: m@1\nprepare: SELECT id, amount, age, city, amount * 2 AS double FROM cheap\n\
                tables: {rows: new/}\npredict: {to: bare/}\n";
    let outcome = run(&sheaf, bare, &[]).succeeded().json();
    assert_eq!(outcome["rows"]["scored"], read_rows(&sheaf.folder().join("bare")).num_rows() as u64);
    assert_eq!(outcome["metrics"], serde_json::json!({}));
    let missing = run(&sheaf, &bare.replace("m@1", "m@9"), &[]);
    assert_eq!(missing.code, 2, "{missing:?}");
    assert!(missing.stderr.contains("no version 9") && missing.stderr.contains("job.yaml:3"), "{missing:?}");
}

#[test]
fn prepared_rows_and_features_are_written() {
    let sheaf = sheaf();
    let text = job("stages", "write: {prepared: out/prepared/, features: out/features}\n");
    let transform = text
        .replace("train: {algorithm: logistic_regression, l2: 0.001}\npublish: {model: stages}\n", "")
        .replace("split: {by: random, test: 0.2}\n", "")
        .replace("target: label, ", "");
    let mut all = Vec::new();
    for workers in ["1", "3"] {
        let outcome = run(&sheaf, &transform, &["--workers", workers]).succeeded().json();
        assert_eq!(outcome["outputs"].as_array().unwrap().len(), 2, "{outcome:#}");
        assert_eq!(outcome["model"], serde_json::Value::Null);
        all.push((read_file_bytes(&sheaf.folder().join("out/prepared")), read_file_bytes(&sheaf.folder().join("out/features"))));
    }
    assert!(all[0] == all[1], "one and three workers write different bytes");

    let unencoded = transform.replace("  - one_hot: city\n", "").replace("out/", "text/");
    let warnings = run(&sheaf, &unencoded, &[]).succeeded().json()["warnings"].to_string();
    assert!(warnings.contains("column `city` is omitted"), "{warnings}");

    // The prepared rows are the filtered source rows, in file order.
    let (source, prepared) = (read_rows(&sheaf.folder().join("data")), read_rows(&sheaf.folder().join("out/prepared")));
    let amounts = source.column_by_name("amount").unwrap().as_primitive::<Float64Type>().clone();
    let expected_ids: Vec<i64> =
        ids(&source).into_iter().zip(amounts.values()).filter(|(_, a)| **a < 300.0).map(|(id, _)| id).collect();
    assert_eq!(ids(&prepared), expected_ids);
    assert_eq!(column_names(&prepared), ["id", "amount", "age", "city", "flag", "label", "double"]);

    let features = read_rows(&sheaf.folder().join("out/features"));
    assert_eq!(column_names(&features), ["id", "amount", "age", "city", "label", "double"]);
    assert_eq!(ids(&features), expected_ids);
    assert_eq!(features.column(3), prepared.column(3), "categories keep their names");
    let amount = features.column(1).as_primitive::<Float64Type>();
    let mean = amount.values().iter().sum::<f64>() / amount.len() as f64;
    assert!(mean.abs() < 1e-9, "standardized: {mean}");
    assert_eq!(features.column(2).null_count(), 0, "imputed");

    // In a training job, the target comes before the features and the `segment` column after them. The output can be
    // used to train again.
    run(&sheaf, &text, &[]).succeeded();
    let features = read_rows(&sheaf.folder().join("out/features"));
    assert_eq!(column_names(&features), ["id", "label", "amount", "age", "city", "double", "segment"]);
    let again = "version: 1\nname: again\ntables: {rows: out/features/}\ncolumns: {target: label, key: id}\n\
                 split: {by: column, column: segment}\nfeatures: [{one_hot: city}]\ntrain: {algorithm: logistic_regression}\n";
    run(&sheaf, again, &[]).succeeded();
}
