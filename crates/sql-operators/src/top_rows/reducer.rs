//! Reduces a stream to its top rows within the memory limit.
//!
//! Rows are buffered, and the buffer is replaced by its top rows from time to time. If these fill more than half of the
//! memory, a partial operator returns them and starts again. A final operator divides its input among files by the hash of the
//! key, and reduces one file at a time.

use std::sync::Arc;

use arrow::array::{RecordBatch, UInt32Array};
use arrow::compute::take_record_batch;
use datafusion::common::Result;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, stream};
use sheaf_sql_spill::measure::{batch_overhead, compact_batch};
use sheaf_sql_spill::row_buffer::{BATCH_BYTES, RowBuffer, SelectedRows};
use sheaf_sql_spill::spill_file::{BatchWriter, SpillDisk, SpillSegment};

use super::selection::TopRowsSpec;

/// The least size of the buffer at which a partial operator reduces it.
const MIN_REDUCED_BYTES: usize = 4 << 20;
/// The factor by which the top rows may grow before they are reduced again.
const GROWTH_FACTOR: usize = 4;
/// The rows that a partial operator reads before it judges whether it drops enough of them.
const PROBE_ROWS: usize = 1 << 19;
/// The share of kept rows above which reducing costs more than it saves.
const MAX_KEPT_PERCENT: usize = 85;
/// The rows that then pass unchanged, for each row of the probe. Later rows may have more duplicates.
const PASS_FACTOR: usize = 32;
/// The fewest and the most files among which rows are divided.
const FILE_COUNTS: [usize; 2] = [8, 64];
/// The size of the rows that are divided among the spill files at once.
const SCATTER_BYTES: usize = 16 << 20;
/// The number of times that rows may be divided. The limit only matters if single rows fill the memory.
const MAX_LEVEL: u64 = 5;

type Rows = BoxStream<'static, Result<RecordBatch>>;
type Batches = Box<dyn Iterator<Item = Result<RecordBatch>> + Send>;

/// The state of one partition.
pub(super) struct Reducer {
    spec: Arc<TopRowsSpec>,
    input: Option<Rows>,
    buffer: RowBuffer,
    disk: SpillDisk,
    batch_rows: usize,
    /// The number of rows to return unchanged.
    rows_to_pass: usize,
    /// The files that remain to be reduced, with the number of times that their rows were divided.
    files: Vec<(SpillSegment, u64)>,
}

impl Reducer {
    pub(super) fn new(spec: Arc<TopRowsSpec>, input: Rows, buffer: RowBuffer, disk: SpillDisk, batch_rows: usize) -> Self {
        Self { spec, input: Some(input), buffer, disk, batch_rows, rows_to_pass: 0, files: Vec::new() }
    }

    /// Returns the next part of the output, and the state for the parts after it.
    pub(super) async fn advance(mut self) -> Result<Option<(Batches, Self)>> {
        self.buffer.memory.free();
        let top_rows = match self.input.take() {
            Some(input) if !self.spec.is_partial() => self.reduce_fully(input, 0).await?,
            Some(mut input) if self.rows_to_pass > 0 => {
                let Some(batch) = input.try_next().await? else { return Ok(None) };
                self.rows_to_pass = self.rows_to_pass.saturating_sub(batch.num_rows());
                self.input = Some(input);
                let batches: Batches = Box::new(std::iter::once(Ok(batch)));
                return Ok(Some((batches, self)));
            }
            Some(input) => self.reduce_partially(input).await?,
            None => {
                let Some((file, level)) = self.files.pop() else { return Ok(None) };
                let input = stream::iter(file.read_batches()?).err_into().boxed();
                self.reduce_fully(input, level).await?
            }
        };
        self.buffer.shrink_to(&top_rows);
        let batches: Batches = Box::new(top_rows.into_batches(self.batch_rows, BATCH_BYTES));
        Ok(Some((batches, self)))
    }

    /// Returns the top rows of as much input as is worth reducing at once, and puts back the rest.
    async fn reduce_partially(&mut self, mut input: Rows) -> Result<SelectedRows> {
        let mut read_rows = 0;
        let mut max_bytes = MIN_REDUCED_BYTES;
        while let Some(batch) = input.try_next().await? {
            let ends_probe = (read_rows + 1..=read_rows + batch.num_rows()).contains(&PROBE_ROWS);
            read_rows += batch.num_rows();
            let is_full = !self.buffer.push(batch);
            if !is_full && !ends_probe && self.buffer.bytes < max_bytes {
                continue;
            }

            let buffered_rows = self.buffer.rows;
            let top_rows = self.spec.select(&mut self.buffer)?;
            if (is_full || read_rows >= PROBE_ROWS) && 100 * top_rows.indices.len() > MAX_KEPT_PERCENT * read_rows {
                self.rows_to_pass = PASS_FACTOR * read_rows;
            }
            if self.rows_to_pass > 0 || (is_full && 2 * top_rows.indices.len() > buffered_rows) {
                self.input = Some(input);
                return Ok(top_rows);
            }
            self.keep(top_rows)?;
            max_bytes = MIN_REDUCED_BYTES.max(GROWTH_FACTOR * self.buffer.bytes);
        }
        self.spec.select(&mut self.buffer)
    }

    /// Returns the top rows of all input, or no rows if it had to be spilled.
    async fn reduce_fully(&mut self, mut input: Rows, level: u64) -> Result<SelectedRows> {
        while let Some(batch) = input.try_next().await? {
            if self.buffer.push(batch) {
                continue;
            }
            let buffered_rows = self.buffer.rows;
            let top_rows = self.spec.select(&mut self.buffer)?;
            let is_crowded = 2 * top_rows.indices.len() > buffered_rows;
            let has_room = self.keep(top_rows)?;
            if (is_crowded || !has_room) && level < MAX_LEVEL {
                self.spill(input, level + 1).await?;
                break;
            }
        }
        self.spec.select(&mut self.buffer)
    }

    /// Puts the top rows back into the buffer, and returns whether there is room for more.
    fn keep(&mut self, SelectedRows { mut rows, indices }: SelectedRows) -> Result<bool> {
        if indices.len() < rows.num_rows() {
            rows = compact_batch(&take_record_batch(&rows, &indices)?)?;
        }
        Ok(self.buffer.push(rows))
    }

    /// Divides the buffered rows and the remaining input among new files.
    async fn spill(&mut self, mut input: Rows, level: u64) -> Result<()> {
        // With many columns, fewer files keep their batches from having only a few rows.
        let min_batch_bytes = 4 * batch_overhead(&self.buffer.schema);
        let file_bits = (SCATTER_BYTES / min_batch_bytes.max(1)).clamp(FILE_COUNTS[0], FILE_COUNTS[1]).ilog2();
        let mut files = Vec::new();
        for _ in 0..1 << file_bits {
            files.push(BatchWriter::new(&self.disk.create_file()?, &self.buffer.schema)?);
        }
        let mut has_ended = false;
        while !has_ended {
            match input.try_next().await? {
                Some(batch) => {
                    if self.buffer.push(batch) && self.buffer.bytes < SCATTER_BYTES {
                        continue;
                    }
                }
                None => has_ended = true,
            }

            // Rows from a file are always ready, and the task could otherwise not be canceled.
            tokio::task::yield_now().await;
            let rows = self.buffer.take()?;
            let mut indices = vec![Vec::new(); files.len()];
            for (row, hash) in self.spec.hash_keys(&rows, level)?.into_iter().enumerate() {
                indices[(hash >> (u64::BITS - file_bits)) as usize].push(row as u32);
            }
            for (file, indices) in files.iter_mut().zip(indices) {
                let selection = SelectedRows { rows: rows.clone(), indices: UInt32Array::from(indices) };
                for batch in selection.into_batches(self.batch_rows, BATCH_BYTES) {
                    file.write(&batch?)?;
                }
            }
        }
        for file in files {
            let segment = file.finish()?;
            if segment.rows > 0 {
                self.files.push((segment, level));
            }
        }
        Ok(())
    }
}
