//! Pieces: consecutive rows of one partition, which are either ready to be copied into a file, or still in Arrow's format.
//!
//! An encoded piece is a Parquet file with one row group, or lines of text. Compressed lines are a gzip member, and a gzip
//! file may have any number of those. A stored piece is its content, its metadata as JSON, the length of the content, and
//! a checksum.
//!
//! The *body* of an encoded piece is what a file takes unchanged: the column chunks, or all lines. It may be stored apart.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::Schema;
use arrow::error::ArrowError;
use arrow::ipc::reader::StreamReader;
use arrow::ipc::writer::StreamWriter;
use bytes::Bytes;
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_reader::ParquetRecordBatchReader;
use parquet::arrow::arrow_writer::{ArrowRowGroupWriterFactory, compute_leaves};
use parquet::basic::{Compression, GzipLevel, ZstdLevel};
use parquet::errors::ParquetError;
use parquet::file::properties::EnabledStatistics;
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::types::Type as ParquetType;
use serde::{Deserialize, Serialize};
use sheaf_data_formats::columns::batches::BATCH_ROWS;
use sheaf_data_formats::lake::delta::NanColumns;
use sheaf_data_formats::text::encoding;
use sheaf_data_formats::text::text_output::{encode_header, encode_lines};
use sheaf_data_storage::checksum::{compute_checksum, unseal};
use sheaf_data_storage::error::DataError;
use sheaf_table_spec::ParquetCodec;

use super::layout::FileLayout;

/// The target number of rows in a row group.
pub(super) const ROW_GROUP_ROWS: usize = 1 << 17;
/// The target size of a row group's decoded values, unless it has very many columns.
pub const ROW_GROUP_BYTES: usize = 16 << 20;
/// The target size per column in that case. Each column chunk has a fixed cost.
const COLUMN_CHUNK_BYTES: usize = 16 << 10;
/// The number of rows in a page. The Parquet writer takes values in steps of either this number or its batch size,
/// depending on the presence of a null bitmap. The two must be equal for the bytes to depend only on the values.
const PAGE_ROWS: usize = 16_384;

/// The first bytes of a Parquet file.
const PARQUET_MAGIC: &[u8] = b"PAR1";

/// Returns the bytes of a file before its first body.
pub(super) fn encode_file_header(layout: &FileLayout) -> Result<Vec<u8>, ArrowError> {
    layout.text.as_ref().map_or_else(|| Ok(PARQUET_MAGIC.to_vec()), encode_header)
}

/// Returns the target size of a row group's decoded values.
pub(super) fn row_group_bytes(schema: &Schema) -> usize {
    ROW_GROUP_BYTES.max(schema.fields().len() * COLUMN_CHUNK_BYTES)
}

pub(super) fn encoding_error(error: impl ToString) -> DataError {
    DataError::internal("encode the output", error)
}

/// Encodes one column at a time. [`ArrowWriter`] opens all at once, each with a hash table of 72 KiB for its dictionary.
fn write_row_group(file: &mut SerializedFileWriter<Vec<u8>>, batches: &[RecordBatch]) -> Result<(), ParquetError> {
    let root = file.schema_descr().root_schema_ptr();
    let properties = Arc::clone(file.properties());
    let mut group = file.next_row_group()?;
    for (index, field) in batches[0].schema_ref().fields().iter().enumerate() {
        // Column writers can only be created for a whole file, so they come from one with only this column.
        let column =
            ParquetType::group_type_builder(root.name()).with_fields(vec![Arc::clone(&root.get_fields()[index])]).build()?;
        let template = SerializedFileWriter::new(std::io::sink(), Arc::new(column), Arc::clone(&properties))?;
        let schema = Arc::new(Schema::new(vec![Arc::clone(field)]));
        let mut writers = ArrowRowGroupWriterFactory::try_new(&template, schema)?.create_column_writers(0)?;

        for batch in batches {
            for (writer, leaf) in writers.iter_mut().zip(compute_leaves(field, batch.column(index))?) {
                writer.write(&leaf)?;
            }
        }
        for writer in writers {
            writer.close()?.append_to_row_group(&mut group)?;
        }
    }
    group.close()?;
    Ok(())
}

/// Rows of one partition. Only an output without rows has an empty piece.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Piece {
    #[serde(skip)]
    pub(super) content: Bytes,
    pub(super) rows: usize,
    /// Whether the content has the format of the output. Otherwise it is an Arrow stream.
    pub(super) is_encoded: bool,
    /// The columns that were converted from nanoseconds to microseconds.
    pub(super) narrowed_columns: Vec<usize>,
    /// The columns with NaN, in an encoded piece of a table with a log.
    pub(super) nan_columns: NanColumns,
    /// The range of the body in the content, when the piece has just been encoded.
    #[serde(skip)]
    pub(super) body: Range<usize>,
    /// The body, if it was taken out of the content.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) stored_body: Option<StoredBody>,
}

/// A body that is stored apart from its piece, in the same fragment.
#[derive(Serialize, Deserialize)]
pub(super) struct StoredBody {
    /// Its offset in the content.
    offset: usize,
    /// Its range in the fragment.
    pub(super) bytes: Range<u64>,
    pub(super) crc32: u32,
}

impl Piece {
    /// Encodes rows in the format of the output.
    pub(super) fn encode(batches: &[RecordBatch], layout: &FileLayout) -> Result<Self, ArrowError> {
        let rows = batches.iter().map(RecordBatch::num_rows).sum();
        let mut piece = Self { rows, is_encoded: true, ..Self::default() };
        if let Some(text) = &layout.text {
            let lines = encode_lines(text, batches)?;
            return Ok(Self { body: 0..lines.len(), content: lines.into(), ..piece });
        }

        let compression = match layout.files.codec {
            ParquetCodec::Uncompressed => Compression::UNCOMPRESSED,
            ParquetCodec::Snappy => Compression::SNAPPY,
            ParquetCodec::Gzip => Compression::GZIP(GzipLevel::default()),
            ParquetCodec::Zstd => Compression::ZSTD(ZstdLevel::default()),
            ParquetCodec::Lz4 => Compression::LZ4,
            ParquetCodec::Lz4Raw => Compression::LZ4_RAW,
        };
        // The first and the last batch may be too short for a sample.
        let properties = encoding::writer_properties(&batches[batches.len() / 2], rows)
            .set_compression(compression)
            .set_statistics_enabled(EnabledStatistics::Chunk)
            .set_data_page_row_count_limit(PAGE_ROWS)
            .set_write_batch_size(PAGE_ROWS);
        let (mut writer, _) =
            ArrowWriter::try_new(Vec::new(), batches[0].schema(), Some(properties.build()))?.into_serialized_writer()?;
        if rows > 0 {
            write_row_group(&mut writer, batches)?;
        }
        if layout.table.is_some() {
            batches.iter().for_each(|batch| piece.nan_columns.observe(batch));
        }
        Ok(Self { body: PARQUET_MAGIC.len()..writer.bytes_written(), content: writer.into_inner()?.into(), ..piece })
    }

    /// Keeps rows in Arrow's format.
    pub(super) fn defer(batches: &[RecordBatch]) -> Result<Self, ArrowError> {
        let mut writer = StreamWriter::try_new(Vec::new(), batches[0].schema_ref())?;
        batches.iter().try_for_each(|batch| writer.write(batch))?;
        Ok(Self {
            content: writer.into_inner()?.into(),
            rows: batches.iter().map(RecordBatch::num_rows).sum(),
            ..Self::default()
        })
    }

    /// Returns the rows of a piece in Parquet or Arrow's format.
    pub(super) fn decode(&self) -> Result<Vec<RecordBatch>, ArrowError> {
        match self.is_encoded {
            true => ParquetRecordBatchReader::try_new(self.content.clone(), BATCH_ROWS)?.collect(),
            false => StreamReader::try_new(&self.content[..], None)?.collect(),
        }
    }

    /// Moves the body to the end of a fragment.
    pub(super) fn store_body(&mut self, fragment: &mut Vec<u8>) {
        let (start, body) = (fragment.len() as u64, &self.content[self.body.clone()]);
        fragment.extend_from_slice(body);
        let bytes = start..fragment.len() as u64;
        self.stored_body = Some(StoredBody { offset: self.body.start, bytes, crc32: crc32fast::hash(body) });
        self.content = [&self.content[..self.body.start], &self.content[self.body.end..]].concat().into();
    }

    /// Puts a body back into the content.
    pub(super) fn insert_body(&mut self, stored: &StoredBody, body: &[u8]) {
        self.content = [&self.content[..stored.offset], body, &self.content[stored.offset..]].concat().into();
    }

    /// Appends the piece to a fragment, and returns its length there.
    pub(super) fn store(&self, fragment: &mut Vec<u8>) -> serde_json::Result<u64> {
        let offset = fragment.len();
        fragment.extend_from_slice(&self.content);
        serde_json::to_writer(&mut *fragment, self)?;
        fragment.extend_from_slice(&(self.content.len() as u64).to_le_bytes());
        let checksum = compute_checksum(&offset.to_string(), &fragment[offset..]);
        fragment.extend_from_slice(&checksum.to_le_bytes());
        Ok((fragment.len() - offset) as u64)
    }

    /// Parses the piece that was stored at `offset`. Returns `None` if it is corrupt.
    pub(super) fn parse(offset: u64, stored: &Bytes) -> Option<Self> {
        let stored = unseal(&offset.to_string(), stored)?;
        let (body, length) = stored.split_last_chunk::<8>()?;
        let length = u64::from_le_bytes(*length) as usize;
        let metadata: Self = serde_json::from_slice(body.get(length..)?).ok()?;
        Some(Self { content: stored.slice(..length), ..metadata })
    }
}
