//! Conversion of Spark ML vectors and vector strings to dense lists of floats.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Float64Builder, Int64Builder, ListArray, ListBuilder, StringArray, StructArray};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::compute::num_cast;
use arrow::datatypes::{Field, Float64Type, Int8Type, Int32Type};
use arrow::error::ArrowError;

/// Maximum length of a sparse vector that is converted to dense form. Declared sizes can be in the billions.
const MAX_DENSE_LENGTH: usize = 65_536;

/// The `type` value of a sparse Spark ML vector.
const SPARSE: i8 = 0;

/// Converts Spark ML vectors to dense lists.
pub fn to_dense(vectors: &StructArray) -> Result<ArrayRef, String> {
    let child_array = |name: &str| vectors.column_by_name(name).ok_or_else(|| format!("a vector has no `{name}`"));
    let (kinds, sizes) = (child_array("type")?.as_primitive::<Int8Type>(), child_array("size")?.as_primitive::<Int32Type>());
    let (indices, values) = (child_array("indices")?.as_list::<i32>(), child_array("values")?.as_list::<i32>());
    let (mut lengths, mut dense_values) = (Vec::with_capacity(vectors.len()), Vec::<f64>::new());
    for row in 0..vectors.len() {
        let row_start = dense_values.len();
        if vectors.is_valid(row) {
            let row_values = values.value(row);
            let row_values = row_values.as_primitive::<Float64Type>().values();
            if kinds.is_valid(row) && kinds.value(row) == SPARSE {
                let (size, positions) = (usize::try_from(sizes.value(row)).unwrap_or(usize::MAX), indices.value(row));
                if size > MAX_DENSE_LENGTH {
                    return Err(format!(
                        "a sparse vector of size {size} exceeds the limit of {MAX_DENSE_LENGTH}; for hashed text, read \
                         the original text and use the `hash_words` step instead"
                    ));
                }
                dense_values.resize(row_start + size, 0.0);
                for (index, value) in positions.as_primitive::<Int32Type>().values().iter().zip(row_values) {
                    let element = usize::try_from(*index).ok().and_then(|index| dense_values[row_start..].get_mut(index));
                    *element.ok_or_else(|| format!("index {index} is out of range for a vector of size {size}"))? = *value;
                }
            } else {
                dense_values.extend(row_values);
            }
        }
        lengths.push(dense_values.len() - row_start);
    }
    let item = Arc::new(Field::new_list_field(arrow::datatypes::DataType::Float64, true));
    let nulls: Option<NullBuffer> = vectors.nulls().cloned();
    let dense_values = Arc::new(arrow::array::Float64Array::from(dense_values));
    let list = ListArray::try_new(item, OffsetBuffer::from_lengths(lengths), dense_values, nulls);
    list.map(|list| Arc::new(list) as ArrayRef).map_err(|e: ArrowError| e.to_string())
}

/// Parses a string such as `[1, 2.5]` or `1 2.5`, in which `null` and `nan` are missing values. Returns `None` if it is
/// not a vector.
fn parse_vector(text: &str) -> Option<Vec<Option<f64>>> {
    parse_list(text, |token| token.parse().ok().map(Some))
}

/// Like [`parse_vector`], for any element type. `parse_number` returns `None` if its token is not a number.
fn parse_list<T>(text: &str, parse_number: impl Fn(&str) -> Option<Option<T>>) -> Option<Vec<Option<T>>> {
    let text = text.trim();
    let inner = text.strip_prefix('[').map_or(Some(text), |text| text.strip_suffix(']'))?.trim();
    let parse_element = |token: &str| match token {
        "null" | "None" | "nan" | "NaN" => Some(None),
        token => parse_number(token),
    };
    if inner.is_empty() {
        return Some(Vec::new());
    }
    match inner.contains([',', ';']) {
        true => inner.split([',', ';']).map(|token| parse_element(token.trim())).collect(),
        // NumPy separates the values with whitespace.
        false => inner.split_whitespace().map(parse_element).collect(),
    }
}

/// Returns whether a string is a non-empty, bracketed list of numbers.
pub(crate) fn is_vector_literal(text: &str) -> bool {
    text.starts_with('[') && parse_vector(text).is_some_and(|numbers| !numbers.is_empty())
}

/// Parses strings as vectors. Invalid strings become null.
pub(crate) fn parse_vectors(strings: &StringArray) -> ArrayRef {
    let mut builder = ListBuilder::new(Float64Builder::new());
    for text in strings {
        match text.and_then(parse_vector) {
            Some(numbers) => builder.append_value(numbers),
            None => builder.append_null(),
        }
    }
    Arc::new(builder.finish())
}

/// Like [`parse_vectors`] followed by a cast to integers, but keeps all digits of those beyond 2^53.
pub(crate) fn parse_integer_lists(strings: &StringArray) -> ArrayRef {
    let parse_integer = |token: &str| match token.parse::<i64>() {
        Ok(integer) => Some(Some(integer)),
        Err(_) => token.parse::<f64>().ok().map(num_cast::<f64, i64>),
    };
    let mut builder = ListBuilder::new(Int64Builder::new());
    for text in strings {
        builder.append_option(text.and_then(|text| parse_list(text, parse_integer)));
    }
    Arc::new(builder.finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_vector_formats_are_parsed() {
        let non_null = |numbers: &[f64]| Some(numbers.iter().copied().map(Some).collect::<Vec<_>>());
        for (text, expected) in [
            ("[1, -2.5e3]", non_null(&[1.0, -2500.0])),
            ("[ 0.1  0.25\n 3. ]", non_null(&[0.1, 0.25, 3.0])),
            ("1;2", non_null(&[1.0, 2.0])),
            ("[]", non_null(&[])),
            ("[1, null]", Some(vec![Some(1.0), None])),
            ("[1, 2", None),
            ("[\"a\"]", None),
            ("[1,, 2]", None),
        ] {
            assert_eq!(parse_vector(text), expected, "{text}");
        }
        assert!(is_vector_literal("[1]") && !is_vector_literal("1") && !is_vector_literal("[]") && !is_vector_literal("[[1]]"));
    }
}
