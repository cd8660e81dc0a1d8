//! Hash partitioning of batches, for shuffle files and for the exchange within a task.
//!
//! Input is buffered until each partition gets a batch of a useful size, and every row is then copied once. A row goes
//! to the same partition as in DataFusion's `RepartitionExec`, except that [key buckets](super::key_bucket) are dealt in turn.

use std::collections::VecDeque;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, RecordBatchOptions};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Schema, UInt64Type};
use datafusion::common::Result;
use datafusion::common::hash_utils::create_hashes;
use datafusion::execution::memory_pool::MemoryLimit;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::repartition::REPARTITION_RANDOM_STATE;
use futures::TryStreamExt;
use sheaf_data_formats::columns::gather::{RowPosition, gather_rows};

use super::key_bucket::as_key_bucket;

/// The size in bytes beyond which rows are not collected into one batch.
pub const MAX_BATCH_BYTES: usize = 2 << 20;
/// The most input that is buffered, outside the memory pool.
const MAX_BUFFER_BYTES: usize = 32 << 20;

/// Divides a stream among partitions, keeping the order of the rows within each.
pub struct HashPartitioner {
    /// The input, until it ends.
    input: Option<SendableRecordBatchStream>,
    keys: Vec<Arc<dyn PhysicalExpr>>,
    batch_rows: usize,
    buffer_bytes: usize,
    batches: Vec<RecordBatch>,
    hashes: Vec<u64>,
    /// The buffered rows of each partition.
    rows: Vec<Vec<RowPosition>>,
    /// The batches that have not been returned, with their partitions.
    output: VecDeque<(usize, RecordBatch)>,
}

impl HashPartitioner {
    /// Creates a partitioner that reads `input` on demand.
    pub fn new(
        input: SendableRecordBatchStream,
        keys: &[Arc<dyn PhysicalExpr>],
        partitions: usize,
        context: &TaskContext,
    ) -> Self {
        let mut buffer_bytes = MAX_BUFFER_BYTES.min(partitions.saturating_mul(MAX_BATCH_BYTES));
        if let MemoryLimit::Finite(bytes) = context.memory_pool().memory_limit() {
            buffer_bytes = buffer_bytes.min(bytes / 4);
        }
        Self {
            input: Some(input),
            keys: keys.to_vec(),
            batch_rows: context.session_config().batch_size(),
            buffer_bytes,
            batches: Vec::new(),
            hashes: Vec::new(),
            rows: vec![Vec::new(); partitions],
            output: VecDeque::new(),
        }
    }

    /// Returns the next batch and its partition.
    pub async fn next_batch(&mut self) -> Result<Option<(usize, RecordBatch)>> {
        if let ([_], Some(input)) = (self.rows.as_slice(), &mut self.input) {
            let Some(batch) = input.try_next().await? else { return Ok(None) };
            return Ok(Some((0, compact_batch(batch)?)));
        }
        while self.output.is_empty() && self.input.is_some() {
            self.refill().await?;
            self.divide()?;
        }
        self.output.pop_front().map(|(partition, batch)| Ok((partition, compact_batch(batch)?))).transpose()
    }

    /// Turns the buffered rows into batches. It takes one column at a time, which stays in the cache for all partitions.
    fn divide(&mut self) -> Result<()> {
        let Some(schema) = self.batches.first().map(RecordBatch::schema) else { return Ok(()) };
        let mut pieces = Vec::new();
        for (partition, rows) in self.rows.iter().enumerate().filter(|(_, rows)| !rows.is_empty()) {
            let chunks = rows.chunks(rows.len().div_ceil(rows.len().div_ceil(self.batch_rows)));
            pieces.extend(chunks.map(|rows| (partition, rows, Vec::with_capacity(schema.fields().len()))));
        }
        let mut inputs: Vec<_> = self.batches.drain(..).map(|batch| batch.into_parts().1.into_iter()).collect();
        for field in schema.fields() {
            let schema = Arc::new(Schema::new(vec![field.as_ref().clone().with_nullable(true)]));
            let options = RecordBatchOptions::new().with_match_field_names(false);
            let columns = inputs.iter_mut().map(|input| input.next().into_iter().collect());
            let batches = columns.map(|column| RecordBatch::try_new_with_options(Arc::clone(&schema), column, &options));
            let batches = batches.collect::<Result<Vec<_>, _>>()?;
            for (_, rows, columns) in &mut pieces {
                columns.extend(gather_rows(&batches, rows)?.into_parts().1);
            }
        }
        for (partition, rows, columns) in pieces {
            let options = RecordBatchOptions::new().with_row_count(Some(rows.len())).with_match_field_names(false);
            self.output.push_back((partition, RecordBatch::try_new_with_options(Arc::clone(&schema), columns, &options)?));
        }
        Ok(())
    }

    /// Replaces the buffered rows by enough new ones to fill about half a batch for each partition.
    async fn refill(&mut self) -> Result<()> {
        for rows in &mut self.rows {
            rows.clear();
            // Otherwise, each partition that once had a hot key would keep room for the whole buffer.
            rows.shrink_to(2 * self.batch_rows);
        }

        let mut rows = 0;
        let mut bytes = 0;
        while let Some(input) = &mut self.input
            && 2 * rows < self.rows.len() * self.batch_rows
            && bytes <= self.buffer_bytes
        {
            match input.try_next().await? {
                Some(batch) if batch.num_rows() == 0 => {}
                Some(batch) => {
                    rows += batch.num_rows();
                    bytes += count_batch_bytes(&batch)? + batch.num_rows() * size_of::<RowPosition>();
                    self.push(batch)?;
                }
                None => self.input = None,
            }
        }
        Ok(())
    }

    fn push(&mut self, batch: RecordBatch) -> Result<()> {
        let keys = self.keys.iter().map(|key| key.evaluate(&batch)?.into_array(batch.num_rows()));
        let keys = keys.collect::<Result<Vec<ArrayRef>>>()?;
        self.hashes.clear();
        match (&self.keys[..], &keys[..]) {
            // Hashing so few values again would give some partitions several times their share.
            ([key], [buckets]) if as_key_bucket(key).is_some() => {
                self.hashes.extend(buckets.as_primitive::<UInt64Type>().values())
            }
            _ => {
                self.hashes.resize(batch.num_rows(), 0);
                create_hashes(&keys, REPARTITION_RANDOM_STATE.random_state(), &mut self.hashes)?;
            }
        }

        let partitions = self.rows.len() as u64;
        let mask = partitions.is_power_of_two().then_some(partitions - 1);
        for (row, hash) in self.hashes.iter().enumerate() {
            let partition = mask.map_or_else(|| hash % partitions, |mask| hash & mask);
            self.rows[partition as usize].push((self.batches.len() as u32, row as u32));
        }
        self.batches.push(batch);
        Ok(())
    }
}

fn compact_batch(batch: RecordBatch) -> Result<RecordBatch> {
    let (schema, columns, rows) = batch.into_parts();
    let columns = columns.into_iter().map(compact).collect::<Result<Vec<_>>>()?;
    let options = RecordBatchOptions::new().with_row_count(Some(rows)).with_match_field_names(false);
    Ok(RecordBatch::try_new_with_options(schema, columns, &options)?)
}

/// Drops the strings that no row of a view or dictionary array refers to.
pub(super) fn compact(array: ArrayRef) -> Result<ArrayRef> {
    Ok(match array.data_type() {
        DataType::Utf8View => Arc::new(array.as_string_view().gc()),
        DataType::BinaryView => Arc::new(array.as_binary_view().gc()),
        DataType::Dictionary(_, values)
            if **values == DataType::Utf8 && array.as_any_dictionary().values().len() > array.len() =>
        {
            cast(cast(array.as_ref(), values)?.as_ref(), array.data_type())?
        }
        _ => array,
    })
}

/// Returns the size of the rows of a batch, which may be a slice of much larger buffers.
pub fn count_batch_bytes(batch: &RecordBatch) -> Result<usize> {
    let mut bytes = 0;
    for column in batch.columns() {
        bytes += match column.data_type().primitive_width() {
            Some(width) => width * column.len(),
            None => column.to_data().get_slice_memory_size()?,
        };
    }
    Ok(bytes)
}
