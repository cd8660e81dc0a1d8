//! The interface through which schema inference sends its tasks to the workers of a cluster.

use std::fmt::Debug;

use async_trait::async_trait;
use bytes::Bytes;

/// The workers of a cluster, as schema inference uses them.
#[async_trait]
pub trait SchemaWorkers: Debug + Send + Sync {
    /// Returns the number of tasks that the workers can run at the same time.
    async fn count_slots(&self) -> usize;

    /// Has a worker execute a task. Returns `None` if no worker could.
    ///
    /// # Errors
    /// The task must not be tried again, for the given reason.
    async fn run(&self, kind: &'static str, task: Bytes) -> Result<Option<Bytes>, String>;
}
