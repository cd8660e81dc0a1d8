//! Expansion of fixed-size vector columns into one numeric column per element.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Float64Array};
use arrow::datatypes::Float64Type;

use crate::features::FitError;

/// Returns element `index` of every vector, or null for a null vector. Fails if a vector does not have `size` elements.
pub(crate) fn extract_element(column: &str, vectors: &ArrayRef, index: u32, size: u32) -> Result<ArrayRef, FitError> {
    let vectors = vectors.as_list::<i32>();
    let (offsets, elements) = (vectors.value_offsets(), vectors.values().as_primitive::<Float64Type>());
    let element_of_row = |row: usize| {
        if vectors.is_null(row) {
            return Ok(None);
        }
        let length = offsets[row + 1] - offsets[row];
        if i64::from(length) != i64::from(size) {
            return Err(FitError::Data(format!("a vector in column `{column}` has {length} elements; expected {size}")));
        }
        let index = offsets[row] as usize + index as usize;
        Ok(elements.is_valid(index).then(|| elements.value(index)))
    };
    Ok(Arc::new((0..vectors.len()).map(element_of_row).collect::<Result<Float64Array, _>>()?))
}
