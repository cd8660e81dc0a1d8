//! Conversion of nanosecond timestamps to microseconds in output files.
//!
//! Spark does not support nanoseconds, the unit of timestamps from text files and pandas. These are written as
//! microseconds unless a value would lose precision. Each piece is converted if its own values allow it, which saves a
//! pass over the rows. In the rare output where only some pieces do, those are converted back and encoded again.

use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::{DataType, Schema, TimeUnit, TimestampMicrosecondType, TimestampNanosecondType};
use arrow::error::ArrowError;

const NANOS_PER_MICRO: i64 = 1_000;

/// Returns whether every nanosecond column of the output is a copy of an input column.
pub fn copies_timestamps(input: &Schema, output: &Schema) -> bool {
    let mut fields = find_nanosecond_columns(output).into_iter().map(|column| output.field(column));
    fields.all(|field| input.field_with_name(field.name()).is_ok_and(|source| source.data_type() == field.data_type()))
}

pub(super) fn find_nanosecond_columns(schema: &Schema) -> Vec<usize> {
    let is_nanosecond =
        |column: &usize| matches!(schema.field(*column).data_type(), DataType::Timestamp(TimeUnit::Nanosecond, _));
    (0..schema.fields().len()).filter(is_nanosecond).collect()
}

/// Returns whether these nanosecond columns have only whole microseconds.
pub(super) fn is_lossless(rows: &RecordBatch, columns: &[usize]) -> bool {
    let mut columns = columns.iter().map(|column| rows.column(*column).as_primitive::<TimestampNanosecondType>());
    columns.all(|times| times.iter().flatten().all(|time| time % NANOS_PER_MICRO == 0))
}

/// Converts these columns from nanoseconds to microseconds, or back.
pub(super) fn switch_unit(rows: &RecordBatch, columns: &[usize]) -> Result<RecordBatch, ArrowError> {
    let mut fields = rows.schema_ref().fields().to_vec();
    let mut arrays = rows.columns().to_vec();
    for &column in columns {
        if let Some(nanos) = rows.column(column).as_primitive_opt::<TimestampNanosecondType>() {
            let micros = nanos.unary::<_, TimestampMicrosecondType>(|time| time / NANOS_PER_MICRO);
            arrays[column] = Arc::new(micros.with_timezone_opt(nanos.timezone()));
        } else {
            let micros = rows.column(column).as_primitive::<TimestampMicrosecondType>();
            // Only the undefined value of a null can wrap.
            let nanos = micros.unary::<_, TimestampNanosecondType>(|time| time.wrapping_mul(NANOS_PER_MICRO));
            arrays[column] = Arc::new(nanos.with_timezone_opt(micros.timezone()));
        }
        Arc::make_mut(&mut fields[column]).set_data_type(arrays[column].data_type().clone());
    }
    RecordBatch::try_new(Arc::new(Schema::new_with_metadata(fields, rows.schema_ref().metadata().clone())), arrays)
}
