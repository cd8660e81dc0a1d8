//! External merge sort for a hash bucket of the shard writer that does not fit in the memory of its task.
//!
//! Rows are sorted into *canonical order*: by a hash of the row, as [`RowOrdering`] defines it. Splitting the bucket by
//! more hash bits would not be enough: any number of rows can share a key, and therefore a hash.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use arrow::datatypes::SchemaRef;
use datafusion::common::Result;
use datafusion::common::utils::memory::get_record_batch_memory_size;
use datafusion::execution::disk_manager::DiskManager;
use datafusion::execution::spill_file::SpillFile;
use sheaf_data_formats::columns::batches::COLUMN_OVERHEAD;
use sheaf_sql_spill::spill_file::{SegmentReader, SegmentWriter, SpillSegment};

use super::bucket::external_error;
use crate::sink::{RowOrdering, SortedRows};

/// The most runs that are merged at once.
const FAN_IN: usize = 32;
/// The bytes per row that sorting and encoding need for hashes, row numbers and row ids.
const ROW_OVERHEAD: usize = 64;
/// The maximum memory for one in-memory sort, in bytes. The rows take at most half, which keeps them within Arrow's
/// 32-bit offsets.
pub(crate) const MAX_SORT_BYTES: usize = 2 << 30;
/// The largest batch in a spill file, in bytes.
const MAX_BATCH_BYTES: usize = 4 << 20;

/// Returns the memory that is needed to sort and encode rows: two copies of them, and their hashes.
pub(crate) fn sort_bytes(bytes: usize, rows: usize) -> usize {
    2 * bytes + ROW_OVERHEAD * rows
}

/// Returns the memory that a batch holds. The columns of a decoded batch share one buffer, which counts once.
pub(crate) fn measure_batch(batch: &RecordBatch) -> usize {
    get_record_batch_memory_size(batch) + batch.num_columns() * COLUMN_OVERHEAD
}

/// Returns the number of rows per batch in a spill file, and the number of batches that fit in an eighth of `budget`. A
/// merge holds one batch of each run. The average row size is taken to be `bytes / rows`.
pub(crate) fn plan_spill_batches(budget: usize, columns: usize, bytes: usize, rows: usize) -> (usize, usize) {
    // With many columns, another merge pass costs less than batches of a few rows.
    let batch_bytes = (budget / (8 * FAN_IN)).min(MAX_BATCH_BYTES).max(2 * COLUMN_OVERHEAD * columns);
    let row_bytes = bytes / rows.max(1) + ROW_OVERHEAD;
    let batch_rows = (batch_bytes / row_bytes).max(1);
    (batch_rows, (budget / (8 * batch_rows * row_bytes)).clamp(2, FAN_IN))
}

/// The settings of an external sort.
pub(crate) struct ExternalSort {
    /// The columns of the rows. Any further columns of the input are dropped.
    pub(crate) schema: SchemaRef,
    /// The columns that order the rows.
    pub(crate) ordering: RowOrdering,
    /// The memory that the sort may use, in bytes.
    pub(crate) budget: usize,
    /// The source of spill files.
    pub(crate) disk: Arc<DiskManager>,
}

impl ExternalSort {
    /// Sorts the rows of the spilled segments, and returns the merger for the final pass.
    ///
    /// It yields after each bounded piece of work, so that the task can be canceled.
    pub(crate) async fn sort(&self, segments: &[SpillSegment]) -> Result<RunMerger> {
        let (bytes, rows) = segments.iter().fold((0, 0), |(bytes, rows), segment| (bytes + segment.bytes, rows + segment.rows));
        tracing::info!(rows, "a bucket does not fit in its task's memory; sorting it on disk");
        let (batch_rows, fan_in) = plan_spill_batches(self.budget, self.schema.fields().len(), bytes, rows);
        let mut runs = self.sorted_runs(segments, batch_rows).await?;
        while runs.len() > fan_in {
            let (file, mut merged_runs) = (self.create_file()?, Vec::new());
            for group in runs.chunks(fan_in) {
                let (mut merger, mut writer) = (RunMerger::new(group, &self.ordering)?, SegmentWriter::new(&file, &self.schema)?);
                while let Some(rows) = merger.next_rows()? {
                    writer.write(&rows.batch, batch_rows)?;
                    tokio::task::yield_now().await;
                }
                merged_runs.push(writer.finish()?);
            }
            runs = merged_runs;
        }
        RunMerger::new(&runs, &self.ordering)
    }

    /// Reads as many rows as can be sorted in memory at a time, and writes each such part as a sorted run.
    async fn sorted_runs(&self, segments: &[SpillSegment], batch_rows: usize) -> Result<Vec<SpillSegment>> {
        let file = self.create_file()?;
        let (mut runs, mut batches, mut required_bytes) = (Vec::new(), Vec::new(), 0);
        for segment in segments {
            for batch in segment.read()? {
                let batch = batch?;
                let batch_bytes = sort_bytes(measure_batch(&batch), batch.num_rows());
                if !batches.is_empty() && required_bytes + batch_bytes > self.budget.min(MAX_SORT_BYTES) {
                    runs.push(self.write_run(&file, std::mem::take(&mut batches), batch_rows)?);
                    required_bytes = 0;
                    tokio::task::yield_now().await;
                }
                batches.push(batch);
                required_bytes += batch_bytes;
            }
        }
        runs.push(self.write_run(&file, batches, batch_rows)?);
        Ok(runs)
    }

    /// Sorts `batches` in memory and appends them to `file` as one run.
    fn write_run(&self, file: &Arc<dyn SpillFile>, batches: Vec<RecordBatch>, batch_rows: usize) -> Result<SpillSegment> {
        let rows = concat_batches(&self.schema, &batches)?;
        drop(batches);
        let mut writer = SegmentWriter::new(file, &self.schema)?;
        writer.write(&SortedRows::sort(rows, &self.ordering).map_err(external_error)?.batch, batch_rows)?;
        writer.finish()
    }

    fn create_file(&self) -> Result<Arc<dyn SpillFile>> {
        self.disk.create_tmp_file("sorted runs of a bucket")
    }
}

/// A k-way merge of sorted runs. Its open readers keep the rows readable after their file has been removed.
pub(crate) struct RunMerger {
    ordering: RowOrdering,
    readers: Vec<SegmentReader>,
    /// The next rows of each reader.
    heads: Vec<SortedRows>,
}

impl RunMerger {
    fn new(runs: &[SpillSegment], ordering: &RowOrdering) -> Result<Self> {
        let mut merger = Self { ordering: ordering.clone(), readers: Vec::new(), heads: Vec::new() };
        for run in runs {
            let mut reader = run.read()?;
            if let Some(head) = read_head(&mut reader, ordering)? {
                merger.readers.push(reader);
                merger.heads.push(head);
            }
        }
        Ok(merger)
    }

    /// Returns the next rows in canonical order, or `None` at the end.
    pub(crate) fn next_rows(&mut self) -> Result<Option<SortedRows>> {
        // Refill the exhausted heads. Going backward keeps the remaining indices valid when a run is removed.
        for run in (0..self.heads.len()).rev() {
            if self.heads[run].num_rows() > 0 {
                continue;
            }
            match read_head(&mut self.readers[run], &self.ordering)? {
                Some(head) => self.heads[run] = head,
                None => {
                    self.readers.swap_remove(run);
                    self.heads.swap_remove(run);
                }
            }
        }
        (!self.heads.is_empty()).then(|| SortedRows::merge_step(&mut self.heads).map_err(external_error)).transpose()
    }
}

/// Reads the next batch of a sorted run, or returns `None` at its end.
fn read_head(reader: &mut SegmentReader, ordering: &RowOrdering) -> Result<Option<SortedRows>> {
    reader.next().map(|batch| SortedRows::from_sorted(batch?, ordering).map_err(external_error)).transpose()
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use arrow::array::{ArrayRef, Int64Array, StringArray};

    use super::*;

    #[tokio::test]
    async fn several_merge_passes_give_the_order_of_a_sort_in_memory() {
        // Half of the rows share one key, and many rows are identical.
        let ids = Int64Array::from_iter_values((0..6000).map(|n| if n % 2 == 0 { 0 } else { n % 1001 }));
        let strings: StringArray = (0..6000).map(|n| (n % 11 > 0).then(|| "x".repeat(n % 37))).collect();
        let query_groups = Int64Array::from_iter_values((0..6000).map(|n| n % 5));
        let columns = [("id", Arc::new(ids) as ArrayRef), ("text", Arc::new(strings)), ("q", Arc::new(query_groups))];
        let table = RecordBatch::try_from_iter(columns).unwrap();
        let disk = Arc::new(DiskManager::builder().build().unwrap());
        let file = disk.create_tmp_file("test").unwrap();
        let segments = [0, 2000, 4000].map(|start| {
            let mut writer = SegmentWriter::new(&file, &table.schema()).unwrap();
            writer.write(&table.slice(start, 2000), 50).unwrap();
            writer.finish().unwrap()
        });
        for (key, query) in [(None, None), (Some("id"), None), (Some("id"), Some("q"))] {
            let ordering =
                RowOrdering { key: key.into_iter().map(str::to_owned).collect(), query_id_column: query.map(str::to_owned) };
            let expected = SortedRows::sort(table.clone(), &ordering).unwrap().batch;
            for (budget, has_several_passes) in [(16 << 10, true), (300 << 10, false)] {
                let sort = ExternalSort { schema: table.schema(), ordering: ordering.clone(), budget, disk: Arc::clone(&disk) };
                let runs = sort.sorted_runs(&segments, 100).await.unwrap().len();
                assert!(runs > 1 && (runs > FAN_IN) == has_several_passes, "{runs} runs");
                let mut merger = sort.sort(&segments).await.unwrap();
                let batches: Vec<RecordBatch> =
                    std::iter::from_fn(|| merger.next_rows().unwrap()).map(|rows| rows.batch).collect();
                assert_eq!(concat_batches(&table.schema(), &batches).unwrap(), expected, "{ordering:?}");
            }
        }
    }
}
