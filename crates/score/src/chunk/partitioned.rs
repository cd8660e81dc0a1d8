//! Writes a chunk of shards into a partitioned Delta table: one file per partition whenever the buffer is full, and at the end.

use std::ops::Range;

use futures::stream::FuturesUnordered;
use futures::{StreamExt as _, TryStreamExt as _};
use parquet::errors::ParquetError;
use sheaf_dataflow::delta::{PartitionBuffer, PartitionFile};
use sheaf_dataflow::reader::Reader;
use sheaf_dataflow::rows::CompiledRows;
use sheaf_records::documents::join;
use sheaf_records::fault::Fault;
use sheaf_records::output::StagedFile;
use sheaf_records::retry;

use super::{Made, Place, TemporaryFile, disk, pieces};

/// The number of files that one task uploads at once.
const CONCURRENT_UPLOADS: usize = 8;

/// Writes the files of a chunk and returns them in the order of their names.
pub(super) async fn write(
    reader: &Reader,
    rows: &CompiledRows,
    shards: Range<u32>,
    place: &Place,
    chunk: u32,
    mut buffer: PartitionBuffer<'_>,
) -> Result<(Vec<StagedFile>, Made), Fault> {
    let (mut files, mut tally) = (Vec::new(), rows.tally());
    let mut stream = reader.shards(shards);
    while let Some(shard) = stream.next().await {
        let shard = shard?;
        for piece in pieces(&shard, rows.rows_at_once()) {
            buffer.push(&rows.make_counting(&piece, &mut tally)?).map_err(encoding_fault)?;
            if buffer.is_full() {
                flush(&mut buffer, place, chunk, &mut files).await?;
            }
        }
    }
    flush(&mut buffer, place, chunk, &mut files).await?;
    let count = files.iter().map(|file| file.rows).sum();
    Ok((files, (count, tally)))
}

/// Writes the buffered rows and appends their files to `files`.
async fn flush(buffer: &mut PartitionBuffer<'_>, place: &Place, chunk: u32, files: &mut Vec<StagedFile>) -> Result<(), Fault> {
    let mut uploads = FuturesUnordered::new();
    while let Some(file) = buffer.pop_file().map_err(encoding_fault)? {
        let name = format!("part-{chunk:05}-{:05}.parquet", files.len());
        files.push(StagedFile { name: name.clone(), rows: file.rows, delta: Some(file.description.clone()) });
        uploads.push(store_file(place, name, file));
        if uploads.len() >= CONCURRENT_UPLOADS {
            uploads.try_next().await?;
        }
    }
    while uploads.try_next().await?.is_some() {}
    Ok(())
}

async fn store_file(place: &Place, name: String, file: PartitionFile) -> Result<(), Fault> {
    match place {
        Place::Folder(folder) => {
            let temporary = TemporaryFile::new(place, &name);
            std::fs::write(&temporary.0, &file.bytes).map_err(|e| disk(&temporary.0, e))?;
            temporary.rename(&folder.join(&name))
        }
        Place::Store { stores, location, .. } => {
            let object = join(location, &name);
            Ok(retry::store(|| stores.put_atomic(&object, file.bytes.clone())).await?)
        }
    }
}

fn encoding_fault(error: ParquetError) -> Fault {
    Fault::internal(format!("encode the files of a Delta table's partitions: {error}"))
}
