//! Coordinator crash recovery.
//!
//! A job must survive a crash after every journal entry, around its outputs and around its checkpoints, and workers
//! must keep their caches in the meantime. The last tests cover workers that have no coordinator.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use rustix::process::Signal;
use serde_json::Value;
use sheaf_errors::DiagnosticCode;
use sheaf_tests::chaos::InjectedFault;
use sheaf_tests::cluster::DEFAULT_TIMEOUT;
use sheaf_tests::process::{send_signal, wait_for};
use sheaf_tests::{ClusterOptions, SheafRunner, TestCluster, write_parts};

fn program() -> &'static Path {
    Path::new(crate::program())
}

fn job(city: &str, iterations: u32) -> String {
    format!(
        "version: 1
name: survivor
seed: 3
shard_rows: 64
tables: {{rows: data/}}
prepare: SELECT id, amount, age, city, flag, label FROM rows WHERE amount < 300
columns: {{target: label, key: id}}
checks:
  - {{not_null: [amount, label]}}
split: {{by: random, test: 0.2}}
features:
  - sql: {{log_amount: ln(1 + amount), square: amount * amount / 1000, inverse: 10 / (1 + amount)}}
  - impute: {{columns: age, strategy: median, indicator: true}}
  - standardize: [amount, log_amount, square, inverse, age]
  - {city}
train: {{algorithm: logistic_regression, solver: lbfgs, l2: 0.0000001, max_iterations: {iterations}, tolerance: 0}}
publish: {{model: survivor, alias: best}}
"
    )
}

/// A feature step that gives a small checkpoint, which is stored in the Raft log itself.
const NARROW: &str = "one_hot: city";
/// A feature step that gives a large checkpoint, which is stored as an object.
const WIDE: &str = "hash: {columns: city, size: 4096, as: place}";

fn cluster(workers: usize, job_text: &str) -> TestCluster {
    let cluster = TestCluster::start(
        program(),
        ClusterOptions::workers(workers).with_coordinator_arguments(&["--checkpoint-every", "1ms"]),
    );
    write_parts(&cluster.folder().join("data"), 11, 3000);
    cluster.write("job.yaml", job_text);
    cluster
}

/// Runs the job on the cluster without any faults.
fn undisturbed(cluster: &mut TestCluster) -> Value {
    let job = cluster.submit("job.yaml", &[]);
    let shown = cluster.wait_end(&job);
    cluster.model_hash(&shown);
    shown
}

/// Returns a job's result without the parts that vary between runs: the job ID, the parameters, the timings and the
/// model version.
fn comparable_result(cluster: &TestCluster, shown: &Value) -> Value {
    cluster.model_hash(shown);
    let mut result = shown["result"].clone();
    let fields = result.as_object_mut().unwrap();
    for key in ["job", "params", "phases", "work", "timings"] {
        fields.remove(key).unwrap_or_else(|| panic!("no `{key}` in a result"));
    }
    // Only the queries that ran since the job last resumed have metrics.
    fields.remove("query_stages");
    result["model"]["version"].take();
    result
}

fn files(folder: PathBuf) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(folder) else { return Vec::new() };
    entries.map(|entry| entry.unwrap().path()).collect()
}

fn versions(cluster: &TestCluster) -> usize {
    let numbered = |file: &PathBuf| file.file_stem().unwrap().to_string_lossy().parse::<u32>().is_ok();
    files(cluster.folder().join("store/models/survivor")).iter().filter(|file| numbered(file)).count()
}

fn phase<'v>(shown: &'v Value, name: &str) -> &'v Value {
    shown["result"]["work"].as_array().unwrap().iter().find(|work| work["phase"] == name).unwrap()
}

/// A child process that is killed on drop.
struct ChildGuard(Child);

impl ChildGuard {
    fn end(&mut self) {
        // The process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Drop for ChildGuard {
    fn drop(&mut self) {
        self.end();
    }
}

#[test]
fn job_survives_a_crash_after_every_journal_entry() {
    let mut cluster = cluster(2, &job(NARROW, 20));
    let expected = undisturbed(&mut cluster);
    assert_eq!(versions(&cluster), 1);
    // Delete the registry, because an identical model would keep its version and not be published again.
    std::fs::remove_dir_all(cluster.folder().join("store/models")).unwrap();
    let pids = [cluster.worker(1).pid(), cluster.worker(2).pid()];

    // Check that a second coordinator cannot use the state directory, and then stop the first one gracefully.
    let state = cluster.folder().join("state").to_string_lossy().into_owned();
    let second = cluster.run(&["coordinator", "--listen", "127.0.0.1:0", "--state", &state, "--store", "store"]);
    assert_ne!(second.code, 0);
    assert!(second.stderr.contains("in use by another process"), "{second:?}");
    cluster.declare_fault(InjectedFault::NodeLoss);
    cluster.coordinator().signal(Signal::TERM);
    assert_eq!(cluster.coordinator().wait(DEFAULT_TIMEOUT).code(), Some(0));

    cluster.start_coordinator_with(&[("SHEAF_CRASH_AT", "after-submit-logged")]);
    let submit = ["submit", "job.yaml", "--key", "once", "-o", "json"];
    let mut client = ChildGuard(cluster.command(&submit).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
    cluster.coordinator().wait(DEFAULT_TIMEOUT);
    client.end();
    for point in [&["after-journal"; 7][..], &["after-publish", "after-journal", "before-end"]].concat() {
        cluster.start_coordinator_with(&[("SHEAF_CRASH_AT", point)]);
        cluster.wait_until(&format!("a crash at {point}"), |cluster| cluster.coordinator().exit_status());
    }
    cluster.start_coordinator();
    // The idempotency key was logged before the first crash.
    let again = cluster.run(&submit).succeeded().json();
    assert_eq!(again["fresh"], false, "{again}");
    let job = cluster.follow(again["job"].as_str().unwrap());
    let shown = cluster.wait_end(&job);
    assert_eq!(comparable_result(&cluster, &shown), comparable_result(&cluster, &expected));
    assert_eq!(shown["restarts"], 10, "{shown:#}");
    assert_eq!(versions(&cluster), 1, "the job published once");
    assert_eq!([cluster.worker(1).pid(), cluster.worker(2).pid()], pids, "the workers must not have restarted");
    cluster.finish();
}

/// Returns the path and content of every output file under `more/`.
fn read_outputs(cluster: &TestCluster) -> Vec<(PathBuf, Vec<u8>)> {
    let folders = ["prepared", "features", "scored"].map(|name| cluster.folder().join("more").join(name));
    let parts = folders.into_iter().flat_map(files).filter(|file| file.extension().is_some_and(|e| e == "parquet"));
    let mut parts: Vec<_> = parts.map(|file| (file.clone(), std::fs::read(file).unwrap())).collect();
    parts.sort();
    parts
}

#[test]
#[ignore = "full tier"]
fn job_outputs_survive_crashes_around_each_write() {
    let sections = "predict: {where: amount < 100, keep: city, to: more/scored/}
write: {prepared: more/prepared/, features: more/features/}\n";
    let mut cluster = cluster(2, &(job(NARROW, 20) + sections));
    let expected = undisturbed(&mut cluster);
    let first = read_outputs(&cluster);
    assert_eq!(expected["result"]["outputs"].as_array().unwrap().len(), 3, "{expected:#}");
    assert_eq!(first.len(), 3, "each output is one file");

    cluster.kill_coordinator();
    cluster.start_coordinator_with(&[("SHEAF_CRASH_AT", "after-output")]);
    let job = cluster.submit("job.yaml", &[]);
    cluster.wait_until("a crash at after-output", |cluster| cluster.coordinator().exit_status());
    for point in ["after-journal", "after-output", "after-journal", "within score", "after-output", "before-end"] {
        cluster.start_coordinator_with(&[("SHEAF_CRASH_AT", point)]);
        cluster.wait_until(&format!("a crash at {point}"), |cluster| cluster.coordinator().exit_status());
    }
    cluster.start_coordinator();
    let shown = cluster.wait_end(&job);
    assert_eq!(comparable_result(&cluster, &shown), comparable_result(&cluster, &expected));
    assert!(read_outputs(&cluster) == first, "the outputs differ");
    let left = files(cluster.folder().join("more")).into_iter().filter(|f| f.file_name().unwrap().as_encoded_bytes()[0] == b'.');
    assert_eq!(left.count(), 0, "temporary directories were left behind");
    cluster.finish();
}

#[test]
fn a_query_writes_the_same_files_through_crashes() {
    let job_text = "version: 1
name: writer
tables: {rows: data/}
prepare: SELECT a.id, a.city, b.amount FROM rows a JOIN rows b ON a.id = b.id
write: {prepared: more/out/, partition_by: [city]}
";
    let read_partitions = |cluster: &TestCluster| -> BTreeMap<PathBuf, Vec<u8>> {
        let partitions = files(cluster.folder().join("more/out")).into_iter().filter(|path| path.is_dir());
        partitions.flat_map(files).map(|file| (file.clone(), std::fs::read(file).unwrap())).collect()
    };
    let mut cluster = cluster(2, job_text);
    let job = cluster.submit("job.yaml", &[]);
    let expected = cluster.wait_end(&job);
    let first = read_partitions(&cluster);
    assert!(first.len() > 2, "{} files", first.len());
    std::fs::remove_dir_all(cluster.folder().join("more/out")).unwrap();

    // The second journal entry has the query's fragments.
    cluster.kill_coordinator();
    cluster.start_coordinator_with(&[("SHEAF_CRASH_AT", "after-journal#2")]);
    cluster.hold_query_tasks();
    let job = cluster.submit("job.yaml", &[]);
    cluster.wait_held(&job);
    cluster.kill_worker(1);
    cluster.release_hold();
    cluster.wait_until("a crash after the query", |cluster| cluster.coordinator().exit_status());
    for point in ["within write prepared", "after-decision"] {
        cluster.start_coordinator_with(&[("SHEAF_CRASH_AT", point)]);
        cluster.wait_until(&format!("a crash at {point}"), |cluster| cluster.coordinator().exit_status());
    }
    cluster.start_coordinator();
    assert_eq!(cluster.wait_end(&job)["result"]["rows"], expected["result"]["rows"]);
    assert!(read_partitions(&cluster) == first, "the outputs differ");
    cluster.finish();
}

#[test]
fn training_resumes_from_a_checkpoint_with_cached_shards() {
    let mut cluster = cluster(1, &job(NARROW, 150));
    cluster.kill_coordinator();
    cluster.start_coordinator_with(&[("SHEAF_CRASH_AT", "after-pointer#2")]);
    let job = cluster.submit("job.yaml", &[]);
    cluster.coordinator().wait(DEFAULT_TIMEOUT);
    cluster.start_coordinator();
    let shown = cluster.wait_end(&job);
    let from = job.lines().into_iter().find(|line| line.text.starts_with("resuming from the checkpoint")).unwrap();
    assert!(from.step >= Some(2), "{from:?}");
    assert_eq!(phase(&shown, "train")["bytes_read"], 0, "all shards must have been cached: {shown:#}");
    let expected = undisturbed(&mut cluster);
    assert_eq!(comparable_result(&cluster, &shown), comparable_result(&cluster, &expected));
    assert!(shown["result"]["training"]["loss"].as_array().unwrap().len() > 20);
    cluster.finish();
}

#[test]
#[ignore = "full tier"]
fn a_damaged_checkpoint_is_noticed_and_none_is_left_behind() {
    let mut cluster = cluster(2, &job(WIDE, 60));
    let expected = undisturbed(&mut cluster);
    cluster.kill_coordinator();
    cluster.allow_warnings(&[DiagnosticCode::RecordUnreadable]);
    for (point, damaged) in [("after-pointer#2", true), ("after-checkpoint-object#2", false)] {
        cluster.start_coordinator_with(&[("SHEAF_CRASH_AT", point)]);
        let job = cluster.submit("job.yaml", &[]);
        cluster.coordinator().wait(DEFAULT_TIMEOUT);
        let folder = cluster.folder().join(format!("store/jobs/{}/checkpoints", job.id));
        // Expect the checkpoint that the log points to, and either its predecessor or its uncommitted successor.
        let objects = files(folder.clone());
        assert_eq!(objects.len(), 2, "{objects:?}");
        for object in objects.iter().filter(|_| damaged) {
            let mut bytes = std::fs::read(object).unwrap();
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
            std::fs::write(object, bytes).unwrap();
        }
        cluster.start_coordinator();
        let shown = cluster.wait_end(&job);
        let was_logged = |text: &str| job.lines().iter().any(|line| line.text.contains(text));
        assert_eq!(was_logged("training restarts from the beginning"), damaged, "{:#?}", job.lines());
        assert_eq!(was_logged("resuming from the checkpoint"), !damaged, "{:#?}", job.lines());
        assert_eq!(files(folder), Vec::<PathBuf>::new());
        assert_eq!(comparable_result(&cluster, &shown), comparable_result(&cluster, &expected));
        cluster.kill_coordinator();
    }
    cluster.finish();
}

#[test]
fn worker_that_cannot_join_exits_with_the_documented_code() {
    let sheaf = SheafRunner::new(crate::program());
    let worker = |more: &[&str]| {
        let mut command = sheaf.command(&["worker", "--join", "127.0.0.1:1"]);
        command.args(more).env("SHEAF_SECRET", "00".repeat(32)).env("SHEAF_CONFIG_DIR", sheaf.folder());
        sheaf_tests::process::run_to_completion(command)
    };
    let outcome = worker(&["--give-up-after", "1s"]);
    assert_eq!(outcome.code, 5, "{outcome:?}");
    assert!(outcome.stderr.contains("gave up after 1 s without a coordinator"), "{outcome:?}");
    let outcome = worker(&["--parent", "1"]);
    assert_eq!(outcome.code, 1, "{outcome:?}");
    assert!(outcome.stderr.contains("the worker's parent process 1 has exited"), "{outcome:?}");
}

#[test]
fn worker_without_a_coordinator_exits_on_sigterm() {
    let sheaf = SheafRunner::new(crate::program());
    let mut command = sheaf.command(&["worker", "--join", "127.0.0.1:1"]);
    let log = sheaf.folder().join("log");
    command.env("SHEAF_SECRET", "00".repeat(32)).env("SHEAF_CONFIG_DIR", sheaf.folder()).env("SHEAF_LOG", "info");
    command.stdout(Stdio::piped()).stderr(std::fs::File::create(&log).unwrap());
    let child = command.spawn().unwrap();
    wait_for("the worker to try", || {
        std::fs::read_to_string(&log).unwrap().contains("not connected to the coordinator").then_some(())
    });
    send_signal(child.id(), Signal::TERM);
    let outcome = sheaf_tests::process::wait_for_output(child);
    assert_eq!(outcome.code, 0, "{}", std::fs::read_to_string(&log).unwrap());
}
