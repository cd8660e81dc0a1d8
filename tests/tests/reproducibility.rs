//! Bit-for-bit reproducibility with real processes.
//!
//! The model hash must not depend on the number of workers or threads, the memory limit, the SIMD instruction set,
//! paranoid mode, spilling, or a killed worker.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;

use rustix::process::Signal;
use serde_json::Value;
use sheaf_tests::matrix::shards_per_worker;
use sheaf_tests::process::{is_running, send_signal, wait_for, wait_for_output};
use sheaf_tests::{ClusterShape, ProcessOutput, SheafRunner, write_parts};

const ROWS: usize = 6000;
/// Enough rows for several shards on each of three workers.
const FEW_ROWS: usize = 2500;

fn create_runner(rows: usize) -> SheafRunner {
    let sheaf = SheafRunner::new(crate::program());
    write_parts(&sheaf.folder().join("data"), 11, rows);
    sheaf
}

/// Returns a job over seven files with uneven row groups. Its filter keeps about two thirds of the rows and empties
/// some row groups.
fn job(name: &str, shard_rows: u32, target: &str, train: &str) -> String {
    format!(
        "version: 1
name: {name}
seed: 3
shard_rows: {shard_rows}
tables: {{rows: data/}}
prepare: |
  SELECT id, amount, age, city, flag, {target} FROM rows
  WHERE amount < 300 AND id NOT BETWEEN 1000 AND 1400
columns: {{target: {target}, key: id}}
split: {{by: random, test: 0.2, validation: 0.1}}
features:
  - sql: {{log_amount: ln(1 + amount), square: amount * amount / 1000, inverse: 10 / (1 + amount), wave: sin(amount / 7)}}
  - impute: {{columns: age, strategy: median, indicator: true}}
  - standardize: [amount, log_amount, square, inverse, wave, age]
  - one_hot: city
train:
{train}
publish: {{model: {name}}}
"
    )
}

const LOGISTIC: &str = "  algorithm: logistic_regression\n  solver: lbfgs\n  l2: 0.0000001";
const LINEAR: &str = "  algorithm: linear_regression\n  solver: lbfgs\n  l2: 0.0001";

/// Returns the hashes of a job's model and of the profile of its training rows.
fn hashes(sheaf: &SheafRunner, store: &str, outcome: &ProcessOutput) -> (String, String) {
    let job = outcome.json()["job"].as_str().unwrap().to_owned();
    let record = std::fs::read_to_string(sheaf.folder().join(format!("{store}/jobs/{job}/model.json"))).unwrap();
    let record: Value = serde_json::from_str(&record).unwrap();
    (outcome.sha256(), record["training_profile"].as_str().unwrap().to_owned())
}

fn count_steps(result: &Value) -> usize {
    result["training"]["loss"].as_array().unwrap().len()
}

fn assert_same_model_on_shapes(shapes: &[ClusterShape], name: &str, shard_rows: u32, target: &str, train: &str) {
    let sheaf = create_runner(ROWS);
    sheaf.write("job.yaml", &job(name, shard_rows, target, train));
    let mut found = BTreeMap::new();
    for shape in shapes {
        let store = format!("store-{}", shape.workers);
        let outcome = shape.run_job(&sheaf, "job.yaml", &store, &["--speculation", "off"]);
        let result = outcome.json();
        assert!(count_steps(&result) > 20, "{name} took only {} steps", count_steps(&result));
        let shards = shards_per_worker(&result);
        if shard_rows == 64 {
            let all_contributed = shards.len() == shape.workers && shards.values().all(|count| *count > 0);
            assert!(all_contributed, "every worker contributes: {shards:?}");
        }
        found.insert(shape, hashes(&sheaf, &store, &outcome));
    }
    let first = found.values().next().unwrap();
    assert!(found.values().all(|hashes| hashes == first), "{name}, shards of {shard_rows}: {found:?}");
}

#[test]
fn logistic_regression_on_one_and_three_workers() {
    assert_same_model_on_shapes(&ClusterShape::contrasting_pair(), "logistic-64", 64, "label", LOGISTIC);
}

#[test]
fn linear_regression_on_one_and_three_workers() {
    assert_same_model_on_shapes(&ClusterShape::contrasting_pair(), "linear-1536", 1536, "price", LINEAR);
}

#[test]
#[ignore = "full tier"]
fn logistic_with_shards_of_64_rows() {
    assert_same_model_on_shapes(&ClusterShape::all(), "logistic-64", 64, "label", LOGISTIC);
}

#[test]
#[ignore = "full tier"]
fn logistic_with_shards_of_1536_rows() {
    assert_same_model_on_shapes(&ClusterShape::all(), "logistic-1536", 1536, "label", LOGISTIC);
}

#[test]
#[ignore = "full tier"]
fn linear_with_shards_of_64_rows() {
    assert_same_model_on_shapes(&ClusterShape::all(), "linear-64", 64, "price", LINEAR);
}

#[test]
#[ignore = "full tier"]
fn linear_with_shards_of_1536_rows() {
    assert_same_model_on_shapes(&ClusterShape::all(), "linear-1536", 1536, "price", LINEAR);
}

#[test]
fn models_of_every_kind_on_one_and_three_workers() {
    check_models_of_every_kind(FEW_ROWS, &ClusterShape::contrasting_pair());
}

#[test]
#[ignore = "full tier"]
fn models_of_every_kind() {
    check_models_of_every_kind(ROWS, &ClusterShape::all());
}

/// Trains k-means, multiclass logistic regression and a neural network, each after feature steps that are fitted to the
/// data.
fn check_models_of_every_kind(rows: usize, shapes: &[ClusterShape]) {
    let sheaf = create_runner(rows);
    for (name, target, train) in [
        ("clusters", "flag", "{algorithm: kmeans, k: 6, starts: 2}"),
        ("classes", "city", "{algorithm: logistic_regression, task: multiclass, l2: 0.001}"),
        ("network", "city", "{algorithm: mlp, task: multiclass, hidden: [8], epochs: 3, batch_size: 500}"),
    ] {
        let job = format!(
            "version: 1
name: {name}
seed: 3
shard_rows: 64
tables: {{rows: data/}}
prepare: SELECT id, amount, amount AS paid, amount AS due, age, flag, city, city AS town FROM rows WHERE city IS NOT NULL
columns: {{target: {target}, key: id}}
split: {{by: random, test: 0.2}}
features:
  - impute: {{columns: [age, amount, paid, due], strategy: median}}
  - polynomial: [amount, age]
  - quantile_bins: {{columns: paid, bins: 7}}
  - robust: due
  - standardize: [amount, age, amount_pow2, age_pow2, amount_x_age]
  - count_encode: {{columns: town, share: true}}
  - keep: [amount, age, amount_pow2, age_pow2, amount_x_age, paid, due, town]
train: {train}
"
        );
        sheaf.write("job.yaml", &job);
        let run = |shape: &ClusterShape| {
            let store = format!("{name}-{}", shape.workers);
            hashes(&sheaf, &store, &shape.run_job(&sheaf, "job.yaml", &store, &["--speculation", "off"]))
        };
        let found: Vec<_> = shapes.iter().map(run).collect();
        assert!(found.iter().all(|hashes| *hashes == found[0]), "{name}: {found:?}");
    }
}

#[test]
fn instruction_sets_may_be_mixed() {
    let sheaf = create_runner(FEW_ROWS);
    sheaf.write("job.yaml", &job("levels", 64, "label", LOGISTIC));
    let plain = sheaf.run_job("job.yaml", "a", &["--workers", "1"]).sha256();
    let levels = sheaf_tests::process::available_instruction_sets();
    let list = levels.join(",");
    let mixed = sheaf.run_job("job.yaml", "b", &["--workers", "3", "--threads", "1", "--kernel-levels", &list]);
    assert_eq!(mixed.sha256(), plain, "levels {list}");
    for level in &levels {
        assert_eq!(
            sheaf.run_job("job.yaml", level, &["--workers", "1", "--kernel-levels", level]).sha256(),
            plain,
            "level {level}"
        );
    }
}

#[test]
fn reruns_paranoid_mode_and_spilling_give_the_same_model() {
    let sheaf = create_runner(ROWS);
    sheaf.write("job.yaml", &job("again", 256, "label", LOGISTIC));
    let run = |store: &str, more: &[&str]| hashes(&sheaf, store, &sheaf.run_job("job.yaml", store, more));
    let first = run("a", &["--workers", "2"]);
    assert_eq!(run("b", &["--workers", "2"]), first);
    assert_eq!(run("c", &["--workers", "3", "--paranoid"]), first);
    assert_eq!(hashes(&sheaf, "d", &sheaf.run_spilling_job("job.yaml", "d", &["--workers", "2"])), first, "spilled");
}

#[test]
#[ignore = "full tier"]
fn a_worker_killed_while_training_changes_nothing() {
    let sheaf = create_runner(ROWS);
    sheaf.write("job.yaml", &job("killed", 64, "label", LOGISTIC));
    let plain = hashes(&sheaf, "a", &sheaf.run_job("job.yaml", "a", &["--workers", "1"]));
    let arguments =
        ["run", "job.yaml", "--store", "b", "-o", "json", "--workers", "3", "--threads", "1", "--paranoid", "--pid-file", "pids"];
    let mut command = sheaf.command(&arguments);
    let log = sheaf.folder().join("progress.txt");
    command.stdout(std::process::Stdio::piped()).stderr(std::fs::File::create(&log).unwrap());
    command.env("SHEAF_LOG", "warn");
    let hold = sheaf.hold_training_at(&mut command, 5);
    let child = command.spawn().unwrap();
    let pids = wait_for("the worker processes", || std::fs::read_to_string(sheaf.folder().join("pids")).ok());
    let victim: u32 = pids.lines().nth(1).unwrap().parse().unwrap();
    wait_for("training", || hold.with_extension("reached").exists().then_some(()));
    send_signal(victim, Signal::KILL);
    wait_for("the worker to exit", || (!is_running(victim)).then_some(()));
    std::fs::remove_file(hold).unwrap();
    let outcome = wait_for_output(child).succeeded();
    assert_eq!(hashes(&sheaf, "b", &outcome), plain);
    let log = std::fs::read_to_string(&log).unwrap();
    assert!(log.contains("worker lost"), "the coordinator saw the loss: {log}");
    for pid in pids.lines() {
        assert!(!is_running(pid.parse().unwrap()), "worker {pid} is still running");
    }
}

#[test]
fn test_rows_change_no_fitted_value() {
    let sheaf = create_runner(ROWS);
    let split = "split: {by: column, column: part}";
    let text = job("held-out", 64, "label", LOGISTIC)
        .replace("flag, label", "flag, label, part")
        .replace("split: {by: random, test: 0.2, validation: 0.1}", split);
    sheaf.write("a.yaml", &text);
    // The second job has the same training rows, but very different values in the test rows.
    let other = text
        .replace("SELECT id, amount,", "SELECT id, CASE WHEN part = 'test' THEN amount * 1000 + 7 ELSE amount END AS amount,");
    let other = other.replace(", label, part", ", CASE WHEN part = 'test' THEN 1 - label ELSE label END AS label, part");
    sheaf.write("b.yaml", &other);
    let a = sheaf.run_job("a.yaml", "a", &[]).json();
    let b = sheaf.run_job("b.yaml", "b", &[]).json();
    assert_eq!(a["model"]["sha256"], b["model"]["sha256"]);
    assert_ne!(a["metrics"]["test"], b["metrics"]["test"]);
    assert_eq!(a["metrics"]["train"], b["metrics"]["train"]);
}

/// Returns a CSV table with a key. If `other` is true, the test rows keep their keys but get different values.
fn csv(other: bool) -> String {
    let mut rows = sheaf_tests::TestRowGenerator::new(21);
    let mut text = String::from("id,x,y,part\n");
    for id in 0..1500 {
        let (x, noise) = (rows.uniform(), rows.uniform());
        let test = id % 5 == 0;
        let (x, y) = if other && test { (x * 100.0 - 3.0, noise) } else { (x, 2.0 * x + noise) };
        text.push_str(&format!("{id},{x},{y},{}\n", if test { "test" } else { "train" }));
    }
    text
}

#[test]
fn test_rows_change_no_fitted_value_of_a_materialized_table() {
    let sheaf = SheafRunner::new(crate::program());
    let job = |file: &str| {
        format!(
            "version: 1\nname: csv\nshard_rows: 64\ntables: {{rows: {file}}}\nprepare: SELECT id, x, x * x AS square, y, part FROM rows\n\
             columns: {{target: y, key: id}}\nsplit: {{by: column, column: part}}\nfeatures: [{{standardize: \"*\"}}]\n\
             train: {{algorithm: linear_regression}}\n"
        )
    };
    for (name, other) in [("a", false), ("b", true)] {
        sheaf.write(&format!("{name}.csv"), &csv(other));
        sheaf.write(&format!("{name}.yaml"), &job(&format!("{name}.csv")));
    }
    let a = sheaf.run_job("a.yaml", "a", &["--workers", "3", "--threads", "1"]).json();
    let b = sheaf.run_job("b.yaml", "b", &["--workers", "2"]).json();
    assert_eq!(a["model"]["sha256"], b["model"]["sha256"]);
    assert_ne!(a["metrics"]["test"], b["metrics"]["test"]);
}
