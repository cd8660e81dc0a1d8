//! Array functions that compare elements: searching, sorting and set operations.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int64Array};
use arrow::datatypes::DataType;
use datafusion::common::{HashSet, Result};

use super::arrays::{mixes_float_and_integer, resolve_with_element};
use crate::polymorphic::{CallTypes, FunctionEntry, ScalarKernel, scalar};
use crate::values::lists::{ListColumn, NULL_POSITION, is_null_at, take_positions};
use crate::values::sort_keys::{encode_sort_keys, normalize_floats};
use crate::values::types::list_of;

#[rustfmt::skip]
pub(super) const FUNCTIONS: &[FunctionEntry<ScalarKernel>] = &[
    scalar("array_contains(array, x)", 2..=2, |call| resolve_search(call).map(|_| DataType::Boolean), contains, ""),
    scalar("array_position(array, x)", 2..=2, |call| resolve_search(call).map(|_| DataType::Int64), position, ""),
    scalar("array_remove(array, x)", 2..=2, resolve_search, remove, ""),
    scalar("array_min(array)", 1..=1, |call| call.comparable_element(0), |args, _| find_extreme(&args[0], false), ""),
    scalar("array_max(array)", 1..=1, |call| call.comparable_element(0), |args, _| find_extreme(&args[0], true), ""),
    scalar("array_distinct(array)", 1..=1, resolve_sets, union, ""),
    scalar("array_union(a, b)", 2..=2, resolve_sets, union, ""),
    scalar("array_intersect(a, b)", 2..=2, resolve_sets, |args, _| select_members(args, true)?.into_array(), ""),
    scalar("array_except(a, b)", 2..=2, resolve_sets, |args, _| select_members(args, false)?.into_array(), ""),
    scalar("arrays_overlap(a, b)", 2..=2, |call| resolve_sets(call).map(|_| DataType::Boolean), overlap, ""),
    scalar("sort_array(array [, ascending])", 1..=2, resolve_sort, sort, "Sorts an array, with null as the lowest value."),
];

fn resolve_search(call: &mut CallTypes<'_>) -> Result<DataType> {
    call.comparable_element(0)?;
    resolve_with_element(call)
}

fn resolve_sets(call: &mut CallTypes<'_>) -> Result<DataType> {
    let last = call.types.len() - 1;
    if mixes_float_and_integer(&call.comparable_element(0)?, &call.comparable_element(last)?) {
        call.types.fill(list_of(DataType::Float32));
    }
    call.unify(0, 1)
}

fn resolve_sort(call: &mut CallTypes<'_>) -> Result<DataType> {
    call.coerce(1, DataType::Boolean)?;
    call.comparable_element(0).map(list_of)
}

/// Returns the position of the first element of each list that equals the row's target, or [`NULL_POSITION`].
pub(super) fn find_first(lists: &ListColumn, targets: &ArrayRef) -> Result<Vec<usize>> {
    let (keys, targets) = (encode_sort_keys(&lists.values)?, encode_sort_keys(targets)?);
    let find = |row| lists.range(row)?.find(|&at| keys.row(at) == targets.row(row));
    Ok((0..lists.row_count()).map(|row| find(row).unwrap_or(NULL_POSITION)).collect())
}

fn has_null(lists: &ListColumn, row: usize) -> bool {
    lists.range(row).is_none_or(|mut range| range.any(|at| is_null_at(&lists.values, at)))
}

fn contains(args: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let lists = ListColumn::new(&args[0])?;
    let results = find_first(&lists, &args[1])?.into_iter().enumerate().map(|(row, found)| {
        let is_unknown = is_null_at(&args[1], row) || (found == NULL_POSITION && has_null(&lists, row));
        (!is_unknown).then_some(found != NULL_POSITION)
    });
    Ok(Arc::new(results.collect::<BooleanArray>()))
}

fn position(args: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let lists = ListColumn::new(&args[0])?;
    let results = find_first(&lists, &args[1])?.into_iter().enumerate().map(|(row, found)| {
        let range = lists.range(row).filter(|_| !is_null_at(&args[1], row))?;
        Some(if found == NULL_POSITION { 0 } else { (found - range.start + 1) as i64 })
    });
    Ok(Arc::new(results.collect::<Int64Array>()))
}

fn remove(args: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let lists = ListColumn::new(&args[0])?;
    let (keys, targets) = (encode_sort_keys(&lists.values)?, encode_sort_keys(&args[1])?);
    let result = ListColumn::gather(&lists.values, lists.row_count(), &mut |row, positions| {
        let Some(range) = lists.range(row) else { return Ok(false) };
        positions.extend(range.filter(|&at| keys.row(at) != targets.row(row)));
        Ok(!is_null_at(&args[1], row))
    });
    result?.into_array()
}

fn find_extreme(array: &ArrayRef, greatest: bool) -> Result<ArrayRef> {
    let lists = ListColumn::new(array)?;
    let keys = encode_sort_keys(&lists.values)?;
    let positions = lists.ranges().map(|range| {
        let candidates = range.unwrap_or_default().filter(|&at| !is_null_at(&lists.values, at));
        // Both choose the first of several equal elements.
        let found =
            if greatest { candidates.rev().max_by_key(|&at| keys.row(at)) } else { candidates.min_by_key(|&at| keys.row(at)) };
        found.unwrap_or(NULL_POSITION)
    });
    take_positions(&lists.values, &positions.collect::<Vec<_>>())
}

/// Keeps the first occurrence of each element.
pub(crate) fn deduplicate(lists: &ListColumn) -> Result<ListColumn> {
    let keys = encode_sort_keys(&lists.values)?;
    let mut seen = HashSet::new();
    lists.with_values(normalize_floats(&lists.values)?).rearrange(&mut |_, range, positions| {
        seen.clear();
        positions.extend(range.filter(|&at| seen.insert(keys.row(at))));
    })
}

fn union(args: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    deduplicate(&ListColumn::concatenate(&args.iter().map(ListColumn::new).collect::<Result<Vec<_>>>()?)?)?.into_array()
}

/// Returns the distinct elements of the first list that are in the second, or those that are not.
fn select_members(args: &[ArrayRef], in_both: bool) -> Result<ListColumn> {
    let (left, right) = (ListColumn::new(&args[0])?, ListColumn::new(&args[1])?);
    let (left_keys, right_keys) = (encode_sort_keys(&left.values)?, encode_sort_keys(&right.values)?);
    ListColumn::gather(&normalize_floats(&left.values)?, left.row_count(), &mut |row, positions| {
        let (Some(range), Some(other)) = (left.range(row), right.range(row)) else { return Ok(false) };
        let mut set: HashSet<_> = other.map(|at| right_keys.row(at)).collect();
        positions
            .extend(range.filter(|&at| if in_both { set.remove(&left_keys.row(at)) } else { set.insert(left_keys.row(at)) }));
        Ok(true)
    })
}

fn overlap(args: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let (left, right, common) = (ListColumn::new(&args[0])?, ListColumn::new(&args[1])?, select_members(args, true)?);
    let results = (0..left.row_count()).map(|row| {
        let overlaps = common.range(row)?.any(|at| !is_null_at(&common.values, at));
        let is_empty = left.range(row)?.is_empty() || right.range(row)?.is_empty();
        (overlaps || is_empty || !(has_null(&left, row) || has_null(&right, row))).then_some(overlaps)
    });
    Ok(Arc::new(results.collect::<BooleanArray>()))
}

/// Sorts each list in ascending order.
pub(crate) fn sort_lists(lists: &ListColumn, nulls_last: bool) -> Result<ListColumn> {
    let keys = encode_sort_keys(&lists.values)?;
    lists.rearrange(&mut |_, range, positions| {
        let start = positions.len();
        positions.extend(range);
        positions[start..].sort_by_key(|&at| (nulls_last && is_null_at(&lists.values, at), keys.row(at)));
    })
}

fn sort(args: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let lists = ListColumn::new(&args[0])?;
    let Some(ascending) = args.get(1) else {
        return sort_lists(&lists, /* nulls_last */ false)?.into_array();
    };
    let keys = encode_sort_keys(&lists.values)?;
    let result = ListColumn::gather(&lists.values, lists.row_count(), &mut |row, positions| {
        let Some(range) = lists.range(row) else { return Ok(false) };
        let (start, is_ascending) = (positions.len(), ascending.as_boolean().value(row));
        positions.extend(range);
        positions[start..]
            .sort_by(|&a, &b| if is_ascending { keys.row(a).cmp(&keys.row(b)) } else { keys.row(b).cmp(&keys.row(a)) });
        Ok(ascending.is_valid(row))
    });
    result?.into_array()
}
