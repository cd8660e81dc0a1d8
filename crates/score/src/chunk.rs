//! Writes a chunk (a range of shards) as Parquet files.
//!
//! Predictions, prepared rows and feature matrices are all written this way, on workers and in a single process. The
//! bytes depend only on the rows.

mod partitioned;

use std::fs::File;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use arrow::array::RecordBatch;
use futures::StreamExt as _;
use parquet::arrow::ArrowWriter;
use sheaf_dataflow::delta::{DeltaLayout, FileDescription, NanColumns, PartitionBuffer};
use sheaf_dataflow::encoding;
use sheaf_dataflow::prepared::PreparedShard;
use sheaf_dataflow::reader::Reader;
use sheaf_dataflow::rows::CompiledRows;
use sheaf_dataflow::scratch::Scratch;
use sheaf_dataflow::stores::{Stores, is_remote};
use sheaf_learn::drift::Tally;
use sheaf_records::documents::join;
use sheaf_records::fault::Fault;
use sheaf_records::output::StagedFile;
use sheaf_records::retry;

/// Number of write attempts in this process, used for unique temporary file names.
static ATTEMPTS: AtomicU64 = AtomicU64::new(0);

/// Maximum number of rows in a row group.
const ROW_GROUP_ROWS: usize = 1 << 20;

/// In-memory size in bytes at which a row group is closed early.
pub const ROW_GROUP_BYTES: usize = 64 << 20;

/// The destination of written chunks.
#[derive(Debug)]
pub enum Place {
    /// A local directory.
    Folder(PathBuf),
    /// An object store. Each file is written locally and then uploaded.
    Store {
        /// The stores of this process.
        stores: Stores,
        /// The destination's location in the store.
        location: String,
        /// The local directory for files that await upload.
        scratch: Scratch,
    },
}

impl Place {
    /// Opens `to` as a destination, checking that this process may write there.
    pub fn open(stores: &Stores, to: &str) -> Result<Self, Fault> {
        if !is_remote(to) {
            let folder = stores.folder(to)?;
            std::fs::create_dir_all(&folder).map_err(|e| disk(&folder, e))?;
            return Ok(Self::Folder(folder));
        }
        stores.canonical(to)?;
        let scratch = Scratch::new(None, "sheaf-write-").map_err(|e| disk(Path::new("the temporary directory"), e))?;
        Ok(Self::Store { stores: stores.clone(), location: to.to_owned(), scratch })
    }
}

/// The number of output rows, and their drift counts if they are monitored.
pub type Made = (u64, Option<Tally>);

/// Scores `shards` only to compute their drift counts, without writing anything.
pub async fn watch_chunk(reader: &Reader, rows: &CompiledRows, shards: Range<u32>) -> Result<Made, Fault> {
    make(reader, rows, shards, |_| Ok(())).await
}

/// Writes `shards` to `destination` as the files of `chunk`, each of which is committed atomically.
///
/// A chunk is one file, except in a Delta table, which gets separate files for its partitions and no empty ones.
pub async fn write_chunk(
    reader: &Reader,
    rows: &CompiledRows,
    shards: Range<u32>,
    place: &Place,
    chunk: u32,
) -> Result<(Vec<StagedFile>, Made), Fault> {
    let layout = if let CompiledRows::Delta { layout, .. } = rows { Some(layout.as_ref()) } else { None };
    if let Some(buffer) = layout.and_then(PartitionBuffer::new) {
        return partitioned::write(reader, rows, shards, place, chunk, buffer).await;
    }
    let name = format!("part-{chunk:05}.parquet");
    let temporary = TemporaryFile::new(place, &name);
    let (delta, made) = write(reader, rows, shards, &temporary.0, layout).await?;
    if delta.is_some() && made.0 == 0 {
        return Ok((Vec::new(), made));
    }
    match place {
        Place::Folder(folder) => temporary.rename(&folder.join(&name))?,
        Place::Store { stores, location, .. } => {
            let object = join(location, &name);
            retry::store(|| stores.put_file(&object, &temporary.0)).await?;
        }
    }
    Ok((vec![StagedFile { name, rows: made.0, delta }], made))
}

/// A local file that is being written. It is removed when dropped, unless it was renamed.
struct TemporaryFile(PathBuf);

impl TemporaryFile {
    fn new(place: &Place, name: &str) -> Self {
        let folder = match place {
            Place::Folder(folder) => folder,
            Place::Store { scratch, .. } => scratch.path(),
        };
        // No two attempts share a file, not even in one process.
        let attempt = ATTEMPTS.fetch_add(1, Ordering::Relaxed);
        Self(folder.join(name).with_extension(format!("{}-{attempt}.tmp", std::process::id())))
    }

    fn rename(&self, target: &Path) -> Result<(), Fault> {
        std::fs::rename(&self.0, target).map_err(|e| disk(target, e))
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        // The file may not exist; either way nothing refers to it.
        let _ = std::fs::remove_file(&self.0);
    }
}

/// Writes one file. With a `layout`, it also returns the file's entry for the Delta log.
async fn write(
    reader: &Reader,
    rows: &CompiledRows,
    shards: Range<u32>,
    path: &Path,
    layout: Option<&DeltaLayout>,
) -> Result<(Option<FileDescription>, Made), Fault> {
    // The first batch determines the column encodings.
    let open = |first: &RecordBatch| {
        let properties = encoding::properties(first, first.num_rows()).set_max_row_group_row_count(Some(ROW_GROUP_ROWS));
        let file = File::create(path).map_err(|e| disk(path, e))?;
        ArrowWriter::try_new(file, rows.schema(), Some(properties.build())).map_err(|e| disk(path, e))
    };
    let (mut writer, mut nan_columns) = (None, NanColumns::default());
    let written = make(reader, rows, shards, |made| {
        let writer = match &mut writer {
            Some(writer) => writer,
            none => none.insert(open(made)?),
        };
        writer.write(made).map_err(|e| disk(path, e))?;
        if layout.is_some() {
            nan_columns.observe(made);
        }
        if writer.in_progress_size() >= ROW_GROUP_BYTES {
            writer.flush().map_err(|e| disk(path, e))?;
        }
        Ok(())
    });
    let written = written.await?;
    let mut writer = writer.map_or_else(|| open(&RecordBatch::new_empty(rows.schema())), Ok)?;
    let footer = writer.finish().map_err(|e| disk(path, e))?;
    let description =
        layout.map(|layout| layout.describe_file(&rows.schema(), &footer, &nan_columns, writer.bytes_written() as u64));
    Ok((description.transpose().map_err(|e| Fault::internal(format!("compute the statistics of a file: {e}")))?, written))
}

/// Transforms `shards` and passes each output batch to `each`.
async fn make(
    reader: &Reader,
    rows: &CompiledRows,
    shards: Range<u32>,
    mut each: impl FnMut(&RecordBatch) -> Result<(), Fault>,
) -> Result<Made, Fault> {
    let (mut count, mut tally) = (0, rows.tally());
    let mut stream = std::pin::pin!(reader.shards(shards));
    while let Some(shard) = stream.next().await {
        for piece in pieces(&shard?, rows.rows_at_once()) {
            let made = rows.make_counting(&piece, &mut tally)?;
            count += made.num_rows() as u64;
            each(&made)?;
        }
    }
    Ok((count, tally))
}

/// Splits a shard into slices of at most `max_rows` rows.
fn pieces(shard: &PreparedShard, most: usize) -> impl Iterator<Item = PreparedShard> {
    let rows = shard.batch.num_rows();
    (0..rows).step_by(most).map(move |first| {
        let count = most.min(rows - first);
        let (batch, row_ids) = (shard.batch.slice(first, count), shard.row_ids[first..first + count].to_vec());
        PreparedShard { index: shard.index, batch, row_ids }
    })
}

fn disk(path: &Path, error: impl std::fmt::Display) -> Fault {
    Fault { retry: true, own: true, ..Fault::internal(format!("write {}: {error}", path.display())) }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use std::sync::Arc;

    use arrow::array::{Int64Array, RecordBatch};
    use arrow::compute::concat_batches;

    use super::*;

    #[test]
    fn pieces_are_the_shard_in_order() {
        let batch = RecordBatch::try_from_iter([("a", Arc::new(Int64Array::from_iter_values(0..10)) as _)]).unwrap();
        let shard = PreparedShard { index: 3, batch, row_ids: (100..110).collect() };
        for (most, count) in [(1, 10), (4, 3), (10, 1), (usize::MAX, 1)] {
            let found: Vec<PreparedShard> = pieces(&shard, most).collect();
            assert_eq!(found.len(), count);
            let whole = concat_batches(&shard.batch.schema(), found.iter().map(|piece| &piece.batch)).unwrap();
            assert_eq!(
                (whole, found.iter().flat_map(|p| p.row_ids.clone()).collect()),
                (shard.batch.clone(), shard.row_ids.clone())
            );
        }
        let empty = PreparedShard { batch: shard.batch.slice(0, 0), row_ids: Vec::new(), ..shard };
        assert_eq!(pieces(&empty, 5).count(), 0);
    }
}
