//! Reduce-scatter between worker processes: trees and wide linear models stay bit-for-bit identical when a worker
//! joins, a worker is killed or paused, and the coordinator restarts.

use std::path::Path;
use std::time::{Duration, Instant};

use sheaf_tests::{ClusterOptions, SheafRunner, TestCluster, write_parts};

const JOB: &str = "version: 1
name: trees
seed: 3
shard_rows: 256
tables: {rows: data/}
prepare: SELECT id, amount, age, price, city, id % 7 AS zone, id % 101 AS lot, amount * age AS product, label FROM rows
columns: {target: label, key: id}
train: {algorithm: gradient_boosting, task: binary, trees: 12, max_leaves: 40, min_samples_leaf: 5, colsample_bytree: 0.6}
";

fn write_job(folder: &Path) {
    write_parts(&folder.join("data"), 11, 9_000);
    std::fs::write(folder.join("job.yaml"), JOB).expect("the directory is writable");
}

/// Returns the hash of the model that one worker trains without faults.
fn train_undisturbed() -> String {
    let embedded = SheafRunner::new(crate::program());
    write_job(embedded.folder());
    embedded.run_job("job.yaml", "store", &["--workers", "1"]).sha256()
}

#[test]
#[ignore = "full tier"]
fn reduce_scatter_trees_survive_a_kill_a_join_and_a_restart() {
    let undisturbed = train_undisturbed();
    let setup = ClusterOptions::workers(2).with_slow_workers().with_coordinator_arguments(&[
        "--checkpoint-every",
        "200ms",
        "--reduce-scatter",
        "always",
    ]);
    let mut cluster = TestCluster::start(Path::new(crate::program()), setup);
    write_job(cluster.folder());
    assert_eq!(cluster.train_through_faults("job.yaml", [8, 40]), undisturbed);
    // Whether a step is repeated depends on the timing of the kill. A row of the fault matrix forces that case.
    let was_lost = ["lost between steps", "lost during the steps"].iter().any(|note| cluster.log().contains(note));
    assert!(was_lost, "no owner was lost during training:\n{}", cluster.logs());
    cluster.finish();
}

#[test]
fn a_wide_model_survives_a_kill_a_join_and_a_restart() {
    let job = "version: 1
name: wide
shard_rows: 256
tables: {rows: data/}
prepare: SELECT id, city, CAST(id % 101 AS VARCHAR) AS lot, CAST(id % 37 AS VARCHAR) AS zone, label FROM rows
columns: {target: label, key: id}
features: [{hash: {columns: [city, lot, zone], size: 65536}}]
train: {algorithm: logistic_regression, tolerance: 0, max_iterations: 13}
";
    let arguments = ["--checkpoint-every", "1ms", "--reduce-scatter", "always"];
    let mut cluster =
        TestCluster::start(Path::new(crate::program()), ClusterOptions::workers(2).with_coordinator_arguments(&arguments));
    let embedded = SheafRunner::new(crate::program());
    for folder in [embedded.folder(), cluster.folder()] {
        write_parts(&folder.join("data"), 11, 1_000);
        std::fs::write(folder.join("job.yaml"), job).expect("the directory is writable");
    }
    assert_eq!(cluster.train_through_faults("job.yaml", [3, 9]), embedded.run_job("job.yaml", "store", &[]).sha256());
    cluster.finish();
}

/// A pause that outlasts the keep-alive timeout between workers, but not the heartbeat timeout, used to abort the step. An
/// overloaded machine has the same effect.
#[test]
fn a_paused_worker_does_not_abort_a_step() {
    let arguments = ["--reduce-scatter", "always", "--worker-timeout", "60s"];
    let setup = ClusterOptions::workers(3).with_slow_workers().without_speculation().with_coordinator_arguments(&arguments);
    let mut cluster = TestCluster::start(Path::new(crate::program()), setup);
    write_job(cluster.folder());
    cluster.hold_loop_at(2);
    let job = cluster.submit("job.yaml", &[]);
    cluster.wait_held(&job);
    cluster.stop_worker(1);
    cluster.release_hold();
    // The other workers notice nothing if they have already fetched their partials of the current step.
    let deadline = Instant::now() + Duration::from_secs(9);
    cluster.wait_until("the keep-alive timeout to expire", |cluster| {
        let has_noticed = [2, 3].into_iter().any(|number| cluster.worker(number).read_log().contains("another worker broke"));
        (has_noticed || Instant::now() > deadline).then_some(())
    });
    cluster.resume_worker(1);
    assert_eq!(cluster.wait_model(&job), train_undisturbed());
    // If the pause interrupted a keep-alive ping to the coordinator, the worker joins again, and that does cost a step.
    let log = cluster.log();
    assert!(!log.contains("is computed again") || log.contains(" lost"), "a step was repeated:\n{}", cluster.logs());
    cluster.finish();
}
