//! A seeded model test of the commit protocols: overwrites, appends, retries and crashes on stores that fail.
//!
//! After each scenario, the location must hold exactly the rows of the runs that were reported as successful, as some
//! serial order of them would leave it. A seed fixes the runs and the faults, but not the timing of concurrent runs.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use arrow::array::{ArrayRef, AsArray as _, Int64Array, RecordBatch};
use arrow::datatypes::Int64Type;
use futures::future::{BoxFuture, join_all};
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_reader::ParquetRecordBatchReader;
use sheaf_data_storage::error::FenceError;
use sheaf_data_storage::fence::WriteFence;
use sheaf_data_storage::stores::{RemoteStoreConfig, StoreOptions, StoreRegistry, is_remote};
use sheaf_errors::ExecutionError;
use sheaf_table_spec::{TableFormat, WriteMode};
use tokio::sync::Notify;

use super::mock_store::{RequestFault, StoreState, start_mock_store};
use crate::target::NOTHING_PUBLISHED;
use crate::{OutputTarget, StagedCommit, StagedFile, stage_upload, staged_name};

const FORMATS: [Option<TableFormat>; 2] = [None, Some(TableFormat::Delta)];
const REQUEST_FAULTS: [RequestFault; 4] =
    [RequestFault::Delay, RequestFault::Throttle, RequestFault::LoseReply, RequestFault::Refuse];
const PROCESS_FAULTS: [ProcessFault; 3] = [ProcessFault::Fail, ProcessFault::Crash, ProcessFault::Kill];

/// A fault of the committing process, just before one of its changes to the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProcessFault {
    /// The change fails.
    Fail,
    /// The process dies, and another leader resumes the job.
    Crash,
    /// The process dies, and the user retries the job.
    Kill,
}

/// Injects a fault into one attempt through its write fence.
#[derive(Debug, Default)]
struct FaultFence {
    fault: Option<(usize, ProcessFault)>,
    changes: AtomicUsize,
    has_died: Notify,
}

impl WriteFence for FaultFence {
    fn check(&self) -> BoxFuture<'_, Result<(), FenceError>> {
        let number = self.changes.fetch_add(1, Ordering::Relaxed);
        Box::pin(async move {
            match self.fault {
                Some((at, ProcessFault::Fail)) if at == number => Err(FenceError("injected".to_owned())),
                Some((at, ProcessFault::Crash | ProcessFault::Kill)) if at <= number => {
                    self.has_died.notify_one();
                    std::future::pending().await
                }
                _ => Ok(()),
            }
        })
    }
}

/// A job and its retries. Its file number `i` has the one value `100 * number + i`.
#[derive(Debug, Clone, Copy)]
struct Run {
    number: i64,
    mode: WriteMode,
    files: i64,
    fault: Option<(usize, ProcessFault)>,
    /// Whether the job is retried even if its outcome is certain, as after a failure in a later phase.
    is_always_retried: bool,
}

/// The report of a run, with the period in which it committed if it succeeded.
#[derive(Debug)]
struct Report {
    run: Run,
    period: Option<(Instant, Instant)>,
    errors: Vec<String>,
    /// The number of changes of the first attempt.
    changes: usize,
}

/// A store, and the scenarios that run on it.
pub struct CommitWorkload {
    stores: StoreRegistry,
    root: String,
    mock: Option<Arc<Mutex<StoreState>>>,
    scenarios: AtomicUsize,
    retries_have_token: bool,
    folder: tempfile::TempDir,
}

/// Returns a number below `limit` that depends only on `key`.
fn draw(key: impl std::hash::Hash, limit: usize) -> usize {
    let mut hasher = DefaultHasher::new();
    (key, limit).hash(&mut hasher);
    hasher.finish() as usize % limit
}

impl CommitWorkload {
    /// Runs on a bucket, or on the local disk.
    pub fn new(remote: Option<RemoteStoreConfig>) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let local = folder.path().canonicalize().unwrap();
        let root = remote.as_ref().map_or_else(|| local.display().to_string(), |remote| remote.prefix.clone());
        let options = StoreOptions { local_roots: vec![local], remotes: remote.into_iter().collect(), ..StoreOptions::default() };
        Self {
            stores: StoreRegistry::new(options).unwrap(),
            root,
            mock: None,
            scenarios: 0.into(),
            retries_have_token: true,
            folder,
        }
    }

    fn on_mock(scheme: &str) -> Self {
        let (remote, state) = start_mock_store(scheme);
        Self { mock: Some(state), ..Self::new(Some(remote)) }
    }

    fn next_target(&self, format: Option<TableFormat>) -> OutputTarget {
        let location = format!("{}/{}/out", self.root, self.scenarios.fetch_add(1, Ordering::Relaxed));
        OutputTarget { location, format, writer: "model".to_owned(), ..OutputTarget::default() }
    }

    /// Replaces the faults of the store, which are numbered from the next request. Returns the number of requests so far.
    fn set_faults(&self, faults: impl IntoIterator<Item = (usize, RequestFault)>) -> usize {
        let Some(mut state) = self.mock.as_ref().map(|mock| mock.lock().unwrap()) else { return 0 };
        state.faults = faults.into_iter().map(|(number, fault)| (state.requests + 1 + number, fault)).collect();
        state.requests
    }

    /// Makes one attempt at a job, as a driver and its workers do. `decision` stands for the Raft log.
    async fn attempt(
        &self,
        (stores, attempt): (&StoreRegistry, u64),
        (target, run): (&OutputTarget, &Run),
        decision: &mut Option<StagedCommit>,
    ) -> Result<String, ExecutionError> {
        let committed = match decision.clone() {
            Some(commit) => target.resume_commit(stores, commit, attempt).await?,
            None => target.find_committed(stores).await?,
        };
        if let Some(location) = committed {
            return Ok(location);
        }
        let mut output = target.open_attempt(stores, attempt).await?;
        let batch = |value| RecordBatch::try_from_iter([("x", Arc::new(Int64Array::from(vec![value])) as ArrayRef)]).unwrap();
        let layout = output.plan_layout(batch(0).schema()).await?;
        let (staging, mut files) = (output.staging_directory(), Vec::new());
        for index in 0..run.files {
            let partition = if index == 2 && layout.is_none() { "p=1/" } else { "" };
            let (rows, name) = (batch(100 * run.number + index), format!("{partition}part-{index:05}.parquet"));
            let file = tempfile::NamedTempFile::new_in(self.folder.path()).unwrap();
            let mut writer = ArrowWriter::try_new(file.as_file(), rows.schema(), None).unwrap();
            writer.write(&rows).unwrap();
            let (footer, size) = (writer.close().unwrap(), file.as_file().metadata().unwrap().len());
            let delta = layout
                .as_ref()
                .map(|layout| layout.describe_file(rows.schema_ref(), &footer, &Default::default(), size, &[]).unwrap());
            let upload = match output.upload_prefix() {
                Some(prefix) => Some(stage_upload(stores, (&staging, &prefix), &name, file.path(), &Default::default()).await?),
                None => {
                    let name = if is_remote(&staging) { name.clone() } else { staged_name(&name) };
                    stores.put_file(&format!("{staging}/{name}"), file.path()).await.map(|()| None)?
                }
            };
            files.push(StagedFile { name, rows: 1, delta, upload });
        }
        *decision = Some(StagedCommit { attempt, files: files.clone(), layout, scope: Default::default() });
        output.commit(files).await
    }

    /// Runs a job, and retries it for as long as a user could not be sure of its outcome.
    async fn execute(&self, output: &OutputTarget, run: Run) -> Report {
        let (began, mut report) = (Instant::now(), Report { run, period: None, errors: Vec::new(), changes: 0 });
        let mut is_uncertain = false;
        for retry in 0..20 {
            let first_job = (retry > 0 && self.retries_have_token).then(|| format!("R{}T0", run.number));
            let target = OutputTarget { mode: run.mode, token: format!("R{}T{retry}", run.number), first_job, ..output.clone() };
            let fence = Arc::new(FaultFence { fault: run.fault.filter(|_| retry == 0), ..FaultFence::default() });
            let (stores, mut decision) = (self.stores.clone().with_write_fence(fence.clone()), None);
            let mut result = tokio::select! {
                result = self.attempt((&stores, 1), (&target, &run), &mut decision) => Some(result),
                () = fence.has_died.notified() => None,
            };
            if result.is_none() && matches!(run.fault, Some((_, ProcessFault::Crash))) {
                result = Some(self.attempt((&self.stores, 2), (&target, &run), &mut decision).await);
                is_uncertain |= decision.is_some();
            }
            report.changes = report.changes.max(fence.changes.load(Ordering::Relaxed));
            match result {
                Some(Ok(_)) => drop(report.period.get_or_insert((began, Instant::now()))),
                Some(Err(error)) => {
                    is_uncertain |= decision.is_some() && !error.message.ends_with(NOTHING_PUBLISHED);
                    report.errors.push(error.message);
                }
                None => is_uncertain = true,
            }
            if (report.period.is_some() || !is_uncertain) && (retry > 0 || !run.is_always_retried) {
                return report;
            }
            tokio::time::sleep(Duration::from_millis(retry * retry * 20)).await;
        }
        panic!("a run never succeeded: {report:?}");
    }

    /// Reads the values of an output as another tool would: all visible files, or those in the Delta log.
    async fn read_values(&self, output: &OutputTarget) -> Vec<i64> {
        let (location, listing) = (&output.location, self.stores.list(&output.location).await.unwrap());
        let is_visible = |file: &&String| output.format.is_none() && !file[location.len()..].contains("/_");
        let mut files: BTreeSet<String> = listing.iter().filter(is_visible).cloned().collect();
        for commit in listing.iter().filter(|file| file.contains("/_delta_log/0") && file.ends_with(".json")) {
            for action in
                serde_json::Deserializer::from_slice(&self.stores.get(commit).await.unwrap()).into_iter::<serde_json::Value>()
            {
                let action = action.unwrap();
                let path = |kind: &str| action[kind]["path"].as_str().map(|path| format!("{location}/{path}"));
                files.retain(|file| Some(file) != path("remove").as_ref());
                files.extend(path("add"));
            }
        }
        let mut values = Vec::new();
        for file in files {
            for batch in ParquetRecordBatchReader::try_new(self.stores.get(&file).await.unwrap(), 10).unwrap() {
                values.extend(batch.unwrap().column(0).as_primitive::<Int64Type>().values());
            }
        }
        values.sort();
        values
    }

    /// Checks the rows of an output against the reports of its runs.
    async fn verify(&self, output: &OutputTarget, reports: &[Report]) -> Result<(), String> {
        self.set_faults([]);
        let values = self.read_values(output).await;
        let succeeded: BTreeMap<i64, _> =
            reports.iter().filter_map(|report| Some((report.run.number, (report.run, report.period?)))).collect();
        let is_present = |number: &i64| values.iter().any(|value| value / 100 == *number);
        let whole_runs = succeeded.iter().filter(|(number, _)| is_present(number));
        let expected: Vec<i64> =
            whole_runs.flat_map(|(number, (run, _))| (0..run.files).map(move |index| 100 * number + index)).collect();
        let mut overwrites = succeeded.iter().filter(|(number, (run, _))| run.mode != WriteMode::Append && is_present(number));
        let last_overwrite = overwrites.next().map(|(_, (_, period))| *period);
        // A run is missing only if it can precede the last overwrite, and present only if it can follow it.
        let is_in_order = succeeded.iter().all(|(number, (_, (began, ended)))| match is_present(number) {
            true => last_overwrite.is_none_or(|(overwrite_began, _)| *ended > overwrite_began),
            false => last_overwrite.is_some_and(|(_, overwrite_ended)| *began < overwrite_ended),
        });
        match values == expected && overwrites.next().is_none() && is_in_order {
            true => Ok(()),
            false => Err(format!("{} has {values:?} after {reports:#?}", output.location)),
        }
    }

    /// Runs one job with a fault between two others. Returns its numbers of requests and of changes.
    async fn run_one_fault(
        &self,
        (format, mode): (Option<TableFormat>, WriteMode),
        request_fault: Option<(usize, RequestFault)>,
        fault: Option<(usize, ProcessFault)>,
    ) -> (usize, usize) {
        let output = self.next_target(format);
        let run = |number, mode, files| Run { number, mode, files, fault: None, is_always_retried: false };
        // The third file is in a partition. Without partitions, a partial overwrite replaces all rows by its own protocol.
        let first =
            if mode == WriteMode::OverwritePartitions { run(1, WriteMode::Append, 2) } else { run(1, WriteMode::Overwrite, 3) };
        let mut reports = vec![self.execute(&output, first).await];
        let requests_before = self.set_faults(request_fault);
        reports.push(self.execute(&output, Run { fault, ..run(2, mode, 2) }).await);
        let requests = self.set_faults([]) - requests_before;
        let verify = async |reports: &[Report]| {
            self.verify(&output, reports).await.unwrap_or_else(|error| panic!("{request_fault:?}: {error}"))
        };
        verify(&reports).await;
        // The next commit must not bring a failed run back, and must not be blocked by it.
        reports.push(self.execute(&output, run(3, WriteMode::Append, 1)).await);
        verify(&reports).await;
        let is_transient = fault.is_none()
            && request_fault.is_none_or(|(_, fault)| matches!(fault, RequestFault::Delay | RequestFault::Throttle));
        let has_error = |report: &Report| !report.errors.is_empty() && (is_transient || report.run.number != 2);
        assert!(!reports.iter().any(has_error), "{request_fault:?}: {reports:#?}");
        (requests, reports[1].changes)
    }

    /// Injects each fault at each request and each change in turn, or a seeded sample of one in `stride` of these.
    async fn sweep_faults(&self, stride: usize) {
        let cases = FORMATS.into_iter().flat_map(|format| [WriteMode::Overwrite, WriteMode::Append].map(|mode| (format, mode)));
        for case in cases.chain([(None, WriteMode::OverwritePartitions)]) {
            let (requests, changes) = self.run_one_fault(case, None, None).await;
            let is_sampled = |key: String| draw((key, format!("{case:?}"), &self.root[..1]), stride) == 0;
            for fault in (0..requests).flat_map(|number| REQUEST_FAULTS.map(|fault| (number, fault))) {
                if is_sampled(format!("{fault:?}")) {
                    self.run_one_fault(case, Some(fault), None).await;
                }
            }
            // These do not involve the mock's faults, so they can wait for their locks at the same time.
            let faults = (0..changes).flat_map(|number| PROCESS_FAULTS.map(|fault| (number, fault)));
            let faults: Vec<_> = faults.filter(|fault| is_sampled(format!("{fault:?}"))).collect();
            for faults in faults.chunks(6) {
                join_all(faults.iter().map(|fault| self.run_one_fault(case, None, Some(*fault)))).await;
            }
        }
    }

    /// Runs two rounds of three concurrent jobs with random faults.
    async fn run_concurrently(&self, format: Option<TableFormat>, seed: usize) {
        let (output, mut reports) = (self.next_target(format), Vec::new());
        let draw_run = |number: i64| Run {
            number,
            mode: if draw((seed, number, "mode"), 2) == 0 { WriteMode::Append } else { WriteMode::Overwrite },
            files: 1 + draw((seed, number, "files"), 4) as i64,
            fault: PROCESS_FAULTS.get(draw((seed, number, "fault"), 8)).map(|fault| (draw((seed, number, "at"), 18), *fault)),
            is_always_retried: draw((seed, number, "retry"), 3) == 0,
        };
        for round in [1..4, 4..7] {
            let faults = (0..1000).filter(|number| draw((seed, &round, number), 25) == 0);
            self.set_faults(faults.map(|number| (number, REQUEST_FAULTS[draw((seed, &round, number), 4)])));
            reports.extend(join_all(round.map(|number| self.execute(&output, draw_run(number)))).await);
            self.verify(&output, &reports).await.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        }
    }

    /// Runs a sample of the single faults, and `seeds` concurrent scenarios for each format.
    pub async fn run_all(&self, stride: usize, seeds: usize) {
        self.sweep_faults(stride).await;
        for (seed, format) in FORMATS.into_iter().cycle().take(2 * seeds).enumerate() {
            self.run_concurrently(format, seed).await;
        }
    }
}

/// Runs the workload on a local disk and on each kind of object store, which mostly wait and so share a thread.
async fn run_on_every_store(stride: usize, seeds: usize) {
    let workloads =
        [CommitWorkload::new(None), CommitWorkload::on_mock("s3"), CommitWorkload::on_mock("gs"), CommitWorkload::on_mock("az")];
    join_all(workloads.iter().map(|workload| workload.run_all(stride, seeds))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_output_holds_exactly_the_rows_of_the_successful_runs() {
    run_on_every_store(60, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn an_output_holds_exactly_the_rows_of_the_successful_runs_after_every_fault() {
    run_on_every_store(1, 20).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_model_test_fails_without_the_lock_or_the_idempotency_token() {
    let workload =
        CommitWorkload { root: "s3://lake/without-lock".to_owned(), retries_have_token: false, ..CommitWorkload::on_mock("s3") };
    let run = |number, mode| Run { number, mode, files: number, fault: None, is_always_retried: mode == WriteMode::Append };
    for format in FORMATS {
        let output = workload.next_target(format);
        let report = workload.execute(&output, run(1, WriteMode::Append)).await;
        assert!(workload.verify(&output, &[report]).await.is_err());
    }
    for seed in 0..100 {
        let output = workload.next_target(None);
        workload.set_faults((0..200).filter(|number| draw((seed, number), 4) == 0).map(|number| (number, RequestFault::Delay)));
        let reports = join_all([1, 2, 3].map(|number| workload.execute(&output, run(number, WriteMode::Overwrite)))).await;
        if workload.verify(&output, &reports).await.is_err() {
            return;
        }
    }
    panic!("concurrent overwrites without the lock were never mixed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_leaves_no_pending_upload_and_no_temporary_file() {
    for scheme in ["s3", "gs", "az"] {
        let workload = CommitWorkload::on_mock(scheme);
        // The second attempt removes what the first one has staged.
        workload.run_one_fault((None, WriteMode::Overwrite), None, Some((3, ProcessFault::Crash))).await;
        let state = workload.mock.as_ref().unwrap().lock().unwrap();
        let names: Vec<&str> = state.objects.keys().map(|key| &key["0/out/".len()..]).collect();
        assert_eq!(
            names,
            ["_sheaf-R3T0.json", "_sheaf.json", "part-00000.parquet", "part-00001.parquet", "part-R3T0-00000.parquet"]
        );
        // The crash came between the start of one upload and its record.
        assert!(state.uploads.len() <= 1, "{scheme}: {:?}", state.uploads.keys());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delta_table_needs_conditional_writes_and_a_directory_does_not() {
    let workload = CommitWorkload::on_mock("s3");
    workload.mock.as_ref().unwrap().lock().unwrap().ignores_conditions = true;
    let table = OutputTarget { token: "J".to_owned(), ..workload.next_target(Some(TableFormat::Delta)) };
    let error = table.open(&workload.stores).await.unwrap_err();
    assert!(error.message.contains("does not support conditional writes"), "{error}");
    workload.run_one_fault((None, WriteMode::Overwrite), None, None).await;
}
