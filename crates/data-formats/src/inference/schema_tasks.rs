//! Schema inference as tasks. A task reads a file, a range of a file or some footers, and returns a small summary.
//!
//! The process that plans a query merges the summaries in file order. A coordinator sends the tasks to its workers; other
//! processes run the same tasks themselves. Schemas and errors therefore do not depend on where the files were read.
//!
//! Consecutive small files are sent as one batch. If the table is likely to be read in place, the workers keep what they
//! read in their input caches, and each gets the part of the table whose shards it is likely to get later.
//!
//! | Input | Read by |
//! |---|---|
//! | At most 64 files with at most 2 MiB in all, or at most 64 Parquet footers | The coordinator |
//! | Such CSV files, if they are likely to be read in place | A worker, unless that takes over a second |
//! | Uncompressed UTF-8 CSV, JSON with one record per line, LIBSVM and Avro | Workers, in ranges of 4 to 128 MiB |
//! | Compressed or otherwise encoded text, Arrow, and CSV with skipped lines or reordered columns | One worker per file |
//! | More than 64 Parquet footers, and any footer above 1 MiB in a file above 16 MiB | Workers |
//!
//! Ranges fail for CSV with spaces before quotes or undeclared backslash escapes, for indented JSON, and for LIBSVM with
//! features that the first range lacks. One worker then reads the whole file. The coordinator reads a file itself if no
//! worker can, or if none runs the same release. It caches the results, except for the footers of local Parquet files.

mod ranges;

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::{MAX_CONCURRENT_OPENS, PinnedFile};
use sheaf_data_storage::stores::StoreRegistry;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::inference::schema_workers::{InferenceContext, SchemaWorkers};
pub use ranges::{FilePass, RangeSummary, read_partial_record};
pub(crate) use ranges::{FileTask, RangeTask};

/// Identifies the encoding of tasks and summaries. A worker with a different value gets no tasks. Increase the number
/// after the slash when a task, a summary or a rule of inference changes.
pub const TASK_PROTOCOL: &str = concat!(env!("CARGO_PKG_VERSION"), "/8");

/// Tables up to this size are read by the planning process, which is faster than a round trip to a worker.
const MAX_LOCAL_BYTES: u64 = 2 << 20;
/// The size from which a table is worth waiting for an empty cluster to launch a worker.
const MIN_LAUNCH_BYTES: u64 = 256 << 20;
/// The maximum number of files that the planning process opens itself.
const MAX_LOCAL_FILES: usize = 64;
/// The longest wait for a busy or starting worker, if the planning process can read the table itself.
const SMALL_TABLE_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of tasks in flight for each task slot of the workers. Results are consumed in order, so extra tasks keep
/// the workers busy while one task is slow.
const TASKS_PER_SLOT: usize = 4;
/// The maximum number of tasks of one table that the planning process runs concurrently when no worker is available.
const FALLBACK_TASKS: usize = 2;
/// The maximum number of tasks in a batch.
const MAX_BATCH_TASKS: usize = 2 * MAX_CONCURRENT_OPENS;
/// The maximum number of bytes that a batch of several tasks reads.
const MAX_BATCH_BYTES: u64 = 4 << 20;
/// The maximum number of batches that are placed by their position in the table. They must all be in flight at once.
const MAX_PLACED_BATCHES: usize = 1024;

/// A unit of schema inference. Tasks are sent as JSON, and outputs with postcard, which does not support skipped fields.
#[async_trait]
pub(crate) trait SchemaTask: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The name by which a worker decodes the task.
    const KIND: &'static str;
    /// The summary.
    type Output: Serialize + DeserializeOwned + Send + 'static;
    /// The number of tasks of a batch that run at the same time.
    const CONCURRENCY: usize = MAX_CONCURRENT_OPENS;

    /// Returns the file that the task reads.
    fn file(&self) -> &PinnedFile;

    /// Returns the size of the part of the table that the task stands for.
    fn input_bytes(&self) -> u64 {
        self.file().size
    }

    /// Returns an estimate of the number of bytes that the task reads.
    fn read_bytes(&self) -> u64 {
        self.input_bytes()
    }

    /// Reads the input.
    async fn run(&self, stores: &StoreRegistry) -> Result<Self::Output, DataError>;
}

/// Consecutive tasks that one worker runs together.
#[derive(Serialize, Deserialize)]
pub(crate) struct TaskBatch<T> {
    tasks: Vec<T>,
    /// Whether the worker keeps what it reads in its input cache.
    caches_input: bool,
}

/// The results of the tasks of a batch, in order.
type BatchOutput<T> = Vec<Result<<T as SchemaTask>::Output, InputError>>;

impl<T: SchemaTask> TaskBatch<T> {
    /// Runs the tasks concurrently.
    pub(crate) async fn run(&self, stores: &StoreRegistry) -> Result<BatchOutput<T>, DataError> {
        let stores = if self.caches_input { stores.with_input_caching() } else { stores.clone() };
        let runs: Vec<_> = self.tasks.iter().map(|task| task.run(&stores)).collect();
        stream::iter(runs).buffered(T::CONCURRENCY).map(InputError::capture).boxed().try_collect().await
    }

    /// Returns the location of the first file that the batch reads.
    pub(crate) fn location(&self) -> &str {
        self.tasks.first().map_or("", |task| &task.file().location)
    }

    fn input_bytes(&self) -> f64 {
        self.tasks.iter().map(|task| task.input_bytes() as f64).sum()
    }
}

/// A serializable [`DataError::Input`]. Every process would find the same error, so it counts as a task's result.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct InputError {
    /// The location of the input, as in [`DataError::Input`].
    subject: String,
    message: String,
}

impl InputError {
    /// Moves an error in the data to the inner result, and leaves other errors in the outer one.
    pub(crate) fn capture<T>(result: Result<T, DataError>) -> Result<Result<T, Self>, DataError> {
        match result {
            Err(DataError::Input { subject, message, .. }) => Ok(Err(Self { subject, message })),
            other => other.map(Ok),
        }
    }
}

impl From<InputError> for DataError {
    fn from(InputError { subject, message }: InputError) -> Self {
        Self::input(subject, message)
    }
}

/// Runs the tasks of one table, on workers or in this process.
#[derive(Clone)]
pub struct TaskRunner {
    stores: StoreRegistry,
    workers: Option<Arc<dyn SchemaWorkers>>,
    /// The number of tasks in flight.
    max_in_flight: usize,
    /// Limits the tasks that this process runs when no worker can take them.
    fallback_permits: Arc<Semaphore>,
    /// The time after which this process runs a task that a worker has not finished.
    worker_timeout: Duration,
}

impl TaskRunner {
    /// Returns a runner for tasks that read the contents of these files.
    pub async fn for_contents(context: InferenceContext<'_>, files: &[PinnedFile]) -> Self {
        let bytes = files.iter().fold(0, |bytes, file| u64::saturating_add(bytes, file.size));
        if let Some(workers) = context.workers.filter(|_| bytes >= MIN_LAUNCH_BYTES) {
            workers.start_worker().await;
        }
        Self::new(context, bytes > MAX_LOCAL_BYTES || files.len() > MAX_LOCAL_FILES).await
    }

    /// Like [`Self::for_contents`], for tasks that leave their input in the cache for the job. A worker then gets a small
    /// table too, so that it is parsed only once.
    pub(crate) async fn for_cached_contents(context: InferenceContext<'_>, files: &[PinnedFile]) -> Self {
        let runner = Self::for_contents(context, files).await;
        if runner.is_distributed() || context.workers.is_none() || !context.stores.caches_input() {
            return runner;
        }
        let distributed = timeout(SMALL_TABLE_TIMEOUT, Self::for_large_input(context)).await;
        Self { worker_timeout: SMALL_TABLE_TIMEOUT, ..distributed.unwrap_or(runner) }
    }

    /// Returns a runner for tasks that read the footers of these files.
    pub(crate) async fn for_footers(context: InferenceContext<'_>, files: &[PinnedFile]) -> Self {
        Self::new(context, files.len() > MAX_LOCAL_FILES).await
    }

    /// Returns a runner for a task that is worth sending to a worker.
    pub(crate) async fn for_large_input(context: InferenceContext<'_>) -> Self {
        Self::new(context, /* is_large */ true).await
    }

    /// Creates a runner. Only the tasks of a large table go to workers, and only if they have task slots.
    async fn new(context: InferenceContext<'_>, is_large: bool) -> Self {
        let workers = context.workers.filter(|_| is_large).cloned();
        let slots = match &workers {
            Some(workers) => workers.count_slots().await,
            None => 0,
        };
        Self {
            stores: context.stores.clone(),
            workers: workers.filter(|_| slots > 0),
            max_in_flight: (slots * TASKS_PER_SLOT).max(1),
            fallback_permits: Arc::new(Semaphore::new(FALLBACK_TASKS)),
            worker_timeout: Duration::MAX,
        }
    }

    /// Returns whether tasks go to workers.
    pub(crate) fn is_distributed(&self) -> bool {
        self.workers.is_some()
    }

    /// Runs a task. Dropping the future cancels it.
    pub(crate) fn run<T: SchemaTask>(&self, task: T) -> BoxFuture<'static, Result<T::Output, DataError>> {
        let batch = self.run_batch(TaskBatch { tasks: vec![task], caches_input: self.stores.caches_input() }, None);
        let missing_result = || DataError::internal("schema inference", "a task returned no result");
        async move { Ok(batch.await?.pop().ok_or_else(missing_result)??) }.boxed()
    }

    /// Runs a batch. `position` is passed to [`SchemaWorkers::run`].
    fn run_batch<T: SchemaTask>(
        &self,
        batch: TaskBatch<T>,
        position: Option<f64>,
    ) -> BoxFuture<'static, Result<BatchOutput<T>, DataError>> {
        let (stores, fallback) = (self.stores.clone(), Arc::clone(&self.fallback_permits));
        let Some(workers) = self.workers.clone() else { return async move { batch.run(&stores).await }.boxed() };
        let worker_timeout = self.worker_timeout;
        let meter = stores.meter();
        let delegated = async move {
            let work = meter.begin();
            let encoded = serde_json::to_vec(&batch).map_err(|error| DataError::internal(batch.location(), error))?;
            let reply = timeout(worker_timeout, workers.run(T::KIND, encoded.into(), position)).await.unwrap_or(Ok(None));
            // No worker could take the batch, so run it in this process.
            let Some(reply) = reply.map_err(|reason| DataError::internal(batch.location(), reason))? else {
                let _permit = fallback.acquire().await;
                return batch.run(&stores).await;
            };
            let (output, requests) =
                postcard::from_bytes(&reply).map_err(|error| DataError::internal(batch.location(), error))?;
            work.finish(requests);
            Ok(output)
        };
        // Spawn the batch, so that retries continue and fallback slots are released while the consumer waits for another
        // one.
        let spawned = async move {
            let joined = AbortOnDropHandle::new(tokio::spawn(delegated)).await;
            joined.map_err(|error| DataError::internal("schema inference", error))?
        };
        spawned.boxed()
    }

    /// Runs the tasks of consecutive parts of a table in parallel, and returns their outputs in order.
    pub(crate) fn run_all<T: SchemaTask>(&self, tasks: Vec<T>) -> BoxStream<'static, Result<T::Output, DataError>> {
        let batches = self.group_into_batches(tasks);
        let is_placed = self.is_distributed() && self.stores.caches_input() && batches.len() <= MAX_PLACED_BATCHES;
        let max_in_flight = if is_placed { MAX_PLACED_BATCHES } else { self.max_in_flight };
        let total_bytes = batches.iter().map(TaskBatch::input_bytes).sum::<f64>().max(1.0);
        let (runner, mut bytes_before) = (self.clone(), 0.0);
        let start = move |batch: TaskBatch<T>| {
            let midpoint = (bytes_before + batch.input_bytes() / 2.0) / total_bytes;
            bytes_before += batch.input_bytes();
            runner.run_batch(batch, is_placed.then_some(midpoint))
        };
        let task_results = |batch: Result<BatchOutput<T>, DataError>| match batch {
            Ok(results) => stream::iter(results.into_iter().map(|result| result.map_err(DataError::from)).collect::<Vec<_>>()),
            Err(error) => stream::iter(vec![Err(error)]),
        };
        stream::iter(batches).map(start).buffered(max_in_flight).flat_map(task_results).boxed()
    }

    /// Groups the tasks for workers. This process runs them one at a time, so that it stops at the first error.
    fn group_into_batches<T: SchemaTask>(&self, tasks: Vec<T>) -> Vec<TaskBatch<T>> {
        let max_tasks = if self.is_distributed() { MAX_BATCH_TASKS } else { 1 };
        let (mut batches, mut batch_bytes) = (Vec::<TaskBatch<T>>::new(), 0_u64);
        // A batch ends where a worker's part of the table may end. Later phases divide the table at the same points.
        let is_divided = self.stores.caches_input() && tasks.len() > max_tasks;
        let slots = if is_divided { self.max_in_flight / TASKS_PER_SLOT } else { 0 };
        let total_bytes = tasks.iter().map(|task| task.input_bytes() as f64).sum::<f64>().max(1.0);
        let mut bytes_before = 0.0;
        let mut previous_slot = 0;
        for task in tasks {
            let slot = ((bytes_before + task.input_bytes() as f64 / 2.0) / total_bytes * slots as f64) as usize;
            bytes_before += task.input_bytes() as f64;
            let is_same_slot = std::mem::replace(&mut previous_slot, slot) == slot;
            batch_bytes = batch_bytes.saturating_add(task.read_bytes());
            match batches.last_mut() {
                Some(batch) if is_same_slot && batch.tasks.len() < max_tasks && batch_bytes <= MAX_BATCH_BYTES => {
                    batch.tasks.push(task)
                }
                _ => {
                    batch_bytes = task.read_bytes();
                    batches.push(TaskBatch { tasks: vec![task], caches_input: self.stores.caches_input() });
                }
            }
        }
        batches
    }
}
