//! Draining a worker during a query: it finishes its tasks and gets no new ones, and no task runs twice.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;
use sheaf_tests::cluster::DEFAULT_TIMEOUT;
use sheaf_tests::process::wait_for_output;
use sheaf_tests::{ClusterOptions, TestCluster, write_parts};

/// A query with slow tasks and two shuffles.
const SLOW: &str = "SELECT a.city, count(*) AS n, sum(levenshtein(repeat(a.city, 6), repeat(b.part, 6))) AS d \
     FROM t a JOIN t b ON a.id % 50 = b.id % 50 GROUP BY a.city ORDER BY a.city";

/// The numbers of query tasks that were started and finished, and the IDs of their queries.
#[derive(Debug, Default)]
struct TaskCounts {
    queries: BTreeSet<String>,
    started: usize,
    done: usize,
}

impl TaskCounts {
    /// Counts the tasks in a worker's log, skipping the first `skip` lines.
    fn from_log(cluster: &TestCluster, worker: usize, skip: usize) -> Self {
        let mut tasks = Self::default();
        for line in log(cluster, worker).lines().skip(skip) {
            let Ok(entry) = serde_json::from_str::<Value>(line) else { continue };
            match entry["message"].as_str() {
                Some("query task started") => tasks.started += 1,
                Some("query task done") => tasks.done += 1,
                _ => continue,
            }
            tasks.queries.extend(entry["query"].as_str().map(str::to_owned));
        }
        tasks
    }

    /// Counts the tasks of both workers.
    fn from_both_logs(cluster: &TestCluster, skip: [usize; 2]) -> Self {
        let [one, other] = [1, 2].map(|worker| Self::from_log(cluster, worker, skip[worker - 1]));
        Self {
            queries: one.queries.union(&other.queries).cloned().collect(),
            started: one.started + other.started,
            done: one.done + other.done,
        }
    }
}

fn log(cluster: &TestCluster, worker: usize) -> String {
    std::fs::read_to_string(cluster.folder().join(format!("logs/worker-{worker}.log"))).unwrap()
}

fn count_log_lines(cluster: &TestCluster) -> [usize; 2] {
    [1, 2].map(|worker| log(cluster, worker).lines().count())
}

fn cluster() -> TestCluster {
    let setup = ClusterOptions { drain_timeout: Some(Duration::from_secs(300)), ..ClusterOptions::workers(2) };
    let cluster = TestCluster::start(Path::new(crate::program()), setup);
    write_parts(&cluster.folder().join("data/parts"), 5, 900);
    cluster
}

/// Waits until a worker is held in a task, drains it, releases the task, and waits for the worker to exit.
fn drain_during_a_task(cluster: &mut TestCluster, skip: [usize; 2]) {
    let worker: usize = cluster.wait_until("a worker to start a task", |cluster| {
        (1..=2).find(|&worker: &usize| TaskCounts::from_log(cluster, worker, skip[worker - 1]).started > 0)
    });
    cluster.begin_drain(worker);
    cluster.release_hold();
    let status = cluster.worker(worker).wait(DEFAULT_TIMEOUT);
    assert!(status.success(), "{}", cluster.logs());
    let tasks = TaskCounts::from_log(cluster, worker, skip[worker - 1]);
    assert!(tasks.done > 0 && tasks.started == tasks.done, "a task was left unfinished: {tasks:?}\n{}", cluster.logs());
}

#[test]
fn draining_worker_finishes_query_tasks_and_serves_its_shuffle_data() {
    let mut cluster = cluster();
    let query = ["sql", SLOW, "--table", "t=data/parts/", "--target-partitions", "6", "-o", "csv", "--quiet"];
    let before = count_log_lines(&cluster);
    let expected = cluster.run(&query).succeeded().stdout;
    let baseline = TaskCounts::from_both_logs(&cluster, before);
    assert!(baseline.queries.len() == 1 && baseline.done >= 6, "{baseline:?}");

    let before = count_log_lines(&cluster);
    cluster.hold_query_tasks();
    let child = cluster.command(&query).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    drain_during_a_task(&mut cluster, before);
    assert_eq!(wait_for_output(child).succeeded().stdout, expected);
    let tasks = TaskCounts::from_both_logs(&cluster, before);
    assert_eq!(tasks.queries.len(), 1, "the query started over: {tasks:?}\n{}", cluster.logs());
    assert_eq!((tasks.started, tasks.done), (baseline.started, baseline.done), "tasks were run twice\n{}", cluster.logs());
    cluster.finish();
}

/// The shuffle data of a job is copied to the store, so the worker can exit as soon as its own tasks are done.
#[test]
fn draining_worker_finishes_the_query_tasks_of_a_job() {
    let mut cluster = cluster();
    cluster.write("job.yaml", &job());
    let before = count_log_lines(&cluster);
    let first = cluster.submit("job.yaml", &[]);
    let expected = cluster.wait_model(&first);
    let baseline = TaskCounts::from_both_logs(&cluster, before);
    assert!(baseline.queries.len() == 1 && baseline.done >= 2, "{baseline:?}");

    let before = count_log_lines(&cluster);
    cluster.hold_query_tasks();
    let job = cluster.submit("job.yaml", &[]);
    drain_during_a_task(&mut cluster, before);
    assert_eq!(cluster.wait_model(&job), expected);
    let tasks = TaskCounts::from_both_logs(&cluster, before);
    assert_eq!(tasks.queries.len(), 1, "the query started over: {tasks:?}\n{}", cluster.logs());
    assert_eq!((tasks.started, tasks.done), (baseline.started, baseline.done), "tasks were run twice\n{}", cluster.logs());
    cluster.finish();
}

fn job() -> String {
    "version: 1
name: leaving
seed: 3
shard_rows: 64
tables: {t: data/parts/}
prepare: >
  SELECT a.id, max(a.amount) AS amount, max(a.label) AS label,
         sum(levenshtein(repeat(a.city, 6), repeat(b.part, 6))) AS d
  FROM t a JOIN t b ON a.id % 50 = b.id % 50 GROUP BY a.id
columns: {target: label, key: id}
features:
  - impute: {columns: [amount, d], strategy: mean}
  - standardize: \"*\"
train: {algorithm: logistic_regression, l2: 0.01}
"
    .to_owned()
}
