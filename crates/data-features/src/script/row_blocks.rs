//! Row blocks: the form in which `sheaf.dataset` reads a table.
//!
//! A *block* is an Arrow IPC stream of about [`BLOCK_BYTES`], so that a process can read any part of a shuffled table with
//! one small request. A file has the blocks of one shard. Their boundaries depend only on the rows, and they determine the
//! order of an epoch: changing the limits below needs a new numeric version.

use std::ops::Range;

use arrow::array::RecordBatch;
use arrow::error::ArrowError;
use arrow::ipc::CompressionType;
use arrow::ipc::writer::{IpcWriteOptions, StreamWriter};
use futures::TryStreamExt as _;
use serde::{Deserialize, Serialize};
use sheaf_data_output::files::measure_rows;
use sheaf_data_storage::documents::join;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::StoreRegistry;

use crate::reader::ShardReader;

const BLOCK_BYTES: usize = 1 << 20;
const MAX_BLOCK_ROWS: usize = 16_384;

/// The blocks of one shard.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ShardBlocks {
    /// The number of rows of each block.
    pub rows: Vec<u32>,
    /// The position in the file at which each block ends.
    pub ends: Vec<u64>,
}

/// The blocks of a table.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BlockTable {
    /// The name of the table, or `None` for the job's prepared rows.
    pub name: Option<String>,
    /// The directory of the files, relative to the store.
    pub directory: String,
    /// The blocks of each shard.
    pub shards: Vec<ShardBlocks>,
}

impl BlockTable {
    /// Returns the file and the byte range of a shard's block, if it exists.
    pub fn locate(&self, store: &str, shard: usize, block: usize) -> Option<(String, Range<u64>)> {
        let ends = &self.shards.get(shard)?.ends;
        let end = *ends.get(block)?;
        let start = block.checked_sub(1).map_or(0, |previous| ends[previous]);
        Some((locate_file(&join(store, &self.directory), shard), start..end))
    }
}

fn locate_file(directory: &str, shard: usize) -> String {
    join(directory, &format!("{shard:06}.arrow"))
}

/// Writes the files of a range of shards.
pub async fn write_blocks(
    reader: &ShardReader,
    shards: Range<u32>,
    stores: &StoreRegistry,
    directory: &str,
) -> Result<Vec<ShardBlocks>, DataError> {
    let mut written = Vec::new();
    let mut stream = reader.shards(shards.clone());
    while let Some(shard) = stream.try_next().await? {
        let (file, blocks) = encode_shard(&shard.batch).map_err(|error| DataError::internal("row blocks", error))?;
        stores.put_atomic(&locate_file(directory, shards.start as usize + written.len()), file.into()).await?;
        written.push(blocks);
    }
    Ok(written)
}

fn encode_shard(rows: &RecordBatch) -> Result<(Vec<u8>, ShardBlocks), ArrowError> {
    let count = measure_rows(rows).div_ceil(BLOCK_BYTES).max(rows.num_rows().div_ceil(MAX_BLOCK_ROWS)).min(rows.num_rows());
    let options = IpcWriteOptions::default().try_with_compression(Some(CompressionType::LZ4_FRAME))?;
    let mut file = Vec::new();
    let mut blocks = ShardBlocks::default();
    for block in 0..count {
        let [start, end] = [block, block + 1].map(|index| rows.num_rows() * index / count);
        let mut writer = StreamWriter::try_new_with_options(&mut file, rows.schema_ref(), options.clone())?;
        writer.write(&rows.slice(start, end - start))?;
        writer.finish()?;
        blocks.rows.push((end - start) as u32);
        blocks.ends.push(file.len() as u64);
    }
    Ok((file, blocks))
}
