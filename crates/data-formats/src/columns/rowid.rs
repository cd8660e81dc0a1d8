//! Row IDs and content hashes of Arrow rows, computed with Sheaf's stable hash of typed values.
//!
//! A row ID is the hash of a row's key columns, or of the whole row if the job has no key. It determines the row's data
//! split and its random samples. It is stored in *materialized files*, the Parquet files to which a job writes the
//! result of its `prepare` query.

use arrow::array::{Array, ArrayRef, AsArray, FixedSizeBinaryArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{
    DataType, Date32Type, Decimal128Type, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type, TimeUnit,
    TimestampNanosecondType, UInt8Type, UInt16Type, UInt32Type, UInt64Type,
};
use sheaf_data_storage::error::DataError;
use sheaf_numeric::hash::ValueHasher;

/// Name of the row ID column in materialized files. Each value is 16 bytes, little-endian.
pub const ROW_ID: &str = "__row_id";

/// The number of rows that are encoded together, one column at a time.
const TILE_ROWS: usize = 32;

/// Appends the values of some columns of a row to a hasher.
pub struct RowValues<'a> {
    columns: Vec<ColumnAppender<'a>>,
}

/// Appends a column's values of consecutive rows, from the given one, to one hasher each.
type ColumnAppender<'a> = Box<dyn Fn(&mut [ValueHasher], usize) + Send + 'a>;

impl<'a> RowValues<'a> {
    /// Creates a hasher input over `columns`, in order. They must have types that the result of a `prepare` query can
    /// have.
    pub fn new(columns: impl IntoIterator<Item = &'a ArrayRef>) -> Result<Self, DataError> {
        Ok(Self { columns: columns.into_iter().map(column_appender).collect::<Result<_, _>>()? })
    }

    /// Appends row `row`.
    pub fn append(&self, hasher: &mut ValueHasher, row: usize) {
        for column in &self.columns {
            column(std::slice::from_mut(hasher), row);
        }
    }

    /// Returns the hash of row `row`.
    pub fn hash(&self, hasher: &mut ValueHasher, row: usize) -> u128 {
        hasher.clear();
        self.append(hasher, row);
        hasher.finish()
    }

    /// Returns the hashes of the first `rows` rows. It is faster than [`Self::hash`] for each of them.
    pub fn hash_rows(&self, rows: usize) -> Vec<u128> {
        let (mut hashers, mut hashes) = (vec![ValueHasher::new(); TILE_ROWS.min(rows)], Vec::with_capacity(rows));
        for first_row in (0..rows).step_by(TILE_ROWS) {
            let hashers = &mut hashers[..TILE_ROWS.min(rows - first_row)];
            for column in &self.columns {
                column(hashers, first_row);
            }
            hashes.extend(hashers.iter_mut().map(ValueHasher::finish));
        }
        hashes
    }
}

/// Builds an appender from a function that appends the value of one row.
fn for_each_row<'a>(append: impl Fn(&mut ValueHasher, usize) + Send + 'a) -> ColumnAppender<'a> {
    Box::new(move |hashers, first_row| hashers.iter_mut().zip(first_row..).for_each(|(hasher, row)| append(hasher, row)))
}

// Builds the appender of a primitive array, which widens each value to `$wide` and passes it to the hasher's `$method`.
macro_rules! primitive {
    ($array:expr, $arrow:ty, $method:ident, $wide:ty) => {{
        let array = $array.as_primitive::<$arrow>();
        Box::new(move |hashers: &mut [ValueHasher], first_row: usize| {
            let nulls = array.nulls();
            for (index, (hasher, value)) in hashers.iter_mut().zip(&array.values()[first_row..]).enumerate() {
                match nulls.is_some_and(|nulls| nulls.is_null(first_row + index)) {
                    true => hasher.null(),
                    false => hasher.$method(<$wide>::from(*value)),
                }
            }
        })
    }};
}

fn column_appender(array: &ArrayRef) -> Result<ColumnAppender<'_>, DataError> {
    use DataType as T;
    Ok(match array.data_type() {
        T::Int8 => primitive!(array, Int8Type, i64, i64),
        T::Int16 => primitive!(array, Int16Type, i64, i64),
        T::Int32 => primitive!(array, Int32Type, i64, i64),
        T::Int64 => primitive!(array, Int64Type, i64, i64),
        T::UInt8 => primitive!(array, UInt8Type, u64, u64),
        T::UInt16 => primitive!(array, UInt16Type, u64, u64),
        T::UInt32 => primitive!(array, UInt32Type, u64, u64),
        T::UInt64 => primitive!(array, UInt64Type, u64, u64),
        T::Float32 => primitive!(array, Float32Type, f64, f64),
        T::Float64 => primitive!(array, Float64Type, f64, f64),
        T::Date32 => primitive!(array, Date32Type, date, i64),
        T::Timestamp(TimeUnit::Nanosecond, _) => {
            primitive!(array, TimestampNanosecondType, timestamp_ns, i64)
        }
        T::Timestamp(unit, _) => {
            let nanos_per_unit = match unit {
                TimeUnit::Second => 1_000_000_000,
                TimeUnit::Millisecond => 1_000_000,
                TimeUnit::Microsecond => 1_000,
                TimeUnit::Nanosecond => 1,
            };
            // This cast changes only the type.
            let ticks = cast(array, &T::Int64).map_err(|error| DataError::internal("row id", error))?;
            let array = ticks.as_primitive::<Int64Type>().clone();
            for_each_row(move |hasher, row| match array.is_null(row) {
                true => hasher.null(),
                // Hash as the same instant in nanoseconds. Outside the nanosecond range the value wraps.
                false => hasher.timestamp_ns(array.value(row).wrapping_mul(nanos_per_unit)),
            })
        }
        T::Boolean => {
            let array = array.as_boolean();
            for_each_row(move |hasher, row| match array.is_null(row) {
                true => hasher.null(),
                false => hasher.bool(array.value(row)),
            })
        }
        T::List(_) => {
            let list = array.as_list::<i32>();
            let append_element = column_appender(list.values())?;
            for_each_row(move |hasher, row| match list.is_null(row) {
                true => hasher.null(),
                false => {
                    let rows = list.value_offsets()[row]..list.value_offsets()[row + 1];
                    hasher.i64(i64::from(rows.end - rows.start));
                    rows.for_each(|row| append_element(std::slice::from_mut(hasher), row as usize));
                }
            })
        }
        T::Map(..) => {
            let map = array.as_map();
            let entries = RowValues::new(map.entries().columns())?;
            for_each_row(move |hasher, row| match map.is_null(row) {
                true => hasher.null(),
                false => {
                    let rows = map.value_offsets()[row]..map.value_offsets()[row + 1];
                    hasher.i64(i64::from(rows.end - rows.start));
                    rows.for_each(|row| entries.append(hasher, row as usize));
                }
            })
        }
        T::Struct(_) => {
            let structs = array.as_struct();
            let fields = RowValues::new(structs.columns())?;
            for_each_row(move |hasher, row| match structs.is_null(row) {
                true => hasher.null(),
                false => {
                    // The marker distinguishes a null struct from a struct of nulls.
                    hasher.bool(true);
                    fields.append(hasher, row);
                }
            })
        }
        T::Null => for_each_row(|hasher, _| hasher.null()),
        T::Utf8 => {
            let array = array.as_string::<i32>();
            for_each_row(move |hasher, row| match array.is_null(row) {
                true => hasher.null(),
                false => hasher.bytes(array.value(row).as_bytes()),
            })
        }
        T::Binary => {
            let array = array.as_binary::<i32>();
            for_each_row(move |hasher, row| match array.is_null(row) {
                true => hasher.null(),
                false => hasher.bytes(array.value(row)),
            })
        }
        T::Decimal128(_, scale) => {
            let (array, scale) = (array.as_primitive::<Decimal128Type>(), *scale);
            for_each_row(move |hasher, row| match array.is_null(row) {
                true => hasher.null(),
                false => hasher.decimal(array.value(row), scale),
            })
        }
        other => return Err(DataError::internal("row id", format!("no hash for the type {other}"))),
    })
}

/// Computes row IDs by hashing the key columns.
pub fn from_key(batch: &RecordBatch, key: &[usize]) -> Result<Vec<u128>, DataError> {
    let values = RowValues::new(key.iter().map(|i| batch.column(*i)))?;
    Ok(values.hash_rows(batch.num_rows()))
}

/// Decodes the row ID column of a materialized file.
pub fn from_array(array: &ArrayRef) -> Result<Vec<u128>, DataError> {
    let invalid_width = || DataError::internal("materialized file", format!("`{ROW_ID}` does not have 16 bytes per row"));
    let array = array.as_any().downcast_ref::<FixedSizeBinaryArray>().ok_or_else(invalid_width)?;
    let read = |bytes: Option<&[u8]>| bytes.and_then(|b| b.try_into().ok()).map(u128::from_le_bytes).ok_or_else(invalid_width);
    array.iter().map(read).collect()
}

/// Encodes row IDs as the column stored in materialized files.
pub fn to_array(ids: &[u128]) -> Result<ArrayRef, arrow::error::ArrowError> {
    let bytes = ids.iter().map(|id| id.to_le_bytes()).collect::<Vec<_>>().into_flattened();
    Ok(std::sync::Arc::new(FixedSizeBinaryArray::try_new(16, bytes.into(), None)?))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use arrow::array::{Float64Array, Int32Array, Int64Array, StringArray};
    use std::sync::Arc;

    fn hash(columns: &[ArrayRef], row: usize) -> u128 {
        RowValues::new(columns).unwrap().hash(&mut ValueHasher::new(), row)
    }

    #[test]
    fn tiles_give_the_same_hashes_as_single_rows() {
        let numbers = || (0..100).map(|n| (n % 7 > 0).then_some(n));
        let strings: StringArray = numbers().map(|n| n.map(|n| n.to_string())).collect();
        let columns: [ArrayRef; 2] = [Arc::new(Int64Array::from_iter(numbers()).slice(3, 90)), Arc::new(strings.slice(5, 90))];
        let expected: Vec<u128> = (0..90).map(|row| hash(&columns, row)).collect();
        assert_eq!(RowValues::new(&columns).unwrap().hash_rows(90), expected);
    }

    #[test]
    fn widths_and_signs_of_zero_do_not_matter() {
        let narrow: ArrayRef = Arc::new(Int32Array::from(vec![7]));
        let wide: ArrayRef = Arc::new(Int64Array::from(vec![7]));
        assert_eq!(hash(&[narrow], 0), hash(&[wide], 0));
        let zeros: ArrayRef = Arc::new(Float64Array::from(vec![0.0, -0.0]));
        assert_eq!(hash(&[Arc::clone(&zeros)], 0), hash(&[zeros], 1));
    }

    #[test]
    fn nulls_and_empty_text_differ() {
        let text: ArrayRef = Arc::new(StringArray::from(vec![Some(""), None]));
        assert_ne!(hash(&[Arc::clone(&text)], 0), hash(&[text], 1));
    }

    #[test]
    fn row_ids_round_trip() {
        let ids = [0, 1, u128::MAX, 1 << 100];
        assert_eq!(from_array(&to_array(&ids).unwrap()).unwrap(), ids);
    }
}
