//! Direct output: the shard writer encodes a bucket as the fragments of an output, for a job that needs no shards.
//!
//! The rows of each partition have the order that they would have in shards. They need no IDs, so the hash bits in the
//! bucket column are enough to sort all but a few of them.

use arrow::array::{AsArray, RecordBatch};
use arrow::compute::concat_batches;
use arrow::datatypes::UInt64Type;
use datafusion::common::{Result, internal_datafusion_err};
use futures::TryStreamExt;
use serde::{Deserialize, Serialize};
use sheaf_data_formats::columns::batches::max_batch_bytes;
use sheaf_data_formats::types::{self, ColumnSpec};
use sheaf_data_output::files::{FragmentIndex, FragmentTarget, FragmentWriter, ROW_GROUP_BYTES, measure_rows};
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_sql_planner::constraints::SqlConstraintEvaluator;

use super::bucket::external_error;
use super::bucket_spill::{BucketBuffer, BucketRows};
use super::commit_markers::CommitMarker;
use crate::sink::{RowOrdering, sort_by_hash_prefix};

/// The output that a query writes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BucketOutput {
    /// The location and the layout of the fragments.
    pub target: FragmentTarget,
    /// The columns of the output.
    pub columns: Vec<ColumnSpec>,
    /// The base-2 logarithm of the number of sort groups in a bucket.
    pub partition_bits: u32,
    /// The most rows that are encoded at a time. It affects the bytes, so it must not follow the memory.
    pub batch_rows: usize,
}

impl BucketOutput {
    /// Sorts, encodes and stores the sort groups of a bucket, and returns the marker that commits it.
    pub(crate) async fn write(
        &self,
        stores: &StoreRegistry,
        ordering: &RowOrdering,
        buffer: &mut BucketBuffer,
        groups: &[u32],
    ) -> Result<CommitMarker> {
        let bucket = groups[0] >> self.partition_bits;
        let evaluator = Box::new(SqlConstraintEvaluator::new(stores));
        let mut writer = FragmentWriter::new(stores, &self.target, types::schema(&self.columns), ROW_GROUP_BYTES, evaluator);
        for group in groups {
            let mut has_flushed = false;
            let mut last_rows = match buffer.take_bucket(*group)? {
                BucketRows::InMemory(mut rows) => {
                    let routes = rows.remove_column(rows.num_columns() - 1);
                    let prefixes = routes.as_primitive::<UInt64Type>().values();
                    sort_by_hash_prefix(&rows, prefixes, ordering).map_err(external_error)?
                }
                BucketRows::Spilled(segments) => {
                    let mut sorted = buffer.sort_spilled(segments, ordering).await?;
                    let mut pending: Option<RecordBatch> = None;
                    while let Some(mut rows) = sorted.try_next().await? {
                        if let Some(earlier) = pending {
                            rows = concat_batches(rows.schema_ref(), [&earlier, &rows])?;
                        }
                        has_flushed |= self.push_full_batches(&mut writer, &mut rows).await?;
                        pending = Some(rows);
                    }
                    pending.ok_or_else(|| internal_datafusion_err!("a spilled bucket has no rows"))?
                }
            };
            has_flushed |= self.push_full_batches(&mut writer, &mut last_rows).await?;
            has_flushed |= writer.push(&last_rows).await.map_err(external_error)?;

            // The last slices of a large group would keep all its rows in memory while the next one is sorted.
            if has_flushed {
                writer.flush().await.map_err(external_error)?;
            }
        }

        let fragments = writer.finish().await.map_err(external_error)?;
        let has_fixed_order = !self.target.layout.keeps_float_bits;
        let measure = |fragment: &FragmentIndex| if has_fixed_order { fragment.output_bytes() } else { fragment.rows };
        let digest = format!("{:x}", fragments.iter().map(measure).sum::<u64>());
        Ok(CommitMarker { bucket, digest, files: Vec::new(), fragments, repeated_keys: None })
    }

    /// Writes and removes all batches but the last, which later rows could extend. The batches therefore do not depend on
    /// how the rows arrive. Returns whether they filled the writer's buffer.
    async fn push_full_batches(&self, writer: &mut FragmentWriter<'_>, rows: &mut RecordBatch) -> Result<bool> {
        let mut has_flushed = false;
        let mut length = self.batch_rows;
        loop {
            let batch = rows.slice(0, length.min(rows.num_rows()));
            if length > 1 && measure_rows(&batch) > max_batch_bytes(batch.num_columns()) {
                length /= 2;
            } else if length < rows.num_rows() {
                has_flushed |= writer.push(&batch).await.map_err(external_error)?;
                *rows = rows.slice(length, rows.num_rows() - length);
                length = self.batch_rows;
            } else {
                return Ok(has_flushed);
            }
        }
    }
}
