//! The interface through which schema inference sends its tasks to the workers of a cluster.
//!
//! Inferring the schema of a large table reads a lot of data, so a coordinator distributes it. The coordinator
//! registers its workers with [`StoreRegistry::with_schema_workers`](super::StoreRegistry::with_schema_workers).

use std::fmt::Debug;

use async_trait::async_trait;
use bytes::Bytes;

/// Runs schema inference tasks on the workers of a cluster.
#[async_trait]
pub trait SchemaWorkers: Debug + Send + Sync {
    /// Returns the number of tasks that the workers can run at the same time.
    async fn count_slots(&self) -> usize;

    /// Runs a serialized task of the given kind on a worker, and returns its serialized result. Returns `None` if no
    /// worker could run it.
    ///
    /// # Errors
    /// Returns the reason if the task failed and must not be retried.
    async fn run(&self, kind: &'static str, task: Bytes) -> Result<Option<Bytes>, String>;
}
