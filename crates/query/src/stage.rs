//! What an executor does with a task beside running it: it can be cancelled while it runs, a lost neighbour's rows are
//! waited for rather than reported, and what it wrote for later stages is copied to where it outlives this process.

use std::collections::HashMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use ballista_core::JobId;
use ballista_core::error::BallistaError;
use ballista_core::serde::protobuf::{RuntimeStatsReport, ShuffleWritePartition, TaskColumnStats, WindowStateReport};
use ballista_executor::execution_engine::{DefaultExecutionEngine, ExecutionEngine, QueryStageExecutor};
use datafusion::common::{DataFusionError, Result};
use datafusion::execution::TaskContext;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::metrics::MetricsSet;
use datafusion::prelude::SessionConfig;
use sheaf_dataflow::error::DataError;
use sheaf_dataflow::physical::{QuerySettings, quick};
use sheaf_dataflow::query::CHANGED;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::ELSEWHERE;
use super::depot::Depot;
use super::large_blocks::stream_large_blocks;
use super::neighbours::Neighbours;
use super::polite::polite;
use super::relay::Relays;
use super::task_memory::TaskMemory;

/// Pause before a task is given back because rows of another worker could not be read: whoever watches the workers
/// needs some time to see that one is gone.
const PATIENCE: Duration = Duration::from_millis(700);

/// Queries that this process works on, and how to stop them.
#[derive(Debug, Clone, Default)]
pub(super) struct Running {
    tokens: Arc<Mutex<HashMap<String, CancellationToken>>>,
}

impl Running {
    fn token(&self, job: &str) -> CancellationToken {
        let mut tokens = self.tokens.lock().unwrap_or_else(PoisonError::into_inner);
        tokens.entry(job.to_owned()).or_default().clone()
    }

    /// Stops all tasks of a query, and those that are still to come.
    pub(super) fn cancel(&self, job: &str) {
        self.token(job).cancel();
    }

    /// Stops everything and forgets it.
    pub(super) fn cancel_all(&self) {
        let mut tokens = self.tokens.lock().unwrap_or_else(PoisonError::into_inner);
        tokens.drain().for_each(|(_, token)| token.cancel());
    }

    /// Forgets a query that has ended.
    pub(super) fn forget(&self, job: &str) {
        self.tokens.lock().unwrap_or_else(PoisonError::into_inner).remove(job);
    }
}

/// The engine's own way to run tasks, wrapped.
pub(super) struct Engine {
    inner: DefaultExecutionEngine,
    running: Running,
    wake: Arc<Notify>,
    depot: Depot,
    neighbours: Neighbours,
    relays: Relays,
    memory: Arc<TaskMemory>,
}

impl Engine {
    /// `wake` makes the worker say at once what has ended.
    pub(super) fn new(
        relays: Relays,
        running: Running,
        wake: Arc<Notify>,
        depot: Depot,
        neighbours: Neighbours,
        memory: Arc<TaskMemory>,
    ) -> Self {
        let inner = DefaultExecutionEngine::with_client_pool(Arc::new(relays.clone()));
        Self { inner, running, wake, depot, neighbours, relays, memory }
    }
}

impl ExecutionEngine for Engine {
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
        let copies = settings.map(|s| s.copies.clone()).filter(|c| !c.is_empty());
        if let Some(copies) = &copies {
            self.depot.keeps(job_id.as_str(), copies);
        }
        let (token, job) = (self.running.token(job_id.as_str()), job_id.as_str().to_owned());
        self.neighbours.link(&plan)?;
        let block_bytes = settings.map(|s| s.block_bytes).filter(|bytes| *bytes > 0).unwrap_or(usize::MAX);
        let plan = polite(stream_large_blocks(quick(plan)?, block_bytes, work_dir, &self.relays)?, &token)?;
        let folder = Path::new(work_dir).join(&job).join(stage_id.to_string());
        let inner =
            self.inner.create_query_stage_exec(job_id, stage_id, task_id, global_output_partition_ids, plan, work_dir, config)?;
        let depot = copies.is_some().then(|| self.depot.clone());
        let (wake, memory) = (Arc::clone(&self.wake), Arc::clone(&self.memory));
        Ok(Arc::new(Stage { inner, token, wake, memory, depot, job, stage_id, folder }))
    }
}

/// One task.
struct Stage {
    inner: Arc<dyn QueryStageExecutor>,
    token: CancellationToken,
    wake: Arc<Notify>,
    memory: Arc<TaskMemory>,
    depot: Option<Depot>,
    job: String,
    stage_id: usize,
    /// Where the task's stage writes on this machine.
    folder: PathBuf,
}

/// The loop that polls for tasks also reports their ends, and sleeps a second where nobody wakes it. It lets go of a task once
/// the report lies ready.
impl Drop for Stage {
    fn drop(&mut self) {
        self.wake.notify_one();
    }
}

impl fmt::Debug for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.inner, f)
    }
}

impl fmt::Display for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.inner, f)
    }
}

#[async_trait]
impl QueryStageExecutor for Stage {
    async fn execute_query_stage(&self, task_id: usize, context: Arc<TaskContext>) -> Result<Vec<ShuffleWritePartition>> {
        tracing::debug!(query = self.job, stage = self.stage_id, task = task_id, "query task started");
        let admitted = async {
            let _permit = self.memory.admit(context.session_config()).await?;
            self.inner.execute_query_stage(task_id, Arc::clone(&context)).await
        };
        let written = tokio::select! {
            written = admitted => written,
            () = self.token.cancelled() => return Err(external(BallistaError::Cancelled)),
        };
        let written = match written {
            Ok(written) => written,
            Err(error) => return Err(self.sorted(error).await),
        };
        if let Some(depot) = &self.depot {
            for file in files(&self.folder, &written) {
                depot.put(&self.job, self.stage_id, &self.folder, &file).await.map_err(again)?;
            }
        }
        tracing::debug!(query = self.job, stage = self.stage_id, task = task_id, "query task done");
        Ok(written)
    }

    /// None: nobody reads them, and the scheduler drops the end of a task whose plan has another number of operators than its
    /// siblings', as those of a UNION have.
    fn collect_plan_metrics(&self) -> Vec<MetricsSet> {
        Vec::new()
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

impl Stage {
    /// What goes away by itself becomes an error that the scheduler tries again after. It never hears that rows could
    /// not be fetched: it would roll the stage back, and release 55.0.0 then returns rows of the first attempt twice.
    async fn sorted(&self, error: DataFusionError) -> DataFusionError {
        if is_own(&error) {
            return DataFusionError::IoError(std::io::Error::other(format!("{ELSEWHERE}{}", error.strip_backtrace())));
        }
        if passes(&error) {
            tokio::time::sleep(PATIENCE).await;
            return DataFusionError::IoError(std::io::Error::other(error.strip_backtrace()));
        }
        error
    }
}

/// Whether another worker may be able to do the task: a file is not there for this one, or not allowed.
fn is_own(error: &DataFusionError) -> bool {
    let own =
        |e: &(dyn std::error::Error + 'static)| match (e.downcast_ref::<DataError>(), e.downcast_ref::<object_store::Error>()) {
            (Some(error), _) => error.is_of_machine(),
            (_, Some(error)) => matches!(error, object_store::Error::Precondition { .. } | object_store::Error::NotFound { .. }),
            _ => false,
        };
    std::iter::successors(Some(error as &(dyn std::error::Error + 'static)), |e| e.source()).any(own)
        // The reader of Parquet footers hands errors on as text.
        || ["outside the allowed folders", CHANGED].iter().any(|known| error.to_string().contains(known))
}

/// Whether the same task may work later.
fn passes(error: &DataFusionError) -> bool {
    std::iter::successors(Some(error as &(dyn std::error::Error + 'static)), |e| e.source()).any(|e| {
        let fetch = |e: &BallistaError| {
            matches!(
                e,
                BallistaError::FetchFailed(..)
                    | BallistaError::GrpcError(_)
                    | BallistaError::GrpcActionError(_)
                    | BallistaError::GrpcConnectionError(_)
                    | BallistaError::TonicError(_)
            )
        };
        e.downcast_ref::<BallistaError>().is_some_and(fetch)
            || e.downcast_ref::<DataError>().is_some_and(DataError::retryable)
            || matches!(e.downcast_ref(), Some(object_store::Error::Generic { .. }))
    }) || [FETCH, BROKEN_OFF].iter().any(|known| error.to_string().contains(known))
}

/// What rows of another worker that could not be fetched are called, where an error is known by its words alone.
const FETCH: &str = "FetchFailed";
/// Rows whose connection broke while they came: Arrow knows of the status by its words, and calls it a fault of the rows.
const BROKEN_OFF: &str = "Ipc error: code: '";

fn external(error: BallistaError) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}

fn again(error: DataError) -> DataFusionError {
    match error.retryable() {
        true => DataFusionError::IoError(std::io::Error::other(error)),
        false => DataFusionError::External(Box::new(error)),
    }
}

/// Files that hold what a task wrote, below its stage's folder.
fn files(folder: &Path, written: &[ShuffleWritePartition]) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for partition in written {
        let data = match (partition.is_sort_shuffle, partition.file_id) {
            (true, Some(file)) => folder.join(file.to_string()).join("data.arrow"),
            (false, Some(file)) => folder.join(partition.partition_id.to_string()).join(format!("data-{file}.arrow")),
            (_, None) => folder.join(partition.partition_id.to_string()).join("data.arrow"),
        };
        for file in [data.with_extension("arrow.index"), data] {
            if !found.contains(&file) && file.exists() {
                found.push(file);
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use arrow::error::ArrowError;

    use super::*;

    #[test]
    fn rows_that_break_off_with_their_worker_are_asked_for_again() {
        let ipc = |text: &str| DataFusionError::ArrowError(Box::new(ArrowError::IpcError(text.to_owned())), None);
        assert!(passes(&ipc("code: 'Unknown error', message: \"h2 protocol error: error reading a body from connection\"")));
        assert!(!passes(&ipc("Unable to get root as message: range out of bounds")));
    }
}
