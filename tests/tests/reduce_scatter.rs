//! Reduce-scatter between worker processes: the trees stay bit-for-bit identical when a worker joins, a worker is
//! killed and the coordinator restarts.

use std::path::Path;

use sheaf_tests::{ClusterOptions, SheafRunner, TestCluster, write_parts};

const PROGRAM: &str = env!("CARGO_BIN_EXE_sheaf-under-test");

const JOB: &str = "version: 1
name: trees
seed: 3
shard_rows: 256
tables: {rows: data/}
prepare: SELECT id, amount, age, price, city, id % 7 AS zone, id % 101 AS lot, amount * age AS product, label FROM rows
columns: {target: label, key: id}
train: {algorithm: gradient_boosting, task: binary, trees: 12, max_leaves: 40, min_samples_leaf: 5, colsample_bytree: 0.6}
";

#[test]
fn reduce_scatter_trees_survive_a_kill_a_join_and_a_restart() {
    let write_job = |folder: &Path| {
        write_parts(&folder.join("data"), 11, 9_000);
        std::fs::write(folder.join("job.yaml"), JOB).expect("the directory is writable");
    };
    let embedded = SheafRunner::new(PROGRAM);
    write_job(embedded.folder());
    let undisturbed = embedded.run_job("job.yaml", "store", &["--workers", "1"]).sha256();
    let setup = ClusterOptions::workers(2).with_slow_workers().with_coordinator_arguments(&[
        "--checkpoint-every",
        "200ms",
        "--reduce-scatter",
        "always",
    ]);
    let mut cluster = TestCluster::start(Path::new(PROGRAM), setup);
    cluster.allow_warnings(&["computed again", "reduce-scatter failed twice"]);
    write_job(cluster.folder());
    assert_eq!(cluster.train_through_faults("job.yaml", [8, 40]), undisturbed);
    // Whether a step is repeated depends on the timing of the kill. A row of the fault matrix forces that case.
    assert!(cluster.log().contains("lost between steps"), "no owner was lost during training:\n{}", cluster.logs());
    cluster.finish();
}
