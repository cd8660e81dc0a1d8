//! Fault tolerance of iterative learners. After a killed worker, a joining worker and a killed coordinator, the model
//! must equal that of an undisturbed run on one worker. Trees are covered by `trees_reproducibility`.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::Path;

use sheaf_tests::{ClusterOptions, SheafRunner, TestCluster, write_parts};

const ROWS: usize = 6000;

/// The name, target and learner of each job: a network with synchronous mini-batches, a network with local SGD, k-means
/// run to convergence, multiclass logistic regression, a generalized linear model with its summary, and learners whose
/// state has several parts or is cached on the workers.
#[rustfmt::skip]
const JOBS: &[(&str, &str, &str)] = &[
    ("batches", "label", "algorithm: mlp, task: binary, hidden: [16, 8], epochs: 4, batch_size: 256, learning_rate: 0.02, dropout: 0.1, \
         early_stopping: {rounds: 4}"),
    ("averaged", "label", "algorithm: mlp, task: binary, hidden: [16, 8], epochs: 4, batch_size: 96, learning_rate: 0.02, local_steps: 4, \
         replicas: 6, optimizer: adamw, schedule: cosine"),
    ("clusters", "label", "algorithm: kmeans, k: 40, tolerance: 0"),
    ("classes", "tier", "algorithm: logistic_regression, task: multiclass, l1: 0.0001, tolerance: 1e-5, max_iterations: 60"),
    ("probit", "label", "algorithm: glm, family: binomial, link: probit, solver: lbfgs, tolerance: 1e-12, max_iterations: 40"),
    ("margins", "tier", "algorithm: linear_svm, task: multiclass, max_iterations: 25"),
    ("mixture", "label", "algorithm: gaussian_mixture, k: 3, tolerance: 0, max_iterations: 25"),
    ("bisections", "label", "algorithm: bisecting_kmeans, k: 30"),
    ("hazards", "label", "algorithm: cox, l2: 0.001"),
];

/// A recommender with more blocks than workers.
const RECOMMENDER_JOB: &str = "version: 1
name: ratings
seed: 3
shard_rows: 64
tables: {rows: data/}
prepare: SELECT id % 211 AS customer, concat(city, id % 13) AS shop, price FROM rows WHERE price IS NOT NULL
columns: {target: price, user: customer, item: shop}
split: {by: random, test: 0.2}
train: {algorithm: als, rank: 6, epochs: 30, blocks: 5}
publish: {model: ratings}
";

fn write_jobs(folder: &Path) {
    write_parts(&folder.join("data"), 11, ROWS);
    std::fs::write(folder.join("ratings.yaml"), RECOMMENDER_JOB).unwrap();
    for (name, target, train) in JOBS {
        // Networks accept string and categorical columns directly.
        let features = if train.contains("mlp") { "[]" } else { "[{one_hot: [city, zone]}, {standardize: [amount, age]}]" };
        let text = format!(
            "version: 1
name: {name}
seed: 3
shard_rows: 64
tables: {{rows: data/}}
prepare: |
  SELECT id, amount, age, city, id % 7 AS zone, {target} FROM
    (SELECT *, CASE WHEN price < 1 THEN 'low' WHEN price < 2.5 THEN 'mid' WHEN price < 4 THEN 'high' ELSE 'top' END AS tier FROM rows)
  WHERE city IS NOT NULL AND amount IS NOT NULL AND age IS NOT NULL
columns: {{target: {target}, key: id, categorical: zone}}
split: {{by: random, test: 0.2, validation: 0.1}}
features: {features}
train: {{{train}}}
publish: {{model: {name}}}
"
        );
        std::fs::write(folder.join(format!("{name}.yaml")), text).unwrap();
    }
}

fn create_sheaf() -> SheafRunner {
    let sheaf = SheafRunner::new(crate::program());
    write_jobs(sheaf.folder());
    sheaf
}

/// Kills a worker at the first of `steps`, and the coordinator at the second.
fn assert_recovers(file: &str, steps: [u64; 2]) {
    let undisturbed = create_sheaf().run_job(file, "store", &["--workers", "1"]).sha256();
    let setup = ClusterOptions::workers(2).with_slow_workers().with_coordinator_arguments(&["--checkpoint-every", "200ms"]);
    let mut cluster = TestCluster::start(Path::new(crate::program()), setup);
    // ALS always uses reduce-scatter, which repeats a step if an owner is lost.
    write_jobs(cluster.folder());
    assert_eq!(cluster.train_through_faults(file, steps), undisturbed);
    cluster.finish();
}

#[test]
#[ignore = "full tier"]
fn mini_batch_training_survives_a_kill_a_join_and_a_restart() {
    assert_recovers("batches.yaml", [8, 20]);
}

#[test]
#[ignore = "full tier"]
fn kmeans_survives_a_kill_a_join_and_a_restart() {
    assert_recovers("clusters.yaml", [8, 20]);
}

#[test]
#[ignore = "full tier"]
fn multiclass_regression_survives_a_kill_a_join_and_a_restart() {
    assert_recovers("classes.yaml", [8, 20]);
}

#[test]
#[ignore = "full tier"]
fn a_generalized_linear_model_survives_a_kill_a_join_and_a_restart() {
    assert_recovers("probit.yaml", [2, 6]);
}

#[test]
#[ignore = "full tier"]
fn learners_in_summation_form_survive_a_kill_a_join_and_a_restart() {
    for (file, steps) in
        [("margins.yaml", [6, 16]), ("mixture.yaml", [4, 20]), ("bisections.yaml", [6, 16]), ("hazards.yaml", [3, 7])]
    {
        assert_recovers(file, steps);
    }
}

#[test]
#[ignore = "full tier"]
fn als_survives_a_kill_a_join_and_a_restart() {
    assert_recovers("ratings.yaml", [6, 16]);
}

#[test]
#[ignore = "full tier"]
fn local_sgd_survives_a_kill_a_join_and_a_restart() {
    assert_recovers("averaged.yaml", [8, 20]);
}

#[test]
#[ignore = "full tier"]
fn little_memory_and_more_workers_change_nothing() {
    let sheaf = create_sheaf();
    for file in ["batches.yaml", "averaged.yaml"] {
        let result = sheaf.run_job(file, "one", &["--workers", "1"]);
        let auc = result.json()["metrics"]["test"]["auc"].as_f64().unwrap();
        assert!(auc > 0.65, "{file}: the network's AUC is too low: {auc}");
        let other = sheaf.run_spilling_job(file, "three", &["--workers", "3", "--threads", "2", "--paranoid"]);
        assert_eq!(other.sha256(), result.sha256(), "{file}");
    }
}
