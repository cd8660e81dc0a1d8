//! Bit-for-bit reproducibility of tree models with real processes.
//!
//! The model hash must not depend on the number of workers, the SIMD instruction set, paranoid mode, spilling, a killed
//! or joining worker, or a killed coordinator. The tests use string columns and missing values without preprocessing,
//! and check that the published models predict.
#![expect(clippy::unwrap_used, reason = "tests")]

mod objectives;
mod ranking;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use arrow::array::{Array as _, AsArray as _, RecordBatch, StringArray};
use arrow::datatypes::Float64Type;
use serde_json::json;
use sheaf_tests::cluster::{ClusterOptions, TestCluster};
use sheaf_tests::matrix::shards_per_worker;
use sheaf_tests::results::read_batches;
use sheaf_tests::{SheafRunner, TestRowGenerator, write_parts, write_table};

const ROWS: usize = 6000;

const BINARY: &str = "{algorithm: gradient_boosting, objective: binary, trees: 12, max_leaves: 12, learning_rate: 0.2, early_stopping: \
     {rounds: 5}}";
const DEEP: &str = "{algorithm: gradient_boosting, task: regression, trees: 8, growth: depth_wise, max_depth: 5, subsample: 0.7, \
     colsample_bytree: 0.8, max_bins: 60}";
const MULTICLASS: &str = "{algorithm: gradient_boosting, task: multiclass, trees: 8, max_leaves: 8, learning_rate: 0.3, class_weight: balanced, \
     early_stopping: {rounds: 4}}";

const ISOLATION: &str = "{algorithm: isolation_forest, trees: 20, max_samples: 64, contamination: 0.05}";

/// Returns a job over seven files with uneven row groups. `age` has missing values, `city` is a string and `zone` is an
/// integer category.
fn job(name: &str, shard_rows: u32, target: &str, train: &str) -> String {
    format!(
        "version: 1
name: {name}
seed: 3
shard_rows: {shard_rows}
tables: {{rows: data/}}
prepare: |
  SELECT id, amount, age, city, flag, id % 7 AS zone, {target} FROM rows
  WHERE amount < 300 AND id NOT BETWEEN 1000 AND 1400
columns: {{target: {target}, key: id, categorical: zone}}
split: {{by: random, test: 0.2, validation: 0.1}}
train: {train}
publish: {{model: {name}}}
"
    )
}

/// Returns the same job with a string target of four classes.
fn multiclass_job(name: &str, shard_rows: u32) -> String {
    let tier = "CASE WHEN price < 1 THEN 'low' WHEN price < 2.5 THEN 'mid' WHEN price < 4 THEN 'high' ELSE 'top' END AS tier";
    let metrics = "evaluate: {metrics: [log_loss, f1_macro, auc_ovr], limits: {test.accuracy: {min: 0.4}}}\n";
    job(name, shard_rows, "tier", MULTICLASS).replace("tier FROM rows", &format!("{tier} FROM rows")) + metrics
}

fn sheaf() -> SheafRunner {
    let sheaf = SheafRunner::new(crate::program());
    write_parts(&sheaf.folder().join("data"), 11, ROWS);
    sheaf
}

fn assert_learner_is_reproducible(name: &str, shard_rows: u32, target: &str, train: &str) {
    assert_job_is_reproducible(name, shard_rows, &job(name, shard_rows, target, train));
}

fn assert_job_is_reproducible(name: &str, shard_rows: u32, text: &str) {
    let sheaf = sheaf();
    sheaf.write("job.yaml", text);
    let mut hashes = BTreeMap::new();
    for (workers, threads) in [(1, "8"), (2, "2"), (3, "1"), (5, "1")] {
        let count = workers.to_string();
        let more = ["--workers", &count, "--threads", threads, "--speculation", "off"];
        let outcome = sheaf.run_job("job.yaml", &count, &more);
        if shard_rows == 64 {
            let shards = shards_per_worker(&outcome.json());
            let all_contributed = shards.len() == workers && shards.values().all(|count| *count > 0);
            assert!(all_contributed, "every worker contributes: {shards:?}");
        }
        let result = outcome.json();
        hashes.insert(workers, [outcome.sha256(), result["metrics"].to_string(), result["confusion"].to_string()]);
    }
    assert!(hashes.values().all(|hash| *hash == hashes[&1]), "{name}, shards of {shard_rows}: {hashes:?}");
}

#[test]
#[ignore = "full tier"]
fn binary_with_shards_of_64_rows() {
    assert_learner_is_reproducible("classes-64", 64, "label", BINARY);
}

#[test]
#[ignore = "full tier"]
fn regression_with_shards_of_1536_rows() {
    assert_learner_is_reproducible("numbers-1536", 1536, "price", DEEP);
}

#[test]
#[ignore = "full tier"]
fn multiclass_with_shards_of_64_rows() {
    assert_job_is_reproducible("many-64", 64, &multiclass_job("many-64", 64));
}

#[test]
#[ignore = "full tier"]
fn a_random_forest_with_shards_of_1536_rows() {
    assert_learner_is_reproducible(
        "forest-1536",
        1536,
        "label",
        "{algorithm: random_forest, task: binary, trees: 6, max_depth: 6}",
    );
}

#[test]
#[ignore = "full tier"]
fn isolation_forest_with_shards_of_64_rows() {
    assert_learner_is_reproducible("anomalies-64", 64, "label", ISOLATION);
}

#[test]
#[ignore = "full tier"]
fn paranoid_mode_spilling_and_instruction_sets_give_the_same_model() {
    let sheaf = sheaf();
    sheaf.write("job.yaml", &job("again", 64, "label", BINARY));
    let plain = sheaf.run_job("job.yaml", "a", &["--workers", "1"]);
    let hash = plain.sha256();
    assert_eq!(sheaf.run_job("job.yaml", "b", &["--workers", "3", "--paranoid"]).sha256(), hash, "paranoid");
    let spilled = sheaf.run_spilling_job("job.yaml", "c", &["--workers", "2"]);
    assert!(spilled.stderr.contains("state_spilled"), "the trees' state did not spill:\n{}", spilled.stderr);
    assert_eq!(spilled.sha256(), hash, "spilled");
    let levels = sheaf_tests::process::available_instruction_sets().join(",");
    let mixed = sheaf.run_job("job.yaml", "d", &["--workers", "3", "--threads", "1", "--kernel-levels", &levels]);
    assert_eq!(mixed.sha256(), hash, "levels {levels}");
}

#[test]
fn a_model_of_trees_is_shown_and_predicts() {
    let sheaf = sheaf();
    sheaf.write("job.yaml", &job("shown", 1536, "label", BINARY));
    let result = sheaf.run_job("job.yaml", "store", &["--workers", "2"]).json();
    let auc = result["metrics"]["test"]["auc"].as_f64().unwrap();
    assert!(auc > 0.7, "the AUC is too low: {result}");
    let series = |name: &str| result["training"][name].as_array().unwrap().len() as u64;
    let trees = result["training"]["iterations"].as_u64().unwrap();
    assert!(trees >= 1 && series("loss") > trees && series("validation_loss") == series("loss"), "{result}");
    let shown = sheaf.run(&["models", "show", "shown@1", "--store", "store", "-o", "json"]).succeeded().json();
    let importances = shown["importances"].as_object().unwrap();
    assert!(shown["coefficients"].is_null() && importances.contains_key("city"), "{shown}");
    assert!(importances.values().all(|i| i["gain"].as_f64().unwrap() > 0.0 && i["splits"].as_u64().unwrap() > 0), "{shown}");
    let card = sheaf.run(&["models", "show", "shown@1", "--store", "store"]).succeeded();
    assert!(card.stdout.contains("gain") && card.stdout.contains("amount"), "{}", card.stdout);
    // The new rows include a city that does not occur in the training rows.
    write_table(&sheaf.folder().join("new/rows.parquet"), &new_rows(), &[300, 1, 0]);
    let score = |to: &str, more: &[&str]| {
        let mut predict =
            vec!["predict", "shown@1", "--table", "rows=new/", "--to", to, "--store", "store", "--quiet", "-o", "json"];
        predict.extend(more);
        let scored = sheaf.run(&predict).succeeded().json()["rows"]["scored"].as_u64();
        let found = scores(&sheaf.folder().join(to));
        assert_eq!(scored, Some(found.len() as u64));
        assert!(found.len() > 500 && found.iter().all(|p| (0.0..=1.0).contains(p)), "every row has a prediction");
        found.into_iter().map(f64::to_bits).collect::<Vec<_>>()
    };
    let local = score("local", &[]);
    assert_eq!(score("cluster", &["--workers", "3", "--threads", "1"]), local);
}

#[test]
fn isolation_forest_trains_without_a_target_scores_and_exports() {
    let sheaf = sheaf();
    let text = job("odd", 1536, "label", ISOLATION).replace("target: label, ", "").replace(", label FROM", " FROM");
    sheaf.write("job.yaml", &text.replace("{model: odd}", "{model: odd, export: [onnx]}"));
    let result = sheaf.run_job("job.yaml", "store", &["--workers", "2"]).json();
    assert_eq!((&result["metrics"], &result["training"]["iterations"]), (&json!({}), &json!(20)), "{result}");
    // A target, if given, is only used for evaluation.
    sheaf.write("measured.yaml", &job("measured", 1536, "label", ISOLATION));
    let measured = sheaf.run_job("measured.yaml", "store", &["--workers", "1"]).json();
    assert!((0.0..=1.0).contains(&measured["metrics"]["test"]["auc"].as_f64().unwrap()), "{measured}");
    write_table(&sheaf.folder().join("new/rows.parquet"), &new_rows(), &[300, 1, 0]);
    sheaf.run(&["predict", "odd@1", "--table", "rows=new/", "--to", "scored", "--store", "store", "--quiet"]).succeeded();
    let batches = read_batches(&sheaf.folder().join("scored"));
    let rows: usize = batches.iter().map(RecordBatch::num_rows).sum();
    let above = |batch: &RecordBatch| batch.column_by_name("anomaly").unwrap().as_boolean().true_count();
    let anomalies: usize = batches.iter().map(above).sum();
    assert!(anomalies > 0 && anomalies < rows / 3, "{anomalies} of {rows}");
    // `models export` writes the same file as the one in the registry.
    let shown = sheaf.run(&["models", "show", "odd@1", "--store", "store", "-o", "json"]).succeeded().json();
    let published = sheaf.folder().join("store").join(shown["exports"]["onnx"]["file"].as_str().unwrap());
    let export = sheaf.run(&["models", "export", "odd@1", "--out", "odd.onnx", "--store", "store", "-o", "json"]).succeeded();
    assert_eq!(export.json()["bytes"], shown["exports"]["onnx"]["bytes"]);
    assert_eq!(std::fs::read(published).unwrap(), std::fs::read(sheaf.folder().join("odd.onnx")).unwrap());
    let card = sheaf.run(&["models", "show", "odd@1", "--store", "store"]).succeeded();
    assert!(card.stdout.contains("onnx"), "{}", card.stdout);
}

fn new_rows() -> RecordBatch {
    let batch = TestRowGenerator::new(12).batch(1000);
    let at = batch.schema().index_of("city").unwrap();
    let cities: StringArray = (0..1000).map(|i| (i % 3 > 0).then_some(if i % 3 == 1 { "atlantis" } else { "lima" })).collect();
    let mut columns = batch.columns().to_vec();
    columns[at] = Arc::new(cities);
    RecordBatch::try_new(batch.schema(), columns).unwrap()
}

/// Returns the probability of each row.
fn scores(folder: &Path) -> Vec<f64> {
    let mut out = Vec::new();
    for batch in read_batches(folder) {
        let column = batch.column_by_name("probability").unwrap().as_primitive::<Float64Type>().clone();
        assert_eq!(column.null_count(), 0);
        out.extend(column.values().iter().copied());
    }
    out
}

#[test]
fn invalid_tree_jobs_are_rejected_before_they_run() {
    let sheaf = sheaf();
    let assert_rejected = |name: &str, text: &str, parts: &[&str]| {
        sheaf.write("job.yaml", text);
        let outcome = sheaf.run(&["run", "job.yaml", "--store", "store", "-o", "json", "--quiet"]);
        assert_eq!(outcome.code, 2, "{name}: {outcome:?}");
        let output = format!("{}{}", outcome.stdout, outcome.stderr);
        assert!(parts.iter().all(|part| output.contains(part)), "{name}: {output}");
    };
    let plain = |train: &str| job("refused", 64, "label", train);
    assert_rejected(
        "no objective",
        &plain("{algorithm: gradient_boosting, trees: 5}"),
        &["train", "objective", "not inferred from the target"],
    );
    let wrong = "{algorithm: gradient_boosting, objective: binary, trees: 0}";
    assert_rejected("no trees", &plain(wrong), &["train.trees", "an integer"]);
    let peer = "{algorithm: gradient_boosting, objective: binary, scale_pos_weight: 5}";
    assert_rejected("another library's parameter name", &plain(peer), &["scale_pos_weight", "class_weight: {1: w}"]);
    let weighed = job("refused", 64, "label", ISOLATION).replace("key: id", "key: id, weight: amount");
    assert_rejected("weights for an isolation forest", &weighed, &["columns.weight", "takes no weight"]);
    let unmeasured = job("refused", 64, "label", ISOLATION).replace("target: label, ", "") + "evaluate: {metrics: [auc]}\n";
    assert_rejected("metrics without a target", &unmeasured, &["evaluate", "columns.target"]);
    let hashed = plain("{algorithm: logistic_regression}").replace("{model: refused}", "{export: onnx}");
    let hashed = hashed + "features: [impute: age, one_hot: zone, {hash: {columns: city, size: 16}}]\n";
    let clusters = plain("{algorithm: kmeans, k: 3}").replace("{model: refused}", "{export: onnx}");
    assert_rejected(
        "an export of clusters",
        &(clusters + "features: [keep: amount]\n"),
        &["clustering models cannot be exported to ONNX"],
    );
    assert_rejected("an export of hashed columns", &hashed, &["is sparse", "ONNX", "one_hot"]);
    let metric = plain("{algorithm: gradient_boosting, objective: squared_error, trees: 5}") + "evaluate: {metrics: [auc]}\n";
    assert_rejected("another task's metric", &metric, &["auc", "does not apply to"]);
    let f1 = multiclass_job("refused", 64).replace("metrics: [log_loss,", "metrics: [f1,");
    assert_rejected("an average that is not named", &f1, &["f1", "f1_macro, f1_micro, f1_weighted"]);
    let positive = multiclass_job("refused", 64).replace("key: id,", "key: id, positive: top,");
    assert_rejected("a positive class with multiclass", &positive, &["positive", "a multiclass target"]);
    let unsplit = plain(BINARY).replace("split: {by: random, test: 0.2, validation: 0.1}\n", "");
    assert_rejected("early stopping without validation rows", &unsplit, &["early_stopping", "validation"]);
}

// Fault injection.

/// Writes the data, a binary classification job and a multiclass job.
fn write_fault_jobs(folder: &Path) {
    write_parts(&folder.join("data"), 11, ROWS);
    let text = job("faults", 64, "label", &BINARY.replace("trees: 12", "trees: 20"));
    std::fs::write(folder.join("job.yaml"), text).unwrap();
    std::fs::write(folder.join("many.yaml"), multiclass_job("faults-many", 64)).unwrap();
}

/// Returns the model hash of a run on one worker without faults.
fn undisturbed(file: &str) -> String {
    let sheaf = SheafRunner::new(crate::program());
    write_fault_jobs(sheaf.folder());
    sheaf.run_job(file, "store", &["--workers", "1"]).sha256()
}

fn cluster(more: &[&str]) -> TestCluster {
    let cluster = TestCluster::start(
        Path::new(crate::program()),
        ClusterOptions::workers(2).with_slow_workers().with_coordinator_arguments(more),
    );
    write_fault_jobs(cluster.folder());
    cluster
}

#[test]
#[ignore = "full tier"]
fn a_worker_killed_and_another_that_joins() {
    let mut cluster = cluster(&[]);
    cluster.hold_training_at(8);
    let job = cluster.submit("job.yaml", &[]);
    cluster.wait_held(&job);
    cluster.start_worker(3);
    cluster.wait_joined(3);
    cluster.hold_training_at(30);
    cluster.kill_worker(1);
    assert!(!job.has_finished_phase("train"), "training was over before the kill");
    cluster.release_hold();
    assert_eq!(cluster.wait_model(&job), undisturbed("job.yaml"));
    cluster.finish();
}

#[test]
#[ignore = "full tier"]
fn a_killed_coordinator_resumes_from_its_checkpoint() {
    let mut cluster = cluster(&["--checkpoint-every", "1ms"]);
    cluster.hold_training_at(12);
    let job = cluster.submit("job.yaml", &[]);
    for next_step in [Some(30), None] {
        cluster.wait_held(&job);
        cluster.kill_coordinator();
        assert!(!job.has_finished_phase("train"), "training was over before the kill");
        match next_step {
            Some(step) => cluster.hold_training_at(step),
            None => cluster.release_hold(),
        }
        cluster.start_coordinator();
    }
    let hash = cluster.wait_model(&job);
    let resumed = job.lines().iter().filter(|line| line.text.contains("resuming from the checkpoint")).count();
    assert!(resumed >= 1, "no checkpoint was used\n{}", cluster.logs());
    assert_eq!(hash, undisturbed("job.yaml"));
    cluster.finish();
}

#[test]
#[ignore = "full tier"]
fn multiclass_trees_survive_a_kill_a_join_and_a_restart() {
    let mut cluster = cluster(&["--checkpoint-every", "200ms"]);
    assert_eq!(cluster.train_through_faults("many.yaml", [8, 20]), undisturbed("many.yaml"));
    cluster.finish();
}
