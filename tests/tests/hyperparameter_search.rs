//! Hyperparameter search and the analysis of its best model. The results must be the same on any cluster, after kills,
//! and when reproduced from a model's record.
//!
//! The tests that compare the values with other libraries are in `tests/python`.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use sheaf_tests::shapes::ClusterShape;
use sheaf_tests::{ClusterOptions, SheafRunner, TestCluster, write_parts};

const JOB: &str = "version: 1
name: tuned
shard_rows: 128
tables: {rows: data/}
columns: {target: label, key: id, ignore: [price, part]}
split: {test: 0.2}
features: [{impute: age}, {one_hot: city}]
train:
  - {algorithm: logistic_regression}
  - {algorithm: gradient_boosting, objective: binary, trees: 3, max_leaves: 4}
tune:
  trials: 12
  folds: 2
  maximize: profit
  space:
    train[0].l2: {log: [1e-4, 10]}
    train.learning_rate: {uniform: [0.1, 0.9]}
    features.impute.strategy: [mean, median]
evaluate:
  metrics: [auc, {profit: sum(CASE WHEN prediction AND target THEN price WHEN prediction THEN -5 END)}]
  calibrate: isotonic
  threshold: {maximize: profit}
  confidence: {replicates: 20}
  slices: [[city, flag]]
  fairness: part
  explain: true
publish: {model: tuned}
";

fn sheaf() -> SheafRunner {
    let sheaf = SheafRunner::new(crate::program());
    write_parts(&sheaf.folder().join("data"), 11, 1200);
    sheaf.write("job.yaml", JOB);
    sheaf
}

/// Returns the parts of a result that do not depend on timing.
fn comparable_parts(mut result: Value) -> Vec<Value> {
    result["tune"]["trials"].as_array_mut().unwrap().iter_mut().for_each(|trial| trial["seconds"] = Value::Null);
    let parts = ["tune", "metrics", "folds", "decision", "intervals", "slices", "fairness", "explanation"];
    assert!(parts.iter().all(|key| result[key].is_object()), "{result:#}");
    parts.iter().map(|key| result[key].clone()).chain([result["model"]["sha256"].clone()]).collect()
}

#[test]
fn the_same_on_one_and_three_workers() {
    let sheaf = sheaf();
    let [one, three] =
        ClusterShape::contrasting_pair().map(|shape| comparable_parts(shape.run_job(&sheaf, "job.yaml", "store", &[]).json()));
    assert_eq!(one, three);
}

#[test]
#[ignore = "full tier"]
fn the_same_on_any_cluster() {
    let sheaf = sheaf();
    let expected = comparable_parts(sheaf.run_spilling_job("job.yaml", "store", &["--paranoid"]).json());
    for shape in ClusterShape::all() {
        assert_eq!(comparable_parts(shape.run_job(&sheaf, "job.yaml", "store", &[]).json()), expected, "{shape}");
    }
}

#[test]
#[ignore = "full tier"]
fn pruning_stops_hopeless_trials_and_keeps_the_best() {
    let sheaf = sheaf();
    let run = |prune: bool, workers: &str| {
        let job = json!({
            "version": 1, "name": "tuned", "tables": {"rows": "data/"}, "split": {"validation": 0.3},
            "columns": {"target": "label", "key": "id", "ignore": ["price", "part"]},
            "train": {"algorithm": "gradient_boosting", "objective": "binary", "trees": 25, "max_leaves": 2},
            "tune": {"metric": "log_loss", "prune": prune, "space": {"train.learning_rate": [0.01, 0.02, 0.03, 0.04, 0.001, 0.05]}},
        });
        sheaf.write("job.yaml", &job.to_string());
        sheaf.run_job("job.yaml", "store", &["--workers", workers]).json()
    };
    let (pruned, unpruned) = (run(true, "2"), run(false, "1"));
    let last = |result: &Value| json!(["trial", "state", "after"].map(|key| &result["tune"]["trials"][5][key]));
    assert_eq!((last(&pruned), last(&unpruned)), (json!([5, "stopped", "20 trees"]), json!([5, "done", null])));
    assert_eq!((&pruned["tune"]["best"], &pruned["model"]["sha256"]), (&json!(6), &unpruned["model"]["sha256"]));
}

#[test]
#[ignore = "full tier"]
fn a_worker_dies_every_two_seconds_and_the_coordinator_twice() {
    let expected = comparable_parts(sheaf().run_job("job.yaml", "store", &["--workers", "1"]).json());
    let mut cluster = TestCluster::start(
        Path::new(crate::program()),
        ClusterOptions::workers(2).with_coordinator_arguments(&["--checkpoint-every", "1ms"]),
    );
    write_parts(&cluster.folder().join("data"), 11, 1200);
    cluster.write("job.yaml", JOB);
    let crash = [("SHEAF_CRASH_AT", "after-trial#4")];
    cluster.kill_coordinator();
    cluster.start_coordinator_with(&crash);
    let job = cluster.submit("job.yaml", &[]);
    let mut next_kill = Instant::now();
    let mut kill_periodically = |cluster: &mut TestCluster| {
        if job.has_started_phase("tune") && Instant::now() >= next_kill {
            cluster.kill_worker(1);
            cluster.start_worker(1);
            next_kill = Instant::now() + Duration::from_secs(2);
        }
    };
    for (least, next) in [(4, &crash[..]), (8, &[])] {
        cluster.wait_until("a crash within the search", |cluster| {
            kill_periodically(cluster);
            cluster.coordinator().exit_status()
        });
        // A coordinator that had lost the earlier trials would have repeated the first four instead.
        let saved = std::fs::read_dir(cluster.folder().join(format!("store/jobs/{}/checkpoints", job.id))).unwrap();
        assert!(
            saved.filter(|file| file.as_ref().unwrap().file_name().to_string_lossy().starts_with("trials-")).count() >= least
        );
        cluster.start_coordinator_with(next);
    }
    cluster.wait_until("the end of the search", |cluster| {
        kill_periodically(cluster);
        job.end_message()
    });
    assert_eq!(comparable_parts(cluster.show_job(&job)["result"].take()), expected);
    let shown = cluster.run(&["jobs", "show", &job.id]).succeeded().stdout;
    assert!(
        ["12 trials (tpe) on 2 folds", "the highest profit", "metrics by slice: city,flag (test)"]
            .iter()
            .all(|part| shown.contains(part)),
        "{shown}"
    );
    cluster.finish();
}

#[test]
#[ignore = "full tier"]
fn model_is_reproduced_from_its_record_after_its_data_moves() {
    let sheaf = sheaf();
    sheaf.run_job("job.yaml", ".sheaf", &[]);
    std::fs::rename(sheaf.folder().join("data"), sheaf.folder().join("archive")).unwrap();
    write_parts(&sheaf.folder().join("data"), 12, 1200);
    let again = |more: &[&str]| sheaf.run(&[&["models", "reproduce", "tuned@1", "--quiet", "--workers", "3"], more].concat());
    assert_eq!(again(&["--table", "rows=archive/", "-o", "json"]).succeeded().json()["same"], true);
    let other = again(&[]);
    assert!(
        other.code == 8 && other.stdout.contains("differs from the original") && other.stdout.contains("the data"),
        "{other:?}"
    );
    assert_eq!(sheaf.run(&["models", "show", "tuned@2"]).code, 3);
}

#[test]
fn reproducing_a_released_model_lists_numeric_changes() {
    let sheaf = SheafRunner::new(crate::program());
    let released = concat!(env!("CARGO_MANIFEST_DIR"), "/data/released");
    assert!(std::process::Command::new("cp").args(["-r", released]).arg(sheaf.folder()).status().unwrap().success());
    let table = "transactions=released/transactions.parquet";
    let found = sheaf.run(&["models", "reproduce", "linear@1", "--store", "released", "--table", table, "-o", "json"]).json();
    assert!(found["changes"][0].as_str().unwrap().starts_with("numeric version 5: trees"), "{found}");
}

#[test]
#[ignore = "full tier"]
fn ranking_and_clustering_support_search_slices_and_intervals() {
    let sheaf = sheaf();
    let ranking = ("ndcg@5", "target: label, query: shop", "gradient_boosting, objective: lambdarank", "train.trees: [1, 4]");
    for (metric, roles, learner, space) in [ranking, ("silhouette", "ignore: [label, shop]", "kmeans, k: 2", "train.k: [2, 5]")] {
        let job = format!(
            "version: 1\nname: other\nshard_rows: 128\ntables: {{rows: data/}}
prepare: SELECT id, id % 100 AS shop, amount, flag, label FROM rows
columns: {{key: id, {roles}}}\nsplit: {{test: 0.4}}\ntrain: {{algorithm: {learner}}}\ntune: {{folds: 2, space: {{{space}}}}}
evaluate: {{metrics: [{metric}, {{n: count(*)}}], confidence: {{replicates: 40}}, slices: flag}}"
        );
        sheaf.write("job.yaml", &job);
        let result = sheaf.run_job("job.yaml", "store", &[]).json();
        let ends = &result["intervals"]["metrics"][metric];
        let [low, value, high] = [&ends[0], &result["metrics"]["test"][metric], &ends[1]].map(|x| x.as_f64().unwrap());
        assert!(low < value && value < high, "{metric}: {low} {value} {high}");
        let sliced =
            result["slices"]["test"]["flag"].as_array().unwrap().iter().map(|slice| slice["metrics"]["n"].as_f64().unwrap());
        assert_eq!(Some(sliced.sum()), result["rows"]["test"].as_f64());
        let explained = sheaf.run(&["run", "job.yaml", "--set", "evaluate.explain=true", "-o", "json"]);
        if metric == "silhouette" {
            assert!(explained.code == 2 && explained.stderr.contains("not supported for clustering"), "{}", explained.stderr);
        } else {
            assert_eq!(explained.succeeded().json()["explanation"]["importance"][0]["feature"], "amount");
        }
    }
}

#[test]
#[ignore = "full tier"]
fn the_example_runs_and_its_report_has_every_part() {
    let sheaf = SheafRunner::new(crate::program());
    sheaf.write("tuned.yaml", include_str!("../../examples/card-fraud/tuned.yaml"));
    sheaf.run(&["data", "generate", "card-fraud", "--rows", "30000", "--seed", "7", "--out", "data/transactions"]).succeeded();
    let [one, _, three, _] = ClusterShape::all();
    let result = one.run_job(&sheaf, "tuned.yaml", "store", &["--set", "train.trees=18", "--report", "report.html"]).json();
    // Explanations do not affect the model.
    let other =
        three.run_job(&sheaf, "tuned.yaml", "other", &["--set", "train.trees=18", "--set", "evaluate.explain=false"]).json();
    assert_eq!((&other["model"]["sha256"], &other["metrics"]), (&result["model"]["sha256"], &result["metrics"]));
    assert_eq!(json!([result["limits"][0]["passed"], result["model"]["version"]]), json!([true, 1]));
    let page = std::fs::read_to_string(sheaf.folder().join("report.html")).unwrap();
    for part in [
        "12 trials (halving)",
        "the highest saved",
        "95 % confidence intervals",
        "disparate_impact",
        "Partial dependence: amount",
    ] {
        assert!(page.contains(part), "{part}");
    }
}
