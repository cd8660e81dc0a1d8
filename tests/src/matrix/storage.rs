//! Worker storage fault scenarios: a full spill disk, and a poison shard that crashes every worker that reads it.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::{ArrayRef, Int32Array, RecordBatch};
use parquet::arrow::ArrowWriter;
use sheaf_errors::DiagnosticCode;

use super::{ScenarioConfig, ScenarioMeasurements, TrainingWorkload, assert_matches_baseline, shards_per_worker};
use crate::chaos::{InjectedFault, SmallDisk};
use crate::cluster::{ClusterOptions, TestCluster, WorkerLaunchOptions};
use crate::data::TestRowGenerator;
use crate::evidence::events_of_kind;

/// Row 12: the spill disk of one worker is full.
pub fn spill_disk_full(config: &ScenarioConfig) -> ScenarioMeasurements {
    let workload = TrainingWorkload { rows: 20_000, ..TrainingWorkload::default() };
    let baseline = workload.baseline(config);
    let temp_dir = tempfile::tempdir().unwrap();
    let disk = Arc::new(SmallDisk::new(&temp_dir.path().join("spill"), 8 << 20));
    let mut cluster =
        TestCluster::start(&config.program, ClusterOptions { memory: "64KiB".to_owned(), ..ClusterOptions::workers(1) });
    cluster.allow_warnings(&[
        DiagnosticCode::StateSpilled,
        DiagnosticCode::SpillFailed,
        DiagnosticCode::ShardFailed,
        DiagnosticCode::ShardRetried,
        DiagnosticCode::WorkerExcluded,
    ]);
    workload.write(cluster.folder());
    let spill = Some(temp_dir.path().join("spill"));
    cluster.start_worker_with(2, WorkerLaunchOptions { disk: Some(Arc::clone(&disk)), spill, ..WorkerLaunchOptions::default() });
    let worker_id = cluster.wait_joined(2);
    disk.fill();
    let job = cluster.submit("job.yaml", &[]);
    let status = cluster.wait_end(&job);
    let worker_log = cluster.worker(2).read_log();
    let error_line = worker_log.lines().find(|line| line.contains("No space left"));
    let error_line = error_line
        .unwrap_or_else(|| panic!("the fault had no effect: worker 2 never found its disk full:\n{worker_log}"))
        .to_owned();
    assert_matches_baseline(&cluster, &status, &baseline);
    let files: Vec<String> = disk.files().into_iter().filter(|name| !name.ends_with("/filler")).collect();
    let partial: Vec<&String> = files.iter().filter(|name| name.ends_with(".tmp")).collect();
    assert!(partial.is_empty(), "partially written files remain: {partial:?}");
    let [excluded, retried] = ["set aside", "retried"].map(|what| events_of_kind(&cluster.log(), &job.id, what).len());
    // The worker returns the rest of the failed assignment, so at most one retry is expected.
    assert!(
        excluded == 1 && retried <= 1,
        "the worker with the full disk was excluded {excluded} times and retried {retried} times"
    );
    let shards_computed = shards_per_worker(&status["result"]).get(&worker_id).copied().unwrap_or(0);
    cluster.finish();
    vec![
        format!("worker 2 logged: {error_line}"),
        format!("it was excluded after computing {shards_computed} training shards; no partially written files remain"),
    ]
}

/// The size of the poisoned row's string. It is just below the limit of `lpad` and `repeat`, which would return an error instead.
const POISON_STRING_BYTES: i32 = 1023 << 20;

/// The number of rows in each file of the poison job.
const POISON_ROWS: usize = 8192;

/// The virtual memory limit of a worker. It is enough for everything except the poisoned row.
const ADDRESS_SPACE: u64 = 1 << 30;

/// Row 19: a poison shard. One of its rows needs so much memory that it crashes every worker that reads it.
pub fn poison_shard(config: &ScenarioConfig) -> ScenarioMeasurements {
    let workload = TrainingWorkload { iterations: config.pick(30, 400), ..TrainingWorkload::default() };
    let baseline = workload.baseline(config);
    let setup = ClusterOptions::workers(0)
        .with_restart_after(Duration::from_millis(300))
        .with_coordinator_arguments(&["--running-jobs", "2"]);
    let mut cluster = TestCluster::start(&config.program, setup);
    cluster.declare_fault(InjectedFault::NodeLoss);
    for number in 1..=3 {
        cluster.start_worker_with(
            number,
            WorkerLaunchOptions { address_space: Some(ADDRESS_SPACE), ..WorkerLaunchOptions::default() },
        );
        cluster.wait_joined(number);
    }
    workload.write(cluster.folder());
    let file = write_poison(&cluster.folder().join("more"));
    cluster.write("poison.yaml", POISON_JOB);
    let poisoned = cluster.submit("poison.yaml", &["--namespace", "bad"]);
    let healthy = cluster.submit("job.yaml", &["--namespace", "good"]);
    let status = cluster.wait_end(&poisoned);
    assert_eq!(status["state"], "failed", "{status:#}");
    let error = status["error"].as_str().unwrap_or_default().to_owned();
    assert!(error.contains("shard"), "the error does not name the shard: {error}");
    assert!(error.contains(&file), "the error does not name the file {file}: {error}");
    // The coordinator may see the connection close before the process's exit status is available.
    let aborted = cluster.wait_until("three workers to abort on the failed allocation", |cluster| {
        let endings = (1..=3).flat_map(|number| cluster.worker_exits(number));
        Some(endings.filter(|ending| ending.contains("signal 6")).count()).filter(|aborted| *aborted >= 3)
    });
    let status = cluster.wait_end(&healthy);
    assert_matches_baseline(&cluster, &status, &baseline);
    cluster.finish();
    check_panicking_query(config);
    vec![
        format!("{aborted} workers aborted on the allocation; the job failed: {error}"),
        "the other job's model matches the baseline".into(),
    ]
}

/// If `repeat` cannot allocate its string, it panics instead of aborting. That must not be blamed on the file.
fn check_panicking_query(config: &ScenarioConfig) {
    let mut cluster = TestCluster::start(&config.program, ClusterOptions::workers(0));
    cluster.start_worker_with(1, WorkerLaunchOptions { address_space: Some(ADDRESS_SPACE), ..WorkerLaunchOptions::default() });
    cluster.wait_joined(1);
    write_poison(&cluster.folder().join("more"));
    cluster.write("panic.yaml", &POISON_JOB.replace("lpad('x', letters, 'x')", "repeat('x', letters)"));
    let job = cluster.submit("panic.yaml", &[]);
    let status = cluster.wait_end(&job);
    assert!(status["error"].as_str().is_some_and(|error| error.contains("lack of memory")), "{status:#}");
    // `finish` would reject the panic in the log.
    assert!(cluster.worker(1).read_log().contains("failed to allocate memory"));
}

/// The job that reads the poison shard. Each shard is one file with one row group. The query builds a string of
/// `letters` bytes for each row.
const POISON_JOB: &str = "version: 1
name: poison
shard_rows: 8192
tables: {rows: more/}
prepare: SELECT id, amount, length(lpad('x', letters, 'x')) AS letters, label FROM rows
columns: {target: label, key: id}
split: {by: random, test: 0.2}
train: {algorithm: logistic_regression, solver: lbfgs, l2: 0.01}
publish: {model: poison}
";

/// Writes three files and returns the name of the last one. Its last row alone exceeds the free address space, so
/// reading the shard in smaller parts does not help.
fn write_poison(folder: &Path) -> String {
    std::fs::create_dir_all(folder).unwrap();
    let mut rows = TestRowGenerator::new(7);
    for (index, last) in [10, 20, POISON_STRING_BYTES].into_iter().enumerate() {
        let batch = rows.batch(POISON_ROWS);
        let letters: ArrayRef = Arc::new(Int32Array::from_iter_values(std::iter::repeat_n(1, POISON_ROWS - 1).chain([last])));
        let column = |name: &str| Arc::clone(batch.column_by_name(name).unwrap());
        let columns = [("id", column("id")), ("amount", column("amount")), ("letters", letters), ("label", column("label"))];
        let batch = RecordBatch::try_from_iter(columns).unwrap();
        let file = File::create(folder.join(format!("part-{index}.parquet"))).unwrap();
        let mut writer = ArrowWriter::try_new(file, batch.schema(), None).unwrap();
        writer.write(&batch).unwrap();
        writer.close().unwrap();
    }
    "part-2.parquet".to_owned()
}
