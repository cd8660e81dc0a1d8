//! The bound of a top-N: a value that at least N rows reach in the first sort key.
//!
//! A row whose key sorts after the bound is not in the result. One that equals it may be, so the later keys, which break
//! ties, see all candidates. Here, a key is *better* than another if it sorts before it.

use std::cmp::Ordering;
use std::sync::{Mutex, PoisonError};

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, new_empty_array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::kernels::cmp;
use arrow::compute::{SortOptions, cast, concat, filter, sort_limit};
use arrow::datatypes::{DataType, UInt64Type};
use datafusion::common::pruning::PruningStatistics;
use datafusion::common::{Column, Result, ScalarValue};

use crate::scan::row_group_pruning::RowGroupStatistics;

/// The bound, which the partitions of a task share.
#[derive(Debug)]
pub(super) struct TopBound {
    /// The index of the key among the tested columns.
    pub(super) tested_column: usize,
    /// Its index among the columns of the table, unless the scan computes it.
    table_column: Option<usize>,
    data_type: DataType,
    options: SortOptions,
    rows: usize,
    bound: Mutex<Option<ScalarValue>>,
}

/// The bounds on the sort keys of a row group, from its statistics.
#[derive(Default)]
pub(super) struct KeyRange {
    /// No key is better than this.
    pub(super) best: Option<ScalarValue>,
    /// At least N of the stored rows reach this.
    pub(super) reached: Option<ScalarValue>,
}

impl TopBound {
    pub(super) fn new(
        tested_column: usize,
        table_column: Option<usize>,
        data_type: DataType,
        options: SortOptions,
        rows: usize,
    ) -> Self {
        Self { tested_column, table_column, data_type, options, rows, bound: Mutex::new(None) }
    }

    /// Returns whether files can have bounds of the key. The statistics of floats ignore NaN.
    pub(super) fn has_statistics(&self) -> bool {
        self.table_column.is_some() && !self.data_type.is_floating()
    }

    /// Compares two keys in the order of the sort. An unknown key is the best.
    pub(super) fn compare(&self, left: Option<&ScalarValue>, right: Option<&ScalarValue>) -> Ordering {
        let Some((left, right)) = left.zip(right) else { return left.is_some().cmp(&right.is_some()) };
        let (order, is_reversed) = if left.is_null() || right.is_null() {
            (left.is_null().cmp(&right.is_null()), self.options.nulls_first)
        } else {
            (left.partial_cmp(right).unwrap_or(Ordering::Equal), self.options.descending)
        };
        if is_reversed { order.reverse() } else { order }
    }

    fn current(&self) -> Option<ScalarValue> {
        self.bound.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Records that at least N rows reach `key`.
    pub(super) fn tighten(&self, key: ScalarValue) {
        let mut bound = self.bound.lock().unwrap_or_else(PoisonError::into_inner);
        if bound.is_none() || self.compare(Some(&key), bound.as_ref()).is_lt() {
            *bound = Some(key);
        }
    }

    /// Returns whether rows with this best key cannot be in the result.
    pub(super) fn excludes(&self, best: Option<&ScalarValue>) -> bool {
        self.current().is_some_and(|bound| self.compare(best, Some(&bound)).is_gt())
    }

    /// Returns which of the rows that pass the filter reach the bound, after they have tightened it. `best_keys` holds the
    /// best keys of the caller's earlier rows, so no row may be passed twice.
    pub(super) fn select(
        &self,
        keys: &ArrayRef,
        passes: &BooleanBuffer,
        best_keys: &mut Option<ArrayRef>,
    ) -> Result<BooleanBuffer> {
        let candidates = passes & &self.test(keys)?;
        if candidates.count_set_bits() == 0 {
            return Ok(candidates);
        }

        let earlier = best_keys.take().unwrap_or_else(|| new_empty_array(&self.data_type));
        // The scan may have string views, which would keep their pages in memory.
        let added = cast(&filter(keys, &BooleanArray::new(candidates.clone(), None))?, &self.data_type)?;
        let best = sort_limit(&concat(&[earlier.as_ref(), added.as_ref()])?, Some(self.options), Some(self.rows))?;
        if best.len() == self.rows {
            self.tighten(ScalarValue::try_from_array(&best, self.rows - 1)?);
        }
        *best_keys = Some(best);
        Ok(&candidates & &self.test(keys)?)
    }

    /// Returns which keys reach the bound.
    fn test(&self, keys: &ArrayRef) -> Result<BooleanBuffer> {
        let Some(bound) = self.current().filter(|bound| self.options.nulls_first || !bound.is_null()) else {
            return Ok(BooleanBuffer::new_set(keys.len()));
        };
        let bound = bound.cast_to(keys.data_type())?;
        let values = match (bound.is_null(), self.options.descending) {
            (true, _) => BooleanBuffer::new_unset(keys.len()),
            (false, true) => cmp::gt_eq(keys, &bound.to_scalar()?)?.into_parts().0,
            (false, false) => cmp::lt_eq(keys, &bound.to_scalar()?)?.into_parts().0,
        };
        Ok(match keys.logical_nulls() {
            Some(valid) if self.options.nulls_first => &values | &!valid.inner(),
            Some(valid) => &values & valid.inner(),
            None => values,
        })
    }

    /// Describes the keys of a row group. The table of `statistics` has only the columns that files store.
    pub(super) fn find_range(&self, statistics: &RowGroupStatistics<'_>, partition_values: &[ScalarValue]) -> KeyRange {
        let Some(index) = self.table_column.filter(|_| self.has_statistics()) else { return KeyRange::default() };
        let rows = statistics.group.num_rows().unsigned_abs();
        let stored = statistics.table.fields();
        let Some(field) = stored.get(index) else {
            let best = partition_values.get(index - stored.len()).and_then(|value| value.cast_to(&self.data_type).ok());
            return KeyRange { reached: best.clone().filter(|_| rows >= self.rows as u64), best };
        };

        let column = Column::new_unqualified(field.name());
        let nulls = statistics.null_counts(&column).and_then(|counts| counts.as_primitive::<UInt64Type>().iter().next()?);
        let Some(nulls) = nulls else { return KeyRange::default() };
        let [min, max] = [statistics.min_values(&column), statistics.max_values(&column)].map(|values| {
            ScalarValue::try_from_array(&cast(&values?, &self.data_type).ok()?, 0).ok().filter(|value| !value.is_null())
        });
        let (best, worst) = if self.options.descending { (max, min) } else { (min, max) };
        let is_null_best = nulls == rows || (nulls > 0 && self.options.nulls_first);
        KeyRange {
            best: if is_null_best { ScalarValue::try_from(&self.data_type).ok() } else { best },
            reached: worst.filter(|_| rows.saturating_sub(nulls) >= self.rows as u64),
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::sync::Arc;

    use arrow::array::Float64Array;

    use super::*;

    #[test]
    fn ties_nulls_and_nan_reach_the_bound_as_they_sort() {
        let keys = [Some(2.0), None, Some(1.0), Some(f64::NAN), Some(2.0), None, Some(9.0)];
        let keys: ArrayRef = Arc::new(Float64Array::from(keys.to_vec()));
        let passes = BooleanBuffer::collect_bool(7, |row| row != 6);
        for (descending, nulls_first, rows, expected) in [
            (false, false, 2, vec![0, 2, 4]),
            (false, false, 5, vec![0, 1, 2, 3, 4, 5]),
            (false, true, 1, vec![1, 5]),
            (false, true, 3, vec![1, 2, 5]),
            (true, false, 1, vec![3]),
            (true, true, 4, vec![0, 1, 3, 4, 5]),
            (true, true, 7, vec![0, 1, 2, 3, 4, 5]),
        ] {
            let bound = TopBound::new(0, None, DataType::Float64, SortOptions { descending, nulls_first }, rows);
            let selected = bound.select(&keys, &passes, &mut None).unwrap();
            assert_eq!(selected.set_indices().collect::<Vec<_>>(), expected, "{descending} {nulls_first} {rows}");
        }
    }
}
