//! Step loops with real processes: workers run many steps under one lease, with few rounds through the coordinator, and
//! faults in the middle of a loop do not change the model.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::Path;

use serde_json::Value;
use sheaf_tests::cluster::FollowedJob;
use sheaf_tests::{ClusterOptions, GroupNetwork, SheafRunner, TestCluster, write_parts};

const TREES: u64 = 100;

fn write_job(folder: &Path, rows: usize, settings: &str) {
    write_parts(&folder.join("data"), 11, rows);
    let job = format!(
        "version: 1
name: trees
tables: {{rows: data/}}
prepare: SELECT id, amount, age, price, city, label FROM rows
columns: {{target: label, key: id}}
train: {{algorithm: gradient_boosting, task: binary, trees: {TREES}}}
{settings}
"
    );
    std::fs::write(folder.join("job.yaml"), job).unwrap();
}

fn find_work<'r>(result: &'r Value, phase: &str) -> &'r Value {
    result["work"].as_array().unwrap().iter().find(|work| work["phase"] == phase).unwrap()
}

/// Returns the number of rounds, of steps and of contributing workers in a phase.
fn count_work(result: &Value, phase: &str) -> (u64, u64, usize) {
    let work = find_work(result, phase);
    (work["rounds"].as_u64().unwrap(), work["steps"]["count"].as_u64().unwrap(), work["shards"].as_object().unwrap().len())
}

#[test]
fn one_worker_trains_100_trees_in_at_most_20_rounds() {
    let sheaf = SheafRunner::new(crate::program());
    write_job(sheaf.folder(), 20_000, "");
    let result = sheaf.run_job("job.yaml", "store", &[]).json();
    let (rounds, steps, _) = count_work(&result, "train");
    assert!(rounds <= 20 && steps > 3 * TREES, "{rounds} rounds for {steps} steps");
    assert_eq!(result["training"]["loss"].as_array().unwrap().len() as u64, TREES + 1);
    // Scripts that were written for two default workers expect a slowest worker in each phase.
    assert_eq!(result["work"][0]["waited_for"], serde_json::json!({"1": 0.0}));
}

#[test]
fn folds_run_side_by_side_on_different_workers() {
    let sheaf = SheafRunner::new(crate::program());
    write_job(sheaf.folder(), 600, "shard_rows: 256\nsplit: {folds: 3}");
    let result = sheaf.run_job("job.yaml", "store", &["--workers", "2", "--threads", "1"]).json();
    let (rounds, steps, workers) = count_work(&result, "cross-validate");
    assert!(workers == 2 && rounds < steps / 10, "{rounds} rounds for {steps} steps on {workers} workers");
}

/// Trains on a group of workers, and compares the model with that of steps which all pass through the coordinator.
fn check_group(workers: usize, rows: usize, reduce_scatter: &str) {
    let train = |arguments: &[&str]| {
        let setup = ClusterOptions::workers(workers).without_speculation().with_coordinator_arguments(arguments);
        let mut cluster = TestCluster::start(Path::new(crate::program()), setup);
        write_job(cluster.folder(), rows, "shard_rows: 64");
        let text = std::fs::read_to_string(cluster.folder().join("job.yaml")).unwrap();
        cluster.write("job.yaml", &text.replace("trees: 100", "trees: 20, max_leaves: 8"));
        let job = cluster.submit("job.yaml", &[]);
        let status = cluster.wait_end(&job);
        let hash = cluster.model_hash(&status);
        let peer_bytes = find_work(&status["result"], "train")["peer_bytes"].as_u64().unwrap();
        cluster.finish();
        (hash, count_work(&status["result"], "train"), peer_bytes)
    };
    let (expected, (rounds, steps, _), peer_bytes) = train(&["--reduce-scatter", "never"]);
    assert_eq!((rounds, peer_bytes), (steps, 0), "the reference must not use loops");
    let (hash, (rounds, _, contributors), peer_bytes) = train(&["--reduce-scatter", reduce_scatter]);
    assert_eq!((hash, contributors), (expected, workers));
    assert!(rounds <= 20, "{rounds} rounds for 20 trees");
    assert!(peer_bytes > 20 * rows as u64, "the workers exchanged only {peer_bytes} bytes");
}

#[test]
fn three_workers_need_at_most_one_round_per_tree() {
    check_group(3, 1_500, "always");
}

#[test]
#[ignore = "full tier"]
fn thirty_two_workers_need_at_most_one_round_per_tree() {
    check_group(32, 12_000, "auto");
    check_group(32, 12_000, "always");
}

/// Waits until the job has advanced by more steps than it runs one by one after a fault.
fn wait_for_loop(cluster: &mut TestCluster, job: &FollowedJob) {
    cluster.wait_step(job, job.step() + 20);
}

fn wait_for_abort(cluster: &mut TestCluster, reason: &str) {
    let note = format!("the steps of the current lease are computed again, because worker {reason}");
    cluster.wait_until(&note, |cluster| cluster.log().contains(&note).then_some(()));
}

#[test]
fn faults_in_the_middle_of_a_loop_do_not_change_the_model() {
    let embedded = SheafRunner::new(crate::program());
    write_job(embedded.folder(), 1_500, "shard_rows: 128");
    let undisturbed = embedded.run_job("job.yaml", "store", &[]).sha256();
    let setup = ClusterOptions::workers(3).with_coordinator_arguments(&["--worker-timeout", "60s"]);
    let mut cluster = TestCluster::start(Path::new(crate::program()), setup);
    write_job(cluster.folder(), 1_500, "shard_rows: 128");
    let (killed, paused) = (cluster.wait_joined(1), cluster.wait_joined(2));
    cluster.hold_loop_at(5);
    let job = cluster.submit("job.yaml", &[]);

    cluster.wait_held(&job);
    cluster.kill_worker(1);
    wait_for_abort(&mut cluster, &format!("{killed} left"));

    // The other worker takes over the paused one's shards long before the heartbeat timeout.
    cluster.hold_loop_at(10);
    cluster.wait_held(&job);
    cluster.stop_worker(2);
    wait_for_abort(&mut cluster, &format!("{paused} was silent"));
    let step = job.step();
    cluster.hold_training_at(step + 20);
    cluster.wait_step(&job, step + 1);
    cluster.resume_worker(2);

    cluster.start_worker(4);
    cluster.wait_joined(4);
    cluster.hold_loop_at(15);
    cluster.wait_held(&job);
    cluster.kill_coordinator();
    cluster.release_hold();
    assert!(!job.has_finished_phase("train"), "training was over before the last fault");
    cluster.start_coordinator();
    assert_eq!(cluster.wait_model(&job), undisturbed);
    cluster.finish();
}

#[test]
#[ignore = "full tier"]
fn loops_save_checkpoints_and_admit_a_new_worker() {
    let embedded = SheafRunner::new(crate::program());
    write_job(embedded.folder(), 1_500, "shard_rows: 128");
    let undisturbed = embedded.run_job("job.yaml", "store", &[]).sha256();
    let setup = ClusterOptions::workers(2).without_speculation().with_coordinator_arguments(&["--checkpoint-every", "200ms"]);
    let mut cluster = TestCluster::start(Path::new(crate::program()), setup);
    write_job(cluster.folder(), 1_500, "shard_rows: 128");
    cluster.kill_coordinator();
    cluster.start_coordinator_with(&[("SHEAF_CRASH_AT", "after-pointer#2")]);
    // Checkpoints are due by the clock, so allow only a few steps per poll until the second one.
    let mut step = 1;
    let job = cluster.submit_and_hold(step);
    cluster.wait_until("a crash after the second checkpoint", |cluster| {
        step = (step + 2).min(job.step() + 20);
        cluster.hold_training_at(step);
        cluster.coordinator().exit_status()
    });
    cluster.start_coordinator();
    let find_resumed_step = |_: &mut TestCluster| {
        job.lines().into_iter().find(|line| line.text.starts_with("resuming from the checkpoint")).and_then(|line| line.step)
    };
    let resumed_step = cluster.wait_until("training to resume from a checkpoint", find_resumed_step);

    // The hold keeps the job from ending before the new worker has loaded its shards.
    cluster.hold_training_at(resumed_step + 2 * TREES);
    cluster.wait_step(&job, resumed_step + 20);
    cluster.start_worker(3);
    let joined = cluster.wait_joined(3);
    let note = format!("worker {joined} is ready");
    cluster.wait_until(&note, |cluster| cluster.log().contains(&note).then_some(()));
    cluster.release_hold();
    let status = cluster.wait_end(&job);
    assert_eq!(cluster.model_hash(&status), undisturbed);
    let (rounds, steps, _) = count_work(&status["result"], "train");
    assert!(rounds < steps / 2, "{rounds} rounds for {steps} steps");
    assert!(find_work(&status["result"], "train")["shards"][joined.to_string()].as_u64() > Some(0), "{status:#}");
    cluster.finish();
}

#[test]
fn a_failover_in_the_middle_of_a_loop_does_not_change_the_model() {
    let embedded = SheafRunner::new(crate::program());
    write_job(embedded.folder(), 1_500, "shard_rows: 128");
    let undisturbed = embedded.run_job("job.yaml", "store", &[]).sha256();
    let setup = ClusterOptions::workers(2).with_group(3, GroupNetwork::Loopback).without_speculation();
    let mut cluster = TestCluster::start(Path::new(crate::program()), setup);
    write_job(cluster.folder(), 1_500, "shard_rows: 128");
    cluster.hold_loop_at(10);
    let job = cluster.submit("job.yaml", &[]);
    cluster.wait_held(&job);
    cluster.kill_leader();
    cluster.release_hold();
    let status = cluster.wait_end(&job);
    assert!(status["restarts"].as_u64() >= Some(1), "the job ended before the failover: {status:#}");
    assert_eq!(cluster.model_hash(&status), undisturbed);
    let (rounds, steps, _) = count_work(&status["result"], "train");
    assert!(rounds < steps / 4, "the new leader needed {rounds} rounds for {steps} steps");
    cluster.finish();
}

#[test]
fn a_loop_shares_its_worker_with_another_job_and_can_be_canceled() {
    check_sharing_and_cancellation(1, "");
}

#[test]
fn a_group_shares_its_workers_with_another_job_and_can_be_canceled() {
    check_sharing_and_cancellation(2, "shard_rows: 128");
}

fn check_sharing_and_cancellation(workers: usize, settings: &str) {
    let mut cluster = TestCluster::start(Path::new(crate::program()), ClusterOptions::workers(workers));
    write_job(cluster.folder(), 1_500, settings);
    let text = std::fs::read_to_string(cluster.folder().join("job.yaml")).unwrap();
    cluster.write("long.yaml", &text.replace("trees: 100", "trees: 10000, learning_rate: 0.001"));
    cluster.write("short.yaml", &text.replace("trees: 100", "trees: 5"));
    let long = cluster.submit("long.yaml", &[]);
    wait_for_loop(&mut cluster, &long);
    let short = cluster.submit("short.yaml", &[]);
    assert_eq!(cluster.wait_end(&short)["state"], "succeeded");
    wait_for_loop(&mut cluster, &long);
    cluster.run(&["jobs", "cancel", &long.id]).succeeded();
    assert_eq!(cluster.wait_end(&long)["state"], "cancelled");
    cluster.finish();
}
