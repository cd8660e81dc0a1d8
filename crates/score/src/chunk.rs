//! Writes a *chunk* of a job's output as Parquet files.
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
use futures::StreamExt as _;
use parquet::arrow::ArrowWriter;
use sheaf_dataflow::output_rows::CompiledRows;
use sheaf_dataflow::prepared::PreparedShard;
use sheaf_dataflow::reader::ShardReader;
use sheaf_errors::ExecutionError;
use sheaf_formats::delta::{DeltaLayout, FileDescription, NanColumns, PartitionBuffer};
use sheaf_formats::encoding;
use sheaf_output::StagedFile;
use sheaf_statistics::drift::DriftCounts;
use sheaf_storage::documents::join;
use sheaf_storage::retry;
use sheaf_storage::scratch::ScratchDir;
use sheaf_storage::stores::{StoreRegistry, is_remote};

/// Number of write attempts in this process, used for unique temporary file names.
static ATTEMPTS: AtomicU64 = AtomicU64::new(0);

/// Maximum number of rows in a row group.
const ROW_GROUP_ROWS: usize = 1 << 20;

/// In-memory size in bytes at which a row group is closed early.
pub const ROW_GROUP_BYTES: usize = 64 << 20;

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
        /// The local directory for files that await upload.
        scratch: ScratchDir,
    },
}

impl ChunkDestination {
    /// Opens `to` as a destination, checking that this process may write there.
    pub fn open(stores: &StoreRegistry, to: &str) -> Result<Self, ExecutionError> {
        if !is_remote(to) {
            let directory = stores.resolve_local_path(to)?;
            std::fs::create_dir_all(&directory).map_err(|e| disk_error(&directory, e))?;
            return Ok(Self::Directory(directory));
        }
        // Fail now if the location is not allowed.
        stores.canonical(to)?;
        let scratch = ScratchDir::new(None, "sheaf-write-").map_err(|e| disk_error(Path::new("the temporary directory"), e))?;
        Ok(Self::Store { stores: stores.clone(), location: to.to_owned(), scratch })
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
    for_each_output_batch(reader, transform, shards, |_| Ok(())).await
}

/// Writes `shards` to `destination` as the files of the chunk `chunk_index`, each of which is committed atomically.
///
/// A chunk is one file, except in a Delta table, which gets separate files for its partitions and no empty ones.
pub async fn write_chunk(
    reader: &ShardReader,
    transform: &CompiledRows,
    shards: Range<u32>,
    destination: &ChunkDestination,
    chunk_index: u32,
) -> Result<(Vec<StagedFile>, ChunkSummary), ExecutionError> {
    let layout = if let CompiledRows::Delta { layout, .. } = transform { Some(layout.as_ref()) } else { None };
    if let Some(buffer) = layout.and_then(PartitionBuffer::new) {
        return partitioned::write(reader, transform, shards, destination, chunk_index, buffer).await;
    }
    let name = format!("part-{chunk_index:05}.parquet");
    let temporary = TemporaryFile::new(destination, &name);
    let (delta_entry, summary) = write_file(reader, transform, shards, &temporary.0, layout).await?;
    // A Delta table gets no empty files.
    if delta_entry.is_some() && summary.0 == 0 {
        return Ok((Vec::new(), summary));
    }
    match destination {
        ChunkDestination::Directory(directory) => temporary.rename(&directory.join(&name))?,
        ChunkDestination::Store { stores, location, .. } => {
            let object = join(location, &name);
            retry::with_store_retries(|| stores.put_file(&object, &temporary.0)).await?;
        }
    }
    Ok((vec![StagedFile { name, rows: summary.0, delta: delta_entry }], summary))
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
        Self(directory.join(name).with_extension(format!("{}-{attempt}.tmp", std::process::id())))
    }

    fn rename(&self, target: &Path) -> Result<(), ExecutionError> {
        std::fs::rename(&self.0, target).map_err(|e| disk_error(target, e))
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        // The file may not exist; either way nothing refers to it.
        let _ = std::fs::remove_file(&self.0);
    }
}

/// Writes one file. With a `layout`, it also returns the file's entry for the Delta log.
async fn write_file(
    reader: &ShardReader,
    transform: &CompiledRows,
    shards: Range<u32>,
    path: &Path,
    layout: Option<&DeltaLayout>,
) -> Result<(Option<FileDescription>, ChunkSummary), ExecutionError> {
    // The first batch determines the column encodings.
    let open = |first_batch: &RecordBatch| {
        let properties =
            encoding::writer_properties(first_batch, first_batch.num_rows()).set_max_row_group_row_count(Some(ROW_GROUP_ROWS));
        let file = File::create(path).map_err(|e| disk_error(path, e))?;
        ArrowWriter::try_new(file, transform.schema(), Some(properties.build())).map_err(|e| disk_error(path, e))
    };
    let (mut writer, mut nan_columns) = (None, NanColumns::default());
    let summary = for_each_output_batch(reader, transform, shards, |batch| {
        let writer = match &mut writer {
            Some(writer) => writer,
            empty_slot => empty_slot.insert(open(batch)?),
        };
        writer.write(batch).map_err(|e| disk_error(path, e))?;
        if layout.is_some() {
            nan_columns.observe(batch);
        }
        if writer.in_progress_size() >= ROW_GROUP_BYTES {
            writer.flush().map_err(|e| disk_error(path, e))?;
        }
        Ok(())
    });
    let summary = summary.await?;
    // A chunk without rows still produces a valid, empty file.
    let mut writer = writer.map_or_else(|| open(&RecordBatch::new_empty(transform.schema())), Ok)?;
    let footer = writer.finish().map_err(|e| disk_error(path, e))?;
    let description =
        layout.map(|layout| layout.describe_file(&transform.schema(), &footer, &nan_columns, writer.bytes_written() as u64));
    Ok((
        description.transpose().map_err(|e| ExecutionError::internal(format!("compute the statistics of a file: {e}")))?,
        summary,
    ))
}

/// Transforms `shards` and passes each output batch to `consume`.
async fn for_each_output_batch(
    reader: &ShardReader,
    transform: &CompiledRows,
    shards: Range<u32>,
    mut consume: impl FnMut(&RecordBatch) -> Result<(), ExecutionError>,
) -> Result<ChunkSummary, ExecutionError> {
    let (mut row_count, mut drift_counts) = (0, transform.empty_drift_counts());
    let mut stream = std::pin::pin!(reader.shards(shards));
    while let Some(shard) = stream.next().await {
        for slice in split_shard(&shard?, transform.batch_rows()) {
            let batch = transform.transform_and_count(&slice, &mut drift_counts)?;
            row_count += batch.num_rows() as u64;
            consume(&batch)?;
        }
    }
    Ok((row_count, drift_counts))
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
