//! The batch that feature operations run on: its columns, and the identity of its rows.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::ArrayRef;
use sheaf_data_formats::columns::batches::as_string_dictionary;

use crate::features::column_types::cast_to;
use crate::features::{FeatureType, FitError};

/// The values of an intermediate column.
#[derive(Debug, Clone)]
pub(crate) enum ColumnValues {
    /// An Arrow array and its feature type. Strings may be a dictionary.
    Plain(ArrayRef, FeatureType),
    /// The one-hot index of each row.
    OneHot(Vec<u32>),
    /// Sparse rows in CSR form: the row offsets and the `(feature index, value)` entries.
    Sparse(Vec<u32>, Vec<(u32, f32)>),
}

/// Columns by name.
pub(crate) type ColumnsByName = BTreeMap<String, ColumnValues>;

/// Information about the rows of the batch being transformed.
pub(crate) struct BatchRows<'a> {
    /// Number of rows.
    pub count: usize,
    /// The training rows, which get out-of-fold values from operations fitted on the target.
    pub training: TrainingRows<'a>,
    /// Returns the values that identify the row at an index in an error message, if any were read.
    pub describe_row: &'a dyn Fn(usize) -> Option<String>,
}

/// Identifies the training rows of a batch, for cross-fitting.
pub(crate) struct TrainingRows<'a> {
    /// The ID that assigns each row to a fold: its row ID, or the ID of its group or time.
    pub ids: &'a [u128],
    /// Returns whether the row at an index is a training row.
    pub is_training: &'a dyn Fn(usize) -> bool,
}

/// Returns the array and type of a column that has not been one-hot or sparse encoded.
pub(crate) fn plain_column(columns: &ColumnsByName, name: &str) -> Result<(ArrayRef, FeatureType), FitError> {
    let (array, ty) = category_column(columns, name)?;
    Ok((if as_string_dictionary(&array).is_some() { cast_to(name, &array, ty)? } else { array }, ty))
}

/// Like [`plain_column`], but keeps a dictionary, for a caller that reads only canonical strings.
pub(crate) fn category_column(columns: &ColumnsByName, name: &str) -> Result<(ArrayRef, FeatureType), FitError> {
    match columns.get(name) {
        Some(ColumnValues::Plain(array, ty)) => Ok((Arc::clone(array), *ty)),
        Some(_) => {
            Err(FitError::Data(format!("column `{name}` is read after it was encoded; the pipeline is corrupt or was modified")))
        }
        None => {
            Err(FitError::Data(format!("column `{name}` is read before it is created; the pipeline is corrupt or was modified")))
        }
    }
}
