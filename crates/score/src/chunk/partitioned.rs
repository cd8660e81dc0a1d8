//! Writes one task's output into a partitioned Delta table, into Hive-style directories, or as text files.
//!
//! The task covers a *chunk*, which is a range of consecutive shards (fixed ranges of input rows). Its output rows are
//! buffered by partition. Whenever the buffer is full, and at the end, one file is written per partition.

use std::ops::Range;

use futures::stream::FuturesOrdered;
use futures::{StreamExt as _, TryStreamExt as _};
use parquet::errors::ParquetError;
use sheaf_dataflow::output_rows::CompiledRows;
use sheaf_dataflow::reader::ShardReader;
use sheaf_errors::ExecutionError;
use sheaf_formats::delta::{PartitionBuffer, PartitionFile};
use sheaf_output::{StagedFile, stage_upload, staged_name};
use sheaf_storage::documents::join;
use sheaf_storage::{durable, retry};

use super::{ChunkDestination, ChunkSummary, TemporaryFile, disk_error, split_shard};

/// The number of files that one task uploads at once.
const CONCURRENT_UPLOADS: usize = 8;

/// Writes the files of a chunk and returns them in the order of their numbers.
pub(super) async fn write(
    reader: &ShardReader,
    transform: &CompiledRows,
    shards: Range<u32>,
    destination: &ChunkDestination,
    chunk_index: u32,
    mut buffer: PartitionBuffer<'_>,
) -> Result<(Vec<StagedFile>, ChunkSummary), ExecutionError> {
    let (mut files, mut drift_counts) = (Vec::new(), transform.empty_drift_counts());
    let mut stream = reader.shards(shards);
    while let Some(shard) = stream.next().await {
        let shard = shard?;
        for slice in split_shard(&shard, transform.batch_rows()) {
            buffer.push(&transform.transform_and_count(&slice, &mut drift_counts)?).map_err(encoding_error)?;
            if buffer.is_full() {
                flush(&mut buffer, destination, chunk_index, &mut files).await?;
            }
        }
    }
    flush(&mut buffer, destination, chunk_index, &mut files).await?;
    let row_count = files.iter().map(|file| file.rows).sum();
    Ok((files, (row_count, drift_counts)))
}

/// Writes the buffered rows and appends their files to `files`.
async fn flush(
    buffer: &mut PartitionBuffer<'_>,
    destination: &ChunkDestination,
    chunk_index: u32,
    files: &mut Vec<StagedFile>,
) -> Result<(), ExecutionError> {
    let mut uploads = FuturesOrdered::new();
    while let Some(file) = buffer.pop_file().map_err(encoding_error)? {
        let name = format!("part-{chunk_index:05}-{:05}.{}", files.len() + uploads.len(), buffer.extension());
        uploads.push_back(stage_file(destination, name, file));
        if uploads.len() >= CONCURRENT_UPLOADS {
            files.extend(uploads.try_next().await?);
        }
    }
    while let Some(file) = uploads.try_next().await? {
        files.push(file);
    }
    Ok(())
}

async fn stage_file(destination: &ChunkDestination, name: String, file: PartitionFile) -> Result<StagedFile, ExecutionError> {
    let path = format!("{}{name}", file.directories);
    let temporary = TemporaryFile::new(destination, &name);
    let write_locally = || std::fs::write(&temporary.0, &file.bytes).map_err(|e| disk_error(&temporary.0, e));
    let mut upload = None;
    match destination {
        ChunkDestination::Directory(directory) => {
            write_locally()?;
            let partition = directory.join(&file.directories);
            durable::create_directories(&partition).map_err(|e| disk_error(&partition, e))?;
            temporary.rename(&partition.join(staged_name(&name)))?;
        }
        ChunkDestination::Store { stores, location, upload_prefix: Some(prefix), .. } => {
            write_locally()?;
            upload = Some(stage_upload(stores, (location, prefix), &path, &temporary.0).await?);
        }
        ChunkDestination::Store { stores, location, upload_prefix: None, .. } => {
            let object = join(location, &path);
            retry::with_store_retries(|| stores.put_atomic(&object, file.bytes.clone())).await?;
        }
    }
    Ok(StagedFile { name: path, rows: file.rows, delta: file.description, upload })
}

fn encoding_error(error: ParquetError) -> ExecutionError {
    ExecutionError::internal(format!("encode the files of the partitions: {error}"))
}
