//! Groups the rows of a shard writer task by hash bucket, within the task's memory.
//!
//! Whenever the rows no longer fit, they are appended to a spill file, as one segment per bucket. Where a bucket has
//! several sort groups, each of those counts as a bucket here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch};
use arrow::compute::concat_batches;
use arrow::datatypes::{SchemaRef, UInt64Type};
use datafusion::common::Result;
use datafusion::execution::disk_manager::DiskManager;
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::execution::spill_file::SpillFile;
use sheaf_data_formats::columns::gather::{RowPosition, gather_rows};
use sheaf_sql_spill::spill_file::{SegmentWriter, SpillSegment};

use super::bucket::to_sort_group;
use super::external_sort::{MAX_SORT_BYTES, measure_batch, plan_spill_batches, sort_bytes};

/// The rows of one bucket, with the bucket column and in no particular order.
pub(crate) enum BucketRows {
    /// The rows can be sorted in memory.
    InMemory(RecordBatch),
    /// The rows need an external sort, for which all memory of the task is free.
    Spilled(Vec<SpillSegment>),
}

/// Buffers the rows of a task by bucket, spilling to disk when memory runs out.
pub(crate) struct BucketBuffer {
    schema: SchemaRef,
    memory: MemoryReservation,
    /// The size of the task's memory pool in bytes.
    budget: usize,
    disk: Arc<DiskManager>,
    batches: Vec<RecordBatch>,
    /// The size of `batches` in bytes.
    bytes: usize,
    /// The number of rows in `batches`.
    rows: usize,
    /// The rows in memory by bucket. It is filled when all rows have arrived.
    positions: BTreeMap<u32, Vec<RowPosition>>,
    /// The spill file, which is created on first use.
    file: Option<Arc<dyn SpillFile>>,
    /// The spilled segments of each bucket.
    spilled: BTreeMap<u32, Vec<SpillSegment>>,
    /// The size that the spilled rows had in memory.
    pub(crate) spilled_bytes: usize,
}

impl BucketBuffer {
    /// Creates an empty buffer for batches whose last column is the bucket.
    pub(crate) fn new(schema: SchemaRef, memory: MemoryReservation, budget: usize, disk: Arc<DiskManager>) -> Self {
        let (positions, spilled) = (BTreeMap::new(), BTreeMap::new());
        Self {
            schema,
            memory,
            budget,
            disk,
            batches: Vec::new(),
            bytes: 0,
            rows: 0,
            positions,
            file: None,
            spilled,
            spilled_bytes: 0,
        }
    }

    /// Adds rows, and spills all rows if they no longer fit.
    pub(crate) fn add(&mut self, batch: RecordBatch) -> Result<()> {
        if batch.num_rows() == 0 {
            return Ok(());
        }
        self.bytes += measure_batch(&batch);
        self.rows += batch.num_rows();
        self.batches.push(batch);
        if self.memory.try_resize(self.buffered_bytes()).is_err() {
            self.spill()?;
        }
        Ok(())
    }

    /// Returns the buckets that have rows. All rows must have been added.
    pub(crate) fn buckets(&mut self) -> BTreeSet<u32> {
        self.positions = self.positions_by_bucket();
        self.positions.keys().chain(self.spilled.keys()).copied().collect()
    }

    /// Returns the rows of a bucket. The memory for sorting them stays reserved until the next call.
    pub(crate) fn take_bucket(&mut self, bucket: u32) -> Result<BucketRows> {
        // If the sort does not fit, free memory by spilling the buffered rows, and try once more.
        if !self.reserve_sort(bucket) {
            self.spill()?;
            if !self.reserve_sort(bucket) {
                return Ok(BucketRows::Spilled(self.spilled.remove(&bucket).unwrap_or_default()));
            }
        }
        let mut batches = match self.positions.get(&bucket) {
            None => Vec::new(),
            Some(_) if self.positions.len() == 1 => self.batches.clone(),
            Some(positions) => vec![gather_rows(&self.batches, positions)?],
        };
        for segment in self.spilled.get(&bucket).into_iter().flatten() {
            for batch in segment.read()? {
                batches.push(batch?);
            }
        }
        Ok(BucketRows::InMemory(concat_batches(&self.schema, &batches)?))
    }

    /// Reserves the memory for sorting a bucket in addition to the buffered rows. Returns whether it is available.
    fn reserve_sort(&mut self, bucket: u32) -> bool {
        let mut rows = self.positions.get(&bucket).map_or(0, Vec::len);
        // Estimate the bucket's size from its fraction of the buffered rows.
        let mut bytes = (self.bytes as u128 * rows as u128 / self.rows.max(1) as u128) as usize;
        for segment in self.spilled.get(&bucket).into_iter().flatten() {
            bytes += segment.bytes;
            rows += segment.rows;
        }
        let required_bytes = sort_bytes(bytes, rows);
        required_bytes <= MAX_SORT_BYTES && self.memory.try_resize(self.buffered_bytes() + required_bytes).is_ok()
    }

    /// Returns the memory that the buffered rows and their positions need, in bytes.
    fn buffered_bytes(&self) -> usize {
        self.bytes + self.rows * size_of::<RowPosition>()
    }

    /// Returns the positions of the rows in memory, grouped by bucket.
    fn positions_by_bucket(&self) -> BTreeMap<u32, Vec<RowPosition>> {
        let mut positions: BTreeMap<u32, Vec<RowPosition>> = BTreeMap::new();
        for (batch_index, batch) in self.batches.iter().enumerate() {
            let buckets = batch.column(batch.num_columns() - 1).as_primitive::<UInt64Type>();
            let mut first_row = 0;
            for same_bucket in buckets.values().chunk_by(|a, b| to_sort_group(*a) == to_sort_group(*b)) {
                positions
                    .entry(to_sort_group(same_bucket[0]))
                    .or_default()
                    .extend((first_row..first_row + same_bucket.len()).map(|row| (batch_index as u32, row as u32)));
                first_row += same_bucket.len();
            }
        }
        positions
    }

    /// Moves all rows in memory to the spill file.
    fn spill(&mut self) -> Result<()> {
        if self.batches.is_empty() {
            return Ok(());
        }
        let file = self.file.take().map_or_else(|| self.disk.create_tmp_file("rows of buckets"), Ok)?;
        let positions = if self.positions.is_empty() { self.positions_by_bucket() } else { std::mem::take(&mut self.positions) };
        let (batch_rows, fan_in) = plan_spill_batches(self.budget, self.schema.fields().len(), self.bytes, self.rows);
        for (bucket, positions) in positions {
            let mut writer = SegmentWriter::new(&file, &self.schema)?;
            // Gathering visits every batch, so it is done for several output batches at a time.
            for positions in positions.chunks(fan_in / 2 * batch_rows) {
                writer.write(&gather_rows(&self.batches, positions)?, batch_rows)?;
            }
            self.spilled.entry(bucket).or_default().push(writer.finish()?);
        }
        self.file = Some(file);
        self.batches.clear();
        self.spilled_bytes += self.bytes;
        (self.bytes, self.rows) = (0, 0);
        self.memory.free();
        Ok(())
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use arrow::array::{ArrayRef, UInt64Array};
    use arrow::ipc::reader::StreamReader;
    use arrow::ipc::writer::StreamWriter;
    use datafusion::execution::memory_pool::{GreedyMemoryPool, MemoryConsumer, MemoryPool};

    use super::*;

    /// Regression test: each column was charged for the whole shared buffer, so wide rows failed with a spurious
    /// out-of-memory error.
    #[test]
    fn columns_that_share_a_buffer_are_counted_once() {
        let column = |index: u64| (format!("c{index}"), Arc::new(UInt64Array::from(vec![index << 32; 1000])) as ArrayRef);
        let rows = RecordBatch::try_from_iter((0..100).map(column)).unwrap();
        let mut writer = StreamWriter::try_new(Vec::new(), &rows.schema()).unwrap();
        writer.write(&rows).unwrap();
        let bytes = writer.into_inner().unwrap();
        let decoded = StreamReader::try_new(bytes.as_slice(), None).unwrap().next().unwrap().unwrap();
        let pool: Arc<dyn MemoryPool> = Arc::new(GreedyMemoryPool::new(5 * bytes.len()));
        let disk = Arc::new(DiskManager::builder().build().unwrap());
        let mut buffer = BucketBuffer::new(rows.schema(), MemoryConsumer::new("rows").register(&pool), 5 * bytes.len(), disk);
        buffer.add(decoded).unwrap();
        assert_eq!(buffer.buckets(), BTreeSet::from([99]));
        let BucketRows::InMemory(bucket_rows) = buffer.take_bucket(99).unwrap() else { panic!("the rows were spilled") };
        assert_eq!(bucket_rows.columns(), rows.columns());
    }
}
