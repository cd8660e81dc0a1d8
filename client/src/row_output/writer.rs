//! Machine-readable row formats, written with the Arrow and Parquet crates.
//!
//! Parquet and Arrow IPC hold the rows unchanged. [`sheaf_data_output::text_rows`] describes JSON and CSV.

use std::io::Write;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use arrow::ipc::writer::StreamWriter;
use sheaf_data_output::text_rows::{TextFormat, TextRowWriter};

use super::parallel_parquet::ParallelParquetWriter;
use super::write_error;
use crate::cli::RowFormat;
use crate::error::CommandError;

/// Writes record batches in a machine-readable format.
pub enum RowWriter<W: Write + Send> {
    /// JSON lines, or CSV with a header.
    Text(TextRowWriter<W>),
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
            RowFormat::Json => TextRowWriter::new(TextFormat::Json, schema, sink).map(Self::Text).map_err(write_error),
            RowFormat::Csv => TextRowWriter::new(TextFormat::Csv, schema, sink).map(Self::Text).map_err(write_error),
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
            Self::Text(writer) => writer.write(rows).map_err(write_error),
            Self::Parquet(writer) => writer.write(rows).map_err(write_error),
            Self::Arrow(writer) => writer.write(rows).map_err(write_error),
        }
    }

    /// Completes the output and returns the sink.
    pub fn finish(self) -> Result<W, CommandError> {
        match self {
            Self::Text(writer) => writer.finish().map_err(write_error),
            Self::Parquet(writer) => writer.finish().map_err(write_error),
            // `into_inner` writes the end-of-stream marker.
            Self::Arrow(writer) => writer.into_inner().map_err(write_error),
        }
    }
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
