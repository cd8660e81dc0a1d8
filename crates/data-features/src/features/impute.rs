//! Imputation of missing values (null and NaN), and missing-value indicators.

use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, Scalar};
use arrow::compute::kernels::zip::zip;
use sheaf_job_spec::features::op::FillOp;

use crate::features::FitError;
use crate::features::canonical_string::parse_scalar;
use crate::features::column_types::{FeatureType, missing_mask, to_f64};

/// Replaces missing values of a column of type `from`.
pub(crate) fn apply(array: &ArrayRef, from: FeatureType, fill: &FillOp) -> Result<ArrayRef, FitError> {
    let arrow_error = |source| FitError::Arrow { operation: format!("impute `{}`", fill.column), source };
    if fill.data_type == FeatureType::Float64 {
        let value: f64 = fill.value.parse().map_err(|_| invalid_fill_value(fill))?;
        let filled = to_f64(array, from).into_iter().map(|v| if v.is_nan() { value } else { v });
        return Ok(Arc::new(arrow::array::Float64Array::from_iter_values(filled)));
    }
    let value = parse_scalar(&fill.value, fill.data_type).ok_or_else(|| invalid_fill_value(fill))?;
    zip(&missing_mask(array, from), &Scalar::new(value), array).map_err(arrow_error)
}

/// Returns an indicator column that is 1 where a value is missing and 0 elsewhere.
pub(crate) fn missing_indicator(array: &ArrayRef, from: FeatureType) -> ArrayRef {
    Arc::new(Int64Array::from_iter_values(missing_mask(array, from).values().iter().map(i64::from)))
}

fn invalid_fill_value(fill: &FillOp) -> FitError {
    let (column, value, ty) = (&fill.column, &fill.value, fill.data_type.name());
    FitError::Data(format!("impute `{column}`: `{value}` is not a valid {ty}; the pipeline is corrupt or was modified"))
}
