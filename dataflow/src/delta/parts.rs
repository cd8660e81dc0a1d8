//! Written files cut by the partitions of a Delta table: its log says one value of each partition column for a whole file. The
//! columns stay in the files, which readers allow and some tables ask for.

use std::collections::BTreeMap;

use arrow::array::{Array, AsArray, RecordBatch, UInt64Array};
use arrow::compute::{cast, concat_batches, take_record_batch};
use arrow::datatypes::DataType;
use bytes::Bytes;
use delta_kernel::schema::DataType as DeltaType;
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use parquet::basic::Compression;
use parquet::errors::ParquetError;
use parquet::file::properties::WriterProperties;

use super::statistics::NanColumns;
use super::write::Added;
use crate::error::DataError;
use crate::stores::Stores;

/// Partition values by column, as the log has them.
pub(super) type Values = BTreeMap<String, Option<String>>;

/// Returns whether Arrow formats values of this type as the protocol requires of partition values.
pub(super) fn can_partition(kind: &DeltaType) -> bool {
    use DeltaType as T;
    [T::BYTE, T::SHORT, T::INTEGER, T::LONG, T::STRING, T::BOOLEAN, T::DATE].contains(kind)
}

/// Writes the rows of a file anew beside it, a file for each partition.
pub(super) async fn cut(stores: &Stores, folder: &str, file: &Added, by: Vec<String>) -> Result<Vec<(Added, Values)>, DataError> {
    let location = format!("{folder}/{}", file.path);
    let bytes = stores.get(&location).await?;
    let parts = tokio::task::spawn_blocking(move || split(bytes, &by)).await.map_err(|e| DataError::internal(&location, e))?;
    let parts = parts.map_err(|e| DataError::internal(&location, e))?;
    let mut written = Vec::new();
    for Part { values, rows, bytes } in parts {
        let path = format!("{}-{:05}.parquet", file.path.trim_end_matches(".parquet"), written.len());
        stores.put_atomic(&format!("{folder}/{path}"), bytes).await?;
        written.push((Added { path, rows }, values));
    }
    Ok(written)
}

/// The rows of one partition as a Parquet file.
struct Part {
    values: Values,
    rows: u64,
    bytes: Bytes,
}

fn split(file: Bytes, by: &[String]) -> Result<Vec<Part>, ParquetError> {
    let batches = ParquetRecordBatchReaderBuilder::try_new(file)?.build()?.collect::<Result<Vec<RecordBatch>, _>>()?;
    let Some(schema) = batches.first().map(RecordBatch::schema) else { return Ok(Vec::new()) };
    let all = concat_batches(&schema, &batches)?;
    let mut texts = Vec::new();
    for name in by {
        texts.push(cast(all.column(schema.index_of(name)?), &DataType::Utf8)?.as_string::<i32>().clone());
    }
    // An empty text is null, as the protocol has it.
    let mut groups = BTreeMap::<Vec<&str>, Vec<u64>>::new();
    for row in 0..all.num_rows() {
        let key = texts.iter().map(|column| if column.is_valid(row) { column.value(row) } else { "" });
        groups.entry(key.collect()).or_default().push(row as u64);
    }
    let mut parts = Vec::new();
    for (key, rows) in groups {
        let batch = take_record_batch(&all, &UInt64Array::from(rows))?;
        let properties = WriterProperties::builder().set_compression(Compression::SNAPPY).build();
        let mut writer = ArrowWriter::try_new(Vec::<u8>::new(), batch.schema(), Some(properties))?;
        writer.write(&batch)?;
        let mut nan_columns = NanColumns::default();
        nan_columns.observe(&batch);
        writer.append_key_value_metadata(nan_columns.into_footer_entry());
        let values = by.iter().cloned().zip(key.into_iter().map(|text| (!text.is_empty()).then(|| text.to_owned()))).collect();
        parts.push(Part { values, rows: batch.num_rows() as u64, bytes: writer.into_inner()?.into() });
    }
    Ok(parts)
}
