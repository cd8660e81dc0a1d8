//! Numbers of vectors as columns.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Float64Array};
use arrow::datatypes::Float64Type;

use crate::features::FitError;

/// The number at a place of every vector; a missing vector has missing numbers. All have `size` of them.
pub(crate) fn element(column: &str, vectors: &ArrayRef, at: u32, size: u32) -> Result<ArrayRef, FitError> {
    let vectors = vectors.as_list::<i32>();
    let (ends, numbers) = (vectors.value_offsets(), vectors.values().as_primitive::<Float64Type>());
    let number = |row: usize| {
        if vectors.is_null(row) {
            return Ok(None);
        }
        let found = ends[row + 1] - ends[row];
        if i64::from(found) != i64::from(size) {
            return Err(FitError::Data(format!("a vector of column `{column}` has {found} numbers; {size} are needed")));
        }
        let at = ends[row] as usize + at as usize;
        Ok(numbers.is_valid(at).then(|| numbers.value(at)))
    };
    Ok(Arc::new((0..vectors.len()).map(number).collect::<Result<Float64Array, _>>()?))
}
