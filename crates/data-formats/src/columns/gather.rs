//! Gather kernels for the operators that reorder all their rows: sorts, shuffles and writers.
//!
//! They give the same values as Arrow's `take` and `interleave`. Arrow calls `memcpy` for each string, and waits for the cache
//! miss of one string before it starts the next.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, PrimitiveArray, RecordBatch, RecordBatchOptions, StringArray, StructArray,
    UInt32Array, downcast_primitive_array,
};
use arrow::buffer::{BooleanBuffer, Buffer, NullBuffer, OffsetBuffer};
use arrow::compute::{concat, interleave, take};
use arrow::datatypes::{ArrowPrimitiveType, DataType};
use arrow::error::ArrowError;

/// The average length at which runs of consecutive rows are cheaper to copy as slices than row by row.
const MIN_RUN_ROWS: usize = 64;
/// The length up to which a string is copied by one instruction.
const SHORT_BYTES: usize = 16;

/// The position of a row: the index of its batch, and its row number.
pub type RowPosition = (u32, u32);

/// Copies the rows at some positions of at least one batch.
pub fn gather_rows(batches: &[RecordBatch], positions: &[RowPosition]) -> Result<RecordBatch, ArrowError> {
    let max_runs = positions.len() / MIN_RUN_ROWS;
    let runs: Vec<_> = positions.chunk_by(|a, b| (a.0, a.1 + 1) == *b).take(max_runs + 1).collect();
    // Arrow does not copy a single slice, and repeats the shared buffers of views and dictionaries for each one.
    let is_flat =
        |column: &ArrayRef| column.data_type().is_primitive() || matches!(column.data_type(), DataType::Utf8 | DataType::Boolean);
    if (2..=max_runs).contains(&runs.len()) && batches[0].columns().iter().all(is_flat) {
        return build_batch(&batches[0], positions.len(), &|column| {
            let slice = |run: &&[RowPosition]| batches[run[0].0 as usize].column(column).slice(run[0].1 as usize, run.len());
            let slices: Vec<ArrayRef> = runs.iter().map(slice).collect();
            concat(&slices.iter().map(AsRef::as_ref).collect::<Vec<_>>())
        });
    }
    if let [batch] = batches {
        return take_rows(batch, &UInt32Array::from_iter_values(positions.iter().map(|(_, row)| *row)));
    }
    let indices: Vec<_> = positions.iter().map(|(batch, row)| (*batch as usize, *row as usize)).collect();
    build_batch(&batches[0], positions.len(), &|column| {
        interleave(&batches.iter().map(|batch| batch.column(column).as_ref()).collect::<Vec<_>>(), &indices)
    })
}

/// Copies the rows of a batch at some indices.
pub fn take_rows(batch: &RecordBatch, indices: &UInt32Array) -> Result<RecordBatch, ArrowError> {
    build_batch(batch, indices.len(), &|column| take_column(batch.column(column), indices))
}

fn build_batch(
    source: &RecordBatch,
    rows: usize,
    column: &dyn Fn(usize) -> Result<ArrayRef, ArrowError>,
) -> Result<RecordBatch, ArrowError> {
    let options = RecordBatchOptions::new().with_row_count(Some(rows)).with_match_field_names(false);
    RecordBatch::try_new_with_options(source.schema(), (0..source.num_columns()).map(column).collect::<Result<_, _>>()?, &options)
}

fn take_column(column: &dyn Array, indices: &UInt32Array) -> Result<ArrayRef, ArrowError> {
    if indices.null_count() > 0 {
        return take(column, indices, None);
    }
    let rows: &[u32] = indices.values();
    Ok(downcast_primitive_array!(
        column => take_numbers(column, rows),
        DataType::Boolean => Arc::new(BooleanArray::new(take_bits(column.as_boolean().values(), rows), take_nulls(column, rows))),
        DataType::Utf8 => Arc::new(take_strings(column.as_string(), rows)?),
        DataType::Struct(fields) => {
            let children = column.as_struct().columns().iter().map(|child| take_column(child, indices));
            let children = children.collect::<Result<_, _>>()?;
            Arc::new(StructArray::try_new_with_length(fields.clone(), children, take_nulls(column, rows), rows.len())?)
        }
        _ => take(column, indices, None)?
    ))
}

fn take_numbers<T: ArrowPrimitiveType>(column: &PrimitiveArray<T>, rows: &[u32]) -> ArrayRef {
    let numbers = PrimitiveArray::<T>::new(take_values(column.values(), rows).into(), take_nulls(column, rows));
    Arc::new(numbers.with_data_type(column.data_type().clone()))
}

#[inline(never)]
fn take_values<T: Copy>(values: &[T], rows: &[u32]) -> Vec<T> {
    rows.iter().map(move |row| values[*row as usize]).collect()
}

fn take_nulls(column: &dyn Array, rows: &[u32]) -> Option<NullBuffer> {
    match column.nulls().filter(|nulls| nulls.null_count() > 0)? {
        nulls if nulls.null_count() == nulls.len() => Some(NullBuffer::new_null(rows.len())),
        nulls => Some(NullBuffer::new(take_bits(nulls.inner(), rows))),
    }
}

fn take_bits(bits: &BooleanBuffer, rows: &[u32]) -> BooleanBuffer {
    let bytes = bits.values();
    let offset = bits.offset();
    let push_bit = move |word: u64, row: &u32| {
        let index = offset + *row as usize;
        2 * word + u64::from(u32::from(bytes[index / 8]) & (1 << (index % 8)) != 0)
    };
    let words: Vec<u64> = rows.chunks(64).map(|rows| rows.iter().rfold(0, push_bit).to_le()).collect();
    BooleanBuffer::new(Buffer::from_vec(words), 0, rows.len())
}

fn take_strings(strings: &StringArray, rows: &[u32]) -> Result<StringArray, ArrowError> {
    let source_offsets = strings.value_offsets();
    let mut starts = vec![0_i32; rows.len()];
    let mut offsets = vec![0_i32; rows.len() + 1];
    let mut total = 0;
    for ((start, end), row) in starts.iter_mut().zip(&mut offsets[1..]).zip(rows) {
        let ends = &source_offsets[*row as usize..*row as usize + 2];
        total += (ends[1] - ends[0]) as usize;
        *start = ends[0];
        *end = total as i32;
    }
    i32::try_from(total).map_err(|_| ArrowError::OffsetOverflowError(total))?;

    let mut bytes = vec![0_u8; total + SHORT_BYTES];
    let source = strings.value_data();
    for (start, ends) in starts.iter().zip(offsets.windows(2)) {
        copy_prefix(&source[*start as usize..], &mut bytes[ends[0] as usize..], (ends[1] - ends[0]) as usize);
    }
    bytes.truncate(total);
    // SAFETY: the offsets ascend from 0 to `total`, and each of their ranges is a copy of a whole string of a valid array.
    Ok(unsafe {
        StringArray::new_unchecked(OffsetBuffer::new_unchecked(offsets.into()), bytes.into(), take_nulls(strings, rows))
    })
}

/// Copies at least the first `length` bytes.
#[inline(always)]
fn copy_prefix(source: &[u8], target: &mut [u8], length: usize) {
    match (source.first_chunk::<SHORT_BYTES>(), target.first_chunk_mut()) {
        (Some(source), Some(target)) if length <= SHORT_BYTES => *target = *source,
        _ => target[..length].copy_from_slice(&source[..length]),
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::TimestampSecondArray;
    use arrow::compute::interleave_record_batch;

    use super::*;

    #[test]
    fn gathered_rows_equal_those_of_arrow() -> Result<(), ArrowError> {
        let numbers = || (0..400_i64).map(|n| (n % 7 > 0).then_some(n));
        let flat = RecordBatch::try_from_iter([
            ("time", Arc::new(TimestampSecondArray::from_iter(numbers()).with_timezone("UTC")) as ArrayRef),
            ("flag", Arc::new(BooleanArray::from_iter(numbers().map(|n| Some(n? % 3 == 0))))),
            ("text", Arc::new(StringArray::from_iter(numbers().map(|n| Some(format!("é{}", n?).repeat(n? as usize % 6)))))),
            ("null", Arc::new(StringArray::new_null(400))),
        ])?;
        let structs = StructArray::new(
            flat.schema().fields().clone(),
            flat.columns().to_vec(),
            Some((0..400).map(|n| n % 5 > 0).collect()),
        );
        for batch in [flat, RecordBatch::try_from_iter([("struct", Arc::new(structs) as ArrayRef)])?] {
            let batches = [batch.slice(99, 301), batch.slice(3, 301)];
            for (count, step, rows) in [(1, 1, 0), (1, 1, 500), (1, 13, 500), (2, 1, 500), (2, 13, 500)] {
                let indices: Vec<_> = (0..rows).map(|n| (n / 200 % count, n * step % 301)).collect();
                let positions: Vec<_> = indices.iter().map(|(batch, row)| (*batch as u32, *row as u32)).collect();
                assert_eq!(gather_rows(&batches[..count], &positions)?, interleave_record_batch(&batches.each_ref(), &indices)?);
            }
        }
        Ok(())
    }
}
