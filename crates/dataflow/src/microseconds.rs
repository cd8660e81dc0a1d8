//! Conversion of nanosecond timestamps to microseconds in output files.
//!
//! Spark and Delta Lake do not support nanoseconds, the unit of timestamps from text files and pandas. These are
//! written as microseconds unless a value would lose precision.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, RecordBatch};
use arrow::datatypes::{
    DataType, Field, FieldRef, Schema, SchemaRef, TimeUnit, TimestampMicrosecondType, TimestampNanosecondType,
};
use futures::TryStreamExt as _;
use sheaf_storage::error::DataError;

use crate::reader::ShardReader;

const NANOS_PER_MICRO: i64 = 1_000;

/// Returns the input columns to scan to decide whether microseconds are lossless. The list is empty if the output has
/// no nanosecond columns, or if one of them is not a copy of an input column.
pub fn columns_to_check(input_schema: &Schema, output_schema: &Schema) -> Vec<String> {
    let is_nanosecond = |field: &&FieldRef| matches!(field.data_type(), DataType::Timestamp(TimeUnit::Nanosecond, _));
    let nanosecond_fields = || output_schema.fields().iter().filter(is_nanosecond);
    let are_copies = nanosecond_fields().all(|field| {
        input_schema.field_with_name(field.name()).is_ok_and(|input_field| input_field.data_type() == field.data_type())
    });
    nanosecond_fields().filter(|_| are_copies).map(|field| field.name().clone()).collect()
}

/// Returns whether all timestamps in `shards` are whole microseconds.
pub async fn is_lossless(reader: &ShardReader, shards: Range<u32>) -> Result<bool, DataError> {
    let mut shards = reader.shards(shards);
    while let Some(shard) = shards.try_next().await? {
        let times = shard.batch.columns().iter().filter_map(|column| column.as_primitive_opt::<TimestampNanosecondType>());
        // The first `flatten` iterates over each column's values, and the second skips nulls.
        if times.flatten().flatten().any(|time| time % NANOS_PER_MICRO != 0) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns `schema` with nanosecond timestamps replaced by microsecond timestamps.
pub fn convert_schema(schema: &Schema) -> SchemaRef {
    let convert_field = |field: &FieldRef| match field.data_type() {
        DataType::Timestamp(TimeUnit::Nanosecond, zone) => {
            Arc::new(Field::clone(field).with_data_type(DataType::Timestamp(TimeUnit::Microsecond, zone.clone())))
        }
        _ => Arc::clone(field),
    };
    Arc::new(Schema::new_with_metadata(schema.fields().iter().map(convert_field).collect::<Vec<_>>(), schema.metadata().clone()))
}

/// Converts the nanosecond timestamps of a batch to microseconds.
pub(crate) fn convert_batch(rows: &RecordBatch) -> RecordBatch {
    let to_micros = |column: &ArrayRef| match column.as_primitive_opt::<TimestampNanosecondType>() {
        Some(times) => {
            let micros = times.unary::<_, TimestampMicrosecondType>(|time| time / NANOS_PER_MICRO);
            Arc::new(micros.with_timezone_opt(times.timezone())) as ArrayRef
        }
        None => Arc::clone(column),
    };
    RecordBatch::try_new(convert_schema(rows.schema_ref()), rows.columns().iter().map(to_micros).collect())
        .expect("the schema and the columns are converted consistently")
}
