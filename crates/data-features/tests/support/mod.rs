//! Shared test helpers: small input files, jobs, and functions that read whole datasets.
#![expect(clippy::unwrap_used, reason = "tests")]

#[path = "../../../data-storage/tests/directory.rs"]
mod directory;
#[path = "../../../data-storage/tests/s3_server.rs"]
pub mod s3_server;
#[path = "../../../data-shards/tests/tables.rs"]
mod tables;

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use futures::TryStreamExt;
use serde_json::{Value, json};
use sheaf_data_features::encoding::prepared::PreparedShard;
use sheaf_data_features::plan;
use sheaf_data_features::plan::local_prepare::prepare_locally;
use sheaf_data_features::reader::ShardReader;
use sheaf_data_shards::Dataset;
use sheaf_data_shards::plan::DatasetPlan;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_job_spec::Job;
use sheaf_sql_planner::execution_context::ExecutionContext;

pub use self::directory::TestDirectory;
pub use self::tables::{NOW_NS, rows, write_parquet, write_table};

impl TestDirectory {
    pub fn job(&self, table: &str, more: Value) -> Job {
        job(&self.location(table), more)
    }
}

/// Returns a job over the table `t` at `location`, with the top-level keys of `more` added.
pub fn job(location: &str, more: Value) -> Job {
    let mut job = json!({"version": 1, "name": "test", "tables": [{"name": "t", "path": location}]});
    for (key, value) in more.as_object().unwrap() {
        job[key] = value.clone();
    }
    serde_json::from_value(job).unwrap()
}

/// Plans a job and runs its required passes, so that shards can be read.
pub async fn prepare_dataset(folder: &TestDirectory, job: &Job) -> Dataset {
    let planned = plan::plan(job, &folder.execution(), NOW_NS).await.unwrap();
    run_required_pass(planned, &folder.stores, &folder.location("area")).await.unwrap()
}

/// Runs the counting or materialization pass that `planned` requires.
pub async fn run_required_pass(planned: DatasetPlan, stores: &StoreRegistry, area: &str) -> Result<Dataset, DataError> {
    prepare_locally(&planned, &ExecutionContext::new(stores.clone()), area).await
}

pub async fn read(
    dataset: &Dataset,
    stores: &StoreRegistry,
    range: std::ops::Range<u32>,
) -> Result<Vec<PreparedShard>, DataError> {
    let reader = ShardReader::open(Arc::new(dataset.clone()), stores.clone(), None).await?;
    reader.shards(range).try_collect().await
}

pub async fn read_all(dataset: &Dataset, stores: &StoreRegistry) -> Vec<PreparedShard> {
    read(dataset, stores, 0..dataset.shard_count()).await.unwrap()
}

/// Concatenates the rows of `shards` into one batch.
pub fn concat(shards: &[PreparedShard]) -> RecordBatch {
    let batches: Vec<_> = shards.iter().map(|s| s.batch.clone()).collect();
    concat_batches(&batches[0].schema(), &batches).unwrap()
}

pub fn row_ids_of(shards: &[PreparedShard]) -> Vec<u128> {
    shards.iter().flat_map(|s| s.row_ids.clone()).collect()
}

/// Returns the error from planning a job, and panics if planning succeeds.
pub async fn plan_error(folder: &TestDirectory, job: &Job) -> DataError {
    match plan::plan(job, &folder.execution(), NOW_NS).await {
        Ok(planned) => panic!("planned: {}", planned.explain),
        Err(e) => e,
    }
}
