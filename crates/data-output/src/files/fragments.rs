//! Fragments: the temporary files to which a task writes the pieces of all its partitions.
//!
//! A fragment is named by the hash of its content, so no attempt of a task can change what another one has reported.
//!
//! In a store that can copy parts, a fragment starts like a file: with the header, and the bodies of its first pieces.
//! That range can become a part of the final file's upload.

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;
use serde::{Deserialize, Serialize};
use sheaf_data_formats::columns::batches::{COLUMN_OVERHEAD, cast_strict};
use sheaf_data_formats::lake::delta::constraints::ConstraintEvaluator;
use sheaf_data_storage::documents::join;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::{MIN_PART_BYTES, StoreRegistry};
use xxhash_rust::xxh3::xxh3_128;

use super::layout::{FileLayout, PartitionValues};
use super::microseconds;
use super::partition_buffer::{PartitionBuffer, measure_rows};
use super::piece::{Piece, ROW_GROUP_ROWS, encode_file_header, encoding_error, row_group_bytes};

/// A piece is encoded at once if it has the rows or the bytes of a row group divided by this number.
const MIN_ROW_GROUP_DIVISOR: usize = 32;
/// The compression ratio that is assumed for any other piece. It is high, because the assembler can divide a file that
/// turns out large, but cannot merge small ones.
const ASSUMED_COMPRESSION: usize = 16;

/// The location and the format of an output's fragments.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FragmentTarget {
    /// A temporary directory that all workers can reach.
    pub directory: String,
    /// The layout of the final files.
    pub layout: FileLayout,
    /// Whether the directory is on the disk of this worker instead, so that another worker may succeed if it is full.
    #[serde(skip)]
    pub is_on_own_disk: bool,
}

/// The index of a stored fragment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FragmentIndex {
    pub(super) name: String,
    /// The number of rows.
    pub rows: u64,
    /// Whether a timestamp could not be converted to microseconds.
    pub(super) needs_nanoseconds: bool,
    /// The offset of the first piece.
    #[serde(default)]
    pub(super) pieces_start: u64,
    /// The partition, the stored length and the expected final size of each piece. There may be a million in an output,
    /// so their fields have no names.
    pub(super) pieces: Vec<(PartitionValues, u64, u64)>,
}

impl FragmentIndex {
    /// Returns the expected size of the rows in the final files. It depends only on the rows.
    pub fn output_bytes(&self) -> u64 {
        self.pieces.iter().map(|(_, _, bytes)| bytes).sum()
    }
}

/// An output whose rows are all in fragments.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct EncodedOutput {
    /// The layout of the final files.
    pub layout: FileLayout,
    /// The fragments, in the order of their rows.
    pub fragments: Vec<FragmentIndex>,
}

impl EncodedOutput {
    /// Returns the number of rows.
    pub fn rows(&self) -> u64 {
        self.fragments.iter().map(|fragment| fragment.rows).sum()
    }
}

struct PendingPiece {
    partition: PartitionValues,
    piece: Piece,
    /// The expected size in the final file.
    output_bytes: u64,
}

/// Writes the rows of one task as fragments. The same batches always give the same final files.
pub struct FragmentWriter<'a> {
    stores: &'a StoreRegistry,
    target: &'a FragmentTarget,
    schema: SchemaRef,
    evaluator: Box<dyn ConstraintEvaluator>,
    buffer: PartitionBuffer,
    buffer_bytes: usize,
    needs_nanoseconds: bool,
    /// The last pieces that were enough for a part. They wait, because the remaining ones may not be.
    full_pieces: Vec<PendingPiece>,
    /// The pieces after those, and their size by a measure that depends only on the rows.
    open_pieces: Vec<PendingPiece>,
    open_bytes: u64,
    fragments: Vec<FragmentIndex>,
}

impl<'a> FragmentWriter<'a> {
    /// Creates a writer that encodes its rows whenever it has `buffer_bytes` of them. That size affects the files.
    pub fn new(
        stores: &'a StoreRegistry,
        target: &'a FragmentTarget,
        schema: SchemaRef,
        buffer_bytes: usize,
        evaluator: Box<dyn ConstraintEvaluator>,
    ) -> Self {
        Self {
            stores,
            target,
            schema: target.layout.apply_file_types(schema),
            evaluator,
            buffer: PartitionBuffer::default(),
            buffer_bytes,
            needs_nanoseconds: false,
            full_pieces: Vec::new(),
            open_pieces: Vec::new(),
            open_bytes: 0,
            fragments: Vec::new(),
        }
    }

    /// Adds rows, without any columns after those of the schema. Returns whether they filled and flushed the buffer.
    pub async fn push(&mut self, rows: &RecordBatch) -> Result<bool, DataError> {
        self.buffer_rows(rows).await?;
        let is_full = self.buffer.bytes >= self.buffer_bytes;
        if is_full {
            self.flush().await?;
        }
        Ok(is_full)
    }

    async fn buffer_rows(&mut self, rows: &RecordBatch) -> Result<(), DataError> {
        let layout = &self.target.layout;
        let columns =
            rows.columns().iter().zip(self.schema.fields()).map(|(column, field)| cast_strict(column, field.data_type()));
        let columns: Vec<ArrayRef> = columns.collect::<Result<_, _>>().map_err(encoding_error)?;
        let mut rows = RecordBatch::try_new(SchemaRef::clone(&self.schema), columns).map_err(encoding_error)?;
        let mut keys = Vec::new();
        if let Some(table) = &layout.table {
            let encoded = table.encode(rows, self.evaluator.as_ref()).await;
            (rows, keys) = encoded.map_err(|error| DataError::input("output", error.to_string()))?;
        } else {
            for name in &layout.partition_by {
                keys.push(rows.remove_column(rows.schema_ref().index_of(name).map_err(encoding_error)?));
            }
        }
        self.buffer.push(rows, &keys, layout).map_err(|error| DataError::input("output", error.to_string()))
    }

    /// Turns the buffered rows into pieces, and releases their batches.
    pub async fn flush(&mut self) -> Result<(), DataError> {
        let mut buffer = std::mem::take(&mut self.buffer);
        if buffer.rows == 0 {
            return Ok(());
        }
        let max_rows = (row_group_bytes(&self.schema) / (buffer.bytes / buffer.rows)).clamp(1, ROW_GROUP_ROWS);
        while let Some((partition, positions)) = buffer.pop_partition() {
            // The pieces of a partition have equal sizes, and may exceed the target rather than be half as large.
            let piece_count = (positions.len() + max_rows / 2) / max_rows;
            for positions in positions.chunks(positions.len().div_ceil(piece_count.max(1))) {
                let mut batches = buffer.gather(positions).map_err(encoding_error)?;
                let table = self.target.layout.table.as_ref();
                if let Some(columns) = table.and_then(|table| table.select_stored(batches[0].schema_ref(), &partition)) {
                    batches =
                        batches.iter().map(|rows| rows.project(&columns)).collect::<Result<_, _>>().map_err(encoding_error)?;
                }
                let (piece, output_bytes) = self.create_piece(batches).map_err(encoding_error)?;
                let arrow_bytes = output_bytes * ASSUMED_COMPRESSION + self.schema.fields().len() * COLUMN_OVERHEAD;
                self.open_bytes += if piece.is_encoded { piece.body.len() } else { arrow_bytes } as u64;
                self.open_pieces.push(PendingPiece { partition: partition.clone(), piece, output_bytes: output_bytes as u64 });
                if self.open_bytes >= MIN_PART_BYTES {
                    self.store_fragment().await?;
                    (self.full_pieces, self.open_bytes) = (std::mem::take(&mut self.open_pieces), 0);
                }
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    /// Returns the rows as a piece, with their expected size in the final file.
    fn create_piece(&mut self, mut batches: Vec<RecordBatch>) -> Result<(Piece, usize), ArrowError> {
        let mut narrowed_columns = microseconds::find_nanosecond_columns(batches[0].schema_ref());
        if !self.target.layout.narrows_timestamps
            || !batches.iter().all(|rows| microseconds::is_lossless(rows, &narrowed_columns))
        {
            self.needs_nanoseconds = true;
            narrowed_columns.clear();
        }
        if !narrowed_columns.is_empty() {
            batches = batches.iter().map(|rows| microseconds::switch_unit(rows, &narrowed_columns)).collect::<Result<_, _>>()?;
        }

        let rows: usize = batches.iter().map(RecordBatch::num_rows).sum();
        // An encoded piece cannot be divided between files.
        let may_be_divided = self.target.layout.files.max_rows.is_some();
        if may_be_divided || rows < ROW_GROUP_ROWS / MIN_ROW_GROUP_DIVISOR {
            let bytes: usize = batches.iter().map(measure_rows).sum();
            if may_be_divided || bytes < row_group_bytes(&self.schema) / MIN_ROW_GROUP_DIVISOR {
                return Ok((Piece { narrowed_columns, ..Piece::defer(&batches)? }, bytes / ASSUMED_COMPRESSION));
            }
        }
        let piece = Piece { narrowed_columns, ..Piece::encode(&batches, &self.target.layout)? };
        let bytes = piece.content.len();
        Ok((piece, bytes))
    }

    /// Stores the full pieces, if there are any.
    async fn store_fragment(&mut self) -> Result<(), DataError> {
        let mut pieces = std::mem::take(&mut self.full_pieces);
        let Some(first) = pieces.first() else { return Ok(()) };
        let run = pieces.iter().take_while(|next| next.piece.is_encoded && next.partition == first.partition).count();
        let is_part = pieces[..run].iter().map(|pending| pending.piece.body.len() as u64).sum::<u64>() >= MIN_PART_BYTES;

        let mut content = Vec::new();
        if is_part && self.stores.can_copy_parts(&self.target.directory, &self.target.directory) {
            content = encode_file_header(&self.target.layout).map_err(encoding_error)?;
            pieces[..run].iter_mut().for_each(|pending| pending.piece.store_body(&mut content));
        }
        let mut index =
            FragmentIndex { needs_nanoseconds: self.needs_nanoseconds, pieces_start: content.len() as u64, ..Default::default() };
        for PendingPiece { partition, piece, output_bytes } in pieces {
            index.rows += piece.rows as u64;
            index.pieces.push((partition, piece.store(&mut content).map_err(encoding_error)?, output_bytes));
        }
        index.name = format!("{:032x}", xxh3_128(&content));
        match self.stores.put_atomic(&join(&self.target.directory, &index.name), content.into()).await {
            Err(DataError::Store { action, source, .. }) if self.target.is_on_own_disk => {
                return Err(DataError::Spill { action, source: source.into() });
            }
            written => written?,
        }
        self.fragments.push(index);
        Ok(())
    }

    /// Returns the fragments of an output without rows or partitions: one file, from which readers get the columns.
    pub async fn finish_empty(mut self) -> Result<Vec<FragmentIndex>, DataError> {
        let rows = RecordBatch::new_empty(SchemaRef::clone(&self.schema));
        let piece = Piece::encode(&[rows], &self.target.layout).map_err(encoding_error)?;
        self.open_pieces.push(PendingPiece { partition: Vec::new(), piece, output_bytes: 0 });
        self.finish().await
    }

    /// Stores the remaining rows, and returns the fragments in the order of their rows.
    pub async fn finish(mut self) -> Result<Vec<FragmentIndex>, DataError> {
        self.flush().await?;
        self.full_pieces.append(&mut self.open_pieces);
        self.store_fragment().await?;
        Ok(self.fragments)
    }
}
