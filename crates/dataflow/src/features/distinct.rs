//! Dictionary encoding of a column by canonical string, so that each distinct value is formatted once instead of once
//! per row.

use arrow::array::{Array, ArrayRef, AsArray, UInt32Array};
use arrow::compute::take;
use arrow::datatypes::Float64Type;
use sheaf_learn::interner::StringInterner;
use sheaf_learn::shard::NULL;

use crate::features::FitError;
use crate::features::canonical_string::for_each_string;
use crate::features::column_types::FeatureType;

/// The dictionary code of every row, and the string of every code.
type DictionaryEncoded = (Vec<u32>, Vec<Box<[u8]>>);

/// Dictionary-encodes a column. Missing values get the code [`NULL`]. Different values with the same string (0 and -0)
/// get separate codes.
pub(crate) fn distinct_strings(array: &ArrayRef, ty: FeatureType) -> Result<DictionaryEncoded, FitError> {
    let (mut codes, first_rows) = match ty {
        FeatureType::Text => {
            let text = array.as_string::<i32>();
            assign_codes(array, |row| text.value(row).as_bytes())
        }
        FeatureType::Bool => {
            let values = array.as_boolean();
            assign_codes(array, |row| if values.value(row) { &[1] } else { &[0] })
        }
        FeatureType::Vector => {
            let vectors = array.as_list::<i32>();
            let (offsets, numbers) = (vectors.value_offsets(), vectors.values().as_primitive::<Float64Type>().values());
            let bytes = numbers.inner().as_slice();
            // Compare vectors by their raw bytes, 8 per element.
            assign_codes(array, |row| &bytes[offsets[row] as usize * 8..offsets[row + 1] as usize * 8])
        }
        // The remaining types have a fixed width, so compare their raw bytes.
        _ => {
            let data = array.to_data();
            let width = array.data_type().primitive_width().unwrap_or(1);
            let (start, bytes) = (data.offset() * width, data.buffers()[0].as_slice());
            assign_codes(array, |row| &bytes[start + row * width..][..width])
        }
    };
    let arrow_error = |source| FitError::Arrow { operation: "pick distinct values".into(), source };
    let distinct_values = take(array, &UInt32Array::from(first_rows), None).map_err(arrow_error)?;
    let mut values: Vec<Box<[u8]>> = Vec::with_capacity(distinct_values.len());
    // NaN is non-null in the array, but counts as a missing value.
    let mut is_present = Vec::with_capacity(distinct_values.len());
    for_each_string(&distinct_values, ty, |_, text| {
        is_present.push(text.is_some());
        values.push(text.map_or_else(Box::default, |t| t.as_bytes().into()));
    });
    if is_present.contains(&false) {
        let missing = |code: &u32| is_present.get(*code as usize) == Some(&false);
        codes.iter_mut().filter(|code| missing(code)).for_each(|code| *code = NULL);
    }
    Ok((codes, values))
}

/// Assigns codes to distinct values in order of first appearance. Returns the code of every row and the first row of
/// every code.
fn assign_codes<'a>(array: &ArrayRef, value: impl Fn(usize) -> &'a [u8]) -> (Vec<u32>, Vec<u32>) {
    let (mut interner, mut first_rows) = (StringInterner::default(), Vec::new());
    let mut codes = Vec::with_capacity(array.len());
    let nulls = array.nulls();
    for row in 0..array.len() {
        let code = if nulls.is_some_and(|nulls| nulls.is_null(row)) { NULL } else { interner.intern(value(row)) };
        // Codes are consecutive, so this is the first occurrence of the value.
        if code as usize == first_rows.len() {
            first_rows.push(row as u32);
        }
        codes.push(code);
    }
    (codes, first_rows)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use arrow::array::{BooleanArray, Float32Array, Int64Array, StringArray};
    use std::sync::Arc;

    /// Checks that every row's code decodes to the row's canonical string.
    fn check(array: ArrayRef, ty: FeatureType) {
        let (codes, values) = distinct_strings(&array, ty).unwrap();
        let mut rows = 0;
        for_each_string(&array, ty, |row, text| {
            let found = values.get(codes[row] as usize).map(|v| String::from_utf8_lossy(v).into_owned());
            assert_eq!(found.as_deref(), text.as_deref(), "{ty:?} row {row}");
            rows += 1;
        });
        assert_eq!((codes.len(), rows), (array.len(), array.len()));
    }

    #[test]
    fn codes_decode_to_each_rows_string() {
        let texts = |n: usize| (0..n).map(|i| (i % 7 != 3).then(|| format!("v{}", i * i % 1009))).collect::<StringArray>();
        check(Arc::new(texts(3000)), FeatureType::Text);
        check(Arc::new(texts(3000).slice(17, 900)), FeatureType::Text);
        check(Arc::new((0..500i64).map(|i| (i % 5 != 0).then_some(i % 40 - 20)).collect::<Int64Array>()), FeatureType::Int(64));
        check(Arc::new(Int64Array::from_iter_values(0..700).slice(40, 300)), FeatureType::Int(64));
        let floats = [1.0, -0.0, 0.0, f32::NAN, 0.1, -f32::NAN, 1.0];
        check(Arc::new(floats.iter().map(|v| Some(*v)).chain([None]).collect::<Float32Array>()), FeatureType::Float32);
        check(Arc::new(BooleanArray::from(vec![Some(true), None, Some(false), Some(true)])), FeatureType::Bool);
        check(Arc::new(StringArray::new_null(0)), FeatureType::Text);
    }
}
