//! Writes one task's output into a partitioned Delta table.
//!
//! The task covers a *chunk*, which is a range of consecutive shards (fixed ranges of input rows). Its output rows are
//! buffered by partition. Whenever the buffer is full, and at the end, one file is written per partition.

use std::ops::Range;

use futures::stream::FuturesUnordered;
use futures::{StreamExt as _, TryStreamExt as _};
use parquet::errors::ParquetError;
use sheaf_dataflow::output_rows::CompiledRows;
use sheaf_dataflow::reader::ShardReader;
use sheaf_errors::ExecutionError;
use sheaf_formats::delta::{PartitionBuffer, PartitionFile};
use sheaf_output::StagedFile;
use sheaf_storage::documents::join;
use sheaf_storage::retry;

use super::{ChunkDestination, ChunkSummary, TemporaryFile, disk_error, split_shard};

/// The number of files that one task uploads at once.
const CONCURRENT_UPLOADS: usize = 8;

/// Writes the files of a chunk and returns them in the order of their names.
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
    let mut uploads = FuturesUnordered::new();
    while let Some(file) = buffer.pop_file().map_err(encoding_error)? {
        let name = format!("part-{chunk_index:05}-{:05}.parquet", files.len());
        files.push(StagedFile { name: name.clone(), rows: file.rows, delta: Some(file.description.clone()), upload: None });
        uploads.push(store_file(destination, name, file));
        if uploads.len() >= CONCURRENT_UPLOADS {
            uploads.try_next().await?;
        }
    }
    while uploads.try_next().await?.is_some() {}
    Ok(())
}

async fn store_file(destination: &ChunkDestination, name: String, file: PartitionFile) -> Result<(), ExecutionError> {
    match destination {
        ChunkDestination::Directory(directory) => {
            let temporary = TemporaryFile::new(destination, &name);
            std::fs::write(&temporary.0, &file.bytes).map_err(|e| disk_error(&temporary.0, e))?;
            temporary.rename(&directory.join(&name))
        }
        ChunkDestination::Store { stores, location, .. } => {
            let object = join(location, &name);
            Ok(retry::with_store_retries(|| stores.put_atomic(&object, file.bytes.clone())).await?)
        }
    }
}

fn encoding_error(error: ParquetError) -> ExecutionError {
    ExecutionError::internal(format!("encode the files of a Delta table's partitions: {error}"))
}
