//! The extract writer: hashes rows, encodes them as Parquet files, and sends each file to the parent process.

use std::collections::HashSet;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, new_null_array};
use arrow::datatypes::{Field, FieldRef, Schema, SchemaRef};
use arrow::row::{RowConverter, SortField};
use parquet::arrow::ArrowWriter;
use parquet::basic::Compression;
use parquet::file::properties::WriterProperties;
use sheaf_data_formats::database::process::{DriverMessage, ExtractContent};
use sheaf_data_formats::parquet_file::EXTRACT_WRITER;
use sheaf_data_formats::types;
use xxhash_rust::xxh3::xxh3_128;

use crate::error::ExtractError;
use crate::parent::send;
use crate::values::convert;

/// The decoded size of the rows at which a file ends. It bounds the memory of both processes, and of each reader.
const FILE_BYTES: usize = 64 << 20;

/// Writes the rows of one extract.
pub struct ExtractWriter {
    schema: SchemaRef,
    file: ArrowWriter<Vec<u8>>,
    file_bytes: usize,
    converter: RowConverter,
    rows: u64,
    /// The sum of the hashes of the schema and of all rows.
    hash: u128,
}

impl ExtractWriter {
    pub fn new(fields: Vec<Field>) -> Result<Self, ExtractError> {
        if fields.is_empty() {
            return Err(ExtractError::Invalid("the statement returns no columns; write a SELECT".to_owned()));
        }
        let mut names = HashSet::new();
        if let Some(field) = fields.iter().find(|field| !names.insert(field.name().clone())) {
            return Err(ExtractError::Invalid(format!("duplicate column name `{}`; rename one with AS", field.name())));
        }

        let columns: Vec<String> =
            fields.iter().map(|field| format!("{} {}", field.name(), types::name(field.data_type()))).collect();
        let hash = xxh3_128(columns.join("\n").as_bytes());
        let converter = RowConverter::new(fields.iter().map(|field| SortField::new(field.data_type().clone())).collect())?;
        let schema = Arc::new(Schema::new(fields));
        Ok(Self { file: start_file(&schema)?, schema, file_bytes: 0, converter, rows: 0, hash })
    }

    /// Like [`ExtractWriter::write`], but with only the columns for which `is_read` is set. The others are null.
    pub fn write_some(&mut self, columns: &[ArrayRef], is_read: &[bool], rows: usize) -> Result<(), ExtractError> {
        let mut columns = columns.iter().cloned();
        let fill = |(field, is_read): (&FieldRef, &bool)| {
            is_read.then(|| columns.next()).flatten().unwrap_or_else(|| new_null_array(field.data_type(), rows))
        };
        let columns: Vec<_> = self.schema.fields().iter().zip(is_read).map(fill).collect();
        self.write(&columns)
    }

    /// Adds the columns of one of the driver's batches.
    pub fn write(&mut self, columns: &[ArrayRef]) -> Result<(), ExtractError> {
        if self.file_bytes >= FILE_BYTES {
            send_file(std::mem::replace(&mut self.file, start_file(&self.schema)?))?;
            self.file_bytes = 0;
        }
        let converted =
            self.schema.fields().iter().zip(columns).map(|(field, values)| convert(field.name(), values, field.data_type()));
        let batch = RecordBatch::try_new(Arc::clone(&self.schema), converted.collect::<Result<_, _>>()?)?;

        let rows = self.converter.convert_columns(batch.columns())?;
        for row in &rows {
            self.hash = self.hash.wrapping_add(xxh3_128(row.data()));
            self.file_bytes += row.data().len();
        }
        self.rows += batch.num_rows() as u64;
        Ok(self.file.write(&batch)?)
    }

    /// Sends the last file, which has the schema even if there are no rows.
    pub fn finish(self) -> Result<ExtractContent, ExtractError> {
        send_file(self.file)?;
        Ok(ExtractContent { rows: self.rows, hash: format!("{:032x}", self.hash) })
    }
}

fn start_file(schema: &SchemaRef) -> Result<ArrowWriter<Vec<u8>>, ExtractError> {
    let properties =
        WriterProperties::builder().set_compression(Compression::SNAPPY).set_created_by(EXTRACT_WRITER.to_owned()).build();
    Ok(ArrowWriter::try_new(Vec::new(), Arc::clone(schema), Some(properties))?)
}

fn send_file(file: ArrowWriter<Vec<u8>>) -> Result<(), ExtractError> {
    let content = file.into_inner()?;
    Ok(send(&DriverMessage::File(content.len()), &content)?)
}
