//! Spill files, for whatever an operator cannot keep in memory.
//!
//! Data is written in *segments* of raw bytes or of Arrow batches. Many segments share a file, so the number of open files
//! does not grow with the data. A file is removed when its last segment is dropped.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, IntoInnerError, Read, Seek, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::Schema;
use arrow::ipc::reader::StreamReader;
use arrow::ipc::writer::StreamWriter;
use datafusion::common::{Result, internal_datafusion_err, internal_err};
use datafusion::execution::spill_file::SpillFile as TemporaryFile;
use datafusion::execution::{DiskManager, TaskContext};
use datafusion::physical_plan::metrics::{ExecutionPlanMetricsSet, SpillMetrics};

use crate::measure::compact_batch;

const WRITE_BUFFER_BYTES: usize = 64 << 10;
/// The body of a batch bypasses this buffer, so it only has to hold the metadata.
const BATCH_READ_BUFFER_BYTES: usize = 4 << 10;

/// The spill directory, as one partition of an operator uses it.
#[derive(Clone)]
pub struct SpillDisk {
    manager: Arc<DiskManager>,
    metrics: SpillMetrics,
}

impl SpillDisk {
    /// Returns the directory of a task. Everything that is written there counts towards `metrics`.
    pub fn new(context: &TaskContext, metrics: &ExecutionPlanMetricsSet, partition: usize) -> Self {
        Self { manager: Arc::clone(&context.runtime_env().disk_manager), metrics: SpillMetrics::new(metrics, partition) }
    }

    /// Creates an empty file.
    pub fn create_file(&self) -> Result<Arc<SpillFile>> {
        let owner = self.manager.create_tmp_file("a query")?;
        let Some(path) = owner.path() else { return internal_err!("a spill file is not on a local disk") };
        let file = File::options().read(true).write(true).open(path)?;
        self.metrics.spill_file_count.add(1);
        Ok(Arc::new(SpillFile { file, metrics: self.metrics.clone(), _owner: owner }))
    }
}

/// The disk and the memory of one partition of an operator.
#[derive(Clone)]
pub struct SpillSpace {
    /// The spill directory.
    pub disk: SpillDisk,
    /// The memory limit.
    pub memory_bytes: usize,
}

/// A spill file. It has at most one writer at a time.
pub struct SpillFile {
    /// Appending moves the file's position, and reading does not.
    file: File,
    metrics: SpillMetrics,
    _owner: Arc<dyn TemporaryFile>,
}

impl SpillFile {
    /// Appends the bytes that `write` produces as a segment.
    pub fn append(self: &Arc<Self>, write: impl FnOnce(&mut BufWriter<SpillAppender>) -> Result<()>) -> Result<SpillSegment> {
        let mut out = SpillAppender::start(self)?;
        write(&mut out)?;
        SpillAppender::finish(out, /* rows */ 0)
    }

    /// Appends one batch as a segment.
    pub fn append_batch(self: &Arc<Self>, batch: &RecordBatch) -> Result<SpillSegment> {
        let mut writer = BatchWriter::new(self, batch.schema_ref())?;
        writer.write(batch)?;
        writer.finish()
    }

    /// Writes a page, for an operator that lays out the whole file itself.
    pub fn write_page(&self, bytes: &[u8], offset: u64) -> Result<()> {
        self.metrics.spilled_bytes.add(bytes.len());
        Ok(self.file.write_all_at(bytes, offset)?)
    }

    /// Reads what [`Self::write_page`] wrote.
    pub fn read_page(&self, bytes: &mut [u8], offset: u64) -> Result<()> {
        Ok(self.file.read_exact_at(bytes, offset)?)
    }
}

/// The end of a file, while a segment is written.
pub struct SpillAppender {
    file: Arc<SpillFile>,
    start: u64,
}

impl SpillAppender {
    fn start(file: &Arc<SpillFile>) -> Result<BufWriter<Self>> {
        let start = (&file.file).stream_position()?;
        Ok(BufWriter::with_capacity(WRITE_BUFFER_BYTES, Self { file: Arc::clone(file), start }))
    }

    fn finish(out: BufWriter<Self>, rows: usize) -> Result<SpillSegment> {
        let Self { file, start } = out.into_inner().map_err(IntoInnerError::into_error)?;
        let end = (&file.file).stream_position()?;
        file.metrics.spilled_bytes.add((end - start) as usize);
        file.metrics.spilled_rows.add(rows);
        Ok(SpillSegment { file, range: start..end, rows })
    }
}

impl Write for SpillAppender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        (&self.file.file).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Appends a segment of batches, as an Arrow IPC stream.
pub struct BatchWriter {
    stream: StreamWriter<BufWriter<SpillAppender>>,
    rows: usize,
}

impl BatchWriter {
    /// Starts a segment at the end of `file`.
    pub fn new(file: &Arc<SpillFile>, schema: &Schema) -> Result<Self> {
        Ok(Self { stream: StreamWriter::try_new(SpillAppender::start(file)?, schema)?, rows: 0 })
    }

    /// Writes a batch, which is also how much a reader holds at a time.
    pub fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        self.rows += batch.num_rows();
        Ok(self.stream.write(&compact_batch(batch)?)?)
    }

    /// Flushes the segment and returns it.
    pub fn finish(self) -> Result<SpillSegment> {
        SpillAppender::finish(self.stream.into_inner()?, self.rows)
    }
}

/// An iterator over the batches of a segment.
pub type BatchReader = StreamReader<BufReader<SpillSegment>>;

/// A byte range of a spill file.
#[derive(Clone)]
pub struct SpillSegment {
    file: Arc<SpillFile>,
    range: Range<u64>,
    /// The number of rows, if the segment has batches.
    pub rows: usize,
}

impl SpillSegment {
    /// Returns the size on disk, which is also about the size in memory.
    pub fn size(&self) -> usize {
        (self.range.end - self.range.start) as usize
    }

    /// Returns a reader of the segment's bytes.
    pub fn open(&self, buffer_bytes: usize) -> BufReader<Self> {
        BufReader::with_capacity(buffer_bytes, self.clone())
    }

    /// Returns a reader of the segment's batches.
    pub fn read_batches(&self) -> Result<BatchReader> {
        let reader = StreamReader::try_new(self.open(BATCH_READ_BUFFER_BYTES), None)?;
        // SAFETY: this process wrote the segment from valid arrays, into a file that only it uses.
        Ok(unsafe { reader.with_skip_validation(true) })
    }

    /// Reads the batch that [`SpillFile::append_batch`] wrote.
    pub fn read_batch(&self) -> Result<RecordBatch> {
        let batch = self.read_batches()?.next().transpose()?;
        batch.ok_or_else(|| internal_datafusion_err!("a spill file is truncated"))
    }
}

impl Read for SpillSegment {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = buffer.len().min(self.size());
        self.file.file.read_exact_at(&mut buffer[..length], self.range.start)?;
        self.range.start += length as u64;
        Ok(length)
    }
}
