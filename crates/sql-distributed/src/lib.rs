//! Distributed SQL execution with an embedded Apache DataFusion Ballista.
//!
//! The coordinator runs Ballista's scheduler, and each worker runs an executor. Their calls use Sheaf's own channels,
//! so Ballista's protocol is not exposed. No other crate depends on Ballista directly.
//!
//! A *job's query* produces the rows that the job works on. They are grouped into *buckets* by a hash of each row, and
//! written as *shards*: fixed ranges of rows that are the same on every cluster. An *ad-hoc query* streams its result
//! to the client instead.
//!
//! * `prepare` and `single_task` run a job's query and write the result as shards.
//! * `adhoc` runs an ad-hoc query and streams its result.
//! * `config` and `tuning` hold the session settings shared by planners, the scheduler and executors.
//! * `size_estimate` estimates how much data a plan processes.
//! * `joins` and `semi_join_reduction` select join strategies and filter join inputs early.
//! * `running_query` submits and restarts a plan, and `uncut` runs it as one task on a cluster of one worker.
//! * `stages` cuts a plan into stages that adapt to measured sizes, with the Bloom filters and samples of `summary`.
//! * `python_parallelism` spreads small inputs of Python code over the cluster.
//! * `codec` serializes plans.
//! * `scheduler` and `scheduler_auth` are the coordinator's side: membership, query submission and worker loss.
//! * `executor`, `task_runner` and `task_memory` are a worker's side: polling, retries, cancellation and memory.
//! * `placement` keeps the tasks of a job with Python code on workers that may run it.
//! * `task_attempts` runs stragglers a second time, and limits the retries of tasks that crash their workers.
//! * `task_failure` classifies the failures after which a task runs again, on the same worker or another one.
//! * `spare_slots` lets other queries run while Python code hangs.
//! * `idle_polling` slows down the polling while no query runs.
//! * `shuffle` partitions, serves, fetches, replicates and removes shuffle data.
//! * `bucket`, `shard_writer` and `commit_markers` write and commit buckets.
//! * `bucket_spill`, `external_sort` and `spill_file` handle buckets that do not fit in memory.
//! * `progress` reports the progress and statistics of a query's stages.
//! * `workarounds` guards against limitations of Ballista and DataFusion.
//!
//!
//! # Fault tolerance
//!
//! A draining worker gets no new tasks, finishes its running ones, and stays until no query needs its unreplicated
//! shuffle data.
//!
//! When a worker is lost, only its running tasks are repeated. A job's query copies each task's shuffle output to the
//! object store before the task counts as done, so no stage is ever rolled back. This matters because Ballista 55.0.0
//! returns duplicate rows after a rollback. Ad-hoc queries and those on one worker are not replicated, and restart if
//! they lose shuffle data.

mod codec;
mod config;
mod executor;
mod message_limit;
mod planning;
mod protocol;
mod runner;
mod scheduler;
mod scheduler_handle;
mod shards;
mod shuffle;
mod stages;
mod summary;
mod task_memory;
mod tuning;
mod workarounds;

use std::sync::Arc;

use sheaf_cluster_scheduler::WorkerRequirement;
use sheaf_data_shards::query::{INPUT_CHANGED_PREFIX, JOB_PATH};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::scratch::ScratchDir;
use sheaf_errors::{ErrorCode, JobError};
use sheaf_sql_operators::python::PythonQueryError;
use sheaf_sql_planner::execution_context::ExecutionContext;
use sheaf_sql_planner::frontend;
use tokio::runtime::Handle;
use tonic::service::Routes;

pub use crate::protocol::stage_metrics::StageMetrics;
use crate::protocol::task_failure::{FailureCause, TaskFailure};
pub use crate::runner::explain::ExplainMode;
pub use crate::runner::prepare::{PrepareQueryOptions, PreparedRows};
pub use crate::scheduler::progress::{
    QueryProgressSnapshot, QueryProgressTracker, QueryStageProgress, StageState, TaskMetricSummary,
};
pub use crate::scheduler::scheduler_auth::QueryWorker;
use crate::shuffle::fetch::BlockFetcher;
pub use crate::shuffle::fetch::{ShufflePeer, ShufflePeerConnector, shuffle_peer};
use crate::task_memory::MemoryMode;
pub use crate::task_memory::QueryMemory;
pub use executor::{ExecutorOptions, QueryExecutor};
pub use scheduler::{QueryScheduler, QuerySignal};

/// The coordinator's entry point for running distributed queries. Cheap to clone.
#[derive(Clone)]
pub struct DistributedQueryRunner {
    scheduler: QueryScheduler,
    execution: ExecutionContext,
    fetcher: BlockFetcher,
    tracker: QueryProgressTracker,
    requirement: Option<Arc<WorkerRequirement>>,
    /// The mode of the first attempt at each query.
    initial_mode: MemoryMode,
    /// The local directory for downloaded replicas of shuffle data. It is removed when the last clone is dropped.
    _replica_dir: Arc<ScratchDir>,
}

impl DistributedQueryRunner {
    /// Starts the query scheduler, initially without workers.
    pub async fn start(execution: ExecutionContext, peers: Arc<dyn ShufflePeerConnector>) -> Result<Self, DataError> {
        let spill_error = |source| DataError::Spill { action: "create a directory", source };
        let replica_dir = ScratchDir::new(None, "sheaf-copies-").map_err(spill_error)?;
        let replicas = crate::shuffle::replication::ShuffleReplicas::new(execution.stores.clone(), replica_dir.path().to_owned());
        let fetcher = BlockFetcher::new(peers, replicas, None, Handle::current());
        Ok(Self {
            scheduler: QueryScheduler::start(&execution).await?,
            execution,
            fetcher,
            tracker: QueryProgressTracker::default(),
            requirement: None,
            initial_mode: MemoryMode::HashJoins,
            _replica_dir: Arc::new(replica_dir),
        })
    }

    /// Runs every query like the last retry of one that ran out of memory, with sort-merge joins even for small tables.
    pub fn without_hash_joins(self) -> Self {
        Self { initial_mode: MemoryMode::Exclusive, ..self }
    }

    /// Disables speculative execution for all queries.
    pub fn disable_speculation(&self) {
        self.scheduler.placement.disable_speculation();
    }

    /// Returns a handle to the same scheduler that reports the progress of one query to `tracker`.
    pub fn with_progress_tracker(&self, tracker: &QueryProgressTracker) -> Self {
        Self { tracker: tracker.clone(), ..self.clone() }
    }

    /// Returns a handle to the same scheduler whose queries can refer only to the locations that `execution` allows.
    pub fn with_execution_context(&self, execution: ExecutionContext) -> Self {
        Self { execution, ..self.clone() }
    }

    /// Returns a handle to the same scheduler that runs queries only on workers that satisfy `requirement`. Their
    /// tasks wait while there is no such worker.
    pub fn with_requirement(&self, requirement: Option<WorkerRequirement>) -> Self {
        Self { requirement: requirement.map(Arc::new), ..self.clone() }
    }

    /// Returns the gRPC routes that the coordinator serves to workers.
    pub fn routes(&self) -> Routes {
        self.scheduler.routes()
    }

    /// Returns the scheduler, which tracks workers and sends them signals.
    pub fn scheduler(&self) -> &QueryScheduler {
        &self.scheduler
    }
}

/// Converts an error that Ballista reports as a string back into a [`DataError`] of the appropriate kind.
fn parse_task_error(text: &str) -> DataError {
    /// The `Display` form of an out-of-memory error, and the `Debug` form used when several streams share the error.
    const EXHAUSTED: [&str; 2] = ["Resources exhausted", "ResourcesExhausted("];
    // After the last retry of a task, Ballista quotes its error once more.
    if let Some((summary, reason)) = text.split_once("most recent failure reason: \"")
        && !summary.contains('"')
        && let Some(reason) = reason.trim_end().strip_suffix('"')
    {
        return parse_task_error(&unescape(reason));
    }
    if let Some(TaskFailure { cause, message }) = TaskFailure::parse(text) {
        return match cause {
            FailureCause::StoreOutage => DataError::Outage(strip_error_prefixes(&message)),
            FailureCause::Access => parse_task_error(&message),
            FailureCause::Disk | FailureCause::Transient => DataError::input("query", strip_error_prefixes(&message)),
        };
    }
    if let Some(error) = PythonQueryError::parse(text) {
        return error.into();
    }
    let text = text.trim();
    // Only the error of a task is in `Debug` form.
    if text.starts_with("Job failed due to stage ")
        && let Some(code) = ErrorCode::from_debug(text)
    {
        return DataError::Input { subject: "query".to_owned(), message: extract_debug_message(text), code: Some(code) };
    }
    if let Some((_, file)) = text.split_once(INPUT_CHANGED_PREFIX) {
        // The file name may be followed by the closing delimiters of a `Debug`-formatted error.
        let file = file.lines().next().unwrap_or(file).trim_end_matches(['"', ')', '}']);
        return DataError::InputChanged { file: file.to_owned() };
    }
    let text = strip_error_prefixes(strip_serialized_plan(text));
    if let Some(feature) = text.strip_prefix("This feature is not implemented: ") {
        return JobError::at(JOB_PATH, frontend::normalize_error_message(feature)).into();
    }
    match EXHAUSTED.iter().any(|exhausted| text.contains(exhausted)) {
        true => DataError::Memory { subject: "query".to_owned(), message: extract_debug_message(&text) },
        false => DataError::input("query", extract_debug_message(&text)),
    }
}

/// Extracts the unescaped message from a `Debug`-formatted error such as `DataFusionError(Shared(Execution("…")))`.
/// Other strings are returned unchanged.
fn extract_debug_message(text: &str) -> String {
    let quoted = || {
        let debug = &text[text.find("DataFusionError(")?..];
        // An Arrow error may end with an empty backtrace.
        let debug = debug.rsplit_once(", Some(\"\")").map_or(debug, |(error, _)| error);
        let (from, to) = (debug.find('"')? + 1, debug.rfind('"')?);
        debug.get(from..to)
    };
    if text.contains("ArrowError(DivideByZero") && ErrorCode::from_debug(text) == Some(ErrorCode::ArithmeticError) {
        return "Divide by zero error".to_owned();
    }
    let Some(inner) = quoted() else { return text.to_owned() };
    // A `DataError` has two fields. Quotes inside them are escaped, so this matches only the separator.
    unescape(&inner.replacen("\", message: \"", ": ", 1))
}

/// Reverses the escaping of a string in `Debug` form.
fn unescape(escaped: &str) -> String {
    let mut message = String::with_capacity(escaped.len());
    let mut is_escaped = false;
    for c in escaped.chars() {
        match (is_escaped, c) {
            (false, '\\') => {
                is_escaped = true;
                continue;
            }
            (true, 'n') => message.push('\n'),
            (true, 't') => message.push('\t'),
            _ => message.push(c),
        }
        is_escaped = false;
    }
    message
}

/// Extracts the cause from a plan serialization error, dropping the printed plan. Other strings are returned unchanged.
fn strip_serialized_plan(text: &str) -> &str {
    let cause = text.split_once("extension codec failed with [").map(|(_, cause)| cause);
    cause.map_or(text, |cause| cause.split_once("]. Plan: ").map_or(cause, |(cause, _)| cause))
}

/// Removes the prefixes that Ballista, DataFusion and Arrow add to an error message.
fn strip_error_prefixes(text: &str) -> String {
    let prefixes = ["Job failed due to stage ", "DataFusion error: ", "Execution error: ", "Arrow error: ", "External error: "];
    let mut rest = text;
    loop {
        let stripped = prefixes.iter().find_map(|prefix| rest.strip_prefix(prefix).map(|rest| (*prefix, rest)));
        rest = match stripped {
            // This prefix continues with the stage number and "failed: ".
            Some(("Job failed due to stage ", suffix)) => suffix.split_once("failed: ").map_or(suffix, |(_, reason)| reason),
            Some((_, suffix)) => suffix,
            None => return rest.trim().trim_end_matches('.').to_owned(),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_keeps_its_failure_after_the_last_retry() {
        let failure = TaskFailure { cause: FailureCause::StoreOutage, message: "failed to write \"a\"\n".repeat(2) };
        let reason = format!("Task failed due to IO error: {:?}", std::io::Error::other(failure));
        let text = format!("Task 0 in Stage 1 failed 8 times, fail the stage, most recent failure reason: {reason:?}\n");
        let error = parse_task_error(&text);
        assert!(matches!(&error, DataError::Outage(text) if text == "failed to write \"a\"\nfailed to write \"a\""), "{error:?}");
    }

    #[test]
    fn task_error_strings_are_parsed_into_data_errors() {
        let text = "Job failed due to stage 2 failed: DataFusion error: Arrow error: Divide by zero error\n";
        assert_eq!(parse_task_error(text).to_string(), "query: Divide by zero error");
        let changed = parse_task_error("Job failed due to stage 1 failed: External error: input changed: /a/b.parquet\n");
        assert!(matches!(changed, DataError::InputChanged { file } if file == "/a/b.parquet"));
        let exhausted = parse_task_error("Job failed due to stage 3 failed: Resources exhausted: Failed to allocate 2.0 MB");
        assert!(matches!(exhausted, DataError::Memory { .. }), "{exhausted}");
        let shared =
            "Task failed due to runtime execution error: DataFusionError(Shared(ResourcesExhausted(\"Failed to allocate\")))";
        assert!(matches!(parse_task_error(shared), DataError::Memory { .. }));
        let nested = "Task failed due to runtime execution error: DataFusionError(Shared(External(DataFusionError(Execution(\"cast \
             \\\"a\\\"\")))))";
        assert_eq!(parse_task_error(nested).to_string(), "query: cast \"a\"");
        let input = format!("DataFusionError(External({:?}))", DataError::input("n.jsonl", "cannot parse `x`"));
        assert_eq!(parse_task_error(&input).to_string(), "query: n.jsonl: cannot parse `x`");
        let unsupported =
            "This feature is not implemented: Physical plan does not support logical expression ScalarSubquery(<subquery>)";
        let unserializable =
            "Internal error: Unsupported plan and extension codec failed with [Execution error: no]. Plan: X { a: [1] }.";
        assert_eq!(parse_task_error(unserializable).to_string(), "query: no");
        let unsupported = parse_task_error(unsupported);
        let expected = "sql: a subquery that refers to the outer query in this way is not supported yet";
        assert!(unsupported.is_job_error() && unsupported.to_string().starts_with(expected), "{unsupported}");
    }
}
