//! Database tables: a query runs once, and its result is stored as a Parquet table, called an *extract*.
//!
//! A database gives other rows, or another order, each time that it is asked. Planning, retried tasks and new leaders
//! therefore read only the extract.

pub mod extraction;
pub mod load;
pub mod process;
pub mod query;
pub mod scan;
pub mod scope;

use bytes::Bytes;
use sheaf_data_storage::stores::StoreRegistry;

use self::process::{LOAD_TASK_KIND, run_serialized};

/// Runs a coordinator's task on a worker, and returns its serialized outcome.
pub async fn run_task(stores: &StoreRegistry, kind: &str, task: &[u8]) -> Result<Bytes, serde_json::Error> {
    match kind {
        LOAD_TASK_KIND => run_serialized::<load::LoadTask>(stores, task).await,
        _ => run_serialized::<extraction::ExtractionTask>(stores, task).await,
    }
}
