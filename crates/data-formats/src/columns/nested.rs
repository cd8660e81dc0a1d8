//! Operations on arrays of lists, maps and structs: recursive casts and JSON encoding.
//!
//! Arrow's own cast matches struct fields by position if their names differ. The cast in this module always matches
//! them by name, which schema evolution needs.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, ListArray, MapArray, StringArray, StructArray, UInt64Array, new_null_array};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::compute::{cast, take};
use arrow::datatypes::{DataType, Field, FieldRef};
use arrow::error::ArrowError;
use arrow::json::writer::{EncoderOptions, make_encoder};

/// Casts values that [`cast_by_name`] cannot take apart any further.
pub(crate) type LeafCast<'a> = &'a dyn Fn(&ArrayRef, &DataType) -> Result<ArrayRef, ArrowError>;

/// Removes the child values that no row refers to: those under a null, and those outside a slice.
pub fn drop_hidden_values(array: &ArrayRef) -> Result<ArrayRef, ArrowError> {
    let is_slice = |offsets: &[i32], children: usize| (offsets[offsets.len() - 1] - offsets[0]) as usize != children;
    let is_sliced = match array.data_type() {
        DataType::List(_) => is_slice(array.as_list::<i32>().value_offsets(), array.as_list::<i32>().values().len()),
        DataType::Map(..) => is_slice(array.as_map().value_offsets(), array.as_map().entries().len()),
        _ => false,
    };
    if !is_sliced && array.null_count() == 0 {
        return Ok(Arc::clone(array));
    }
    // A null index gives a null in every field of a struct, and an empty list or map.
    take(array, &UInt64Array::new((0..array.len() as u64).collect(), array.nulls().cloned()), None)
}

/// Builds a map array from its keys and its values. `entries` is the field in the map's type.
pub(crate) fn new_map(
    entries: &FieldRef,
    offsets: OffsetBuffer<i32>,
    keys_and_values: Vec<ArrayRef>,
    nulls: Option<NullBuffer>,
) -> Result<ArrayRef, ArrowError> {
    let DataType::Struct(fields) = entries.data_type() else {
        return Err(ArrowError::SchemaError("the entries of a map must be structs".to_owned()));
    };
    let pairs = StructArray::try_new(fields.clone(), keys_and_values, None)?;
    Ok(Arc::new(MapArray::try_new(Arc::clone(entries), offsets, pairs, nulls, /* ordered */ false)?))
}

/// Casts an array to a canonical nested type. Struct fields that the array lacks are null, and extra ones are dropped.
pub(crate) fn cast_by_name(array: &ArrayRef, to: &DataType, cast_leaf: LeafCast<'_>) -> Result<ArrayRef, ArrowError> {
    use DataType as T;
    match (array.data_type(), to) {
        (from, _) if from == to => Ok(Arc::clone(array)),
        (T::Null, _) | (_, T::Null) => Ok(new_null_array(to, array.len())),
        (T::LargeList(item) | T::FixedSizeList(item, _), T::List(_)) => {
            cast_by_name(&cast(array, &T::new_list(item.data_type().clone(), true))?, to, cast_leaf)
        }
        (T::List(_), T::List(item)) => {
            let (_, offsets, elements, nulls) = drop_hidden_values(array)?.as_list::<i32>().clone().into_parts();
            let elements = cast_by_name(&elements, item.data_type(), cast_leaf)?;
            Ok(Arc::new(ListArray::try_new(Arc::clone(item), offsets, elements, nulls)?))
        }
        (T::Map(..), T::Map(entries, _)) => {
            let T::Struct(fields) = entries.data_type() else { return cast_leaf(array, to) };
            let (_, offsets, pairs, nulls, _) = drop_hidden_values(array)?.as_map().clone().into_parts();
            let columns =
                pairs.columns().iter().zip(fields).map(|(values, field)| cast_by_name(values, field.data_type(), cast_leaf));
            let columns = columns.collect::<Result<Vec<_>, _>>()?;
            new_map(entries, offsets, columns, nulls)
        }
        (T::Struct(_), T::Struct(fields)) => {
            let structs = drop_hidden_values(array)?;
            let cast_field = |field: &FieldRef| match structs.as_struct().column_by_name(field.name()) {
                Some(values) => cast_by_name(values, field.data_type(), cast_leaf),
                None => Ok(new_null_array(field.data_type(), array.len())),
            };
            let columns = fields.iter().map(cast_field).collect::<Result<Vec<_>, _>>()?;
            Ok(Arc::new(StructArray::try_new_with_length(fields.clone(), columns, array.nulls().cloned(), array.len())?))
        }
        _ => cast_leaf(array, to),
    }
}

/// Returns a type in which `rewrite` has replaced each direct child: a list's element, a map's entries or a struct's fields.
pub fn rewrite_children(data_type: &DataType, rewrite: &mut dyn FnMut(&Field) -> Field) -> DataType {
    use DataType as T;
    let mut child = |field: &FieldRef| Arc::new(rewrite(field.as_ref()));
    match data_type {
        T::List(item) => T::List(child(item)),
        T::LargeList(item) => T::LargeList(child(item)),
        T::ListView(item) => T::ListView(child(item)),
        T::LargeListView(item) => T::LargeListView(child(item)),
        T::FixedSizeList(item, length) => T::FixedSizeList(child(item), *length),
        T::Map(entries, is_sorted) => T::Map(child(entries), *is_sorted),
        T::Struct(fields) => T::Struct(fields.iter().map(child).collect()),
        other => other.clone(),
    }
}

/// Returns a type in which the scalar keys of all maps are strings, as JSON objects require.
pub fn with_string_keys(data_type: &DataType) -> DataType {
    rewrite_children(data_type, &mut |field| {
        let mut is_key = matches!(data_type, DataType::Map(..));
        let rewritten = rewrite_children(&with_string_keys(field.data_type()), &mut |child| match std::mem::take(&mut is_key)
            && !child.data_type().is_nested()
        {
            true => child.clone().with_data_type(DataType::Utf8),
            false => child.clone(),
        });
        field.clone().with_data_type(rewritten)
    })
}

/// Encodes each value as JSON. Null fields of structs are written only if `explicit_nulls` is set.
pub fn to_json_strings(array: &ArrayRef, explicit_nulls: bool) -> Result<StringArray, ArrowError> {
    let array = cast(array, &with_string_keys(array.data_type()))?;
    let field = Arc::new(Field::new("", array.data_type().clone(), true));
    let options = EncoderOptions::default().with_explicit_nulls(explicit_nulls);
    let mut encoder = make_encoder(&field, array.as_ref(), &options)?;
    let mut texts: Vec<Option<String>> = Vec::with_capacity(array.len());
    for row in 0..array.len() {
        texts.push(array.is_valid(row).then(|| {
            let mut bytes = Vec::new();
            encoder.encode(row, &mut bytes);
            String::from_utf8_lossy(&bytes).into_owned()
        }));
    }
    Ok(StringArray::from(texts))
}
