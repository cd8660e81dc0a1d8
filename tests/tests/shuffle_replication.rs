//! Deferred replication of shuffle data, with real processes: a short query writes no replicas, and a worker can be killed
//! before, during and after the start of replication.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use serde_json::Value;
use sheaf_tests::cluster::{FollowedJob, WorkerLaunchOptions};
use sheaf_tests::process::wait_for_output;
use sheaf_tests::{ClusterOptions, TestCluster, write_parts};

const WORKERS: usize = 3;
/// The later stages of this query read what its first stages have written.
const QUERY: &str = "SELECT a.id, count(*) AS n, max(b.amount) AS amount, max(a.label) AS label \
                     FROM t a JOIN t b ON a.id % 200 = b.id % 200 GROUP BY a.id";

/// Starts workers that each have a spill directory, and writes a job with [`QUERY`].
fn start_cluster(arguments: &[&str]) -> TestCluster {
    let setup = ClusterOptions::workers(0).with_coordinator_arguments(arguments);
    let mut cluster = TestCluster::start(Path::new(crate::program()), setup);
    write_parts(&cluster.folder().join("data"), 5, 900);
    let job = format!(
        "version: 1
name: joined
tables: {{t: data/}}
prepare: {QUERY}
columns: {{target: label, key: id}}
train: {{algorithm: gradient_boosting, task: binary, trees: 1}}
"
    );
    cluster.write("job.yaml", &job);
    (1..=WORKERS).for_each(|worker| start_worker(&mut cluster, worker));
    cluster
}

fn find_spill_directory(cluster: &TestCluster, worker: usize) -> PathBuf {
    cluster.folder().join(format!("spill-{worker}"))
}

fn start_worker(cluster: &mut TestCluster, worker: usize) {
    let spill = find_spill_directory(cluster, worker);
    std::fs::create_dir_all(&spill).unwrap();
    cluster.start_worker_with(worker, WorkerLaunchOptions { spill: Some(spill), ..WorkerLaunchOptions::default() });
    cluster.wait_joined(worker);
}

/// Returns the shuffle files under a directory, as `QUERY/STAGE/TASK.arrow`.
fn list_shuffle_files(directory: &Path) -> BTreeSet<PathBuf> {
    let mut files = BTreeSet::new();
    // Files may be removed in the meantime.
    for path in std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()) {
        if path.extension().is_some_and(|extension| extension == "arrow") {
            files.insert(path.strip_prefix(path.ancestors().nth(3).unwrap()).unwrap().to_owned());
        }
        files.extend(list_shuffle_files(&path));
    }
    files
}

fn list_replicas(cluster: &TestCluster) -> BTreeSet<PathBuf> {
    list_shuffle_files(Path::new(&cluster.store_location()))
}

fn count_finished_tasks(cluster: &mut TestCluster, worker: usize) -> usize {
    cluster.worker(worker).read_log().matches("query task done").count()
}

/// Returns a worker that has finished more tasks than `before` says.
fn wait_for_writer(cluster: &mut TestCluster, before: [usize; WORKERS]) -> usize {
    cluster.wait_until("a finished task", |cluster| {
        (1..=WORKERS).find(|worker| count_finished_tasks(cluster, *worker) > before[worker - 1])
    })
}

fn count_all_tasks(cluster: &mut TestCluster) -> [usize; WORKERS] {
    std::array::from_fn(|index| count_finished_tasks(cluster, index + 1))
}

/// Submits the job, holds it after its first stage, and returns a worker that has shuffle data.
fn hold_job(cluster: &mut TestCluster) -> (FollowedJob, usize) {
    let before = count_all_tasks(cluster);
    cluster.hold_query_at(1);
    let job = cluster.submit("job.yaml", &[]);
    cluster.wait_held(&job);
    (job, wait_for_writer(cluster, before))
}

/// Kills a worker with its disk, and replaces it.
fn lose_worker(cluster: &mut TestCluster, worker: usize) {
    cluster.kill_worker(worker);
    std::fs::remove_dir_all(find_spill_directory(cluster, worker)).unwrap();
    start_worker(cluster, worker);
}

fn count_restarts(cluster: &TestCluster) -> usize {
    cluster.log().matches("a query is restarted").count()
}

fn wait_for_restart(cluster: &mut TestCluster) {
    cluster.wait_until("a restart", |cluster| (count_restarts(cluster) > 0).then_some(()));
}

fn sum_stages(status: &Value, key: &str) -> u64 {
    status["result"]["query_stages"].as_array().unwrap().iter().map(|stage| stage[key].as_u64().unwrap()).sum()
}

fn train_undisturbed(cluster: &mut TestCluster) -> String {
    let job = cluster.submit("job.yaml", &[]);
    cluster.wait_model(&job)
}

/// Waits until the worker has uploaded a backlog, or has finished a task after the start of replication.
fn wait_for_replicas(cluster: &mut TestCluster, worker: usize) {
    cluster.wait_until("the replicas of a worker", |cluster| {
        let written = list_shuffle_files(&find_spill_directory(cluster, worker));
        let has_uploaded = cluster.worker(worker).read_log().contains("the shuffle files of finished tasks are replicated");
        (has_uploaded || written.is_subset(&list_replicas(cluster))).then_some(())
    });
}

#[test]
fn a_short_job_has_no_replicas_and_restarts_once_under_repeated_kills() {
    let mut cluster = start_cluster(&["--replicate-after", "1h"]);
    let (job, _) = hold_job(&mut cluster);
    assert_eq!(list_replicas(&cluster), BTreeSet::new());
    cluster.release_hold();
    let status = cluster.wait_end(&job);
    assert!(sum_stages(&status, "shuffled_bytes") > 0 && sum_stages(&status, "replicated_bytes") == 0, "{status:#}");
    let expected = cluster.model_hash(&status);

    let (job, writer) = hold_job(&mut cluster);
    lose_worker(&mut cluster, writer);
    wait_for_restart(&mut cluster);
    for worker in 1..=WORKERS {
        lose_worker(&mut cluster, worker);
        cluster.wait_until("replicas", |cluster| (!list_replicas(cluster).is_empty()).then_some(()));
    }
    cluster.release_hold();
    let status = cluster.wait_end(&job);
    assert_eq!((cluster.model_hash(&status), count_restarts(&cluster)), (expected, 1), "{}", cluster.logs());
    let first_stage = &status["result"]["query_stages"][0];
    assert_eq!(first_stage["replicated_bytes"], first_stage["shuffled_bytes"], "{status:#}");
    cluster.finish();
}

#[test]
fn a_worker_that_is_killed_during_its_uploads_restarts_the_query() {
    let mut cluster = start_cluster(&["--replicate-after", "1h"]);
    let expected = train_undisturbed(&mut cluster);
    let (job, writer) = hold_job(&mut cluster);
    cluster.hold_query_and_replicas_at(1);
    cluster.begin_drain(writer);
    cluster.wait_held(&job);
    lose_worker(&mut cluster, writer);
    wait_for_restart(&mut cluster);
    cluster.release_hold();
    assert_eq!((cluster.wait_model(&job), count_restarts(&cluster)), (expected, 1), "{}", cluster.logs());
    cluster.finish();
}

#[test]
fn a_long_job_goes_on_after_the_loss_of_a_worker() {
    let mut cluster = start_cluster(&["--replicate-after", "5s"]);
    let (job, writer) = hold_job(&mut cluster);
    wait_for_replicas(&mut cluster, writer);
    lose_worker(&mut cluster, writer);
    cluster.release_hold();
    let hash = cluster.wait_model(&job);
    assert_eq!(count_restarts(&cluster), 0, "{}", cluster.logs());
    assert_eq!(hash, train_undisturbed(&mut cluster));
    cluster.finish();
}

#[test]
fn a_long_adhoc_query_goes_on_after_the_loss_of_a_worker_and_leaves_no_replicas() {
    let mut cluster = start_cluster(&["--replicate-after", "5s"]);
    let sql = format!("{QUERY} ORDER BY a.id");
    let query = ["sql", &sql, "--table", "t=data/", "--target-partitions", "6", "-o", "csv", "--quiet"];
    cluster.hold_query_at(1);
    let client = cluster.command(&query).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let writer = wait_for_writer(&mut cluster, [0; WORKERS]);
    wait_for_replicas(&mut cluster, writer);
    lose_worker(&mut cluster, writer);
    cluster.release_hold();
    let rows = wait_for_output(client).succeeded().stdout;
    assert_eq!(count_restarts(&cluster), 0, "{}", cluster.logs());
    cluster.wait_until("the removal of the replicas", |cluster| list_replicas(cluster).is_empty().then_some(()));
    assert_eq!(rows, cluster.run(&query).succeeded().stdout);

    // The next coordinator removes what a killed one has left, and nothing else.
    cluster.hold_query_at(1);
    let mut client = cluster.command(&query).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    cluster.wait_until("replicas", |cluster| (!list_replicas(cluster).is_empty()).then_some(()));
    cluster.kill_coordinator();
    (1..=WORKERS).for_each(|worker| _ = cluster.kill_worker(worker));
    client.kill().unwrap();
    client.wait().unwrap();
    let foreign = Path::new(&cluster.store_location()).join("query-replicas/2026-01/notes.txt");
    std::fs::create_dir_all(foreign.parent().unwrap()).unwrap();
    std::fs::write(&foreign, "mine").unwrap();
    cluster.start_coordinator();
    cluster.wait_until("the removal of stale replicas", |cluster| list_replicas(cluster).is_empty().then_some(()));
    assert!(foreign.exists());
    cluster.finish();
}
