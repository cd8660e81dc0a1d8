//! Warm start: continuing the training of a published model.
//!
//! The result must equal uninterrupted training, for any number of workers. The features, columns and classes come from
//! the earlier model, and incompatible jobs are rejected before they run. The last test injects faults into a warm
//! start with median leaf values and DART.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::Path;

use sheaf_tests::cluster::{ClusterOptions, TestCluster};
use sheaf_tests::{ProcessOutput, SheafRunner, write_parts};

/// Returns a job over rows with strings, categories and missing values. `rest` holds the feature steps and the learner.
fn job(name: &str, rows: &str, columns: &str, rest: &str) -> String {
    format!(
        "version: 1
name: {name}
seed: 4
shard_rows: 64
tables: {{rows: {rows}}}
prepare: SELECT id, amount, age, city, flag, id % 7 AS zone, label, price FROM rows
columns: {{key: id, {columns}}}
split: {{by: random, test: 0.2, validation: 0.1}}
{rest}
publish: {{model: {name}}}
"
    )
}

const LABEL_COLUMNS: &str = "target: label, categorical: zone, ignore: price";
const FEATURES: &str = "features: [{impute: {columns: age, strategy: median, indicator: true}}]";

fn train(trees: u32, more: &str) -> String {
    format!(
        "train: {{algorithm: gradient_boosting, objective: binary, trees: {trees}, max_leaves: 8, subsample: 0.8, \
         learning_rate: 0.1, colsample_bytree: 0.8{more}}}"
    )
}

fn sheaf() -> SheafRunner {
    let sheaf = SheafRunner::new(crate::program());
    write_parts(&sheaf.folder().join("data"), 11, 3000);
    write_parts(&sheaf.folder().join("more"), 12, 2000);
    sheaf
}

fn run(sheaf: &SheafRunner, text: &str, more: &[&str]) -> ProcessOutput {
    sheaf.write("job.yaml", text);
    sheaf.run(&[&["run", "job.yaml", "--store", "store", "-o", "json", "--quiet", "--threads", "1"], more].concat())
}

#[test]
fn warm_start_matches_uninterrupted_training() {
    let sheaf = sheaf();
    let fit = |name: &str, rest: &str, workers: &str| {
        run(&sheaf, &job(name, "data/", LABEL_COLUMNS, rest), &["--workers", workers]).succeeded()
    };
    let uninterrupted = fit("whole", &format!("{FEATURES}\n{}", train(50, "")), "2");
    let half = fit("half", &format!("{FEATURES}\n{}", train(25, "")), "1");
    let more = train(25, ", warm_start: half@1");
    for workers in ["1", "3"] {
        // The job need not repeat the earlier model's columns and features.
        sheaf.write("short.yaml", &job("both", "data/", "target: label", &more));
        let both = sheaf.run_job("short.yaml", "store", &["--workers", workers]);
        assert_eq!(both.sha256(), uninterrupted.sha256(), "{workers} workers");
        assert_eq!(both.json()["metrics"], uninterrupted.json()["metrics"]);
        let training = &both.json()["training"];
        assert_eq!((training["iterations"].as_u64(), training["loss"].as_array().map(Vec::len)), (Some(50), Some(26)));
    }
    let repeated = fit("both", &format!("{FEATURES}\n{more}"), "2");
    assert_eq!(repeated.sha256(), uninterrupted.sha256());
    let shown = sheaf.run(&["models", "show", "both@1", "--store", "store", "-o", "json"]).succeeded().json();
    let earlier = &shown["warm_start"];
    assert_eq!((earlier["name"].as_str(), earlier["version"].as_u64()), (Some("half"), Some(1)));
    assert_eq!(earlier["sha256"].as_str(), Some(half.sha256().as_str()));
    let card = sheaf.run(&["models", "show", "both@1", "--store", "store"]).succeeded();
    assert!(card.stdout.contains("warm start from") && card.stdout.contains("half@1"), "{}", card.stdout);
}

#[test]
#[ignore = "full tier"]
fn warm_start_trains_on_new_rows_and_scores_them() {
    let sheaf = sheaf();
    run(&sheaf, &job("old", "data/", LABEL_COLUMNS, &format!("{FEATURES}\n{}", train(10, ""))), &["--workers", "1"]).succeeded();
    let section = "predict: {tables: {rows: more/}, to: scored/}";
    let slower = train(10, ", warm_start: old@latest, early_stopping: {rounds: 10}").replace("rate: 0.1", "rate: 0.05");
    let rest = format!("{slower}\n{section}");
    let newer = job("new", "more/", "target: label", &rest);
    let hashes: Vec<String> = ["1", "3"].map(|n| run(&sheaf, &newer, &["--workers", n]).succeeded().sha256()).to_vec();
    assert_eq!(hashes[0], hashes[1]);
    assert!(sheaf.folder().join("scored/_sheaf.json").exists());
    // The reference is resolved when the job is accepted, and the record stores the resolved version.
    let shown = sheaf.run(&["models", "show", "new@1", "--store", "store", "-o", "json"]).succeeded().json();
    assert_eq!(
        (shown["warm_start"]["reference"].as_str(), shown["warm_start"]["version"].as_u64()),
        (Some("old@latest"), Some(1))
    );
    let third = train(5, ", warm_start: new@1");
    let result = run(&sheaf, &job("third", "data/", "target: label", &third), &["--workers", "1"]).succeeded().json();
    assert_eq!(result["training"]["loss"].as_array().map(Vec::len), Some(6), "{result}");
}

#[test]
fn incompatible_warm_starts_are_rejected_before_they_run() {
    let sheaf = sheaf();
    run(&sheaf, &job("old", "data/", LABEL_COLUMNS, &format!("{FEATURES}\n{}", train(3, ""))), &["--workers", "1"]).succeeded();
    let linear = "features: [{drop: [age, city, flag, zone]}]\ntrain: {algorithm: logistic_regression}";
    run(&sheaf, &job("linear", "data/", LABEL_COLUMNS, linear), &["--workers", "1"]).succeeded();
    let assert_rejected = |columns: &str, rest: &str, expected_parts: &[&str]| {
        let outcome = run(&sheaf, &job("no", "data/", columns, rest), &["--workers", "1"]);
        assert_eq!(outcome.code, 2, "{outcome:?}");
        for part in expected_parts {
            assert!(outcome.stderr.contains(part), "`{part}` is missing from:\n{}", outcome.stderr);
        }
    };
    let warm_start = |more: &str| train(3, &format!(", warm_start: old@1{more}"));
    assert_rejected(LABEL_COLUMNS, &train(3, ", warm_start: nothing@3"), &["`nothing@3` not found", "known models: linear, old"]);
    assert_rejected(LABEL_COLUMNS, &train(3, ", warm_start: old@7"), &["no version 7"]);
    assert_rejected(LABEL_COLUMNS, &train(3, ", warm_start: linear@1"), &["was trained with `logistic_regression`"]);
    let linear = "train: {algorithm: logistic_regression, warm_start: old@1}";
    assert_rejected(LABEL_COLUMNS, linear, &["warm_start", "not supported yet"]);
    assert_rejected(LABEL_COLUMNS, "train: {algorithm: random_forest, task: binary, warm_start: old@1}", &["not supported yet"]);
    assert_rejected(LABEL_COLUMNS, &warm_start("").replace("binary", "squared_error"), &["old@1", "a different objective"]);
    assert_rejected("target: flag, ignore: price", &warm_start(""), &["the target is `flag`, but that of old@1 is `label`"]);
    assert_rejected("target: label, offset: price", &warm_start(""), &["the offset is `price`, but that of old@1 is none"]);
    assert_rejected("target: label, ignore: [price, city]", &warm_start(""), &["`columns.ignore` differs from that of old@1"]);
    assert_rejected(
        LABEL_COLUMNS,
        &format!("features: [{{drop: city}}]\n{}", warm_start("")),
        &["`features` differs from that of old@1"],
    );
    let narrow = job("no", "data/", LABEL_COLUMNS, &warm_start("")).replace("amount, age, city,", "amount, city,");
    let outcome = run(&sheaf, &narrow, &["--workers", "1"]);
    assert!(outcome.code == 2 && outcome.stderr.contains("age"), "{outcome:?}");
}

// Fault injection.

const PRICE_COLUMNS: &str = "target: price, categorical: zone, ignore: label";

fn write_fault_jobs(folder: &Path) {
    write_parts(&folder.join("data"), 11, 6000);
    let absolute = "train: {algorithm: gradient_boosting, objective: absolute, max_leaves: 8, learning_rate: 0.3, trees:";
    let old = job("old", "data/", PRICE_COLUMNS, &format!("{FEATURES}\n{absolute} 4}}"));
    let dropped = format!("{absolute} 16, boosting: dart, drop_rate: 0.3, skip_drop: 0.2, warm_start: old@1}}");
    std::fs::write(folder.join("old.yaml"), old).unwrap();
    std::fs::write(folder.join("job.yaml"), job("new", "data/", "target: price", &dropped)).unwrap();
}

#[test]
#[ignore = "full tier"]
fn dart_warm_start_with_median_leaves_survives_kills() {
    let sheaf = SheafRunner::new(crate::program());
    write_fault_jobs(sheaf.folder());
    let undisturbed = |workers: &str| {
        let store = format!("store-{workers}");
        sheaf.run_job("old.yaml", &store, &["--workers", workers]);
        sheaf.run_job("job.yaml", &store, &["--workers", workers, "--threads", "1"]).sha256()
    };
    let expected = undisturbed("1");
    assert_eq!(undisturbed("3"), expected);
    let setup = ClusterOptions::workers(2).with_slow_workers().with_coordinator_arguments(&["--checkpoint-every", "200ms"]);
    let mut cluster = TestCluster::start(Path::new(crate::program()), setup);
    write_fault_jobs(cluster.folder());
    let old = cluster.submit("old.yaml", &[]);
    cluster.wait_model(&old);
    assert_eq!(cluster.train_through_faults("job.yaml", [20, 50]), expected);
    cluster.finish();
}
