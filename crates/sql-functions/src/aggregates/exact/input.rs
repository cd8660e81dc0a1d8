//! The input of the float aggregates in the parent module: a batch of columns, without the rows that contain a null or
//! fail the `FILTER` clause.

use std::borrow::Cow;

use arrow::array::{Array, ArrayRef, BooleanArray, Float64Array};
use arrow::buffer::NullBuffer;
use datafusion::common::cast::as_float64_array;
use datafusion::common::{Result, internal_err};

use crate::values::group_log::select_groups;

/// A batch of `C` float columns with a mask of the rows to aggregate.
pub(super) struct AggregateInput<'a, const C: usize> {
    columns: [&'a [f64]; C],
    /// The mask of selected rows, or `None` if all rows are selected.
    selected: Option<NullBuffer>,
}

impl<'a, const C: usize> AggregateInput<'a, C> {
    /// Selects the rows that have no null in any column and for which `filter` is true.
    ///
    /// # Errors
    /// Returns an internal error if `arrays` is not exactly `C` `Float64` columns.
    pub fn new(arrays: &'a [ArrayRef], filter: Option<&BooleanArray>) -> Result<Self> {
        if arrays.len() != C {
            return internal_err!("aggregate expected {C} columns, got {}", arrays.len());
        }
        let mut selected = filter.map(filter_mask);
        let mut columns: [&[f64]; C] = [&[]; C];
        for (column, array) in columns.iter_mut().zip(arrays) {
            let array: &Float64Array = as_float64_array(array)?;
            *column = array.values();
            selected = NullBuffer::union(selected.as_ref(), array.nulls());
        }
        Ok(Self { columns, selected: selected.filter(|mask| mask.null_count() > 0) })
    }

    /// Returns the total number of rows, including those that are not selected.
    pub fn len(&self) -> usize {
        self.columns[0].len()
    }

    /// Returns the values of row `i`, whether or not it is selected.
    #[inline(always)]
    pub fn row(&self, i: usize) -> [f64; C] {
        self.columns.map(|column| column[i])
    }

    /// Calls `call` with the index and values of each selected row.
    #[inline(always)]
    pub fn for_each(&self, mut call: impl FnMut(usize, [f64; C])) {
        match &self.selected {
            None => (0..self.len()).for_each(|i| call(i, self.row(i))),
            Some(mask) => mask.valid_indices().for_each(|i| call(i, self.row(i))),
        }
    }

    /// Returns the group indices of the selected rows.
    pub fn groups<'g>(&self, groups: &'g [usize]) -> Cow<'g, [usize]> {
        select_groups(groups, self.selected.as_ref().map(NullBuffer::inner))
    }

    /// Returns the columns, restricted to the selected rows.
    pub fn columns(&self) -> [Cow<'a, [f64]>; C] {
        match &self.selected {
            None => self.columns.map(Cow::Borrowed),
            Some(mask) => self.columns.map(|column| Cow::Owned(mask.valid_indices().map(|i| column[i]).collect())),
        }
    }
}

/// Returns a mask of the rows where `filter` is true and not null.
pub fn filter_mask(filter: &BooleanArray) -> NullBuffer {
    NullBuffer::new(match filter.nulls() {
        None => filter.values().clone(),
        Some(nulls) => filter.values() & nulls.inner(),
    })
}
