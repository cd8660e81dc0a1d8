//! Worker storage fault scenarios: a full spill disk, and a poison shard that crashes every worker that reads it.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::{Array as _, ArrayRef, DictionaryArray, Int32Array, RecordBatch, StringArray};
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_writer::ArrowWriterOptions;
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

/// The size of each string in the poisoned row group.
const POISON_STRING_BYTES: usize = 128 << 10;

/// The number of rows in the poisoned row group. They take 1 GiB when decoded, but their strings are stored only once.
const POISON_ROWS: usize = 8192;

/// The virtual memory limit of a worker. It is enough for everything except the poisoned row group.
const ADDRESS_SPACE: u64 = 1 << 30;

/// Row 19: a poison shard. Its strings are so large when decoded that it crashes every worker that reads it.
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
    vec![
        format!("{aborted} workers aborted on the allocation; the job failed: {error}"),
        "the other job's model matches the baseline".into(),
    ]
}

/// The job that reads the poison shard. Each shard is one file with one row group. The query takes the length of
/// `note`, which forces that column to be decoded.
const POISON_JOB: &str = "version: 1
name: poison
shard_rows: 8192
tables: {rows: more/}
prepare: SELECT id, amount, length(note) AS letters, label FROM rows
columns: {target: label, key: id}
split: {by: random, test: 0.2}
train: {algorithm: logistic_regression, solver: lbfgs, l2: 0.01}
publish: {model: poison}
";

/// Writes three files and returns the name of the last one, in which every row refers to the same huge
/// dictionary-encoded string.
fn write_poison(folder: &Path) -> String {
    std::fs::create_dir_all(folder).unwrap();
    let mut rows = TestRowGenerator::new(7);
    for (index, length) in [10, 20, POISON_STRING_BYTES].into_iter().enumerate() {
        let batch = rows.batch(POISON_ROWS);
        let keys = Int32Array::from(vec![0; POISON_ROWS]);
        let values = Arc::new(StringArray::from(vec!["x".repeat(length)]));
        let note: ArrayRef = Arc::new(DictionaryArray::new(keys, values));
        assert_eq!(note.len(), batch.num_rows());
        let column = |name: &str| Arc::clone(batch.column_by_name(name).unwrap());
        let columns = [("id", column("id")), ("amount", column("amount")), ("note", note), ("label", column("label"))];
        let batch = RecordBatch::try_from_iter(columns).unwrap();
        let file = File::create(folder.join(format!("part-{index}.parquet"))).unwrap();
        // Without the Arrow schema, readers decode the column as plain strings instead of a dictionary.
        let options = ArrowWriterOptions::new().with_skip_arrow_metadata(true);
        let mut writer = ArrowWriter::try_new_with_options(file, batch.schema(), options).unwrap();
        writer.write(&batch).unwrap();
        writer.close().unwrap();
    }
    "part-2.parquet".to_owned()
}
