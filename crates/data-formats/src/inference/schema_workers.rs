//! The interface through which schema inference sends its tasks to the workers of a cluster.
//!
//! Inferring the schema of a large table reads a lot of data, so a coordinator distributes it. The code that opens a
//! table receives its workers in an [`InferenceContext`].

use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use sheaf_data_storage::stores::StoreRegistry;

/// Runs schema inference tasks on the workers of a cluster.
#[async_trait]
pub trait SchemaWorkers: Debug + Send + Sync {
    /// Starts a worker and waits for it, if there is none and the cluster can launch one.
    async fn start_worker(&self) {}

    /// Returns the number of tasks that the workers can run at the same time.
    async fn count_slots(&self) -> usize;

    /// Runs a serialized task of the given kind on a worker, and returns its serialized result. Returns `None` if no
    /// worker could run it.
    ///
    /// `position` is the place of the task's input in its table, from 0 to 1. If it is given, the task should go to the
    /// worker that is likely to get the shards at that place.
    ///
    /// # Errors
    /// Returns the reason if the task failed and must not be retried.
    async fn run(&self, kind: &'static str, task: Bytes, position: Option<f64>) -> Result<Option<Bytes>, String>;

    /// Runs a task that the caller must not run itself. If there is no worker, only a job waits for one indefinitely.
    async fn run_on_worker(&self, kind: &'static str, task: Bytes, _is_job: bool) -> Result<Bytes, String> {
        self.run(kind, task, None).await?.ok_or_else(|| "no worker is available".to_owned())
    }
}

/// The stores that a table is read from, and the workers that can infer its schema.
#[derive(Debug, Clone, Copy)]
pub struct InferenceContext<'a> {
    /// The stores.
    pub stores: &'a StoreRegistry,
    /// The workers that read large inputs. Only a coordinator has them.
    pub workers: Option<&'a Arc<dyn SchemaWorkers>>,
}

impl<'a> InferenceContext<'a> {
    /// Returns a context in which this process reads everything itself.
    pub fn local(stores: &'a StoreRegistry) -> Self {
        Self { stores, workers: None }
    }
}
