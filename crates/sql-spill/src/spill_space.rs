//! Spill files with synchronous access. Many segments share a file, so the number of open files does not grow with the data.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use datafusion::common::{Result, internal_err};
use datafusion::execution::DiskManager;
use datafusion::execution::spill_file::SpillFile;
use datafusion::physical_plan::metrics::SpillMetrics;

/// The disk and the memory of one partition of an operator.
#[derive(Clone)]
pub struct SpillSpace {
    /// The manager of the spill directory.
    pub disk: Arc<DiskManager>,
    /// The operator's counters of spilled data.
    pub metrics: SpillMetrics,
    /// The memory limit.
    pub memory_bytes: usize,
}

impl SpillSpace {
    /// Creates an empty spill file.
    pub fn create_file(&self) -> Result<Arc<SegmentFile>> {
        let owner = self.disk.create_tmp_file("an aggregation")?;
        let Some(path) = owner.path() else { return internal_err!("a spill file is not on a local disk") };
        let file = File::options().read(true).append(true).open(path)?;
        self.metrics.spill_file_count.add(1);
        Ok(Arc::new(SegmentFile { file, metrics: self.metrics.clone(), _owner: owner }))
    }
}

/// A spill file, which is removed when its last segment is dropped.
pub struct SegmentFile {
    file: File,
    metrics: SpillMetrics,
    _owner: Arc<dyn SpillFile>,
}

impl SegmentFile {
    /// Appends the bytes that `write` produces as a segment.
    pub fn append(self: &Arc<Self>, write: impl FnOnce(&mut BufWriter<&File>) -> Result<()>) -> Result<Segment> {
        let start = self.file.metadata()?.len();
        let mut out = BufWriter::with_capacity(1 << 16, &self.file);
        write(&mut out)?;
        out.flush()?;
        let end = self.file.metadata()?.len();
        self.metrics.spilled_bytes.add((end - start) as usize);
        Ok(Segment { file: Arc::clone(self), range: start..end })
    }
}

/// A byte range of a spill file.
#[derive(Clone)]
pub struct Segment {
    file: Arc<SegmentFile>,
    range: Range<u64>,
}

impl Segment {
    /// Returns a reader of the segment's bytes.
    pub fn open(&self, buffer_bytes: usize) -> BufReader<Self> {
        BufReader::with_capacity(buffer_bytes, self.clone())
    }
}

impl Read for Segment {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = buffer.len().min((self.range.end - self.range.start) as usize);
        self.file.file.read_exact_at(&mut buffer[..length], self.range.start)?;
        self.range.start += length as u64;
        Ok(length)
    }
}
