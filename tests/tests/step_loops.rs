//! Step loops with real processes: workers run many steps under one lease, with few rounds through the coordinator, and
//! faults in the middle of a loop do not change the model.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::Path;

use serde_json::Value;
use sheaf_tests::cluster::{FollowedJob, JobLogLine, WorkerLaunchOptions};
use sheaf_tests::{ClusterOptions, GroupNetwork, SheafRunner, TestCluster, TestRowGenerator, write_parts, write_table};

use crate::observability::{metrics, value};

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

/// Writes a job whose rows have 32 numeric features, so that up to 16 workers own a slice of its histograms.
fn write_wide_job(cluster: &TestCluster, rows: usize, model: &str) {
    // At most eight workers share a row group, so 64 workers need many of those.
    let batch = TestRowGenerator::new(11).batch(rows);
    write_table(&cluster.folder().join("data/rows.parquet"), &batch, &vec![200; rows / 200]);
    let features: Vec<String> = (0..32).map(|index| format!("(id * {}) % 101 / 50.0 AS x{index}", 2 * index + 3)).collect();
    let features = features.join(", ");
    let job = format!(
        "version: 1\nname: wide\nshard_rows: 64\ntables: {{rows: data/}}\nprepare: SELECT id, label, {features} FROM rows"
    );
    cluster.write("job.yaml", &format!("{job}\n{model}\n"));
}

const WIDE_TREES: &str =
    "columns: {target: label, key: id}\ntrain: {algorithm: gradient_boosting, task: binary, trees: 6, max_leaves: 8}";

fn train_on_one_worker(cluster: &TestCluster) -> String {
    let embedded = SheafRunner::new(crate::program());
    let job = cluster.folder().join("job.yaml");
    embedded.run_job(job.to_str().unwrap(), "store", &["--workers", "1"]).sha256()
}

/// Trains on a new cluster. Returns the job's rounds and steps, and the messages between the workers.
fn count_messages(workers: usize, reduce_scatter: &str, model: &str) -> (u64, u64, u64) {
    let setup =
        ClusterOptions::workers(0).without_speculation().with_coordinator_arguments(&["--reduce-scatter", reduce_scatter]);
    let mut cluster = TestCluster::start(Path::new(crate::program()), setup);
    let arguments = ["--admin", "127.0.0.1:0"].map(str::to_owned).to_vec();
    for worker in 1..=workers {
        cluster.start_worker_with(worker, WorkerLaunchOptions { arguments: arguments.clone(), ..WorkerLaunchOptions::default() });
    }
    (1..=workers).for_each(|worker| _ = cluster.wait_joined(worker));
    write_wide_job(&cluster, 400 * workers, model);
    let job = cluster.submit("job.yaml", &[]);
    let status = cluster.wait_end(&job);
    assert_eq!(cluster.model_hash(&status), train_on_one_worker(&cluster));
    let (rounds, steps, contributors) = count_work(&status["result"], "train");
    assert_eq!(contributors, workers);

    let mut messages = 0;
    for worker in 1..=workers {
        let log = cluster.worker(worker).read_log();
        let opened: Value = serde_json::from_str(log.lines().find(|line| line.contains("admin port open")).unwrap()).unwrap();
        messages += value(&metrics(opened["address"].as_str().unwrap()), "sheaf_loop_messages_sent_total") as u64;
    }
    cluster.finish();
    (rounds, steps, messages)
}

fn check_messages_per_step(workers: usize, max_messages: u64) {
    let (rounds, steps, messages) = count_messages(workers, "always", WIDE_TREES);
    assert!(rounds < steps / 3, "{rounds} rounds for {steps} steps");
    // Every member sends at least once in each step of a loop.
    let expected = workers as u64 * (steps - rounds)..=max_messages * steps;
    assert!(expected.contains(&messages), "{messages} messages in {steps} steps");
}

#[test]
fn sixteen_workers_send_at_most_192_messages_per_step() {
    check_messages_per_step(16, 192);
}

#[test]
#[ignore = "full tier"]
fn messages_per_step_grow_as_n_log_n() {
    for workers in [32, 64] {
        check_messages_per_step(workers, 3 * workers as u64 * u64::from(workers.ilog2()));
    }
}

#[test]
fn kmeans_and_narrow_linear_models_run_in_loops_along_one_tree() {
    let kmeans = "columns: {key: id, ignore: [label]}\ntrain: {algorithm: kmeans, k: 12, tolerance: 0, max_iterations: 100}";
    let logistic = "columns: {target: label, key: id}\ntrain: {algorithm: logistic_regression, solver: lbfgs, l2: 0.0001}";
    for model in [kmeans, logistic] {
        let (rounds, steps, messages) = count_messages(6, "auto", model);
        assert!(rounds <= 30 && rounds < steps / 2, "{rounds} rounds for {steps} steps of {model}");
        assert!((1..=2 * 5 * steps).contains(&messages), "{messages} messages in {steps} steps of {model}");
    }
}

#[test]
fn a_worker_killed_at_each_hop_of_an_exchange_does_not_change_the_model() {
    // Six workers need two hops to the owners, and two hops back.
    let setup = ClusterOptions::workers(6).without_speculation().with_coordinator_arguments(&["--reduce-scatter", "always"]);
    let mut cluster = TestCluster::start(Path::new(crate::program()), setup);
    write_wide_job(&cluster, 2_400, WIDE_TREES);
    let undisturbed = train_on_one_worker(&cluster);
    for hop in 0..4 {
        let worker = hop as usize + 1;
        cluster.hold_exchange_at(hop);
        let job = cluster.submit("job.yaml", &[]);
        cluster.wait_held(&job);
        cluster.kill_worker(worker);
        // A member whose neighbor is gone may report that before the coordinator notices the loss.
        let is_aborted = |line: &JobLogLine| line.text.contains("the steps of the current lease are computed again");
        cluster.wait_until("the end of the loop", |_| job.lines().iter().any(is_aborted).then_some(()));
        cluster.release_hold();
        assert_eq!(cluster.wait_model(&job), undisturbed, "hop {hop}");
        cluster.start_worker(worker);
        cluster.wait_joined(worker);
    }
    cluster.finish();
}
