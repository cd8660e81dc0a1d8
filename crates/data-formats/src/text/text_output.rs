//! Text output: encodes a column of strings as a file of lines.

use std::io::Write as _;

use arrow::array::{AsArray as _, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Schema};
use arrow::error::ArrowError;
use flate2::Compression;
use flate2::write::GzEncoder;
use sheaf_errors::JobError;
use sheaf_table_spec::TextOutput;

/// Checks that the rows have one string column besides their partition columns.
pub fn check_line_column(schema: &Schema, partition_by: &[String]) -> Result<(), JobError> {
    let stored = schema.fields().iter().filter(|field| !partition_by.contains(field.name()));
    let types: Vec<&DataType> = stored.map(|field| field.data_type()).collect();
    if matches!(types[..], [DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View]) {
        return Ok(());
    }
    Err(JobError::at("write.text", "text files need exactly one column besides those of `partition_by`, of strings")
        .hint("build the line in `prepare`, for example with concat_ws"))
}

/// Returns the start of a file, which is empty if it has no header.
pub fn encode_header(options: &TextOutput) -> Result<Vec<u8>, ArrowError> {
    options.header.as_ref().map_or(Ok(Vec::new()), |header| compress(options, format!("{header}\n").into_bytes()))
}

/// Returns the first column of the batches as bytes that can be appended to a file. A null becomes an empty line.
pub fn encode_lines(options: &TextOutput, batches: &[RecordBatch]) -> Result<Vec<u8>, ArrowError> {
    let mut bytes = Vec::new();
    for batch in batches {
        let lines = cast(batch.column(0), &DataType::Utf8)?;
        for line in lines.as_string::<i32>() {
            bytes.extend_from_slice(line.unwrap_or_default().as_bytes());
            bytes.push(b'\n');
        }
    }
    compress(options, bytes)
}

fn compress(options: &TextOutput, bytes: Vec<u8>) -> Result<Vec<u8>, ArrowError> {
    if !options.extension.ends_with(".gz") {
        return Ok(bytes);
    }
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(&bytes)?;
    Ok(encoder.finish()?)
}
