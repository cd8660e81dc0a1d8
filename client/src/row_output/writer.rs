//! Machine-readable row formats, written with the Arrow and Parquet crates.
//!
//! * JSON: one object per line with explicit nulls. NaN and infinities become null, and timestamps become ISO 8601
//!   strings in UTC.
//! * CSV: a header, quotes where needed, null as an empty field, and lists as strings.
//! * Parquet and Arrow IPC: the rows unchanged.

use std::io::Write;

use arrow::array::RecordBatch;
use arrow::csv;
use arrow::datatypes::{DataType, SchemaRef};
use arrow::error::ArrowError;
use arrow::ipc::writer::StreamWriter;
use arrow::json::WriterBuilder;
use arrow::json::writer::{LineDelimited, Writer as JsonWriter};
use sheaf_dataset::inspect::with_string_keys;

use super::parallel_parquet::ParallelParquetWriter;
use super::{cast_columns, convert_to_utc, write_error};
use crate::cli::RowFormat;
use crate::error::CommandError;

/// Writes record batches in a machine-readable format.
pub enum RowWriter<W: Write + Send> {
    /// JSON lines.
    Json(Box<JsonWriter<W, LineDelimited>>),
    /// CSV with a header.
    Csv(Box<csv::Writer<W>>),
    /// A Parquet file.
    Parquet(Box<ParallelParquetWriter<W>>),
    /// An Arrow IPC stream.
    Arrow(Box<StreamWriter<W>>),
}

impl<W: Write + Send> RowWriter<W> {
    /// Creates a writer. Fails for the table format, which is rendered separately.
    pub fn new(format: RowFormat, schema: &SchemaRef, sink: W) -> Result<Self, CommandError> {
        match format {
            RowFormat::Table => Err(CommandError::usage("the table format can only be printed")),
            RowFormat::Json => Ok(Self::Json(Box::new(WriterBuilder::new().with_explicit_nulls(true).build(sink)))),
            RowFormat::Csv => {
                let mut writer = csv::WriterBuilder::new().with_header(true).build(sink);
                // Write the header now, so that it is present even if there are no rows.
                writer
                    .write(&flatten_for_csv(&RecordBatch::new_empty(SchemaRef::clone(schema))).map_err(write_error)?)
                    .map_err(write_error)?;
                Ok(Self::Csv(Box::new(writer)))
            }
            RowFormat::Parquet => {
                let writer = ParallelParquetWriter::new(sink, SchemaRef::clone(schema));
                Ok(Self::Parquet(Box::new(writer.map_err(write_error)?)))
            }
            RowFormat::Arrow => Ok(Self::Arrow(Box::new(StreamWriter::try_new(sink, schema).map_err(write_error)?))),
        }
    }

    /// Writes a record batch.
    pub fn write(&mut self, rows: &RecordBatch) -> Result<(), CommandError> {
        match self {
            Self::Json(writer) => convert_for_json(rows).and_then(|rows| writer.write(&rows)).map_err(write_error),
            Self::Csv(writer) => flatten_for_csv(rows).and_then(|rows| writer.write(&rows)).map_err(write_error),
            Self::Parquet(writer) => writer.write(rows).map_err(write_error),
            Self::Arrow(writer) => writer.write(rows).map_err(write_error),
        }
    }

    /// Completes the output and returns the sink.
    pub fn finish(self) -> Result<W, CommandError> {
        match self {
            Self::Json(mut writer) => writer.finish().map(|()| writer.into_inner()).map_err(write_error),
            Self::Csv(writer) => Ok(writer.into_inner()),
            Self::Parquet(writer) => writer.finish().map_err(write_error),
            // `into_inner` writes the end-of-stream marker.
            Self::Arrow(writer) => writer.into_inner().map_err(write_error),
        }
    }
}

/// Prepares rows for JSON: converts timestamps to UTC, and the keys of maps to strings.
fn convert_for_json(rows: &RecordBatch) -> Result<RecordBatch, ArrowError> {
    cast_columns(&convert_to_utc(rows)?, |field| Some(with_string_keys(field.data_type())).filter(|to| to != field.data_type()))
}

/// Prepares rows for CSV: converts timestamps to UTC, and nested, dictionary and interval columns to strings.
fn flatten_for_csv(rows: &RecordBatch) -> Result<RecordBatch, ArrowError> {
    let is_flat =
        |data_type: &DataType| !data_type.is_nested() && !matches!(data_type, DataType::Dictionary(..) | DataType::Interval(_));
    cast_columns(&convert_to_utc(rows)?, |field| (!is_flat(field.data_type())).then_some(DataType::Utf8))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use arrow::ipc::reader::StreamReader;
    use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;

    use super::*;
    use crate::row_output::samples;

    fn write_to_bytes(format: RowFormat, rows: &[RecordBatch]) -> Vec<u8> {
        let mut writer = RowWriter::new(format, &samples::rows().schema(), Vec::new()).unwrap();
        rows.iter().for_each(|rows| writer.write(rows).unwrap());
        writer.finish().unwrap()
    }

    #[test]
    fn json_lines() {
        let expected = concat!(
            r#"{"id":1,"x":0.1,"price":12345.00,"flag":true,"note":"a, \"b\"\nc","day":"2026-11-01","at":"2026-11-01T12:34:56Z","seen":"2026-11-01T12:34:56.250Z","list":[1,null]}"#,
            "\n",
            r#"{"id":null,"x":null,"price":null,"flag":null,"note":null,"day":null,"at":null,"seen":null,"list":null}"#,
            "\n",
            r#"{"id":-9007199254740993,"x":null,"price":-0.05,"flag":false,"note":"NULL","day":"1970-01-01","at":"1970-01-01T00:00:00.000000001Z","seen":"1970-01-01T00:00:00Z","list":[]}"#,
            "\n",
        );
        let text = String::from_utf8(write_to_bytes(RowFormat::Json, &[samples::rows()])).unwrap();
        assert_eq!(text, expected, "\n{text}");
        assert!(text.lines().all(|line| serde_json::from_str::<serde_json::Value>(line).is_ok()));
        assert!(write_to_bytes(RowFormat::Json, &[]).is_empty());
    }

    #[test]
    fn csv_has_a_header_even_without_rows() {
        let header = "id,x,price,flag,note,day,at,seen,list\n";
        let expected = concat!(
            "1,0.1,12345.00,true,\"a, \"\"b\"\"\nc\",2026-11-01,2026-11-01T12:34:56Z,2026-11-01T12:34:56.250Z,\"[1, ]\"\n",
            ",,,,,,,,\n",
            "-9007199254740993,NaN,-0.05,false,NULL,1970-01-01,1970-01-01T00:00:00.000000001Z,1970-01-01T00:00:00Z,[]\n",
        );
        let text = String::from_utf8(write_to_bytes(RowFormat::Csv, &[samples::rows()])).unwrap();
        assert_eq!(text, format!("{header}{expected}"), "\n{text}");
        assert_eq!(write_to_bytes(RowFormat::Csv, &[]), header.as_bytes());
    }

    #[test]
    fn parquet_round_trips() {
        for rows in [vec![samples::rows(), samples::rows()], vec![]] {
            let mut file = tempfile::tempfile().unwrap();
            file.write_all(&write_to_bytes(RowFormat::Parquet, &rows)).unwrap();
            let reader = ParquetRecordBatchReaderBuilder::try_new(file).unwrap().build().unwrap();
            let read_batches: Vec<RecordBatch> = reader.collect::<Result<_, _>>().unwrap();
            let concatenated =
                |batches: &[RecordBatch]| arrow::compute::concat_batches(&samples::rows().schema(), batches).unwrap();
            assert_eq!(concatenated(&read_batches), concatenated(&rows));
        }
    }

    #[test]
    fn arrow_stream_round_trips() {
        for rows in [vec![samples::rows(), samples::rows()], vec![]] {
            let stream = write_to_bytes(RowFormat::Arrow, &rows);
            let reader = StreamReader::try_new(stream.as_slice(), None).unwrap();
            assert_eq!(reader.schema(), samples::rows().schema());
            assert_eq!(reader.collect::<Result<Vec<_>, _>>().unwrap(), rows);
        }
    }
}
