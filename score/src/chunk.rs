//! Writing what becomes of a run of shards into one Parquet file: the one function behind predictions and written
//! stages, on workers and without any cluster. The bytes depend on the rows alone.

use std::fs::File;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use arrow::array::RecordBatch;
use futures::StreamExt as _;
use parquet::arrow::ArrowWriter;
use sheaf_dataflow::delta::NanColumns;
use sheaf_dataflow::encoding;
use sheaf_dataflow::prepared::PreparedShard;
use sheaf_dataflow::reader::Reader;
use sheaf_dataflow::rows::CompiledRows;
use sheaf_dataflow::scratch::Scratch;
use sheaf_dataflow::stores::{Stores, is_remote};
use sheaf_learn::drift::Tally;
use sheaf_records::documents::join;
use sheaf_records::fault::Fault;
use sheaf_records::retry;

/// Attempts of this process so far.
static ATTEMPTS: AtomicU64 = AtomicU64::new(0);

/// Rows written together into one row group.
const ROW_GROUP_ROWS: usize = 1 << 20;

/// Bytes of a row group, as they stand before they are written, from which on it is closed early.
pub const ROW_GROUP_BYTES: usize = 64 << 20;

/// Name of the file of a chunk.
pub fn file_name(chunk: u32) -> String {
    format!("part-{chunk:05}.parquet")
}

/// Where chunks are written.
#[derive(Debug)]
pub enum Place {
    /// A folder of this machine.
    Folder(PathBuf),
    /// An object store; a file is made on this machine first.
    Store {
        /// The stores of this process.
        stores: Stores,
        /// Its location there.
        location: String,
        /// Where files are made.
        scratch: Scratch,
    },
}

impl Place {
    /// A location that this process may write.
    pub fn open(stores: &Stores, to: &str) -> Result<Self, Fault> {
        if !is_remote(to) {
            let folder = stores.folder(to)?;
            std::fs::create_dir_all(&folder).map_err(|e| disk(&folder, e))?;
            return Ok(Self::Folder(folder));
        }
        stores.canonical(to)?;
        let scratch = Scratch::new(None, "sheaf-write-").map_err(|e| disk(Path::new("the temporary folder"), e))?;
        Ok(Self::Store { stores: stores.clone(), location: to.to_owned(), scratch })
    }
}

/// Rows that were made, and what was counted of them if they are watched.
pub type Made = (u64, Option<Tally>);

/// Scores `shards` for what is counted alone.
pub async fn watch_chunk(reader: &Reader, rows: &CompiledRows, shards: Range<u32>) -> Result<Made, Fault> {
    make(reader, rows, shards, |_| Ok(())).await
}

/// Writes `shards` into `place` as the file of `chunk`. The file appears whole.
pub async fn write_chunk(
    reader: &Reader,
    rows: &CompiledRows,
    shards: Range<u32>,
    place: &Place,
    chunk: u32,
) -> Result<Made, Fault> {
    let folder = match place {
        Place::Folder(folder) => folder,
        Place::Store { scratch, .. } => scratch.path(),
    };
    let target = folder.join(file_name(chunk));
    // No two attempts share a file, not even in one process.
    let attempt = ATTEMPTS.fetch_add(1, Ordering::Relaxed);
    let temporary = target.with_extension(format!("{}-{attempt}.tmp", std::process::id()));
    let written = write(reader, rows, shards, &temporary).await;
    let written = match written {
        Ok(written) => written,
        Err(fault) => {
            // The file may not exist yet; either way nothing refers to it.
            let _ = std::fs::remove_file(&temporary);
            return Err(fault);
        }
    };
    match place {
        Place::Folder(_) => std::fs::rename(&temporary, &target).map_err(|e| disk(&target, e))?,
        Place::Store { stores, location, .. } => {
            let object = join(location, &file_name(chunk));
            let sent = retry::store(|| stores.put_file(&object, &temporary)).await;
            // The folder goes with the process at the latest.
            let _ = std::fs::remove_file(&temporary);
            sent?;
        }
    }
    Ok(written)
}

async fn write(reader: &Reader, rows: &CompiledRows, shards: Range<u32>, path: &Path) -> Result<Made, Fault> {
    // The first rows say how columns are encoded.
    let open = |first: &RecordBatch| {
        let properties = encoding::properties(first, first.num_rows()).set_max_row_group_row_count(Some(ROW_GROUP_ROWS));
        let file = File::create(path).map_err(|e| disk(path, e))?;
        ArrowWriter::try_new(file, rows.schema(), Some(properties.build())).map_err(|e| disk(path, e))
    };
    let mut writer = None;
    let mut nan_columns = matches!(rows, CompiledRows::Delta { .. }).then(NanColumns::default);
    let written = make(reader, rows, shards, |made| {
        let writer = match &mut writer {
            Some(writer) => writer,
            none => none.insert(open(made)?),
        };
        writer.write(made).map_err(|e| disk(path, e))?;
        if let Some(columns) = &mut nan_columns {
            columns.observe(made);
        }
        if writer.in_progress_size() >= ROW_GROUP_BYTES {
            writer.flush().map_err(|e| disk(path, e))?;
        }
        Ok(())
    });
    let written = written.await?;
    let mut writer = writer.map_or_else(|| open(&RecordBatch::new_empty(rows.schema())), Ok)?;
    if let Some(columns) = nan_columns {
        writer.append_key_value_metadata(columns.into_footer_entry());
    }
    writer.close().map_err(|e| disk(path, e))?;
    Ok(written)
}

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

/// A shard in pieces of at most so many rows.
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
