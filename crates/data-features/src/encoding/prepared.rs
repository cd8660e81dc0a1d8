//! A shard of prepared rows (the result of the job's `prepare` query). It is the output of the shard reader and the
//! input of feature encoding.

use arrow::record_batch::RecordBatch;

/// Rows `[index * R, (index + 1) * R)` of the prepared dataset in its global row order, where `R` is the shard size.
/// With a query ID column, a shard holds as many complete ranking groups as fit in `R` rows.
#[derive(Debug, Clone, PartialEq)]
pub struct PreparedShard {
    /// Index of the shard in the dataset.
    pub index: u32,
    /// Prepared columns, in the order of the planned schema.
    pub batch: RecordBatch,
    /// 128-bit row id of every row of `batch`.
    pub row_ids: Vec<u128>,
}
