//! Array functions that build or rearrange arrays without comparing their elements.

use std::iter::repeat_n;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, StructArray, new_empty_array};
use arrow::compute::concat;
use arrow::datatypes::{DataType, Field};
use datafusion::common::{Result, exec_err};

use super::{integer_at, string_at};
use crate::polymorphic::{CallTypes, FunctionEntry, ScalarKernel, VARIADIC, scalar};
use crate::values::datum::{Datum, build_array};
use crate::values::lists::{ElementBudget, ListColumn, NULL_POSITION, estimate_bytes, is_null_at};
use crate::values::types::{list_of, struct_of};

#[rustfmt::skip]
pub(super) const FUNCTIONS: &[FunctionEntry<ScalarKernel>] = &[
    scalar("array(x, …)", 0..=VARIADIC, |call| call.unify(0, 1).map(list_of), |args, _| make_lists(args)?.into_array(),
        "An array of the arguments."),
    scalar("array_append(array, x)", 2..=2, resolve_with_element, |args, _| insert(&args[0], &args[1], &|_| Some(-1)), ""),
    scalar("array_prepend(array, x)", 2..=2, resolve_with_element, |args, _| insert(&args[0], &args[1], &|_| Some(1)), ""),
    scalar("array_insert(array, index, x)", 3..=3, |call| call.coerce(1, DataType::Int64).and_then(|()| resolve_with_element(call)),
        |args, _| insert(&args[0], &args[2], &|row| integer_at(&args[1], row)),
        "Inserts an element at a one-based index, and pads with nulls; a negative index counts from the end."),
    scalar("array_compact(array)", 1..=1, |call| call.element(0).map(list_of), compact, ""),
    scalar("array_repeat(x, count)", 2..=2, |call| call.coerce(1, DataType::Int64).map(|()| list_of(call.types[0].clone())), repeat, ""),
    scalar("array_join(array, delimiter [, null_replacement])", 2..=3, resolve_join, join, ""),
    scalar("arrays_zip(array, …)", 1..=VARIADIC, resolve_zip, zip, ""),
    scalar("flatten(arrays)", 1..=1, resolve_flatten, flatten, ""),
    scalar("slice(array, start, length)", 3..=3, resolve_slice, slice,
        "The part of an array from a one-based index on; a negative start counts from the end."),
];

/// Returns one list per row, with one element from each column.
pub(super) fn make_lists(columns: &[ArrayRef]) -> Result<ListColumn> {
    let Some(first) = columns.first() else { return Ok(ListColumn::from_lengths(new_empty_array(&DataType::Null), &[Some(0)])) };
    let values = concat(&columns.iter().map(|column| column.as_ref()).collect::<Vec<_>>())?;
    ListColumn::gather(&values, first.len(), &mut |row, positions| {
        positions.extend((row..values.len()).step_by(first.len()));
        Ok(true)
    })
}

/// Gives the elements of the first argument and the last argument the same type, and returns the array's type.
pub(super) fn resolve_with_element(call: &mut CallTypes<'_>) -> Result<DataType> {
    let (element, last) = (call.element(0)?, call.types.len() - 1);
    call.types[last] =
        if mixes_float_and_integer(&element, &call.types[last]) { DataType::Float32 } else { call.widen(last, &element)? };
    call.types[0] = list_of(call.types[last].clone());
    Ok(call.types[0].clone())
}

/// Returns whether the types are FLOAT and an integer. Array functions widen these to FLOAT, and everything else to DOUBLE.
pub(super) fn mixes_float_and_integer(left: &DataType, right: &DataType) -> bool {
    matches!((left, right), (DataType::Float32, other) | (other, DataType::Float32) if other.is_integer())
}

fn insert(array: &ArrayRef, elements: &ArrayRef, index_at: &dyn Fn(usize) -> Option<i64>) -> Result<ArrayRef> {
    let (lists, mut budget) = (ListColumn::new(array)?, ElementBudget::default());
    let values = concat(&[lists.values.as_ref(), elements.as_ref()])?;
    let result = ListColumn::gather(&values, array.len(), &mut |row, positions| {
        let (Some(range), Some(index)) = (lists.range(row), index_at(row)) else { return Ok(false) };
        let Some(distance) = (index.unsigned_abs() as usize).checked_sub(1) else {
            return exec_err!("the index 0 is invalid; array_insert counts from 1, or from -1 at the end");
        };
        let (skipped, padding) = (distance.min(range.len()), distance.saturating_sub(range.len()));
        budget.reserve(padding as u128, estimate_bytes(elements, row..row + 1))?;
        let (split, before, after) =
            if index > 0 { (range.start + skipped, padding, 0) } else { (range.end - skipped, 0, padding) };
        positions.extend((range.start..split).chain(repeat_n(NULL_POSITION, before)));
        positions.push(lists.values.len() + row);
        positions.extend(repeat_n(NULL_POSITION, after).chain(split..range.end));
        Ok(true)
    });
    result?.into_array()
}

fn compact(args: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let lists = ListColumn::new(&args[0])?;
    lists.rearrange(&mut |_, range, positions| positions.extend(range.filter(|&at| !is_null_at(&lists.values, at))))?.into_array()
}

fn repeat(args: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let mut budget = ElementBudget::default();
    let result = ListColumn::gather(&args[0], args[0].len(), &mut |row, positions| {
        let Some(count) = integer_at(&args[1], row).map(|count| count.max(0) as usize) else { return Ok(false) };
        budget.reserve(count as u128, estimate_bytes(&args[0], row..row + 1))?;
        positions.extend(repeat_n(row, count));
        Ok(true)
    });
    result?.into_array()
}

fn resolve_join(call: &mut CallTypes<'_>) -> Result<DataType> {
    if call.element(0)?.is_nested() {
        return call.reject(0, "an array of strings");
    }
    call.types[0] = list_of(DataType::Utf8);
    call.coerce(1, DataType::Utf8)?;
    call.coerce(2, DataType::Utf8)?;
    Ok(DataType::Utf8)
}

fn join(args: &[ArrayRef], result: &DataType) -> Result<ArrayRef> {
    let (lists, mut budget) = (ListColumn::new(&args[0])?, ElementBudget::default());
    let mut rows = vec![Datum::Null; lists.row_count()];
    for (row, joined) in rows.iter_mut().enumerate() {
        let replacement = args.get(2).map(|replacements| string_at(replacements, row));
        if let (Some(range), Some(delimiter), None | Some(Some(_))) = (lists.range(row), string_at(&args[1], row), replacement) {
            let parts: Vec<&str> = range.filter_map(|at| string_at(&lists.values, at).or(replacement.flatten())).collect();
            budget.reserve(1, parts.iter().map(|part| part.len() + delimiter.len()).sum())?;
            *joined = Datum::String(parts.join(delimiter).into());
        }
    }
    build_array(rows, result)
}

fn resolve_zip(call: &mut CallTypes<'_>) -> Result<DataType> {
    let fields = (0..call.types.len()).map(|index| call.element(index).map(|element| (index.to_string(), element)));
    Ok(list_of(struct_of(fields.collect::<Result<_>>()?)))
}

fn zip(args: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let lists = ListColumn::align(&args.iter().map(ListColumn::new).collect::<Result<Vec<_>>>()?)?;
    let fields =
        lists.iter().enumerate().map(|(index, list)| Field::new(index.to_string(), list.values.data_type().clone(), true));
    let structs = StructArray::try_new(fields.collect(), lists.iter().map(|list| Arc::clone(&list.values)).collect(), None)?;
    lists[0].with_values(Arc::new(structs)).into_array()
}

fn resolve_flatten(call: &mut CallTypes<'_>) -> Result<DataType> {
    match call.element(0)? {
        inner @ DataType::List(_) => Ok(inner),
        _ => call.reject(0, "an array of arrays"),
    }
}

fn flatten(args: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let outer = ListColumn::new(&args[0])?;
    let inner = ListColumn::new(&outer.values)?;
    let result = ListColumn::gather(&inner.values, outer.row_count(), &mut |row, positions| {
        let Some(parts) = outer.range(row) else { return Ok(false) };
        for part in parts {
            let Some(range) = inner.range(part) else { return Ok(false) };
            positions.extend(range);
        }
        Ok(true)
    });
    result?.into_array()
}

fn resolve_slice(call: &mut CallTypes<'_>) -> Result<DataType> {
    call.coerce(1, DataType::Int64)?;
    call.coerce(2, DataType::Int64)?;
    call.element(0).map(list_of)
}

fn slice(args: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let lists = ListColumn::new(&args[0])?;
    let result = ListColumn::gather(&lists.values, lists.row_count(), &mut |row, positions| {
        let (Some(range), Some(start), Some(length)) = (lists.range(row), integer_at(&args[1], row), integer_at(&args[2], row))
        else {
            return Ok(false);
        };
        if start == 0 || length < 0 {
            return exec_err!("slice needs a start other than 0 and a length of at least 0, but got {start} and {length}");
        }
        if let Ok(skipped) = usize::try_from(if start > 0 { start - 1 } else { range.len() as i64 + start }) {
            positions.extend(range.skip(skipped).take(length as usize));
        }
        Ok(true)
    });
    result?.into_array()
}
