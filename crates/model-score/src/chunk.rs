//! Computes a *chunk* of a job's output, and encodes it as [fragments](sheaf_data_output::files).
//!
//! A job's input rows are divided into *shards* of fixed size, and a chunk is the range of consecutive shards that one
//! task writes. Predictions, prepared rows and feature matrices are all written this way, on workers and in a single
//! process. The bytes depend only on the rows.
//!
//! The `transform` argument of [`write_chunk`] converts the rows of a shard to output rows, for example by scoring
//! them. If the model is monitored, it also collects *drift counts*, which are histograms that are compared with the
//! training data.

use std::ops::Range;

use futures::StreamExt as _;
use serde::{Deserialize, Serialize};
use sheaf_data_features::encoding::prepared::PreparedShard;
use sheaf_data_features::fitted::skew::SkewCounts;
use sheaf_data_features::reader::ShardReader;
use sheaf_data_features::score::output_rows::CompiledRows;
use sheaf_data_output::StagedFile;
use sheaf_data_output::files::{FragmentIndex, FragmentTarget, FragmentWriter, ROW_GROUP_BYTES};
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::ExecutionError;
use sheaf_learn_statistics::drift::DriftCounts;
use sheaf_sql_planner::constraints::SqlConstraintEvaluator;

/// The number of output rows, and their drift counts if they are monitored.
pub type ChunkSummary = (u64, Option<DriftCounts>);

/// The result of a chunk, which its task sends to the coordinator.
#[derive(Default, Serialize, Deserialize)]
pub struct ChunkOutput {
    /// The encoded rows.
    pub fragments: Vec<FragmentIndex>,
    /// The files, if the task has assembled its fragments.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<StagedFile>,
    /// The scored values that were probably read differently than in training.
    pub skew: SkewCounts,
}

/// Returns the size of the output rows that a task buffers. Partitions share it, so it is larger if there are any.
pub fn buffer_bytes(target: &FragmentTarget) -> usize {
    if target.layout.partition_columns().is_empty() { ROW_GROUP_BYTES } else { 3 * ROW_GROUP_BYTES }
}

/// Writes the output rows of `shards` as fragments. Without a target, it only computes their drift counts.
pub async fn write_chunk(
    reader: &ShardReader,
    transform: &CompiledRows,
    shards: Range<u32>,
    stores: &StoreRegistry,
    target: Option<&FragmentTarget>,
) -> Result<(ChunkOutput, ChunkSummary), ExecutionError> {
    let evaluator = Box::new(SqlConstraintEvaluator::new(stores));
    let mut writer =
        target.map(|target| FragmentWriter::new(stores, target, transform.schema(), buffer_bytes(target), evaluator));
    let mut drift_counts = transform.empty_drift_counts();
    let mut skew = SkewCounts::default();
    let mut row_count = 0;
    let mut stream = reader.shards(shards);
    while let Some(shard) = stream.next().await {
        let shard = shard?;
        for slice in split_shard(&shard, transform.batch_rows()) {
            let rows = transform.transform_and_count(&slice, &mut drift_counts, &mut skew)?;
            row_count += rows.num_rows() as u64;
            if let Some(writer) = &mut writer {
                writer.push(&rows).await?;
            }
        }
    }

    let fragments = match writer {
        Some(writer) => writer.finish().await?,
        None => Vec::new(),
    };
    Ok((ChunkOutput { fragments, files: Vec::new(), skew }, (row_count, drift_counts)))
}

/// Splits a shard into slices of at most `max_rows` rows.
fn split_shard(shard: &PreparedShard, max_rows: usize) -> impl Iterator<Item = PreparedShard> {
    let rows = shard.batch.num_rows();
    (0..rows).step_by(max_rows).map(move |offset| {
        let count = max_rows.min(rows - offset);
        let row_ids = if shard.row_ids.is_empty() { Vec::new() } else { shard.row_ids[offset..offset + count].to_vec() };
        PreparedShard { index: shard.index, batch: shard.batch.slice(offset, count), row_ids }
    })
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use std::sync::Arc;

    use arrow::array::{Int64Array, RecordBatch};
    use arrow::compute::concat_batches;

    use super::*;

    #[test]
    fn split_shard_preserves_rows_and_order() {
        let batch = RecordBatch::try_from_iter([("a", Arc::new(Int64Array::from_iter_values(0..10)) as _)]).unwrap();
        let shard = PreparedShard { index: 3, batch, row_ids: (100..110).collect() };
        for (max_rows, expected_slices) in [(1, 10), (4, 3), (10, 1), (usize::MAX, 1)] {
            let slices: Vec<PreparedShard> = split_shard(&shard, max_rows).collect();
            assert_eq!(slices.len(), expected_slices);
            let concatenated = concat_batches(&shard.batch.schema(), slices.iter().map(|slice| &slice.batch)).unwrap();
            assert_eq!(
                (concatenated, slices.iter().flat_map(|p| p.row_ids.clone()).collect()),
                (shard.batch.clone(), shard.row_ids.clone())
            );
        }
        let empty = PreparedShard { batch: shard.batch.slice(0, 0), row_ids: Vec::new(), ..shard };
        assert_eq!(split_shard(&empty, 5).count(), 0);
    }
}
