//! Task execution on a worker: wraps Ballista's execution engine with cancellation, retries and shuffle replication.
//!
//! A running task can be canceled. A failed shuffle fetch causes a retry of the task instead of a stage rollback. For a
//! job's query, the task's output is replicated to the object store before it counts as done.

use std::collections::HashMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use ballista_core::JobId;
use ballista_core::error::BallistaError;
use ballista_core::serde::protobuf::{RuntimeStatsReport, ShuffleWritePartition, TaskColumnStats, WindowStateReport};
use ballista_executor::execution_engine::{DefaultExecutionEngine, ExecutionEngine, QueryStageExecutor};
use datafusion::common::{DataFusionError, Result};
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::PeakRecordingPool;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::metrics::MetricsSet;
use datafusion::prelude::SessionConfig;
use sheaf_dataset::query::INPUT_CHANGED_PREFIX;
use sheaf_errors::UserCodeError;
use sheaf_runtime::hold;
use sheaf_sql::physical::{QuerySettings, substitute_operators};
use sheaf_sql::python::PythonQueryError;
use sheaf_storage::error::DataError;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::WORKER_LOCAL_ERROR_PREFIX;
use super::task_memory::TaskMemory;
use crate::shuffle::fetch_proxy::FetchProxyPool;
use crate::shuffle::local_read::LocalShuffleLinker;
use crate::shuffle::replication::ShuffleReplicas;
use crate::spare_slots::TaskSlots;
use crate::stage_metrics::StageMetrics;
use crate::workarounds::cancellable_exec::{ExecutedPlan, make_cancellable};
use crate::workarounds::large_blocks::stream_large_blocks;

/// Delay before a transient failure is reported for retry. It gives the coordinator time to detect a lost worker.
const RETRY_DELAY: Duration = Duration::from_millis(700);

/// The cancellation tokens of the queries that this process works on, by query ID.
#[derive(Debug, Clone, Default)]
pub(super) struct QueryCancellationTokens {
    tokens: Arc<Mutex<HashMap<String, CancellationToken>>>,
}

impl QueryCancellationTokens {
    /// Returns the token of a query, creating it if necessary.
    fn token(&self, query_id: &str) -> CancellationToken {
        let mut tokens = self.tokens.lock().unwrap_or_else(PoisonError::into_inner);
        tokens.entry(query_id.to_owned()).or_default().clone()
    }

    /// Cancels all tasks of a query, including those that start later.
    pub(super) fn cancel(&self, query_id: &str) {
        self.token(query_id).cancel();
    }

    /// Cancels all queries and drops their tokens.
    pub(super) fn cancel_all(&self) {
        let mut tokens = self.tokens.lock().unwrap_or_else(PoisonError::into_inner);
        tokens.drain().for_each(|(_, token)| token.cancel());
    }

    /// Drops the token of a query that has ended.
    pub(super) fn remove(&self, query_id: &str) {
        self.tokens.lock().unwrap_or_else(PoisonError::into_inner).remove(query_id);
    }
}

/// Wraps Ballista's default execution engine.
pub(super) struct SheafExecutionEngine {
    inner: DefaultExecutionEngine,
    cancellation_tokens: QueryCancellationTokens,
    wake_signal: Arc<Notify>,
    replicas: ShuffleReplicas,
    local_shuffle: LocalShuffleLinker,
    fetch_proxies: FetchProxyPool,
    memory: Arc<TaskMemory>,
    slots: Arc<TaskSlots>,
}

impl SheafExecutionEngine {
    /// Creates the engine. `wake_signal` is notified when a task ends, so that the worker reports it immediately.
    pub(super) fn new(
        fetch_proxies: FetchProxyPool,
        cancellation_tokens: QueryCancellationTokens,
        wake_signal: Arc<Notify>,
        replicas: ShuffleReplicas,
        local_shuffle: LocalShuffleLinker,
        memory: Arc<TaskMemory>,
        slots: Arc<TaskSlots>,
    ) -> Self {
        let inner = DefaultExecutionEngine::with_client_pool(Arc::new(fetch_proxies.clone()));
        Self { inner, cancellation_tokens, wake_signal, replicas, local_shuffle, fetch_proxies, memory, slots }
    }
}

impl ExecutionEngine for SheafExecutionEngine {
    fn create_query_stage_exec(
        &self,
        job_id: JobId,
        stage_id: usize,
        task_id: usize,
        global_output_partition_ids: Vec<usize>,
        plan: Arc<dyn ExecutionPlan>,
        work_dir: &str,
        config: &SessionConfig,
    ) -> Result<Arc<dyn QueryStageExecutor>> {
        let settings = config.options().extensions.get::<QuerySettings>();
        let replica_dir = settings.map(|s| s.replica_dir.clone()).filter(|directory| !directory.is_empty());
        if let Some(replica_dir) = &replica_dir {
            self.replicas.register_query(job_id.as_str(), replica_dir);
        }
        let (token, job) = (self.cancellation_tokens.token(job_id.as_str()), job_id.as_str().to_owned());
        self.local_shuffle.link_plan_inputs(&plan)?;
        // Prepare the plan for this worker: substitute faster operators, stream oversized shuffle blocks, and add
        // cancellation checks.
        let block_bytes = settings.map(|s| s.block_bytes).filter(|bytes| *bytes > 0).unwrap_or(usize::MAX);
        let executed = ExecutedPlan::default();
        let plan = make_cancellable(
            stream_large_blocks(substitute_operators(plan)?, block_bytes, work_dir, &self.fetch_proxies)?,
            &token,
            &executed,
        )?;
        let stage_dir = Path::new(work_dir).join(&job).join(stage_id.to_string());
        let inner =
            self.inner.create_query_stage_exec(job_id, stage_id, task_id, global_output_partition_ids, plan, work_dir, config)?;
        let replicas = replica_dir.is_some().then(|| self.replicas.clone());
        let (wake_signal, memory) = (Arc::clone(&self.wake_signal), Arc::clone(&self.memory));
        let slots = settings.is_some_and(|s| s.uses_python).then(|| Arc::clone(&self.slots));
        Ok(Arc::new(TaskRunner {
            inner,
            executed,
            metrics: OnceLock::new(),
            token,
            wake_signal,
            memory,
            slots,
            replicas,
            job,
            stage_id,
            stage_dir,
        }))
    }
}

/// Executes one task of a query stage.
struct TaskRunner {
    inner: Arc<dyn QueryStageExecutor>,
    executed: ExecutedPlan,
    /// The metrics, once the task has succeeded.
    metrics: OnceLock<StageMetrics>,
    token: CancellationToken,
    wake_signal: Arc<Notify>,
    memory: Arc<TaskMemory>,
    /// The slots of the worker, if the task may call Python.
    slots: Option<Arc<TaskSlots>>,
    replicas: Option<ShuffleReplicas>,
    /// The query ID, which Ballista calls the job ID.
    job: String,
    stage_id: usize,
    /// The local directory to which the task's stage writes.
    stage_dir: PathBuf,
}

/// Wakes Ballista's poll loop, which reports finished tasks but otherwise sleeps for a second. Ballista drops a task
/// once its status is ready to be reported.
impl Drop for TaskRunner {
    fn drop(&mut self) {
        self.wake_signal.notify_one();
    }
}

impl fmt::Debug for TaskRunner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.inner, f)
    }
}

impl fmt::Display for TaskRunner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.inner, f)
    }
}

#[async_trait]
impl QueryStageExecutor for TaskRunner {
    async fn execute_query_stage(&self, task_id: usize, context: Arc<TaskContext>) -> Result<Vec<ShuffleWritePartition>> {
        tracing::debug!(query = self.job, stage = self.stage_id, task = task_id, "query task started");
        if hold::is_enabled() {
            let held = tokio::task::spawn_blocking(|| hold::wait_while_held("task", 0)).await;
            let held = held.map_err(|error| DataFusionError::Execution(error.to_string()))?;
            held.map_err(|error| DataFusionError::Execution(error.to_string()))?;
        }
        let execution = async {
            let permit = self.memory.admit(context.session_config()).await?;
            let _spare_slot = self.slots.as_ref().map(|slots| slots.watch_task(&self.job, permit.semaphore()));
            self.inner.execute_query_stage(task_id, Arc::clone(&context)).await
        };
        let partitions = tokio::select! {
            partitions = execution => partitions,
            () = self.token.cancelled() => return Err(wrap_ballista_error(BallistaError::Cancelled)),
        };
        let partitions = match partitions {
            Ok(partitions) => partitions,
            Err(error) => return Err(self.classify_error(error).await),
        };
        let mut metrics = self.executed.get().map(|plan| StageMetrics::from_plan(plan.as_ref())).unwrap_or_default();
        let pool = PeakRecordingPool::from_pool(context.memory_pool().as_ref());
        metrics.peak_memory_bytes = pool.map_or(0, PeakRecordingPool::peak_reserved) as u64;
        for file in output_files(&self.stage_dir, &partitions) {
            let bytes = file.metadata()?.len();
            metrics.shuffled_bytes += bytes;
            if let Some(replicas) = &self.replicas {
                replicas.upload(&self.job, self.stage_id, &self.stage_dir, &file).await.map_err(to_task_error)?;
                metrics.replicated_bytes += bytes;
            }
        }
        self.metrics.get_or_init(|| metrics);
        tracing::debug!(query = self.job, stage = self.stage_id, task = task_id, "query task done");
        Ok(partitions)
    }

    fn collect_plan_metrics(&self) -> Vec<MetricsSet> {
        self.metrics.get().map(StageMetrics::encode).into_iter().collect()
    }

    fn collect_runtime_stats_reports(&self) -> Vec<RuntimeStatsReport> {
        self.inner.collect_runtime_stats_reports()
    }

    fn collect_window_state_reports(&self) -> Result<Vec<WindowStateReport>> {
        self.inner.collect_window_state_reports()
    }

    fn collect_column_stats(&self) -> Vec<TaskColumnStats> {
        self.inner.collect_column_stats()
    }
}

impl TaskRunner {
    /// Converts worker-local and transient errors into I/O errors, which Ballista's scheduler retries.
    ///
    /// A fetch failure is never reported as such. The scheduler would roll the stage back, and Ballista 55.0.0 then
    /// returns the rows of the first attempt twice.
    async fn classify_error(&self, error: DataFusionError) -> DataFusionError {
        match PythonQueryError::find(&error) {
            Some(cause @ UserCodeError::Unavailable(_)) => {
                tokio::time::sleep(RETRY_DELAY).await;
                return DataFusionError::IoError(std::io::Error::other(PythonQueryError(cause)));
            }
            // A traceback may contain any of the patterns that are searched for below.
            Some(_) => return error,
            None => {}
        }
        if is_worker_local(&error) {
            return DataFusionError::IoError(std::io::Error::other(format!(
                "{WORKER_LOCAL_ERROR_PREFIX}{}",
                error.strip_backtrace()
            )));
        }
        if is_transient(&error) {
            tokio::time::sleep(RETRY_DELAY).await;
            return DataFusionError::IoError(std::io::Error::other(error.strip_backtrace()));
        }
        error
    }
}

/// Returns whether the error may be local to this worker, such as a file that is missing or not allowed here.
fn is_worker_local(error: &DataFusionError) -> bool {
    let is_local =
        |e: &(dyn std::error::Error + 'static)| match (e.downcast_ref::<DataError>(), e.downcast_ref::<object_store::Error>()) {
            (Some(error), _) => error.is_host_specific(),
            (_, Some(error)) => matches!(error, object_store::Error::Precondition { .. } | object_store::Error::NotFound { .. }),
            _ => false,
        };
    std::iter::successors(Some(error as &(dyn std::error::Error + 'static)), |e| e.source()).any(is_local)
        // The Parquet footer reader reports errors as strings.
        || ["outside the allowed folders", INPUT_CHANGED_PREFIX].iter().any(|pattern| error.to_string().contains(pattern))
}

/// Returns whether the error is transient, so that a retry may succeed.
fn is_transient(error: &DataFusionError) -> bool {
    std::iter::successors(Some(error as &(dyn std::error::Error + 'static)), |e| e.source()).any(|e| {
        let is_fetch_error = |e: &BallistaError| {
            matches!(
                e,
                BallistaError::FetchFailed(..)
                    | BallistaError::GrpcError(_)
                    | BallistaError::GrpcActionError(_)
                    | BallistaError::GrpcConnectionError(_)
                    | BallistaError::TonicError(_)
            )
        };
        e.downcast_ref::<BallistaError>().is_some_and(is_fetch_error)
            || e.downcast_ref::<DataError>().is_some_and(DataError::is_retryable)
            || matches!(e.downcast_ref(), Some(object_store::Error::Generic { .. }))
    }) || [FETCH_FAILED_PATTERN, BROKEN_TRANSFER_PATTERN].iter().any(|pattern| error.to_string().contains(pattern))
}

/// Identifies a failed shuffle fetch in an error that is only available as a string.
const FETCH_FAILED_PATTERN: &str = "FetchFailed";
/// Identifies a connection that broke during a transfer. Arrow converts the gRPC status to a string and reports it as
/// an IPC error.
const BROKEN_TRANSFER_PATTERN: &str = "Ipc error: code: '";

fn wrap_ballista_error(error: BallistaError) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}

/// Converts a replication error, using an I/O error if Ballista should retry the task.
fn to_task_error(error: DataError) -> DataFusionError {
    match error.is_retryable() {
        true => DataFusionError::IoError(std::io::Error::other(error)),
        false => DataFusionError::External(Box::new(error)),
    }
}

/// Returns the data and index files that a task wrote under its stage's directory.
fn output_files(stage_dir: &Path, partitions: &[ShuffleWritePartition]) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for partition in partitions {
        let data_file = match (partition.is_sort_shuffle, partition.file_id) {
            (true, Some(file)) => stage_dir.join(file.to_string()).join("data.arrow"),
            (false, Some(file)) => stage_dir.join(partition.partition_id.to_string()).join(format!("data-{file}.arrow")),
            (_, None) => stage_dir.join(partition.partition_id.to_string()).join("data.arrow"),
        };
        for file in [data_file.with_extension("arrow.index"), data_file] {
            if !files.contains(&file) && file.exists() {
                files.push(file);
            }
        }
    }
    files
}

#[cfg(test)]
mod tests {
    use arrow::error::ArrowError;

    use super::*;

    #[test]
    fn a_broken_shuffle_transfer_is_a_transient_error() {
        let ipc = |text: &str| DataFusionError::ArrowError(Box::new(ArrowError::IpcError(text.to_owned())), None);
        assert!(is_transient(&ipc(
            "code: 'Unknown error', message: \"h2 protocol error: error reading a body from connection\""
        )));
        assert!(!is_transient(&ipc("Unable to get root as message: range out of bounds")));
    }
}
