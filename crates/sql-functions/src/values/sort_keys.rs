//! Sort keys: byte strings that compare as Spark compares values.
//!
//! Nulls come first, also inside arrays and structs. Both zeros are equal, and NaN equals itself and is the greatest float.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, make_array};
use arrow::datatypes::{DataType, Float32Type, Float64Type};
use arrow::row::{RowConverter, Rows, SortField};
use datafusion::common::{Result, plan_err};

use crate::values::types::{contains_type, type_name};

/// Returns the sort key of each value. The keys of two arrays of the same type can be compared with each other.
pub(crate) fn encode_sort_keys(values: &ArrayRef) -> Result<Rows> {
    let converter = RowConverter::new(vec![SortField::new(values.data_type().clone())])?;
    Ok(converter.convert_columns(&[normalize_floats(values)?])?)
}

/// Rejects a type whose values Spark cannot compare.
pub(crate) fn check_comparable(data_type: &DataType) -> Result<()> {
    match contains_type(data_type, |part| matches!(part, DataType::Map(..))) {
        true => plan_err!("values of the type {} cannot be compared; convert maps with map_entries", type_name(data_type)),
        false => Ok(()),
    }
}

/// Replaces -0.0 by 0.0, and every NaN by the same one, at any depth.
pub fn normalize_floats(values: &ArrayRef) -> Result<ArrayRef> {
    match values.data_type() {
        DataType::Float32 => {
            let normalize = |x: f32| if x.is_nan() { f32::NAN } else { x + 0.0 };
            Ok(Arc::new(values.as_primitive::<Float32Type>().unary::<_, Float32Type>(normalize)))
        }
        DataType::Float64 => {
            let normalize = |x: f64| if x.is_nan() { f64::NAN } else { x + 0.0 };
            Ok(Arc::new(values.as_primitive::<Float64Type>().unary::<_, Float64Type>(normalize)))
        }
        nested if contains_type(nested, DataType::is_floating) => {
            let data = values.to_data();
            let mut children = Vec::new();
            for child in data.child_data() {
                children.push(normalize_floats(&make_array(child.clone()))?.to_data());
            }
            Ok(make_array(data.into_builder().child_data(children).build()?))
        }
        _ => Ok(Arc::clone(values)),
    }
}
