//! Parquet writer settings: compression and per-column encodings.

use std::collections::HashSet;
use std::hash::Hash;

use arrow::array::{ArrayRef, AsArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float32Type, Float64Type, Int32Type, Int64Type, Schema};
use parquet::basic::{Compression, Encoding};
use parquet::file::properties::{WriterProperties, WriterPropertiesBuilder};

/// Number of leading values that are sampled to estimate a column's cardinality.
const SAMPLE_SIZE: usize = 256;
/// The same number for strings, which lose more without a dictionary.
const STRING_SAMPLE_SIZE: usize = 2048;
/// Average number of occurrences per value in a row group above which dictionary encoding is used.
const MIN_REPEATS: usize = 4;

/// Returns writer properties for row groups of about `group_rows` rows, based on `first_batch`.
///
/// Uses Snappy, and dictionary encoding except for numbers, timestamps and strings that rarely repeat. Dictionaries for
/// those columns cost about a tenth of a job's time and make the file larger.
pub fn writer_properties(first_batch: &RecordBatch, group_rows: usize) -> WriterPropertiesBuilder {
    let columns = first_batch.schema_ref().fields().iter().zip(first_batch.columns());
    let plain_columns =
        columns.filter(|(_, column)| is_high_cardinality(column, group_rows)).map(|(field, _)| field.name().as_str());
    let builder = WriterProperties::builder().set_compression(Compression::SNAPPY);
    plain_columns.fold(builder, |builder, name| builder.set_column_dictionary_enabled(name.into(), false))
}

/// Returns writer properties for small files that the job reads back immediately: no compression, and only cheap
/// encodings.
pub fn fast_writer_properties(columns: &Schema) -> WriterPropertiesBuilder {
    let builder = WriterProperties::builder().set_compression(Compression::UNCOMPRESSED);
    columns.fields().iter().filter(|field| field.data_type().is_primitive()).fold(builder, |builder, field| {
        let (name, is_integer) = (field.name().as_str(), field.data_type().is_integer());
        let encoding = if is_integer { Encoding::DELTA_BINARY_PACKED } else { Encoding::PLAIN };
        builder.set_column_dictionary_enabled(name.into(), false).set_column_encoding(name.into(), encoding)
    })
}

/// Returns whether a column has too many distinct values for dictionary encoding.
fn is_high_cardinality(column: &ArrayRef, rows: usize) -> bool {
    match column.data_type() {
        DataType::Float64 => {
            rarely_repeats(column.as_primitive::<Float64Type>().iter().flatten().take(SAMPLE_SIZE).map(f64::to_bits), rows)
        }
        DataType::Float32 => {
            rarely_repeats(column.as_primitive::<Float32Type>().iter().flatten().take(SAMPLE_SIZE).map(f32::to_bits), rows)
        }
        DataType::Int32 => rarely_repeats(column.as_primitive::<Int32Type>().iter().flatten().take(SAMPLE_SIZE), rows),
        DataType::Int64 => rarely_repeats(column.as_primitive::<Int64Type>().iter().flatten().take(SAMPLE_SIZE), rows),
        // This cast changes only the type.
        DataType::Timestamp(..) => cast(column, &DataType::Int64).is_ok_and(|ticks| is_high_cardinality(&ticks, rows)),
        DataType::Utf8 => {
            let strings = || column.as_string::<i32>().iter().flatten();
            // The small sample is enough to recognize most categories.
            rarely_repeats(strings().take(SAMPLE_SIZE), rows) && rarely_repeats(strings().take(STRING_SAMPLE_SIZE), rows)
        }
        _ => false,
    }
}

/// Returns whether the values of a sample occur at most [`MIN_REPEATS`] times in `rows` rows.
///
/// A sample of `m` values from `d` distinct ones contains about `m² / 2d` repeats (the birthday problem).
fn rarely_repeats<T: Hash + Eq>(sample: impl Iterator<Item = T>, rows: usize) -> bool {
    let sample: Vec<T> = sample.collect();
    let size = sample.len();
    let repeats = size - sample.into_iter().collect::<HashSet<T>>().len();
    // The last condition is `rows / d <= MIN_REPEATS`, with `d` estimated from the repeats. The estimate holds only for
    // a full sample with few repeats.
    size >= SAMPLE_SIZE && repeats <= size / 8 && repeats * rows <= MIN_REPEATS * size * size / 2
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{Float64Array, Int32Array};

    use super::*;

    #[test]
    fn dictionaries_are_for_values_that_repeat_within_a_row_group() {
        let cycling = |distinct_count: u32| {
            Arc::new(Float64Array::from_iter_values((0..1000).map(|n| f64::from(n % distinct_count)))) as ArrayRef
        };
        assert!(is_high_cardinality(&cycling(1000), 1 << 20));
        assert!(is_high_cardinality(&cycling(250), 8_000) && !is_high_cardinality(&cycling(250), 65_536));
        assert!(!is_high_cardinality(&cycling(10), 300));
        assert!(!is_high_cardinality(&cycling(1000).slice(0, 100), 100));

        let integers = |count: i32| Arc::new(Int32Array::from_iter_values((0..1000).map(|n| n % count))) as ArrayRef;
        assert!(is_high_cardinality(&integers(1000), 1 << 20) && !is_high_cardinality(&integers(10), 1 << 20));
    }
}
