//! Writes a *chunk* of a job's output as Parquet or text files.
//!
//! A job's input rows are divided into *shards* of fixed size, and a chunk is the range of consecutive shards that one
//! task writes. Predictions, prepared rows and feature matrices are all written this way, on workers and in a single
//! process. The bytes depend only on the rows.
//!
//! The `transform` argument of the functions below converts the rows of a shard to output rows, for example by scoring
//! them. If the model is monitored, it also collects *drift counts*, which are histograms that are compared with the
//! training data.

mod partitioned;

use std::fs::File;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use futures::StreamExt as _;
use parquet::arrow::ArrowWriter;
use sheaf_dataflow::output_rows::CompiledRows;
use sheaf_dataflow::prepared::PreparedShard;
use sheaf_dataflow::reader::ShardReader;
use sheaf_errors::ExecutionError;
use sheaf_formats::delta::{DeltaLayout, NanColumns, PartitionBuffer};
use sheaf_formats::encoding;
use sheaf_output::{StagedFile, stage_upload, staged_name};
use sheaf_statistics::drift::DriftCounts;
use sheaf_storage::documents::join;
use sheaf_storage::scratch::ScratchDir;
use sheaf_storage::stores::{StoreRegistry, is_remote};
use sheaf_storage::{durable, retry};

/// Number of write attempts in this process, used for unique temporary file names.
static ATTEMPTS: AtomicU64 = AtomicU64::new(0);

/// Maximum number of rows in a row group.
const ROW_GROUP_ROWS: usize = 1 << 20;

/// In-memory size in bytes at which a row group is closed early.
pub const ROW_GROUP_BYTES: usize = 64 << 20;

/// The size at which a file is closed, and the chunk continues in another. A file exceeds it by at most one row group.
const MAX_FILE_BYTES: usize = 1 << 30;

/// The destination of written chunks.
#[derive(Debug)]
pub enum ChunkDestination {
    /// A local directory.
    Directory(PathBuf),
    /// An object store. Each file is written locally and then uploaded.
    Store {
        /// The stores of this process.
        stores: StoreRegistry,
        /// The destination's location in the store.
        location: String,
        /// The start of the files' final locations, if their uploads stay pending until the commit.
        upload_prefix: Option<String>,
        /// The local directory for files that await upload.
        scratch: ScratchDir,
    },
}

impl ChunkDestination {
    /// Opens `to` as a destination, checking that this process may write there.
    pub fn open(stores: &StoreRegistry, to: &str, upload_prefix: Option<String>) -> Result<Self, ExecutionError> {
        if !is_remote(to) {
            let directory = stores.resolve_local_path(to)?;
            durable::create_directories(&directory).map_err(|e| disk_error(&directory, e))?;
            return Ok(Self::Directory(directory));
        }
        // Fail now if the location is not allowed.
        stores.canonical(to)?;
        let scratch = ScratchDir::new(None, "sheaf-write-").map_err(|e| disk_error(Path::new("the temporary directory"), e))?;
        Ok(Self::Store { stores: stores.clone(), location: to.to_owned(), upload_prefix, scratch })
    }
}

/// The number of output rows, and their drift counts if they are monitored.
pub type ChunkSummary = (u64, Option<DriftCounts>);

/// Scores `shards` only to compute their drift counts, without writing anything.
pub async fn monitor_chunk(
    reader: &ShardReader,
    transform: &CompiledRows,
    shards: Range<u32>,
) -> Result<ChunkSummary, ExecutionError> {
    let (mut row_count, mut drift_counts) = (0, transform.empty_drift_counts());
    let mut stream = std::pin::pin!(reader.shards(shards));
    while let Some(shard) = stream.next().await {
        for slice in split_shard(&shard?, transform.batch_rows()) {
            row_count += transform.transform_and_count(&slice, &mut drift_counts)?.num_rows() as u64;
        }
    }
    Ok((row_count, drift_counts))
}

/// Writes `shards` to `destination` as the files of the chunk `chunk_index`, each of which is committed atomically.
///
/// A chunk is one file unless it exceeds [`MAX_FILE_BYTES`]. Each partition gets separate files, and a Delta table
/// no empty ones.
pub async fn write_chunk(
    reader: &ShardReader,
    transform: &CompiledRows,
    shards: Range<u32>,
    destination: &ChunkDestination,
    chunk_index: u32,
) -> Result<(Vec<StagedFile>, ChunkSummary), ExecutionError> {
    let layout = if let CompiledRows::Delta { layout, .. } = transform { Some(layout.as_ref()) } else { None };
    let buffer = match transform {
        CompiledRows::Partitioned(rows, columns) => {
            let buffer = PartitionBuffer::for_directories(columns.clone());
            Some(if let CompiledRows::Text(_, text) = rows.as_ref() { buffer.with_text(text) } else { buffer })
        }
        CompiledRows::Text(_, text) => Some(PartitionBuffer::for_directories(Vec::new()).with_text(text)),
        _ => layout.and_then(PartitionBuffer::new),
    };
    if let Some(buffer) = buffer {
        return partitioned::write(reader, transform, shards, destination, chunk_index, buffer).await;
    }
    let mut writer = ChunkWriter::new(destination, chunk_index, transform.schema(), layout);
    let mut drift_counts = transform.empty_drift_counts();
    let mut stream = std::pin::pin!(reader.shards(shards));
    while let Some(shard) = stream.next().await {
        let shard = shard?;
        for slice in split_shard(&shard, transform.batch_rows()) {
            writer.write(&transform.transform_and_count(&slice, &mut drift_counts)?).await?;
        }
    }
    let files = writer.finish().await?;
    let row_count = files.iter().map(|file| file.rows).sum();
    Ok((files, (row_count, drift_counts)))
}

/// A local file that is being written. It is removed when dropped, unless it was renamed.
struct TemporaryFile(PathBuf);

impl TemporaryFile {
    fn new(destination: &ChunkDestination, name: &str) -> Self {
        let directory = match destination {
            ChunkDestination::Directory(directory) => directory,
            ChunkDestination::Store { scratch, .. } => scratch.path(),
        };
        // No two attempts share a file, not even in one process.
        let attempt = ATTEMPTS.fetch_add(1, Ordering::Relaxed);
        Self(directory.join(staged_name(name)).with_extension(format!("{}-{attempt}.tmp", std::process::id())))
    }

    fn rename(&self, target: &Path) -> Result<(), ExecutionError> {
        durable::rename_file(&self.0, target).map_err(|e| disk_error(target, e))
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        // The file may not exist; either way nothing refers to it.
        let _ = std::fs::remove_file(&self.0);
    }
}

/// Writes the rows of a chunk to a sequence of files, and stages each one when it is full.
struct ChunkWriter<'a> {
    destination: &'a ChunkDestination,
    chunk_index: u32,
    schema: SchemaRef,
    /// The layout of the files, if they belong to a Delta table.
    layout: Option<&'a DeltaLayout>,
    max_file_bytes: usize,
    open_file: Option<(TemporaryFile, ArrowWriter<File>, NanColumns)>,
    files: Vec<StagedFile>,
}

impl<'a> ChunkWriter<'a> {
    fn new(destination: &'a ChunkDestination, chunk_index: u32, schema: SchemaRef, layout: Option<&'a DeltaLayout>) -> Self {
        Self { destination, chunk_index, schema, layout, max_file_bytes: MAX_FILE_BYTES, open_file: None, files: Vec::new() }
    }

    /// Returns the name of the next file. The names sort in the order of the rows, because `_` comes after `.`.
    fn next_name(&self) -> String {
        match self.files.len() {
            0 => format!("part-{:05}.parquet", self.chunk_index),
            number => format!("part-{:05}_{number:05}.parquet", self.chunk_index),
        }
    }

    async fn write(&mut self, batch: &RecordBatch) -> Result<(), ExecutionError> {
        let (temporary, writer, nan_columns) = match &mut self.open_file {
            Some(open_file) => open_file,
            None => {
                // The first batch determines the column encodings.
                let properties =
                    encoding::writer_properties(batch, batch.num_rows()).set_max_row_group_row_count(Some(ROW_GROUP_ROWS));
                let temporary = TemporaryFile::new(self.destination, &self.next_name());
                let file = File::create(&temporary.0).map_err(|e| disk_error(&temporary.0, e))?;
                let writer = ArrowWriter::try_new(file, self.schema.clone(), Some(properties.build()));
                let writer = writer.map_err(|e| disk_error(&temporary.0, e))?;
                self.open_file.insert((temporary, writer, NanColumns::default()))
            }
        };
        writer.write(batch).map_err(|e| disk_error(&temporary.0, e))?;
        if self.layout.is_some() {
            nan_columns.observe(batch);
        }
        if writer.in_progress_size() >= ROW_GROUP_BYTES.min(self.max_file_bytes) {
            writer.flush().map_err(|e| disk_error(&temporary.0, e))?;
        }
        if writer.bytes_written() >= self.max_file_bytes {
            self.stage_file().await?;
        }
        Ok(())
    }

    async fn stage_file(&mut self) -> Result<(), ExecutionError> {
        let Some((temporary, mut writer, nan_columns)) = self.open_file.take() else { return Ok(()) };
        let footer = writer.finish().map_err(|e| disk_error(&temporary.0, e))?;
        let (name, rows, bytes) = (self.next_name(), footer.file_metadata().num_rows() as u64, writer.bytes_written() as u64);
        drop(writer);
        if self.layout.is_some() && rows == 0 {
            return Ok(());
        }
        let delta = self.layout.map(|layout| layout.describe_file(&self.schema, &footer, &nan_columns, bytes)).transpose();
        let delta = delta.map_err(|e| ExecutionError::internal(format!("compute the statistics of a file: {e}")))?;
        let mut upload = None;
        match self.destination {
            ChunkDestination::Directory(directory) => temporary.rename(&directory.join(staged_name(&name)))?,
            ChunkDestination::Store { stores, location, upload_prefix: Some(prefix), .. } => {
                upload = Some(stage_upload(stores, (location, prefix), &name, &temporary.0).await?);
            }
            ChunkDestination::Store { stores, location, upload_prefix: None, .. } => {
                let object = join(location, &name);
                retry::with_store_retries(|| stores.put_file(&object, &temporary.0)).await?;
            }
        }
        self.files.push(StagedFile { name, rows, delta, upload });
        Ok(())
    }

    async fn finish(mut self) -> Result<Vec<StagedFile>, ExecutionError> {
        // A chunk without rows still produces a valid, empty file.
        if self.files.is_empty() && self.open_file.is_none() {
            self.write(&RecordBatch::new_empty(self.schema.clone())).await?;
        }
        self.stage_file().await?;
        Ok(self.files)
    }
}

/// Splits a shard into slices of at most `max_rows` rows.
fn split_shard(shard: &PreparedShard, max_rows: usize) -> impl Iterator<Item = PreparedShard> {
    let rows = shard.batch.num_rows();
    (0..rows).step_by(max_rows).map(move |offset| {
        let count = max_rows.min(rows - offset);
        let (batch, row_ids) = (shard.batch.slice(offset, count), shard.row_ids[offset..offset + count].to_vec());
        PreparedShard { index: shard.index, batch, row_ids }
    })
}

/// Returns an error for a local I/O failure. It is retryable, and is attributed to this worker rather than to the data.
fn disk_error(path: &Path, error: impl std::fmt::Display) -> ExecutionError {
    ExecutionError { retry: true, own: true, ..ExecutionError::internal(format!("write {}: {error}", path.display())) }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use std::sync::Arc;

    use arrow::array::{Int64Array, RecordBatch};
    use arrow::compute::concat_batches;

    use super::*;

    #[test]
    fn a_large_chunk_continues_in_files_whose_names_keep_the_order_of_the_rows() {
        let directory = tempfile::tempdir().unwrap();
        let destination = ChunkDestination::Directory(directory.path().to_owned());
        let rows =
            RecordBatch::try_from_iter([("a", Arc::new(Int64Array::from_iter_values((0..20_000).map(|i| i * i))) as _)]).unwrap();
        let write = async |chunk: u32, rows: RecordBatch| {
            let mut writer = ChunkWriter { max_file_bytes: 10_000, ..ChunkWriter::new(&destination, chunk, rows.schema(), None) };
            for offset in (0..rows.num_rows()).step_by(500) {
                writer.write(&rows.slice(offset, 500)).await.unwrap();
            }
            writer.finish().await.unwrap()
        };
        let mut files = futures::executor::block_on(write(0, rows.slice(0, 10_000)));
        files.extend(futures::executor::block_on(write(1, rows.slice(10_000, 10_000))));
        assert!(files.len() > 2 && files.is_sorted_by_key(|file| &file.name), "{files:?}");
        let mut batches = Vec::new();
        for file in files.iter().map(|file| File::open(directory.path().join(staged_name(&file.name))).unwrap()) {
            assert!(file.metadata().unwrap().len() < 30_000);
            batches
                .extend(parquet::arrow::arrow_reader::ParquetRecordBatchReader::try_new(file, 1000).unwrap().map(Result::unwrap));
        }
        assert_eq!(concat_batches(&rows.schema(), &batches).unwrap(), rows);
    }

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
