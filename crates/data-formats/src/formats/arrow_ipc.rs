//! Arrow IPC streams and files.
//!
//! A file is read through its footer. The bytes before the footer are not always a valid stream: polars omits the length
//! prefix of the schema message, and dictionaries may follow the batches that use them.

use std::fmt::Display;
use std::io::{Cursor, Read};
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::buffer::Buffer;
use arrow::datatypes::Schema;
use arrow::ipc::convert::fb_to_schema;
use arrow::ipc::reader::{FileDecoder, StreamReader};
use arrow::ipc::{Block, root_as_footer};

use super::{BatchIterator, FileInput, RangeReader, RowFormat};

/// The magic bytes at the start and the end of an IPC file.
const MAGIC: &[u8] = b"ARROW1";
/// The size of the trailer: the footer's length as 32 bits, followed by the magic bytes.
const TRAILER_BYTES: u64 = 10;
/// The first bytes of a Feather V1 file, which is not in the Arrow IPC format.
const FEATHER_V1_MAGIC: &[u8] = b"FEA1";

/// The Arrow IPC format.
pub(super) struct ArrowIpc;

impl RowFormat for ArrowIpc {
    fn read_batches(&self, mut file: FileInput, _: Option<&Schema>) -> Result<BatchIterator, String> {
        let mut head = Vec::new();
        file.by_ref().take(FEATHER_V1_MAGIC.len() as u64).read_to_end(&mut head).map_err(|error| error.to_string())?;
        if head == FEATHER_V1_MAGIC {
            return Err("Feather V1 files are not supported; rewrite the file as Feather V2 (Arrow IPC) or Parquet".to_owned());
        }
        let reader = StreamReader::try_new(Cursor::new(head).chain(file), None).map_err(read_error)?;
        // Start with an empty batch, so that a file without rows still reports its schema.
        let empty_batch = RecordBatch::new_empty(reader.schema());
        Ok(Box::new(std::iter::once(Ok(empty_batch)).chain(reader.map(|batch| batch.map_err(read_error)))))
    }

    fn read_indexed_batches(&self, mut file: RangeReader, _: Option<&Schema>) -> Result<Option<BatchIterator>, String> {
        if file.size() < TRAILER_BYTES || file.read(0, MAGIC.len() as u64)? != MAGIC {
            return Ok(None);
        }
        let truncated = || read_error("the footer is missing, so the file is truncated or still being written");
        let footer_end = file.size() - TRAILER_BYTES;
        let trailer = file.read(footer_end, TRAILER_BYTES)?;
        let (length, _) = trailer.split_first_chunk::<4>().filter(|(_, magic)| *magic == MAGIC).ok_or_else(truncated)?;
        let length = u64::from(u32::from_le_bytes(*length));
        let footer = file.read(footer_end.checked_sub(length).ok_or_else(truncated)?, length)?;
        let footer = root_as_footer(&footer).map_err(read_error)?;
        let schema = footer.schema().ok_or_else(|| read_error("the footer has no schema"))?;
        if !schema.endianness().equals_to_target_endianness() {
            return Err(read_error("the file was written with another byte order"));
        }
        let schema = Arc::new(fb_to_schema(schema));
        let mut decoder = FileDecoder::new(Arc::clone(&schema), footer.version());
        for block in footer.dictionaries().iter().flatten() {
            decoder.read_dictionary(block, &read_block(&mut file, block)?).map_err(read_error)?;
        }
        let blocks: Vec<Block> = footer.recordBatches().iter().flatten().copied().collect();
        let batches = blocks.into_iter().map(move |block| {
            let batch = decoder.read_record_batch(&block, &read_block(&mut file, &block)?).map_err(read_error)?;
            batch.ok_or_else(|| read_error("the footer lists a message that is not a record batch"))
        });
        Ok(Some(Box::new(std::iter::once(Ok(RecordBatch::new_empty(schema))).chain(batches))))
    }
}

/// Reads the metadata and the body of one message.
fn read_block(file: &mut RangeReader, block: &Block) -> Result<Buffer, String> {
    let size = |value: i64| u64::try_from(value).map_err(|_| read_error("the footer has a negative offset or length"));
    let length = size(i64::from(block.metaDataLength()))? + size(block.bodyLength())?;
    file.read(size(block.offset())?, length).map(Buffer::from).map_err(read_error)
}

fn read_error(error: impl Display) -> String {
    format!("not readable as Arrow IPC: {error}")
}
