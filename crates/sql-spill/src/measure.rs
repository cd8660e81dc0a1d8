//! Estimates the memory that copies of single values take.

use std::ops::Range;

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::{ArrowNativeType, DataType};

/// The size at which an operator that copies values to many rows cuts its batches.
pub const MAX_BATCH_BYTES: usize = 8 << 20;

/// The size of a view, which also stands for the types that are not measured.
const DEFAULT_BYTES: usize = 16;

/// Returns the approximate size of a copy of some rows. Copies of a string view share its bytes.
pub fn measure_rows(array: &dyn Array, rows: Range<usize>) -> usize {
    fn to_children<O: ArrowNativeType>(offsets: &[O], rows: &Range<usize>) -> Range<usize> {
        offsets[rows.start].as_usize()..offsets[rows.end].as_usize()
    }
    let content = match array.data_type() {
        DataType::Utf8 => to_children(array.as_string::<i32>().value_offsets(), &rows).len(),
        DataType::Binary => to_children(array.as_binary::<i32>().value_offsets(), &rows).len(),
        DataType::LargeUtf8 => to_children(array.as_string::<i64>().value_offsets(), &rows).len(),
        DataType::LargeBinary => to_children(array.as_binary::<i64>().value_offsets(), &rows).len(),
        DataType::FixedSizeBinary(width) => return rows.len() * width.as_usize(),
        DataType::List(_) => {
            measure_rows(array.as_list::<i32>().values(), to_children(array.as_list::<i32>().value_offsets(), &rows))
        }
        DataType::LargeList(_) => {
            measure_rows(array.as_list::<i64>().values(), to_children(array.as_list::<i64>().value_offsets(), &rows))
        }
        DataType::Map(..) => measure_rows(array.as_map().entries(), to_children(array.as_map().value_offsets(), &rows)),
        DataType::FixedSizeList(_, length) => {
            measure_rows(array.as_fixed_size_list().values(), rows.start * length.as_usize()..rows.end * length.as_usize())
        }
        DataType::Struct(_) => array.as_struct().columns().iter().map(|field| measure_rows(field, rows.clone())).sum(),
        other => return rows.len() * other.primitive_width().unwrap_or(DEFAULT_BYTES),
    };
    content + rows.len() * size_of::<i32>()
}

/// Returns how many rows a batch may have if each is a copy of the largest values of these columns.
pub fn count_allowed_copies(columns: &[ArrayRef]) -> usize {
    let measure_largest = |column: &ArrayRef| match column.data_type() {
        DataType::Utf8 => column.as_string::<i32>().offsets().lengths().max(),
        other if other.is_primitive() => other.primitive_width(),
        _ => (0..column.len()).map(|row| measure_rows(column, row..row + 1)).max(),
    };
    MAX_BATCH_BYTES.div_ceil(columns.iter().filter_map(measure_largest).sum::<usize>().max(1))
}
