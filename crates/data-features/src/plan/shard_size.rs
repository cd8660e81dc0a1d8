//! Default shard and batch sizes for rows that are large or expensive to process.
//!
//! The shard size affects the model, so it follows only the job and its input files, and never the cluster.

use arrow::datatypes::{DataType, SchemaRef};
use sheaf_data_formats::table::OpenTable;
use sheaf_data_formats::types;
use sheaf_data_shards::descriptor as dataset;
use sheaf_errors::JobError;
use sheaf_job_spec::Job;
use sheaf_job_spec::features::python::max_shard_rows;

/// The target size of a shard with binary values, in bytes.
const BINARY_SHARD_BYTES: u64 = 8 << 20;
/// The target size of a query's batch with binary values, in bytes.
const BINARY_BATCH_BYTES: u64 = 2 << 20;
/// The smallest and the largest default size of a shard with binary values, in rows.
const BINARY_SHARD_ROWS: [u64; 2] = [16, 1024];
/// The number of shards to aim for when a learner runs Python.
const NETWORK_SHARDS: u64 = 32;
/// The number of rows below which shards are not divided further for such a learner.
const MIN_NETWORK_SHARD_ROWS: u64 = 256;

/// The size of the tables that a query reads.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct InputSize {
    /// The number of rows of the largest table.
    rows: u64,
    /// The largest average row size among the tables that have a binary column, in bytes.
    binary_row_bytes: u64,
}

impl InputSize {
    pub(super) fn measure<'a>(tables: impl IntoIterator<Item = &'a OpenTable>) -> Self {
        let mut size = Self::default();
        for table in tables {
            size.rows = size.rows.max(table.rows());
            if table.columns.iter().any(|column| types::parse(&column.kind) == Some(DataType::Binary)) {
                let bytes = table.files.iter().fold(0, |bytes, file| u64::saturating_add(bytes, file.size));
                size.binary_row_bytes = size.binary_row_bytes.max(bytes / table.rows().max(1));
            }
        }
        size
    }

    /// Returns the batch size for a query that carries the binary columns, or `None` if there are none.
    pub(super) fn max_batch_rows(self) -> Option<usize> {
        BINARY_BATCH_BYTES.checked_div(self.binary_row_bytes).map(|rows| rows.max(1) as usize)
    }
}

/// Returns the job's shard size, or the default for its prepared columns `schema`.
pub(super) fn shard_rows(job: &Job, schema: &SchemaRef, input: InputSize) -> Result<u32, JobError> {
    match job.shard_rows {
        Some(0) => return Err(JobError::at("shard_rows", "a shard must have at least one row")),
        Some(rows) => return Ok(rows),
        None => {}
    }
    let mut rows = u64::from(dataset::default_shard_rows(schema).min(max_shard_rows(job).unwrap_or(u32::MAX)));
    if job.learners().iter().any(|train| train.uses_python()) {
        rows = rows.min(input.rows.div_ceil(NETWORK_SHARDS).next_power_of_two().max(MIN_NETWORK_SHARD_ROWS));
    }
    if types::has_binary(schema) {
        let [fewest, most] = BINARY_SHARD_ROWS;
        rows = rows.min((BINARY_SHARD_BYTES / input.binary_row_bytes.max(1).next_power_of_two()).clamp(fewest, most));
    }
    Ok(rows as u32)
}
