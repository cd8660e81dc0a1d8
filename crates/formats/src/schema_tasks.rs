//! Schema inference as tasks. A task reads a file, a range of a file or some footers, and returns a small summary.
//!
//! The process that plans a query merges the summaries in file order. A coordinator sends the tasks to its workers; other
//! processes run the same tasks themselves. Schemas and errors therefore do not depend on where the files were read.

mod ranges;

use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sheaf_storage::error::DataError;
use sheaf_storage::pin::PinnedFile;
use sheaf_storage::stores::StoreRegistry;
use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;

use crate::schema_workers::{InferenceContext, SchemaWorkers};
pub(crate) use ranges::{FilePass, FileTask, RangeSummary, RangeTask, read_partial_record};

/// Identifies the encoding of tasks and summaries. A worker with a different value gets no tasks. Increase the number
/// after the slash when a task, a summary or a rule of inference changes.
pub const TASK_PROTOCOL: &str = concat!(env!("CARGO_PKG_VERSION"), "/3");

/// Tables up to this size are read by the planning process, which is faster than a round trip to a worker.
const MAX_LOCAL_BYTES: u64 = 2 << 20;
/// The maximum number of files that the planning process opens itself.
const MAX_LOCAL_FILES: usize = 64;
/// The number of tasks in flight for each task slot of the workers. Results are consumed in order, so extra tasks keep
/// the workers busy while one task is slow.
const TASKS_PER_SLOT: usize = 4;
/// The maximum number of tasks of one table that the planning process runs concurrently when no worker is available.
const FALLBACK_TASKS: usize = 2;

/// A unit of schema inference. Tasks are sent as JSON, and outputs with postcard, which does not support skipped fields.
#[async_trait]
pub(crate) trait SchemaTask: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The name by which a worker decodes the task.
    const KIND: &'static str;
    /// The summary.
    type Output: Serialize + DeserializeOwned + Send + 'static;

    /// Returns the location of the first file that the task reads.
    fn location(&self) -> &str;

    /// Reads the input.
    async fn run(&self, stores: &StoreRegistry) -> Result<Self::Output, DataError>;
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
            Err(DataError::Input { subject, message }) => Ok(Err(Self { subject, message })),
            other => other.map(Ok),
        }
    }
}

impl From<InputError> for DataError {
    fn from(InputError { subject, message }: InputError) -> Self {
        Self::Input { subject, message }
    }
}

/// Runs the tasks of one table, on workers or in this process.
#[derive(Clone)]
pub(crate) struct TaskRunner {
    stores: StoreRegistry,
    workers: Option<Arc<dyn SchemaWorkers>>,
    /// The number of tasks in flight.
    max_in_flight: usize,
    /// Limits the tasks that this process runs when no worker can take them.
    fallback_permits: Arc<Semaphore>,
}

impl TaskRunner {
    /// Returns a runner for tasks that read the contents of these files.
    pub(crate) async fn for_contents(context: InferenceContext<'_>, files: &[PinnedFile]) -> Self {
        let bytes = files.iter().fold(0, |bytes, file| u64::saturating_add(bytes, file.size));
        Self::new(context, bytes > MAX_LOCAL_BYTES || files.len() > MAX_LOCAL_FILES).await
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
        }
    }

    /// Returns whether tasks go to workers.
    pub(crate) fn is_distributed(&self) -> bool {
        self.workers.is_some()
    }

    /// Runs a task. Dropping the future cancels it.
    pub(crate) fn run<T: SchemaTask>(&self, task: T) -> BoxFuture<'static, Result<T::Output, DataError>> {
        let (stores, fallback) = (self.stores.clone(), Arc::clone(&self.fallback_permits));
        let Some(workers) = self.workers.clone() else { return async move { task.run(&stores).await }.boxed() };
        let delegated = async move {
            let encoded = serde_json::to_vec(&task).map_err(|error| DataError::internal(task.location(), error))?;
            let reply =
                workers.run(T::KIND, encoded.into()).await.map_err(|reason| DataError::internal(task.location(), reason))?;
            // No worker could take the task, so run it in this process.
            let Some(reply) = reply else {
                let _permit = fallback.acquire().await;
                return task.run(&stores).await;
            };
            let result: Result<T::Output, InputError> =
                postcard::from_bytes(&reply).map_err(|error| DataError::internal(task.location(), error))?;
            result.map_err(DataError::from)
        };
        // Spawn the task, so that retries continue and fallback slots are released while the consumer waits for another
        // task.
        let spawned = async move {
            let joined = AbortOnDropHandle::new(tokio::spawn(delegated)).await;
            joined.map_err(|error| DataError::internal("schema inference", error))?
        };
        spawned.boxed()
    }

    /// Runs tasks in parallel and returns their outputs in order.
    pub(crate) fn run_all<T: SchemaTask>(&self, tasks: Vec<T>) -> BoxStream<'static, Result<T::Output, DataError>> {
        let runner = self.clone();
        stream::iter(tasks).map(move |task| runner.run(task)).buffered(self.max_in_flight).boxed()
    }
}
