//! User code on a worker: ties the Python subprocesses to the worker's jobs, sessions and memory budget.
//!
//! A call blocks its thread, possibly until it times out. Each job with Python code therefore has its own compute threads.

mod row_keys;
mod stage_hosts;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use sheaf_cluster_runtime::lanes::start_compute_pool;
use sheaf_cluster_runtime::line_quota::LineQuota;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::{DiagnosticCode, ExecutionError, UserCodeError, truncate_message};
use sheaf_model_spec::user_code::{UserCodeHost, UserCodeReply, UserCodeRequest, UserCodeScope};
use sheaf_proto::v1;
use sheaf_proto::v1::join_cluster_request::Report;
use sheaf_python_host::{PythonHost, PythonOptions};
use tokio::runtime::Handle;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, mpsc};
use tracing::{debug, warn};

pub(crate) use self::row_keys::RowKeyReader;
pub(crate) use self::stage_hosts::{AlgorithmCalls, StageCalls};
use crate::cache::ShardCache;
use crate::control_client::{CoordinatorClient, create_turn_source, wrap_report};
use crate::error::retryable;
use crate::options::WorkerOptions;

/// The interval at which the subprocesses' memory is measured.
const MONITOR_INTERVAL: Duration = Duration::from_millis(250);
/// The unit in which their memory is reserved.
const GRANT_BYTES: u64 = 16 << 20;
/// The number of printed lines that may wait for the control stream.
const MAX_QUEUED_LINES: usize = 4096;
/// The number of lines that a job may print on one worker in each window of its quota.
const MAX_JOB_LINES: usize = 500;
/// The number of ended jobs whose late calls are rejected.
const MAX_ENDED_JOBS: usize = 256;

/// The Python subprocesses of a worker. The inner host rejects the namespaces that the operator has not allowed.
#[derive(Debug)]
pub(crate) struct WorkerPython {
    pub(crate) host: Arc<PythonHost>,
    /// The capabilities that the worker announces.
    pub(crate) support: Option<v1::PythonSupport>,
    output: broadcast::Sender<v1::JobOutput>,
    jobs: Mutex<PythonJobs>,
}

#[derive(Debug, Default)]
struct PythonJobs {
    /// The job of each call in progress.
    calling: Vec<String>,
    /// The jobs that ended most recently, newest first.
    ended: VecDeque<String>,
    /// The compute threads of each job, which its open stages own.
    pools: BTreeMap<String, Weak<rayon::ThreadPool>>,
}

impl WorkerPython {
    /// Creates the host, which reads code and models on `runtime`. No process starts before the first call.
    pub(crate) fn new(options: &WorkerOptions, stores: StoreRegistry, runtime: Handle) -> Arc<Self> {
        let python = PythonOptions { max_processes: options.threads.max(1), ..options.python.clone() };
        let support = python.is_enabled().then(|| v1::PythonSupport {
            all_namespaces: python.all_namespaces,
            namespaces: python.namespaces.clone(),
            gpus: python.gpus.len() as u32,
        });
        let (host, output) = (PythonHost::new(python, stores, runtime), broadcast::Sender::new(MAX_QUEUED_LINES));
        let lines = output.clone();
        let quotas: Mutex<BTreeMap<String, LineQuota>> = Mutex::default();
        host.set_output_sink(move |job: Option<&str>, text: &str| {
            let Some(job) = job else { return debug!(text, "Python code printed a line outside a job") };
            let mut quotas = quotas.lock().unwrap_or_else(PoisonError::into_inner);
            let now = Instant::now();
            quotas.retain(|_, quota| !quota.has_expired(now));
            let Some(text) = quotas.entry(job.to_owned()).or_default().admit(text, MAX_JOB_LINES, "a worker", now) else {
                return;
            };
            if lines.send(v1::JobOutput { job: job.to_owned(), text: truncate_message(text) }).is_err() {
                debug!(job, "Python code printed a line outside a session");
            }
        });
        Arc::new(Self { host, support, output, jobs: Mutex::default() })
    }

    fn lock_jobs(&self) -> MutexGuard<'_, PythonJobs> {
        self.jobs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the compute threads of a job, and starts them unless another of its stages is using them.
    pub(crate) fn open_pool(&self, job: &str, threads: usize) -> Result<Arc<rayon::ThreadPool>, ExecutionError> {
        let mut jobs = self.lock_jobs();
        jobs.pools.retain(|_, pool| pool.strong_count() > 0);
        if let Some(pool) = jobs.pools.get(job).and_then(Weak::upgrade) {
            return Ok(pool);
        }
        let pool = Arc::new(start_compute_pool(threads).map_err(|error| retryable(&format!("start threads: {error}")))?);
        jobs.pools.insert(job.to_owned(), Arc::downgrade(&pool));
        Ok(pool)
    }

    /// Stops the calls of a job, and rejects its later ones.
    pub(crate) fn end_job(&self, job: &str) {
        let mut jobs = self.lock_jobs();
        jobs.ended.push_front(job.to_owned());
        jobs.ended.truncate(MAX_ENDED_JOBS);
        drop(jobs);
        self.host.cancel_job(job);
    }

    /// Stops all calls when a session ends. Their jobs may resume in the next one.
    pub(crate) fn end_session(&self) {
        let mut jobs = self.lock_jobs();
        // A cluster that is restored from a backup runs ended jobs again.
        jobs.ended.clear();
        jobs.calling.iter().for_each(|job| self.host.cancel_job(job));
    }

    /// Makes the rate limits of functions those of the cluster whose coordinator `client` calls.
    pub(crate) fn share_rate_limits(&self, client: CoordinatorClient) {
        self.host.set_turn_source(create_turn_source(client));
    }

    /// Ends all subprocesses.
    pub(crate) fn shutdown(&self) {
        self.host.shutdown();
    }

    /// Sends printed lines to the coordinator until the session ends.
    pub(crate) async fn forward_output(self: Arc<Self>, reports: mpsc::Sender<v1::JoinClusterRequest>) {
        let mut lines = self.output.subscribe();
        loop {
            match lines.recv().await {
                Ok(line) => {
                    let Ok(()) = reports.send(wrap_report(Report::JobOutput(line))).await else { return };
                }
                Err(RecvError::Lagged(count)) => {
                    warn!(code = %DiagnosticCode::TelemetryIncomplete, count, "Python code prints too fast; lines were dropped")
                }
                Err(RecvError::Closed) => return,
            }
        }
    }

    /// Keeps the subprocesses' memory reserved in the cache's share of the budget, so that shards are spilled instead.
    /// It never takes the working share, which other jobs need to make progress.
    pub(crate) async fn monitor(self: Arc<Self>, cache: ShardCache) {
        let mut grants = Vec::new();
        loop {
            tokio::time::sleep(MONITOR_INTERVAL).await;
            let needed = self.host.resident_bytes().div_ceil(GRANT_BYTES) as usize;
            grants.truncate(needed);
            grants.extend((grants.len()..needed).map_while(|_| cache.reserve_with_eviction(GRANT_BYTES)));
            self.stop_late_calls();
        }
    }

    /// Stops the calls that were admitted just before their job ended, and had not reached the inner host yet.
    fn stop_late_calls(&self) {
        let jobs = self.lock_jobs();
        jobs.calling.iter().filter(|job| jobs.ended.contains(job)).for_each(|job| self.host.cancel_job(job));
    }
}

impl UserCodeHost for WorkerPython {
    fn call(&self, scope: &UserCodeScope, request: UserCodeRequest<'_>) -> Result<UserCodeReply, UserCodeError> {
        // The coordinator creates a job's scope only after it has checked the namespace's permission.
        let Some(job) = &scope.job else {
            let message = format!("`{}` runs Python code, which workers do only for a job that declares it", request.label);
            return Err(UserCodeError::NotAllowed(message));
        };
        let mut jobs = self.lock_jobs();
        if jobs.ended.contains(job) {
            return Err(UserCodeError::Unavailable(format!("job {job} has ended")));
        }
        jobs.calling.push(job.clone());
        drop(jobs);
        let result = self.host.call(scope, request);
        let mut jobs = self.lock_jobs();
        if let Some(position) = jobs.calling.iter().position(|calling| calling == job) {
            jobs.calling.swap_remove(position);
        }
        result
    }
}
