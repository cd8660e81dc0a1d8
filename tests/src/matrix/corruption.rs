//! Data corruption scenarios: an object store that returns wrong bytes, and bit flips on disk.
//!
//! Each trial crashes the coordinator just after a checkpoint and kills the worker, so that the job must read its files
//! again. The job must then either produce the baseline model or fail with a message that reports the corruption.

use std::sync::Arc;

use bytes::Bytes;
use parquet::file::metadata::ParquetMetaDataReader;
use serde_json::Value;
use sheaf_errors::DiagnosticCode;

use super::{ScenarioConfig, ScenarioMeasurements, TrainingWorkload, assert_matches_baseline};
use crate::chaos::ChaosRng;
use crate::chaos::files::{copy_directory, flip_random_bit, list_files};
use crate::cluster::{ClusterOptions, DEFAULT_TIMEOUT, TestCluster};
use crate::mock_s3::{MockS3Server, OffsetChooser, S3Behavior};

/// The text that every report of corruption contains.
const CORRUPTION_MESSAGE: &str = "is corrupt";

/// The number of bit flips after which one of them should have been detected.
const MAX_UNDETECTED_FLIPS: usize = 40;

/// Starts a coordinator that writes a checkpoint after every step, and one worker.
fn start_cluster(config: &ScenarioConfig, workload: &TrainingWorkload, setup: ClusterOptions) -> TestCluster {
    let mut cluster = TestCluster::start(&config.program, setup.with_coordinator_arguments(&["--checkpoint-every", "1ms"]));
    cluster.allow_warnings(&[
        DiagnosticCode::RecordUnreadable,
        DiagnosticCode::RecordNotSaved,
        DiagnosticCode::ShardFailed,
        DiagnosticCode::StoreUnavailable,
    ]);
    workload.write(cluster.folder());
    cluster
}

/// Submits the job, and leaves the cluster without any process after the job's second checkpoint. Returns the job ID.
fn interrupt_training(cluster: &mut TestCluster) -> String {
    // The worker starts after the submission, so that the crash cannot come before the response.
    cluster.kill_worker(1);
    cluster.kill_coordinator();
    cluster.start_coordinator_with(&[("SHEAF_CRASH_AT", "after-pointer#2")]);
    let accepted = cluster.run(&["submit", "job.yaml", "--quiet", "-o", "json"]).succeeded().json();
    cluster.start_worker(1);
    cluster.coordinator().wait(DEFAULT_TIMEOUT);
    cluster.kill_worker(1);
    accepted["job"].as_str().unwrap().to_owned()
}

/// Starts the worker of a running coordinator, and returns the job's entry in the job list once it has ended.
///
/// Unlike `sheaf jobs show`, the list does not depend on the job's documents.
fn finish_job(cluster: &mut TestCluster, id: &str) -> Value {
    cluster.start_worker(1);
    cluster.wait_until("the job to end", |cluster| {
        cluster.list_jobs().into_iter().find(|job| job["job"] == id && !job["ended_ms"].is_null())
    })
}

/// Asserts that a job produced the baseline model, or failed because of corruption. Returns whether it succeeded.
#[track_caller]
fn assert_correct_or_failed(cluster: &TestCluster, listed: &Value, baseline: &Value) -> bool {
    if listed["state"] != "succeeded" {
        let error = listed["error"].as_str().unwrap_or_default();
        assert!(error.contains(CORRUPTION_MESSAGE), "the job's error does not report the corruption: {listed:#}");
        return false;
    }
    let status = cluster.run(&["jobs", "show", listed["job"].as_str().unwrap(), "-o", "json"]).succeeded().json();
    assert_matches_baseline(cluster, &status, baseline);
    true
}

fn count_corruption_reports(cluster: &TestCluster) -> usize {
    cluster.log().matches(CORRUPTION_MESSAGE).count()
}

fn choose_middle(content: &[u8]) -> usize {
    content.len() / 2
}

/// Returns an offset in the values of a feature, where a flipped bit may leave a Parquet file readable. For any other
/// file, it returns an offset beyond the end.
fn choose_feature_value(content: &[u8]) -> usize {
    let Ok(metadata) = ParquetMetaDataReader::new().parse_and_finish(&Bytes::copy_from_slice(content)) else {
        return content.len();
    };
    let column = metadata.row_group(0).columns().iter().find(|column| column.column_path().string() == "amount");
    let (start, length) = column.expect("the prepared rows have the column `amount`").byte_range();
    (start + length / 2) as usize
}

/// Row 14: the object store returns content with a flipped bit, under the right size and ETag.
pub fn store_returns_wrong_bytes(config: &ScenarioConfig) -> ScenarioMeasurements {
    let workload = TrainingWorkload { wide: true, ..TrainingWorkload::materialized() };
    let baseline = workload.baseline(config);
    let store = Arc::new(MockS3Server::start(S3Behavior::Healthy));
    let mut cluster = start_cluster(config, &workload, ClusterOptions::workers(1).with_s3_store(&store));
    let mut measurements = ScenarioMeasurements::new();
    let cases: [(&str, &str, OffsetChooser); 4] = [
        ("checkpoints", "/checkpoints/", choose_middle),
        ("prepared data", ".parquet", choose_feature_value),
        ("checksums of prepared data", ".parquet.crc", choose_middle),
        ("job documents", "/objects/", choose_middle),
    ];
    for (objects, pattern, choose_offset) in cases {
        let id = interrupt_training(&mut cluster);
        let reports_before = count_corruption_reports(&cluster);
        store.corrupt_downloads(pattern, choose_offset);
        cluster.start_coordinator();
        let listed = finish_job(&mut cluster, &id);
        let responses = store.stop_corrupting();
        assert!(responses > 0, "the fault had no effect: no {objects} were read");
        let has_succeeded = assert_correct_or_failed(&cluster, &listed, &baseline);
        assert_eq!(has_succeeded, objects == "checkpoints", "only a checkpoint can be done without: {listed:#}");
        assert!(!has_succeeded || count_corruption_reports(&cluster) > reports_before, "corrupt {objects} went unnoticed");
        let outcome = if has_succeeded { "the job restarted and matches the baseline" } else { "the job failed and said why" };
        measurements.push(format!("{objects}: {responses} corrupt responses; {outcome}"));
    }
    // A promotion loads the model that the first job published.
    let location = cluster.store_location();
    let promote = ["models", "promote", "faults@1", "production", "--store", &location];
    store.corrupt_downloads("/objects/", choose_middle);
    let rejected = cluster.run(&promote);
    assert!(rejected.code != 0 && rejected.stderr.contains(CORRUPTION_MESSAGE), "a corrupt model was accepted: {rejected:?}");
    measurements.push(format!("model artifact: {} corrupt responses; the model was rejected", store.stop_corrupting()));
    cluster.run(&promote).succeeded();
    cluster.finish();
    measurements
}

/// Row 16: flips random bits in checkpoints, in prepared data and in the Raft log.
pub fn random_bit_flips(config: &ScenarioConfig) -> ScenarioMeasurements {
    let (mut rng, min_trials) = (ChaosRng::new(16), config.pick(3, 30));
    let workload = TrainingWorkload { wide: true, ..TrainingWorkload::materialized() };
    let baseline = workload.baseline(config);
    let mut cluster = start_cluster(config, &workload, ClusterOptions::workers(1));
    let mut measurements = ScenarioMeasurements::new();
    for directory in ["checkpoints", "prepared"] {
        measurements.push(repeat_flips(directory, min_trials, || flip_job_files(&mut cluster, directory, &mut rng, &baseline)));
    }
    cluster.finish();

    // The checkpoints of this workload are small, so they are stored in the Raft log itself.
    let workload = TrainingWorkload::default();
    let baseline = workload.baseline(config);
    let mut cluster = start_cluster(config, &workload, ClusterOptions::workers(1));
    let id = interrupt_training(&mut cluster);
    let folder = cluster.folder().to_owned();
    for name in ["state", "store"] {
        copy_directory(&folder.join(name), &folder.join("intact").join(name));
    }
    measurements.push(repeat_flips("Raft log", 3 * min_trials, || {
        for name in ["state", "store"] {
            copy_directory(&folder.join("intact").join(name), &folder.join(name));
        }
        flip_random_bit(&folder.join("state/log.redb"), &mut rng);
        resume_from_damaged_log(&mut cluster, &id, &baseline)
    }));
    cluster.finish();
    measurements
}

/// Repeats a trial, which returns whether its bit flip was detected, until it has run `min_trials` times and at least
/// one flip has been detected. Returns a line for the report.
fn repeat_flips(target: &str, min_trials: usize, mut trial: impl FnMut() -> bool) -> String {
    let (mut trials, mut detected) = (0, 0);
    while trials < min_trials || detected == 0 {
        assert!(detected > 0 || trials < MAX_UNDETECTED_FLIPS, "the fault had no effect: no flip in {target} was detected");
        detected += usize::from(trial());
        trials += 1;
    }
    format!("{target}: {trials} trials, {detected} detected, {} harmless, no wrong model", trials - detected)
}

/// Flips one bit in each data file of a job's directory, and finishes the job. Returns whether a flip was detected.
fn flip_job_files(cluster: &mut TestCluster, directory: &str, rng: &mut ChaosRng, baseline: &Value) -> bool {
    let id = interrupt_training(cluster);
    let mut files = list_files(&cluster.folder().join("store/jobs").join(&id).join(directory));
    // Damaged checksums would hide whether damaged rows are detected.
    files.retain(|file| file.extension().is_none_or(|extension| extension == "parquet"));
    assert!(!files.is_empty(), "the job has no files in `{directory}`");
    files.iter().for_each(|file| flip_random_bit(file, rng));
    let reports_before = count_corruption_reports(cluster);
    cluster.start_coordinator();
    let listed = finish_job(cluster, &id);
    !assert_correct_or_failed(cluster, &listed, baseline) || count_corruption_reports(cluster) > reports_before
}

/// Starts the coordinator. Returns true if it rejects its log as corrupt, and false if it finishes the job correctly.
fn resume_from_damaged_log(cluster: &mut TestCluster, id: &str, baseline: &Value) -> bool {
    let reports_before = count_corruption_reports(cluster);
    if let Err(status) = cluster.try_start_coordinator(&[]) {
        assert!(status.code().is_some_and(|code| code != 0), "the coordinator exited with {status}");
        assert!(count_corruption_reports(cluster) > reports_before, "the coordinator does not report that its log is corrupt");
        return true;
    }
    let listed = finish_job(cluster, id);
    assert!(assert_correct_or_failed(cluster, &listed, baseline), "the log was accepted, but its job failed: {listed:#}");
    cluster.kill_worker(1);
    cluster.kill_coordinator();
    false
}
