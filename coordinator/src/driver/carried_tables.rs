//! The `carry tables` phase: stores the current rows of the tables that a model carries, after training or to refresh them.
//!
//! Workers evaluate each table. A server must hold all of them in memory, so the rows may as well pass through the coordinator.

use std::collections::BTreeMap;

use parquet::arrow::ArrowWriter;
use parquet::basic::Compression;
use parquet::file::properties::WriterProperties;
use sheaf_data_formats::database::extraction::choose_directory;
use sheaf_data_formats::database::scope::EXTRACTS_DIR;
use sheaf_data_shards::query::{QueryProgress, QueryRequest, QueryRunner as _};
use sheaf_data_storage::json_store::join;
use sheaf_data_storage::timestamp::format_rfc3339;
use sheaf_errors::{ExecutionError, JobError};
use sheaf_job_spec::Job;
use sheaf_job_spec::carried_tables::REQUEST_TABLE_PATH;
use sheaf_model_registry::models::CarriedTables;
use sheaf_sql_planner::frontend::select_all_sql;
use tokio::sync::watch;

use super::JobDriver;

/// The size in memory of all tables of a model, and that of the rows of one file.
const MAX_BYTES: usize = 2_000_000_000;
const FILE_BYTES: usize = 64 << 20;

/// Runs the phase for the model that the job `owner` trained, if it has a request table. `job` has the model's tables and SQL.
pub(super) async fn run(
    driver: &mut JobDriver,
    job: &Job,
    request_table: Option<&str>,
    owner: &str,
) -> Result<(), ExecutionError> {
    let Some(request_table) = request_table else { return Ok(()) };
    let carried = match driver.enter_phase("carry tables", "").await? {
        Some(carried) => carried,
        None => {
            let mut tables = BTreeMap::new();
            let mut total_bytes = 0;
            for (name, origin) in job.list_carried_tables(request_table)? {
                tables.insert(name, Box::pin(store_table(driver, job, &origin, &mut total_bytes)).await?);
            }
            let carried = CarriedTables { job_id: driver.job.0.clone(), as_of: format_rfc3339(driver.now_ns), tables };
            driver.finish_phase(&carried).await?;
            carried
        }
    };
    driver.context.registry.store_carried(owner, driver.now_ns, &carried).await
}

/// Writes the rows of a table or view to a new directory, and returns that.
async fn store_table(driver: &JobDriver, job: &Job, name: &str, total_bytes: &mut usize) -> Result<String, ExecutionError> {
    let job = job.expand_sql()?;
    let request = QueryRequest {
        sql: select_all_sql(name),
        tables: job.tables.clone(),
        params: job.params.clone(),
        functions: job.functions.clone(),
        sql_models: job.sql_models.clone(),
        now_ns: driver.now_ns,
        ..QueryRequest::default()
    };
    let (progress, _receiver) = watch::channel(QueryProgress::default());
    let mut rows = driver.context.queries.run(request, progress).await?;

    let directory = choose_directory(&join(&driver.context.store_root, EXTRACTS_DIR));
    let mut next_batch = rows.next().await?;
    for index in 0.. {
        let properties = WriterProperties::builder().set_compression(Compression::SNAPPY).build();
        let mut file =
            ArrowWriter::try_new(Vec::new(), rows.schema.clone(), Some(properties)).map_err(ExecutionError::internal)?;
        let file_end = *total_bytes + FILE_BYTES;
        while let Some(batch) = next_batch.take_if(|_| *total_bytes < file_end) {
            let sizes = batch.columns().iter().map(|column| column.to_data().get_slice_memory_size());
            *total_bytes += sizes.sum::<Result<usize, _>>().map_err(ExecutionError::internal)?;
            if *total_bytes > MAX_BYTES {
                let error =
                    JobError::at(REQUEST_TABLE_PATH, format!("with `{name}`, the tables that the model carries exceed 2 GB"));
                return Err(error
                    .hint("read it through a view that has only the needed columns and rows, or remove `request_table`")
                    .into());
            }
            file.write(&batch).map_err(ExecutionError::internal)?;
            next_batch = rows.next().await?;
        }
        let content = file.into_inner().map_err(ExecutionError::internal)?;
        driver
            .context
            .execution
            .stores
            .put_atomic(&join(&directory, &format!("part-{index:06}.parquet")), content.into())
            .await?;
        if next_batch.is_none() {
            break;
        }
    }
    Ok(directory)
}
