//! Partitioned writes: splits rows into the data files of a partitioned Delta table or of Hive-style directories.
//!
//! A Delta log records one value of each partition column per file. The partition columns also stay in the files, which
//! readers allow and some tables require. Files in Hive-style directories do not have them.

use std::collections::BTreeMap;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::compute::{cast, interleave_record_batch};
use arrow::datatypes::DataType;
use bytes::Bytes;
use parquet::arrow::ArrowWriter;
use parquet::errors::ParquetError;
use sheaf_table_spec::TextOutput;

use super::layout::DeltaLayout;
use super::statistics::{FileDescription, NanColumns};
use crate::batches::BATCH_ROWS;
use crate::encoding;
use crate::hive_paths::format_partition_segment;
use crate::text_output::encode_lines;

/// The position of a row in a [`PartitionBuffer`], as (batch index, row index within the batch).
type RowPosition = (usize, usize);

/// The size of the buffered rows at which they are flushed. The encoded files need at most about the same amount of
/// additional memory.
const BUFFER_BYTES: usize = 32 << 20;

/// The rows of one partition as a file.
#[derive(Debug)]
pub struct PartitionFile {
    /// The number of rows.
    pub rows: u64,
    /// The encoded file.
    pub bytes: Bytes,
    /// The file's metadata for the log of a Delta table.
    pub description: Option<FileDescription>,
    /// The Hive-style directories of the file, each with a final slash. A Delta table has none.
    pub directories: String,
}

/// Collects rows and encodes them one partition at a time, so that memory does not depend on the number of partitions. The same
/// batches always give the same files.
#[derive(Debug)]
pub struct PartitionBuffer<'l> {
    layout: Option<&'l DeltaLayout>,
    text: Option<&'l TextOutput>,
    /// The physical names of the partition columns.
    columns: Vec<String>,
    batches: Vec<RecordBatch>,
    /// The rows of each partition, keyed by its partition values. An empty string stands for null, as in the Delta
    /// protocol.
    partitions: BTreeMap<Vec<String>, Vec<RowPosition>>,
    buffered_bytes: usize,
}

impl<'l> PartitionBuffer<'l> {
    /// Returns an empty buffer, or `None` if the table has no partitions.
    pub fn new(layout: &'l DeltaLayout) -> Option<Self> {
        let columns = layout.physical_partition_columns();
        (!columns.is_empty()).then(|| Self { layout: Some(layout), ..Self::for_directories(columns) })
    }

    /// Returns an empty buffer for Hive-style directories of these columns.
    pub fn for_directories(columns: Vec<String>) -> Self {
        Self { layout: None, text: None, columns, batches: Vec::new(), partitions: BTreeMap::new(), buffered_bytes: 0 }
    }

    /// Returns the buffer with text files in place of Parquet files.
    pub fn with_text(self, text: &'l TextOutput) -> Self {
        Self { text: Some(text), ..self }
    }

    /// Returns the extension of the files.
    pub fn extension(&self) -> &str {
        self.text.map_or("parquet", |text| text.extension.as_str())
    }

    /// Adds rows that have the layout's file schema.
    pub fn push(&mut self, batch: &RecordBatch) -> Result<(), ParquetError> {
        let mut string_columns = Vec::new();
        for name in &self.columns {
            string_columns
                .push(cast(batch.column(batch.schema_ref().index_of(name)?), &DataType::Utf8)?.as_string::<i32>().clone());
        }
        let mut key = vec![String::new(); string_columns.len()];
        for row in 0..batch.num_rows() {
            for (value, column) in key.iter_mut().zip(&string_columns) {
                value.clear();
                value.push_str(if column.is_valid(row) { column.value(row) } else { "" });
            }
            let position = (self.batches.len(), row);
            match self.partitions.get_mut(&key) {
                Some(rows) => rows.push(position),
                None => drop(self.partitions.insert(key.clone(), vec![position])),
            }
        }
        // The size of the values, unlike that of their allocations, is the same on every worker.
        for column in batch.columns() {
            self.buffered_bytes += column.to_data().get_slice_memory_size()?;
        }
        self.buffered_bytes += batch.num_rows() * size_of::<RowPosition>();
        let is_stored = |index: &usize| self.layout.is_some() || !self.columns.contains(batch.schema_ref().field(*index).name());
        let stored: Vec<usize> = (0..batch.num_columns()).filter(is_stored).collect();
        self.batches.push(batch.project(&stored)?);
        Ok(())
    }

    /// Returns whether the rows should be written before more are added.
    pub fn is_full(&self) -> bool {
        self.buffered_bytes >= BUFFER_BYTES
    }

    /// Removes the rows of the first partition and returns their file. Returns `None` when the buffer is empty.
    pub fn pop_file(&mut self) -> Result<Option<PartitionFile>, ParquetError> {
        let Some((key, rows)) = self.partitions.pop_first() else {
            (self.batches, self.buffered_bytes) = (Vec::new(), 0);
            return Ok(None);
        };
        let batches: Vec<&RecordBatch> = self.batches.iter().collect();
        let in_directories = |bytes: Vec<u8>| {
            let directories = self.columns.iter().zip(&key).map(|(name, value)| format_partition_segment(name, value)).collect();
            PartitionFile { rows: rows.len() as u64, bytes: bytes.into(), description: None, directories }
        };
        if let Some(text) = self.text {
            let lines = rows.chunks(BATCH_ROWS).map(|positions| interleave_record_batch(&batches, positions));
            return Ok(Some(in_directories(encode_lines(text, lines)?)));
        }
        let (head, tail) = rows.split_at(rows.len().min(BATCH_ROWS));
        // The first batch determines the column encodings.
        let first = interleave_record_batch(&batches, head)?;
        let (mut bytes, mut nan_columns) = (Vec::new(), NanColumns::default());
        let mut writer =
            ArrowWriter::try_new(&mut bytes, first.schema(), Some(encoding::writer_properties(&first, rows.len()).build()))?;
        let rest = tail.chunks(BATCH_ROWS).map(|positions| interleave_record_batch(&batches, positions));
        for batch in std::iter::once(Ok(first.clone())).chain(rest) {
            let batch = batch?;
            writer.write(&batch)?;
            nan_columns.observe(&batch);
        }
        let footer = writer.close()?;
        let Some(layout) = self.layout else { return Ok(Some(in_directories(bytes))) };
        let mut description = layout.describe_file(first.schema_ref(), &footer, &nan_columns, bytes.len() as u64)?;
        let values = key.into_iter().map(|text| (!text.is_empty()).then_some(text));
        description.partition_values = self.columns.iter().cloned().zip(values).collect();
        Ok(Some(PartitionFile {
            rows: rows.len() as u64,
            bytes: bytes.into(),
            description: Some(description),
            directories: String::new(),
        }))
    }
}
