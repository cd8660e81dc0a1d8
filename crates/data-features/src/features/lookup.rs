//! Categorical encoding: maps each category's canonical string to a one-hot index, or to a number from a lookup table.
//!
//! One-hot columns are stored as indices and never expanded.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

use arrow::array::ArrayRef;
use sheaf_job_spec::features::op::{CROSS_FITTING_PURPOSE, CategoryLookupOp, FoldEncoding, OneHotOp, UnknownCategoryPolicy};
use sheaf_numeric::hash::FoldAssignment;

use crate::features::batch::{BatchRows, TrainingRows};
use crate::features::distinct::map_strings;
use crate::features::{FeatureType, FitError};

/// Marks a row in which no one-hot feature is set.
const NO_INDEX: u32 = u32::MAX;

/// Maps categories to one-hot indices.
pub(crate) struct OneHotLookup {
    column: String,
    /// Whether an unknown category is an error.
    strict: bool,
    index: HashMap<String, u32>,
    null_index: u32,
    /// The number of rows encoded so far that had an unknown category.
    unknown_rows: AtomicU64,
}

impl OneHotLookup {
    pub(crate) fn new(op: OneHotOp) -> Self {
        let null_index = op.names.len().checked_sub(1).filter(|_| op.encodes_nulls).map_or(NO_INDEX, |last| last as u32);
        let mut index: HashMap<String, u32> = op.names.into_iter().zip(0..).collect();
        index.extend(op.dropped.map(|dropped_category| (dropped_category, NO_INDEX)));
        Self {
            column: op.column,
            strict: op.unknown == UnknownCategoryPolicy::Error,
            index,
            null_index,
            unknown_rows: AtomicU64::new(0),
        }
    }

    pub(crate) fn column(&self) -> &str {
        &self.column
    }

    /// Returns the one-hot index of every row.
    pub(crate) fn encode(&self, array: &ArrayRef, ty: FeatureType) -> Result<Vec<u32>, FitError> {
        let (indices, unknown) = look_up(&self.index, array, ty, NO_INDEX, self.null_index);
        match unknown {
            Some((value, _)) if self.strict => {
                Err(unknown_category_error(&self.column, &value, "set `unknown: zero` to encode it as all zeros"))
            }
            _ => {
                self.unknown_rows.fetch_add(unknown.map_or(0, |(_, rows)| rows), Ordering::Relaxed);
                Ok(indices)
            }
        }
    }

    /// Returns the column name and the number of rows with an unknown category so far.
    pub(crate) fn unknown_count(&self) -> (&str, u64) {
        (&self.column, self.unknown_rows.load(Ordering::Relaxed))
    }
}

/// Maps categories to numbers, as in ordinal or target encoding.
pub(crate) struct TableLookup {
    column: String,
    output: String,
    /// Whether an unknown category is an error.
    strict: bool,
    /// Index of each category in `encoding`.
    index: HashMap<String, usize>,
    encoding: FoldEncoding,
    /// For cross-fitting (out-of-fold target encoding): the fold assignment, and the per-fold tables that training rows
    /// use instead of `encoding`.
    cross_fitted: Option<(FoldAssignment, Vec<FoldEncoding>)>,
}

/// Sentinel index for a category that was not seen in training.
const UNSEEN: usize = usize::MAX;
/// Sentinel index for a missing value.
const MISSING: usize = usize::MAX - 1;

impl TableLookup {
    pub(crate) fn new(table: CategoryLookupOp) -> Self {
        let cross_fitted = table.cross_fitting.map(|cross_fitted| {
            (
                FoldAssignment::new(
                    cross_fitted.seed,
                    CROSS_FITTING_PURPOSE,
                    cross_fitted.folds.len() as u32,
                    &cross_fitted.fold_start_times,
                ),
                cross_fitted.folds,
            )
        });
        Self {
            output: table.output.unwrap_or_else(|| table.column.clone()),
            column: table.column,
            strict: table.strict,
            index: table.names.into_iter().zip(0..).collect(),
            encoding: FoldEncoding { values: table.encoded_values, unseen: table.unseen, missing: table.missing },
            cross_fitted,
        }
    }

    pub(crate) fn column(&self) -> &str {
        &self.column
    }

    pub(crate) fn output(&self) -> &str {
        &self.output
    }

    /// Returns the encoded value of every row.
    pub(crate) fn encode(&self, array: &ArrayRef, ty: FeatureType, rows: &BatchRows<'_>) -> Result<Vec<f64>, FitError> {
        let (indices, unknown) = look_up(&self.index, array, ty, UNSEEN, MISSING);
        if let Some((value, _)) = unknown.filter(|_| self.strict) {
            return Err(unknown_category_error(&self.column, &value, "set `unknown: missing` to treat it as a missing value"));
        }
        let value_at = |encoding: &FoldEncoding, index: usize| {
            let number = match index {
                UNSEEN => encoding.unseen,
                MISSING => encoding.missing,
                index => encoding.values.get(index).copied(),
            };
            number.unwrap_or(f64::NAN)
        };
        let Some((folds, fold_encodings)) = &self.cross_fitted else {
            return Ok(indices.into_iter().map(|index| value_at(&self.encoding, index)).collect());
        };
        let TrainingRows { ids, is_training } = rows.training;
        let encoding =
            |row: usize| if is_training(row) { &fold_encodings[folds.fold_of(ids[row]) as usize] } else { &self.encoding };
        Ok(indices.into_iter().enumerate().map(|(row, index)| value_at(encoding(row), index)).collect())
    }
}

/// Looks up every row in `index`, substituting `unseen` for unknown categories and `missing` for missing values. Also
/// returns the first unknown category and the number of rows with any unknown category.
fn look_up<T: Copy>(
    index: &HashMap<String, T>,
    array: &ArrayRef,
    ty: FeatureType,
    unseen: T,
    missing: T,
) -> (Vec<T>, Option<(String, u64)>) {
    let mut first_unknown = None;
    let results = map_strings(array, ty, Some(missing), |text| {
        let result = index.get(text).copied();
        if result.is_none() && first_unknown.is_none() {
            first_unknown = Some(text.to_owned());
        }
        result
    });
    let unknown = first_unknown.map(|text| (text, results.iter().filter(|result| result.is_none()).count() as u64));
    (results.iter().map(|result| result.unwrap_or(unseen)).collect(), unknown)
}

fn unknown_category_error(column: &str, value: &str, remedy: &str) -> FitError {
    FitError::Data(format!("column `{column}` contains the category `{value}`, which was not seen in training; {remedy}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_categories_are_counted_per_row() {
        let index = HashMap::from([("10".to_owned(), 'a')]);
        for repeats in [1, 100] {
            let values = [Some(10), None, Some(12), Some(11), Some(12)].repeat(repeats);
            let array: ArrayRef = std::sync::Arc::new(arrow::array::Int32Array::from(values));
            let expected = (['a', '-', '?', '?', '?'].repeat(repeats), Some(("12".to_owned(), 3 * repeats as u64)));
            assert_eq!(look_up(&index, &array, FeatureType::Int(32), '?', '-'), expected);
        }
    }
}
