//! Groups the rows of a shard writer task by hash bucket, within the task's memory.
//!
//! Whenever the rows no longer fit, they are appended to a spill file, as one segment per bucket. Where a bucket has
//! several sort groups, each of those counts as a bucket here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch};
use arrow::compute::concat_batches;
use arrow::datatypes::{Schema, SchemaRef, UInt64Type};
use datafusion::common::Result;
use datafusion::execution::memory_pool::MemoryReservation;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, stream};
use sheaf_data_formats::columns::batches::{BATCH_ROWS, new_batch};
use sheaf_data_formats::columns::gather::{RowPosition, gather_rows};
use sheaf_sql_spill::external_sort::ExternalSorter;
use sheaf_sql_spill::measure::{batch_overhead, measure_batch};
use sheaf_sql_spill::row_buffer::{BATCH_BYTES, RowBuffer};
use sheaf_sql_spill::spill_file::{BatchWriter, SpillDisk, SpillFile, SpillSegment};

use super::bucket::to_sort_group;
use crate::sink::RowOrdering;

/// The bytes per row that sorting and encoding need for hashes, row numbers and row IDs.
const ROW_OVERHEAD: usize = 64;
/// The maximum memory for one in-memory sort, in bytes. The rows take at most half, which keeps them within Arrow's
/// 32-bit offsets.
pub(super) const MAX_SORT_BYTES: usize = 2 << 30;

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
    pub(super) budget: usize,
    disk: SpillDisk,
    batches: Vec<RecordBatch>,
    /// The size of `batches` in bytes.
    bytes: usize,
    /// The number of rows in `batches`.
    rows: usize,
    /// The rows in memory by bucket. It is filled when all rows have arrived.
    positions: BTreeMap<u32, Vec<RowPosition>>,
    /// The spill file, which is created on first use.
    file: Option<Arc<SpillFile>>,
    /// The spilled segments of each bucket.
    spilled: BTreeMap<u32, Vec<SpillSegment>>,
}

impl BucketBuffer {
    /// Creates an empty buffer for batches whose last column is the bucket.
    pub(crate) fn new(schema: SchemaRef, memory: MemoryReservation, budget: usize, disk: SpillDisk) -> Self {
        let (positions, spilled) = (BTreeMap::new(), BTreeMap::new());
        Self { schema, memory, budget, disk, batches: Vec::new(), bytes: 0, rows: 0, positions, file: None, spilled }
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
            for batch in segment.read_batches()? {
                batches.push(batch?);
            }
        }
        Ok(BucketRows::InMemory(concat_batches(&self.schema, &batches)?))
    }

    /// Sorts the rows of a spilled bucket into canonical order, and drops their bucket column.
    ///
    /// Dividing the bucket by more hash bits would not be enough: any number of rows can share a key, and therefore a hash.
    pub(crate) async fn sort_spilled(
        &mut self,
        segments: Vec<SpillSegment>,
        ordering: &RowOrdering,
    ) -> Result<BoxStream<'static, Result<RecordBatch>>> {
        let rows: usize = segments.iter().map(|segment| segment.rows).sum();
        tracing::info!(rows, "a bucket does not fit in its task's memory; sorting it on disk");

        let width = self.schema.fields().len() - 1;
        let schema = Arc::new(Schema::new(self.schema.fields()[..width].to_vec()));
        let buffer = RowBuffer::with_reservation(Arc::clone(&schema), self.memory.take());
        let sorter = ExternalSorter::new(Arc::new(ordering.clone()), buffer, self.disk.clone(), BATCH_ROWS);

        let readers = stream::iter(segments).map(|segment| segment.read_batches());
        let batches = readers.map_ok(|reader| stream::iter(reader).err_into()).try_flatten();
        let without_bucket = move |batch: RecordBatch| new_batch(&schema, batch.columns()[..width].to_vec(), batch.num_rows());
        sorter.sort(batches.map(move |batch: Result<RecordBatch>| without_bucket(batch?)).boxed()).await
    }

    /// Reserves the memory for sorting a bucket in addition to the buffered rows. Returns whether it is available.
    fn reserve_sort(&mut self, bucket: u32) -> bool {
        let mut rows = self.positions.get(&bucket).map_or(0, Vec::len);
        // Estimate the bucket's size from its fraction of the buffered rows.
        let mut bytes = (self.bytes as u128 * rows as u128 / self.rows.max(1) as u128) as usize;
        for segment in self.spilled.get(&bucket).into_iter().flatten() {
            bytes += segment.size();
            rows += segment.rows;
        }
        // Sorting and encoding need two copies of the rows.
        let required_bytes = 2 * bytes + ROW_OVERHEAD * rows;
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
        let file = self.file.take().map_or_else(|| self.disk.create_file(), Ok)?;
        let positions = if self.positions.is_empty() { self.positions_by_bucket() } else { std::mem::take(&mut self.positions) };

        // Gathering visits every buffered batch, so it is done for several batches of the file at a time.
        let row_bytes = self.bytes.div_ceil(self.rows);
        let gathered_bytes = (self.budget / 16).min(16 * BATCH_BYTES).max(2 * batch_overhead(&self.schema));
        let gathered_rows = gathered_bytes.div_ceil(row_bytes);
        let batch_rows = gathered_bytes.min(BATCH_BYTES).div_ceil(row_bytes);
        for (bucket, positions) in positions {
            let mut writer = BatchWriter::new(&file, &self.schema)?;
            for positions in positions.chunks(gathered_rows) {
                let rows = gather_rows(&self.batches, positions)?;
                for start in (0..rows.num_rows()).step_by(batch_rows) {
                    writer.write(&rows.slice(start, batch_rows.min(rows.num_rows() - start)))?;
                }
            }
            self.spilled.entry(bucket).or_default().push(writer.finish()?);
        }
        self.file = Some(file);
        self.batches.clear();
        (self.bytes, self.rows) = (0, 0);
        self.memory.free();
        Ok(())
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use arrow::array::{ArrayRef, Int64Array, StringArray, UInt64Array};
    use arrow::ipc::reader::StreamReader;
    use arrow::ipc::writer::StreamWriter;
    use datafusion::execution::TaskContext;
    use datafusion::execution::memory_pool::{GreedyMemoryPool, MemoryConsumer, MemoryPool};
    use datafusion::physical_plan::metrics::ExecutionPlanMetricsSet;

    use super::*;
    use crate::sink::SortedRows;

    fn create_buffer(schema: SchemaRef, budget: usize, metrics: &ExecutionPlanMetricsSet) -> BucketBuffer {
        let pool: Arc<dyn MemoryPool> = Arc::new(GreedyMemoryPool::new(budget));
        let disk = SpillDisk::new(&TaskContext::default(), metrics, 0);
        BucketBuffer::new(schema, MemoryConsumer::new("rows").register(&pool), budget, disk)
    }

    #[tokio::test]
    async fn several_merge_passes_give_the_order_of_a_sort_in_memory() {
        // Half of the rows share one key, and many rows are identical.
        const ROWS: usize = 6000;
        let ids = Int64Array::from_iter_values((0..ROWS as i64).map(|n| if n % 2 == 0 { 0 } else { n % 1001 }));
        let strings: StringArray = (0..ROWS).map(|n| (n % 11 > 0).then(|| "x".repeat(n % 37 * 50))).collect();
        let query_groups = Int64Array::from_iter_values((0..ROWS as i64).map(|n| n % 5));
        let buckets = Arc::new(UInt64Array::from_value(0, ROWS));
        let columns =
            [("id", Arc::new(ids) as ArrayRef), ("text", Arc::new(strings)), ("q", Arc::new(query_groups)), ("b", buckets)];
        let table = RecordBatch::try_from_iter(columns).unwrap();

        for (key, query) in [(None, None), (Some("id"), None), (Some("id"), Some("q"))] {
            let ordering =
                RowOrdering { key: key.into_iter().map(str::to_owned).collect(), query_id_column: query.map(str::to_owned) };
            let expected = SortedRows::sort(table.project(&[0, 1, 2]).unwrap(), &ordering).unwrap().batch;
            for (budget, has_several_passes) in [(1 << 20, true), (6 << 20, false)] {
                let metrics = ExecutionPlanMetricsSet::new();
                let mut buffer = create_buffer(table.schema(), budget, &metrics);
                (0..ROWS).step_by(100).for_each(|start| buffer.add(table.slice(start, 100)).unwrap());
                buffer.buckets();
                let BucketRows::Spilled(segments) = buffer.take_bucket(0).unwrap() else { panic!("the rows fit in memory") };
                let batches: Vec<_> = buffer.sort_spilled(segments, &ordering).await.unwrap().try_collect().await.unwrap();
                assert_eq!(concat_batches(&expected.schema(), &batches).unwrap(), expected, "{ordering:?}");

                // The rows are written once by bucket and once as runs. Each further pass writes some of them again.
                let spilled_rows = metrics.clone_inner().spilled_rows().unwrap();
                assert_eq!(spilled_rows > 2 * ROWS, has_several_passes, "{spilled_rows} rows were spilled");
            }
        }
    }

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
        let mut buffer = create_buffer(rows.schema(), 5 * bytes.len(), &ExecutionPlanMetricsSet::new());
        buffer.add(decoded).unwrap();
        assert_eq!(buffer.buckets(), BTreeSet::from([99]));
        let BucketRows::InMemory(bucket_rows) = buffer.take_bucket(99).unwrap() else { panic!("the rows were spilled") };
        assert_eq!(bucket_rows.columns(), rows.columns());
    }
}
