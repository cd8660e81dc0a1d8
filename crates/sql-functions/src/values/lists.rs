//! List kernels. A function chooses the positions of its output elements, and one `take` copies them, whatever their type.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, ListArray, UInt32Array};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::compute::{concat, take};
use arrow::datatypes::{DataType, Field};
use datafusion::common::{Result, exec_err, internal_err};

/// The maximum number of elements that a function may generate for one batch of rows.
const MAX_GENERATED_ELEMENTS: u128 = 20_000_000;
/// The maximum size of the elements that a function may generate for one batch of rows.
const MAX_GENERATED_BYTES: u128 = 1 << 30;

/// A position that selects a null instead of an element.
pub(crate) const NULL_POSITION: usize = usize::MAX;

/// A column of lists, or of maps as lists of entries. Every value belongs to a row that is not null.
#[derive(Debug, Clone)]
pub(crate) struct ListColumn {
    pub(crate) values: ArrayRef,
    pub(crate) offsets: OffsetBuffer<i32>,
    pub(crate) nulls: Option<NullBuffer>,
}

/// Appends the positions of one row's elements, and returns false if that row is null.
pub(crate) type SelectPositions<'a> = dyn FnMut(usize, &mut Vec<usize>) -> Result<bool> + 'a;
/// Appends the positions of one row's elements, given the row and the range of its input elements.
pub(crate) type RearrangeRow<'a> = dyn FnMut(usize, Range<usize>, &mut Vec<usize>) + 'a;

impl ListColumn {
    /// Views a list array or a map array.
    pub(crate) fn new(array: &ArrayRef) -> Result<Self> {
        let (values, offsets) = match array.data_type() {
            DataType::List(_) => (Arc::clone(array.as_list::<i32>().values()), array.as_list::<i32>().offsets()),
            DataType::Map(..) => (Arc::new(array.as_map().entries().clone()) as ArrayRef, array.as_map().offsets()),
            other => return internal_err!("expected a list or a map, but got {other}"),
        };
        let column = Self { values, offsets: offsets.clone(), nulls: array.nulls().cloned() };
        // Slices and null rows can hide values, on which a lambda or a cast must not fail.
        match column.ranges().flatten().map(|range| range.len()).sum::<usize>() == column.values.len() {
            true => Ok(column),
            false => column.rearrange(&mut |_, range, positions| positions.extend(range)),
        }
    }

    /// Builds `row_count` lists from the elements of `values` that `select` chooses.
    pub(crate) fn gather(values: &ArrayRef, row_count: usize, select: &mut SelectPositions<'_>) -> Result<Self> {
        let (mut positions, mut lengths) = (Vec::new(), Vec::with_capacity(row_count));
        for row in 0..row_count {
            let start = positions.len();
            let is_valid = select(row, &mut positions)?;
            if !is_valid {
                positions.truncate(start);
            }
            lengths.push(is_valid.then_some(positions.len() - start));
        }
        Ok(Self::from_lengths(take_positions(values, &positions)?, &lengths))
    }

    /// Splits `values` into consecutive lists. A missing length stands for a null list.
    pub(crate) fn from_lengths(values: ArrayRef, lengths: &[Option<usize>]) -> Self {
        let offsets = OffsetBuffer::from_lengths(lengths.iter().map(|length| length.unwrap_or(0)));
        let nulls = lengths.contains(&None).then(|| lengths.iter().map(Option::is_some).collect());
        Self { values, offsets, nulls }
    }

    /// Selects, reorders or repeats the elements of each list. Null lists stay null.
    pub(crate) fn rearrange(&self, select: &mut RearrangeRow<'_>) -> Result<Self> {
        Self::gather(&self.values, self.row_count(), &mut |row, positions| {
            let Some(range) = self.range(row) else { return Ok(false) };
            select(row, range, positions);
            Ok(true)
        })
    }

    /// Concatenates the lists of each row. The result is null if any of them is.
    pub(crate) fn concatenate(columns: &[Self]) -> Result<Self> {
        let values = concat(&columns.iter().map(|column| column.values.as_ref()).collect::<Vec<_>>())?;
        Self::gather(&values, columns[0].row_count(), &mut |row, positions| {
            let mut base = 0;
            for column in columns {
                let Some(range) = column.range(row) else { return Ok(false) };
                positions.extend(base + range.start..base + range.end);
                base += column.values.len();
            }
            Ok(true)
        })
    }

    /// Pads the lists of each row with nulls to the same length. All of them become null if any is.
    pub(crate) fn align(columns: &[Self]) -> Result<Vec<Self>> {
        let pad = |column: &Self| {
            Self::gather(&column.values, column.row_count(), &mut |row, positions| {
                let longest = columns.iter().try_fold(0, |longest: usize, other| Some(longest.max(other.range(row)?.len())));
                let (Some(range), Some(longest)) = (column.range(row), longest) else { return Ok(false) };
                positions.extend(range.chain(std::iter::repeat(NULL_POSITION)).take(longest));
                Ok(true)
            })
        };
        columns.iter().map(pad).collect()
    }

    pub(crate) fn row_count(&self) -> usize {
        self.offsets.len() - 1
    }

    /// Returns the positions of a row's elements, or `None` if the row is null.
    pub(crate) fn range(&self, row: usize) -> Option<Range<usize>> {
        let is_valid = self.nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row));
        is_valid.then(|| self.offsets[row] as usize..self.offsets[row + 1] as usize)
    }

    pub(crate) fn ranges(&self) -> impl Iterator<Item = Option<Range<usize>>> {
        (0..self.row_count()).map(|row| self.range(row))
    }

    /// Returns the row that each element belongs to.
    pub(crate) fn element_rows(&self) -> Vec<usize> {
        self.offsets.lengths().enumerate().flat_map(|(row, length)| std::iter::repeat_n(row, length)).collect()
    }

    /// Returns lists of the same lengths with other elements.
    pub(crate) fn with_values(&self, values: ArrayRef) -> Self {
        Self { values, offsets: self.offsets.clone(), nulls: self.nulls.clone() }
    }

    /// Returns one field of the elements, which must be structs or map entries.
    pub(crate) fn field(&self, index: usize) -> ArrayRef {
        Arc::clone(self.values.as_struct().column(index))
    }

    pub(crate) fn into_array(self) -> Result<ArrayRef> {
        let item = Arc::new(Field::new_list_field(self.values.data_type().clone(), true));
        Ok(Arc::new(ListArray::try_new(item, self.offsets, self.values, self.nulls)?))
    }
}

/// Copies the values at `positions`, with a null for each [`NULL_POSITION`].
pub(crate) fn take_positions(values: &ArrayRef, positions: &[usize]) -> Result<ArrayRef> {
    if values.is_empty() {
        return Ok(arrow::array::new_null_array(values.data_type(), positions.len()));
    }
    let indices: UInt32Array = positions.iter().map(|&position| (position != NULL_POSITION).then_some(position as u32)).collect();
    Ok(take(values, &indices, None)?)
}

/// Returns whether a value is null. Unlike `Array::is_null`, this also holds for the values of an untyped `NULL`.
pub(crate) fn is_null_at(values: &ArrayRef, position: usize) -> bool {
    values.is_null(position) || values.data_type().is_null()
}

/// Estimates the size in bytes of some consecutive values.
pub(crate) fn estimate_bytes(values: &dyn Array, range: Range<usize>) -> usize {
    let children = |offsets: &[i32]| offsets[range.start] as usize..offsets[range.end] as usize;
    let variable_bytes = match values.data_type() {
        DataType::Utf8 => children(values.as_string::<i32>().value_offsets()).len(),
        DataType::Binary => children(values.as_binary::<i32>().value_offsets()).len(),
        DataType::List(_) => estimate_bytes(values.as_list::<i32>().values(), children(values.as_list::<i32>().value_offsets())),
        DataType::Map(..) => estimate_bytes(values.as_map().entries(), children(values.as_map().value_offsets())),
        DataType::Struct(_) => values.as_struct().columns().iter().map(|field| estimate_bytes(field, range.clone())).sum(),
        _ => 0,
    };
    variable_bytes + range.len() * values.data_type().primitive_width().unwrap_or(4)
}

/// Counts what a function generates for one batch of rows, so that it fails before it exhausts the memory.
#[derive(Debug, Default)]
pub(crate) struct ElementBudget {
    elements: u128,
    bytes: u128,
}

impl ElementBudget {
    pub(crate) fn reserve(&mut self, elements: u128, bytes_each: usize) -> Result<()> {
        self.elements += elements;
        self.bytes += elements * bytes_each as u128;
        if self.elements > MAX_GENERATED_ELEMENTS || self.bytes > MAX_GENERATED_BYTES {
            return exec_err!(
                "the arrays generated for one batch of rows exceed {MAX_GENERATED_ELEMENTS} elements or 1 GiB; \
                 generate shorter arrays, or join with range()"
            );
        }
        sheaf_sql_core::deadline::reserve_constant(elements * bytes_each as u128)
    }
}

/// Concatenates list arrays of the same type row by row.
pub fn concat_lists(arrays: &[ArrayRef]) -> Result<ArrayRef> {
    ListColumn::concatenate(&arrays.iter().map(ListColumn::new).collect::<Result<Vec<_>>>()?)?.into_array()
}

/// Reverses each list.
pub fn reverse_lists(array: &ArrayRef) -> Result<ArrayRef> {
    ListColumn::new(array)?.rearrange(&mut |_, range, positions| positions.extend(range.rev()))?.into_array()
}
