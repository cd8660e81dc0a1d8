//! K-fold cross-validation.
//!
//! The metrics of each fold must equal those of a separate job on the same rows, with its feature steps refitted. They
//! must not depend on the cluster shape or on killing a worker or the coordinator.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::Path;

use serde_json::Value;
use sheaf_numeric::hash::{RandomFolds, ValueHasher};
use sheaf_tests::{ClusterOptions, ClusterShape, ProcessOutput, SheafRunner, TestCluster, write_parts};

const ROWS: usize = 1500;
const SEED: u64 = 5;

const LOGISTIC: &str = "algorithm: logistic_regression, l2: 0.001, tolerance: 1e-12";
const BOOSTED: &str = "algorithm: gradient_boosting, objective: binary, trees: 40, max_leaves: 6, early_stopping: {rounds: 3}";

fn job(name: &str, split: &str, extra: &str, train: &str) -> String {
    format!(
        "version: 1
name: {name}
seed: {SEED}
shard_rows: 64
tables: {{rows: data/}}
prepare: SELECT id, amount, age, city, id % 40 AS shop, label{extra} FROM rows
columns: {{target: label, key: id, categorical: shop}}
split: {split}
features:
  - impute: {{columns: age, strategy: mean}}
  - {{target_encode: {{columns: shop, smoothing: 3}}}}
  - standardize: [amount, age]
  - one_hot: city
train: {{{train}}}
publish: {{model: {name}}}
"
    )
}

fn sheaf() -> SheafRunner {
    let sheaf = SheafRunner::new(crate::program());
    write_parts(&sheaf.folder().join("data"), 11, ROWS);
    sheaf
}

/// Returns the IDs of the rows in a fold.
fn members(fold: u32, folds: u32) -> Vec<i64> {
    let assignment = RandomFolds::new(SEED, "fold", folds);
    let is_in = |id: &i64| {
        let mut hasher = ValueHasher::new();
        hasher.i64(*id);
        assignment.fold_of(hasher.finish()) == fold
    };
    (0..ROWS as i64).filter(is_in).collect()
}

/// The target encoding of `shop` leaks the labels of the rows that it was fitted on. If folds shared fitted steps,
/// their metrics would be better than those of the separate jobs.
#[test]
fn each_fold_matches_a_model_trained_on_the_other_folds() {
    let sheaf = sheaf();
    sheaf.write("folds.yaml", &job("folds", "{folds: 3}", "", LOGISTIC));
    let result = sheaf.run_job("folds.yaml", "a", &["--workers", "2"]).json();
    let folds = &result["folds"];
    assert_eq!((folds["count"].as_u64(), folds["rows"].as_array().map(Vec::len)), (Some(3), Some(3)), "{result:#}");
    for fold in 0..3 {
        let ids: Vec<String> = members(fold, 3).iter().map(i64::to_string).collect();
        let part = format!(", CASE WHEN id IN ({}) THEN 'validation' ELSE 'train' END AS part", ids.join(", "));
        let split = "{by: column, column: part}";
        sheaf.write("alone.yaml", &job("alone", split, &part, LOGISTIC));
        let separate = sheaf.run_job("alone.yaml", "b", &["--workers", "1"]).json();
        assert_eq!(folds["rows"][fold as usize], separate["rows"]["validation"]);
        for (metric, value) in separate["metrics"]["validation"].as_object().unwrap() {
            let (separate, in_fold) =
                (value.as_f64().unwrap(), folds["metrics"][metric]["values"][fold as usize].as_f64().unwrap());
            assert!((separate - in_fold).abs() <= 1e-9 * separate.abs(), "fold {fold}, {metric}: {in_fold}, alone {separate}");
        }
    }
    let values: Vec<f64> =
        folds["metrics"]["auc"]["values"].as_array().unwrap().iter().map(|value| value.as_f64().unwrap()).collect();
    let mean = values.iter().sum::<f64>() / 3.0;
    assert!((result["metrics"]["folds"]["auc"].as_f64().unwrap() - mean).abs() < 1e-15);
}

#[test]
#[ignore = "full tier"]
fn the_same_folds_on_one_and_three_workers() {
    let sheaf = sheaf();
    sheaf.write("job.yaml", &job("logistic", "{folds: 4, test: 0.2}", "", LOGISTIC));
    let [one, three] =
        ClusterShape::contrasting_pair().map(|shape| shape.run_job(&sheaf, "job.yaml", &shape.workers.to_string(), &[]));
    assert_eq!(one.json()["folds"]["count"], 4);
    assert_eq!((one.sha256(), &one.json()["folds"]), (three.sha256(), &three.json()["folds"]));
}

#[test]
#[ignore = "full tier"]
fn the_same_folds_for_any_number_of_workers() {
    let sheaf = sheaf();
    for (name, train) in [("logistic", LOGISTIC), ("boosted", BOOSTED)] {
        sheaf.write("job.yaml", &job(name, "{folds: 4, test: 0.2}", "", train));
        let summarize =
            |outcome: ProcessOutput| (outcome.sha256(), outcome.json()["folds"].clone(), outcome.json()["metrics"].clone());
        let run = |store: &str, more: &[&str]| summarize(sheaf.run_job("job.yaml", store, more));
        let one = run("1", &["--workers", "1", "--threads", "8"]);
        for (workers, threads) in [("2", "2"), ("3", "1"), ("5", "1")] {
            assert_eq!(run(workers, &["--workers", workers, "--threads", threads]), one, "{name}, {workers} workers");
        }
        assert_eq!(summarize(sheaf.run_spilling_job("job.yaml", "small", &["--workers", "2"])), one, "{name}, spilled");
        assert_eq!(run("twice", &["--workers", "2", "--paranoid"]), one, "{name}, paranoid");
        let rounds: Vec<u64> = one.1["iterations"].as_array().unwrap().iter().map(|n| n.as_u64().unwrap()).collect();
        if name == "boosted" {
            // The final model has no validation rows for early stopping, so it uses the mean number of trees of the
            // folds.
            let model = sheaf.run(&["models", "show", "boosted@1", "--store", "1", "-o", "json"]).succeeded().json();
            let mean = (rounds.iter().sum::<u64>() as f64 / 4.0).round() as u64;
            assert_eq!(model["result"]["training"]["iterations"].as_u64(), Some(mean), "{rounds:?}");
            assert!(rounds.iter().any(|rounds| *rounds < 40), "no fold stopped early: {rounds:?}");
        }
    }
}

/// Returns the parts of a job's result that must be reproducible.
fn comparable_parts(shown: &Value) -> [Value; 4] {
    ["folds", "metrics", "training", "rows"].map(|key| shown["result"][key].clone())
}

#[test]
#[ignore = "full tier"]
fn folds_resume_after_worker_and_coordinator_crashes() {
    let program = Path::new(crate::program());
    let mut cluster =
        TestCluster::start(program, ClusterOptions::workers(2).with_coordinator_arguments(&["--checkpoint-every", "1ms"]));
    write_parts(&cluster.folder().join("data"), 11, ROWS);
    let text = job(
        "folds",
        "{folds: 4, test: 0.2}",
        "",
        // In an optimized build, fewer iterations can end before the folds have written twelve checkpoints.
        "algorithm: logistic_regression, solver: lbfgs, l2: 1e-7, max_iterations: 600, tolerance: 0",
    );
    cluster.write("job.yaml", &text);
    let job = cluster.submit("job.yaml", &[]);
    let expected = cluster.wait_end(&job);
    let hash = cluster.model_hash(&expected);
    // The folds write the first checkpoints, so several of them have one when the coordinator crashes.
    cluster.kill_coordinator();
    cluster.start_coordinator_with(&[("SHEAF_CRASH_AT", "after-pointer#12")]);
    let job = cluster.submit("job.yaml", &[]);
    cluster.wait_until("a crash after a checkpoint", |cluster| cluster.coordinator().exit_status());
    assert!(job.has_started_phase("cross-validate") && !job.has_finished_phase("cross-validate"), "{:#?}", job.lines());
    cluster.kill_worker(1);
    cluster.start_worker(1);
    cluster.start_coordinator();
    let shown = cluster.wait_end(&job);
    assert_eq!((cluster.model_hash(&shown), comparable_parts(&shown)), (hash, comparable_parts(&expected)));
    let resumed = job.lines().iter().filter(|line| line.text.starts_with("resuming from the checkpoint")).count();
    assert!(resumed > 1, "{:#?}", job.lines());
    cluster.finish();
}
