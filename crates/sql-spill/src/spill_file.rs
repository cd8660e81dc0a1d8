//! Segments of spill files, which operators use for rows that do not fit in memory.
//!
//! A segment is an Arrow IPC stream, and many segments share one file, so that the number of open files does not grow
//! with the data.

use std::fs::File;
use std::io::{BufReader, BufWriter, IntoInnerError, Read, Seek, SeekFrom, Take};
use std::path::Path;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::Schema;
use arrow::ipc::reader::StreamReader;
use arrow::ipc::writer::StreamWriter;
use datafusion::common::{DataFusionError, Result};
use datafusion::execution::spill_file::SpillFile;

/// An iterator over the batches of a segment.
pub type SegmentReader = StreamReader<BufReader<Take<File>>>;

/// A byte range of a spill file that holds one Arrow IPC stream. The file is removed when its last segment is dropped.
pub struct SpillSegment {
    file: Arc<dyn SpillFile>,
    offset: u64,
    /// The size on disk, which is also about the size of the rows in memory.
    pub bytes: usize,
    /// The number of rows.
    pub rows: usize,
}

impl SpillSegment {
    /// Opens the segment for reading.
    pub fn read(&self) -> Result<SegmentReader> {
        let mut file = File::open(local_path(self.file.as_ref())?)?;
        file.seek(SeekFrom::Start(self.offset))?;
        Ok(StreamReader::try_new_buffered(file.take(self.bytes as u64), None)?)
    }
}

/// Appends a segment to a file. A file has at most one writer at a time.
pub struct SegmentWriter {
    segment: SpillSegment,
    writer: StreamWriter<BufWriter<File>>,
}

impl SegmentWriter {
    /// Starts a segment at the end of `file`.
    pub fn new(file: &Arc<dyn SpillFile>, schema: &Schema) -> Result<Self> {
        let out = File::options().append(true).open(local_path(file.as_ref())?)?;
        let segment = SpillSegment { file: Arc::clone(file), offset: out.metadata()?.len(), bytes: 0, rows: 0 };
        Ok(Self { segment, writer: StreamWriter::try_new(BufWriter::with_capacity(1 << 16, out), schema)? })
    }

    /// Writes the rows in batches of at most `batch_rows`, which is how much a reader holds at a time.
    pub fn write(&mut self, rows: &RecordBatch, batch_rows: usize) -> Result<()> {
        for start in (0..rows.num_rows()).step_by(batch_rows) {
            self.writer.write(&rows.slice(start, batch_rows.min(rows.num_rows() - start)))?;
        }
        self.segment.rows += rows.num_rows();
        Ok(())
    }

    /// Flushes the segment and returns it.
    pub fn finish(self) -> Result<SpillSegment> {
        let out = self.writer.into_inner()?.into_inner().map_err(IntoInnerError::into_error)?;
        Ok(SpillSegment { bytes: (out.metadata()?.len() - self.segment.offset) as usize, ..self.segment })
    }
}

/// Returns the path of a spill file.
pub fn local_path(file: &dyn SpillFile) -> Result<&Path> {
    file.path().ok_or_else(|| DataFusionError::Internal("a spill file is not on a local disk".to_owned()))
}
