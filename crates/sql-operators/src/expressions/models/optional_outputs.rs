//! Optional outputs of model functions: arranges a scorer's margins and feature contributions as one value per row.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Float64Array, ListArray, StructArray};
use arrow::buffer::OffsetBuffer;
use arrow::compute::interleave;
use arrow::datatypes::{DataType, Field, Fields, Float64Type};
use datafusion::common::Result;

/// Returns, for each row, the list of its values in one or more columns.
pub(super) fn zip_into_lists(columns: &[ArrayRef]) -> Result<ArrayRef> {
    let rows = columns[0].len();
    let count = columns.len();
    let arrays: Vec<&dyn Array> = columns.iter().map(|column| &**column).collect();
    let positions: Vec<(usize, usize)> = (0..rows * count).map(|index| (index % count, index / count)).collect();
    build_lists(OffsetBuffer::from_lengths(std::iter::repeat_n(count, rows)), interleave(&arrays, &positions)?)
}

fn build_lists(offsets: OffsetBuffer<i32>, values: ArrayRef) -> Result<ArrayRef> {
    let item = Arc::new(Field::new_list_field(values.data_type().clone(), true));
    Ok(Arc::new(ListArray::try_new(item, offsets, values, None)?))
}

fn entry_fields() -> Fields {
    Fields::from(vec![Field::new("feature", DataType::Utf8, true), Field::new("attribution", DataType::Float64, true)])
}

/// Returns the fields of the result of `predict_attributions`.
pub(super) fn attribution_fields() -> Fields {
    Fields::from(vec![
        Field::new("top_feature_attributions", DataType::new_list(DataType::Struct(entry_fields()), true), true),
        Field::new("baseline_prediction_value", DataType::Float64, true),
        Field::new("prediction_value", DataType::Float64, true),
    ])
}

/// Combines the lists of the largest contributions, the sums of the others, and the base values.
pub(super) fn build_attributions(largest: &ArrayRef, rest: &ArrayRef, base: &ArrayRef) -> Result<ArrayRef> {
    let lists = largest.as_list::<i32>();
    let entries = StructArray::try_new(entry_fields(), lists.values().as_struct().columns().to_vec(), None)?;
    let contributions: &[f64] = entries.column(1).as_primitive::<Float64Type>().values();
    let totals = Float64Array::from_iter_values(lists.value_offsets().windows(2).enumerate().map(|(row, ends)| {
        let listed: f64 = contributions[ends[0] as usize..ends[1] as usize].iter().sum();
        base.as_primitive::<Float64Type>().value(row) + rest.as_primitive::<Float64Type>().value(row) + listed
    }));
    let columns: Vec<ArrayRef> =
        vec![build_lists(lists.offsets().clone(), Arc::new(entries))?, Arc::clone(base), Arc::new(totals)];
    Ok(Arc::new(StructArray::try_new(attribution_fields(), columns, None)?))
}
