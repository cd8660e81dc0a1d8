//! Imputation of missing values (null and NaN), and missing-value indicators.

use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, Scalar};
use arrow::compute::kernels::zip::zip;
use sheaf_job::features::op::Fill;

use crate::features::FitError;
use crate::features::kinds::{Type, missing, numbers};
use crate::features::render::one_value;

/// Replaces missing values of a column of type `from`.
pub(crate) fn apply(array: &ArrayRef, from: Type, fill: &Fill) -> Result<ArrayRef, FitError> {
    let made = |source| FitError::Arrow { what: format!("impute `{}`", fill.column), source };
    if fill.data_type == Type::Float64 {
        let value: f64 = fill.value.parse().map_err(|_| unreadable(fill))?;
        let filled = numbers(array, from).into_iter().map(|v| if v.is_nan() { value } else { v });
        return Ok(Arc::new(arrow::array::Float64Array::from_iter_values(filled)));
    }
    let value = one_value(&fill.value, fill.data_type).ok_or_else(|| unreadable(fill))?;
    zip(&missing(array, from), &Scalar::new(value), array).map_err(made)
}

/// Returns an indicator column that is 1 where a value is missing and 0 elsewhere.
pub(crate) fn indicate(array: &ArrayRef, from: Type) -> ArrayRef {
    Arc::new(Int64Array::from_iter_values(missing(array, from).values().iter().map(i64::from)))
}

fn unreadable(fill: &Fill) -> FitError {
    let (column, value, ty) = (&fill.column, &fill.value, fill.data_type.name());
    FitError::Data(format!("impute `{column}`: `{value}` is not a valid {ty}; the pipeline is corrupt or was modified"))
}
