//! Reproducibility of learning to rank. The workers group the rows of each query, and the model must not depend on
//! their number, on a killed or joining worker, or on a killed coordinator.

use std::collections::BTreeMap;
use std::path::Path;

use sheaf_tests::SheafRunner;
use sheaf_tests::cluster::{ClusterOptions, TestCluster};
use sheaf_tests::matrix::shards_per_worker;
use sheaf_tests::write_parts;

const ROWS: usize = 6000;

const LAMBDARANK: &str = "{algorithm: gradient_boosting, objective: lambdarank, trees: 15, max_leaves: 10, learning_rate: 0.2, \
     truncation_level: 8, early_stopping: {rounds: 8}}";
const MAP: &str = "{algorithm: gradient_boosting, objective: map, trees: 8, max_leaves: 8, subsample: 0.8}";

const GRADE: &str = "CASE WHEN price < 1 THEN 0 WHEN price < 3 THEN 1 WHEN price < 5 THEN 2 ELSE 3 END";
const RELEVANT: &str = "CASE WHEN price < 4 THEN 0 ELSE 1 END";

/// Returns a job with 300 queries whose rows are spread over all files. `more` adds a column.
fn job(name: &str, grade: &str, more: &str, train: &str) -> String {
    format!(
        "version: 1
name: {name}
seed: 3
shard_rows: 64
tables: {{rows: data/}}
prepare: |
  SELECT id, id % 300 AS query, {grade} AS grade, amount, age, city, flag{more} FROM rows WHERE amount < 300
columns: {{target: grade, query: query, key: id}}
split: {{by: random, test: 0.2, validation: 0.2}}
train: {train}
publish: {{model: {name}}}
"
    )
}

/// Checks that a job gives the same model and metrics on 1, 2, 3 and 5 workers, and returns its test NDCG.
fn train_reproducibly(name: &str, grade: &str, more: &str, train: &str) -> f64 {
    let sheaf = SheafRunner::new(crate::program());
    write_parts(&sheaf.folder().join("data"), 11, ROWS);
    sheaf.write("job.yaml", &job(name, grade, more, train));
    let (mut hashes, mut metrics) = (BTreeMap::new(), BTreeMap::new());
    for workers in [1, 2, 3, 5] {
        let count = workers.to_string();
        let more = ["--workers", &count, "--threads", if workers == 2 { "2" } else { "1" }, "--speculation", "off"];
        let outcome = sheaf.run_job("job.yaml", &count, &more);
        let shards = shards_per_worker(&outcome.json());
        let all_contributed = shards.len() == workers && shards.values().all(|count| *count > 0);
        assert!(all_contributed, "every worker contributes: {shards:?}");
        hashes.insert(workers, outcome.sha256());
        metrics.insert(workers, outcome.json()["metrics"].clone());
    }
    assert!(hashes.values().all(|hash| *hash == hashes[&1]), "{name}: {hashes:?}");
    assert!(metrics.values().all(|found| *found == metrics[&1]), "{name}: {metrics:?}");
    metrics[&1]["test"]["ndcg@10"].as_f64().unwrap()
}

#[test]
#[ignore = "full tier"]
fn lambdarank_for_any_number_of_workers() {
    let ndcg = train_reproducibly("grades", GRADE, "", LAMBDARANK);
    assert!(ndcg > 0.7, "the NDCG is too low: {ndcg}");
}

/// A window function makes the query more than row-wise, so a distributed query writes the shards.
#[test]
#[ignore = "full tier"]
fn average_precision_after_a_query_for_any_number_of_workers() {
    let window = ", avg(amount) OVER (PARTITION BY id % 300) AS usual";
    let ndcg = train_reproducibly("precision", RELEVANT, window, MAP);
    assert!(ndcg > 0.5, "the NDCG is too low: {ndcg}");
}

fn write_fault_job(folder: &Path) {
    write_parts(&folder.join("data"), 11, ROWS);
    let text = job("faults", GRADE, "", &LAMBDARANK.replace("trees: 15", "trees: 20").replace("rounds: 8", "rounds: 20"));
    std::fs::write(folder.join("job.yaml"), text).unwrap();
}

#[test]
#[ignore = "full tier"]
fn a_ranking_survives_a_kill_a_join_and_a_coordinator_killed() {
    let undisturbed = {
        let sheaf = SheafRunner::new(crate::program());
        write_fault_job(sheaf.folder());
        sheaf.run_job("job.yaml", "store", &["--workers", "1"]).sha256()
    };
    let setup = ClusterOptions::workers(2).with_slow_workers().with_coordinator_arguments(&["--checkpoint-every", "200ms"]);
    let mut cluster = TestCluster::start(Path::new(crate::program()), setup);
    write_fault_job(cluster.folder());
    assert_eq!(cluster.train_through_faults("job.yaml", [8, 25]), undisturbed);
    cluster.finish();
}
