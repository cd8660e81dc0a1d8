//! Element access, struct construction and casts.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, BinaryArray, Int32Array, StructArray};
use arrow::compute::{is_null, nullif};
use arrow::datatypes::{DataType, Fields};
use datafusion::common::{Result, exec_err, internal_err, plan_err};
use sheaf_errors::ErrorCode;

use super::{find_first, integer_at, maps, string_at};
use crate::polymorphic::{CallTypes, FunctionEntry, ScalarKernel, VARIADIC, scalar};
use crate::values::cast::{cast_array, check_cast, try_cast_array};
use crate::values::lists::{ListColumn, NULL_POSITION, is_null_at, take_positions};
use crate::values::sort_keys::{check_comparable, encode_sort_keys};
use crate::values::types::{common_type, list_of, map_types, parse_type, struct_of};

#[rustfmt::skip]
pub(super) const FUNCTIONS: &[FunctionEntry<ScalarKernel>] = &[
    scalar("cast(x, type)", 2..=2, resolve_cast, |args, to| cast_array(&args[0], to), ""),
    scalar("try_cast(x, type)", 2..=2, resolve_cast, |args, to| try_cast_array(&args[0], to), ""),
    scalar("sort_key(x)", 1..=1, |call| check_comparable(&call.types[0]).map(|()| DataType::Binary), sort_key, ""),
    scalar("named_struct(name, value, …)", 2..=VARIADIC, resolve_struct, named_struct, ""),
    scalar("subscript(collection, key)", 2..=2, resolve_subscript, subscript, ""),
    scalar("element_at(collection, key)", 2..=2, resolve_lookup, |args, _| look_up(args, 1, Some("try_element_at")), ""),
    scalar("try_element_at(collection, key)", 2..=2, resolve_lookup, |args, _| look_up(args, 1, None),
        "The value for a key of a map, or the element at a one-based index of an array; null if there is none."),
    scalar("get(array, index)", 2..=2, |call| call.element(0).and_then(|_| resolve_lookup(call)), |args, _| look_up(args, 0, None),
        "The element at a zero-based index, or null if there is none."),
    scalar("size(collection)", 1..=1, resolve_size, size, "The number of elements of an array, or of entries of a map."),
    scalar("cardinality(collection)", 1..=1, resolve_size, size, ""),
    scalar("array_size(array)", 1..=1, |call| call.element(0).map(|_| DataType::Int32), size, "The number of elements of an array."),
];

fn resolve_cast(call: &mut CallTypes<'_>) -> Result<DataType> {
    let to = parse_type(call.string_literal(1)?)?;
    check_cast(&call.types[0], &to)?;
    if to.is_temporal() {
        call.check_date_literal(0)?;
    }
    Ok(to)
}

fn sort_key(args: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let keys = encode_sort_keys(&args[0])?;
    Ok(Arc::new((0..args[0].len()).map(|row| (!is_null_at(&args[0], row)).then(|| keys.row(row))).collect::<BinaryArray>()))
}

fn resolve_struct(call: &mut CallTypes<'_>) -> Result<DataType> {
    let mut fields = Vec::new();
    for (index, pair) in call.types.chunks(2).enumerate() {
        let name = call.string_literal(2 * index)?;
        let [_, value] = pair else { return plan_err!("named_struct needs a value after the name '{name}'") };
        fields.push((name.to_owned(), value.clone()));
    }
    Ok(struct_of(fields))
}

fn named_struct(args: &[ArrayRef], result: &DataType) -> Result<ArrayRef> {
    let DataType::Struct(fields) = result else { return internal_err!("{result} is not a struct") };
    Ok(Arc::new(StructArray::try_new(fields.clone(), args.iter().skip(1).step_by(2).cloned().collect(), None)?))
}

fn resolve_size(call: &mut CallTypes<'_>) -> Result<DataType> {
    if !matches!(call.types[0], DataType::Map(..)) {
        call.element(0)?;
    }
    Ok(DataType::Int32)
}

fn size(args: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let sizes: Int32Array = ListColumn::new(&args[0])?.ranges().map(|range| range.map(|range| range.len() as i32)).collect();
    Ok(Arc::new(sizes))
}

fn resolve_lookup(call: &mut CallTypes<'_>) -> Result<DataType> {
    if matches!(call.types[0], DataType::Map(..)) {
        return maps::resolve_key(call);
    }
    call.coerce(1, DataType::Int64)?;
    call.element(0)
}

/// Looks up a key or an index. An index out of range is an error if there is a `lenient_function` to suggest.
/// A single collection is shared by all rows.
fn look_up(args: &[ArrayRef], first_index: i64, lenient_function: Option<&str>) -> Result<ArrayRef> {
    let lists = ListColumn::new(&args[0])?;
    let is_shared = lists.row_count() < args[1].len();
    if matches!(args[0].data_type(), DataType::Map(..)) {
        let keys = lists.field(0);
        let positions = if is_shared { find_shared(&keys, &args[1])? } else { find_first(&lists.with_values(keys), &args[1])? };
        return take_positions(&lists.field(1), &positions);
    }
    let mut positions = vec![NULL_POSITION; args[1].len()];
    for (row, position) in positions.iter_mut().enumerate() {
        let range = lists.range(if is_shared { 0 } else { row });
        let (Some(range), Some(index)) = (range, integer_at(&args[1], row)) else { continue };
        let length = range.len() as i64;
        let offset = match (first_index, index) {
            (1, 0) => return exec_err!("the index 0 is invalid; element_at counts from 1, or from -1 at the end"),
            (1, ..0) => length + index,
            _ => index - first_index,
        };
        if (0..length).contains(&offset) {
            *position = range.start + offset as usize;
        } else if let Some(function) = lenient_function {
            return Err(ErrorCode::IndexOutOfBounds.to_error(format!(
                "the index {index} is out of bounds for an array of {length} elements; {function}() returns null instead"
            )));
        }
    }
    take_positions(&lists.values, &positions)
}

/// Returns the position of each wanted value among the keys of one map.
fn find_shared(keys: &ArrayRef, wanted: &ArrayRef) -> Result<Vec<usize>> {
    let keys = encode_sort_keys(keys)?;
    let wanted = encode_sort_keys(wanted)?;
    let positions: HashMap<&[u8], usize> =
        (0..keys.num_rows()).rev().map(|position| (keys.row(position).data(), position)).collect();
    Ok(wanted.iter().map(|key| positions.get(key.data()).copied().unwrap_or(NULL_POSITION)).collect())
}

/// Returns the fields of an array of structs that is subscripted by a string.
fn subscripted_fields<'a>(collection: &'a DataType, key: &DataType) -> Option<&'a Fields> {
    let (DataType::List(item), DataType::Utf8) = (collection, key) else { return None };
    if let DataType::Struct(fields) = item.data_type() { Some(fields) } else { None }
}

fn find_field(fields: &Fields, name: &str) -> Result<usize> {
    let mut matches = (0..fields.len()).filter(|&index| fields[index].name().to_lowercase() == name.to_lowercase());
    if let (Some(index), None) = (matches.next(), matches.next()) {
        return Ok(index);
    }
    let names: Vec<&str> = fields.iter().map(|field| field.name().as_str()).collect();
    plan_err!("`{name}` must match exactly one of the fields {}", names.join(", "))
}

fn resolve_subscript(call: &mut CallTypes<'_>) -> Result<DataType> {
    // Unlike `element_at`, a subscript is cast to the type of the keys, even if that is narrower.
    if let Some((key, _)) = map_types(&call.types[0])
        && !key.is_null()
        && common_type(key, &call.types[1]).is_some()
    {
        call.types[1] = key.clone();
    }
    let Some(fields) = subscripted_fields(&call.types[0], &call.types[1]) else { return resolve_lookup(call) };
    Ok(list_of(fields[find_field(fields, call.string_literal(1)?)?].data_type().clone()))
}

fn subscript(args: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let Some(fields) = subscripted_fields(args[0].data_type(), args[1].data_type()) else { return look_up(args, 0, Some("get")) };
    let lists = ListColumn::new(&args[0])?;
    let field = lists.field(find_field(fields, string_at(&args[1], 0).unwrap_or_default())?);
    lists.with_values(nullif(&field, &is_null(&lists.values)?)?).into_array()
}
