//! Kernels of the higher-order functions.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int32Array, new_empty_array};
use arrow::compute::concat;
use arrow::datatypes::Int64Type;
use datafusion::common::{HashMap, Result, exec_err};

use super::BoundLambda;
use crate::collections::{build_map, deduplicate, sort_lists, wrap_entries};
use crate::values::lists::{ListColumn, NULL_POSITION, take_positions};
use crate::values::sort_keys::encode_sort_keys;

fn apply_to_elements(array: &ArrayRef, lambda: &BoundLambda<'_>) -> Result<(ListColumn, ArrayRef)> {
    let lists = ListColumn::new(array)?;
    let indices: Vec<i32> = lists.offsets.lengths().flat_map(|length| 0..length as i32).collect();
    let results = lambda.apply(&[Arc::clone(&lists.values), Arc::new(Int32Array::from(indices))], &lists.element_rows())?;
    Ok((lists, results))
}

fn apply_to_entries(map: &ArrayRef, lambda: &BoundLambda<'_>) -> Result<(ListColumn, ArrayRef)> {
    let entries = ListColumn::new(map)?;
    let results = lambda.apply(&[entries.field(0), entries.field(1)], &entries.element_rows())?;
    Ok((entries, results))
}

fn keep_matching((lists, conditions): (ListColumn, ArrayRef)) -> Result<ListColumn> {
    let conditions = conditions.as_boolean();
    lists.rearrange(&mut |_, range, positions| {
        positions.extend(range.filter(|&at| conditions.is_valid(at) && conditions.value(at)))
    })
}

pub(super) fn transform(values: &[ArrayRef], lambdas: &[BoundLambda<'_>]) -> Result<ArrayRef> {
    let (lists, results) = apply_to_elements(&values[0], &lambdas[0])?;
    lists.with_values(results).into_array()
}

pub(super) fn filter(values: &[ArrayRef], lambdas: &[BoundLambda<'_>]) -> Result<ArrayRef> {
    keep_matching(apply_to_elements(&values[0], &lambdas[0])?)?.into_array()
}

/// Combines conditions in three-valued logic. One `decisive` value settles the result: true for OR, and false for AND.
pub(super) fn quantify(values: &[ArrayRef], lambdas: &[BoundLambda<'_>], decisive: bool) -> Result<ArrayRef> {
    let (lists, conditions) = apply_to_elements(&values[0], &lambdas[0])?;
    let conditions = conditions.as_boolean();
    let results =
        lists.ranges().map(|range| match range.clone()?.any(|at| conditions.is_valid(at) && conditions.value(at) == decisive) {
            true => Some(decisive),
            false => range?.all(|at| conditions.is_valid(at)).then_some(!decisive),
        });
    Ok(Arc::new(results.collect::<BooleanArray>()))
}

/// Folds all rows in lockstep. They are ordered by decreasing length, so that the unfinished ones are always a prefix.
pub(super) fn fold(values: &[ArrayRef], lambdas: &[BoundLambda<'_>]) -> Result<ArrayRef> {
    let lists = ListColumn::new(&values[0])?;
    let lengths: Vec<usize> = lists.offsets.lengths().collect();
    let mut rows: Vec<usize> = (0..lists.row_count()).filter(|&row| values[0].is_valid(row)).collect();
    rows.sort_by_key(|&row| std::cmp::Reverse(lengths[row]));
    let (mut states, mut finished) = (take_positions(&values[1], &rows)?, vec![new_empty_array(values[1].data_type())]);
    for step in 0..=rows.first().map_or(0, |&row| lengths[row]) {
        let active = &rows[..rows.partition_point(|&row| lengths[row] > step)];
        if active.len() < states.len() {
            finished.push(take_positions(&states, &(active.len()..states.len()).collect::<Vec<_>>())?);
        }
        let positions: Vec<usize> = active.iter().map(|&row| lists.offsets[row] as usize + step).collect();
        states = lambdas[0].apply(&[states.slice(0, active.len()), take_positions(&lists.values, &positions)?], active)?;
    }
    let mut results = concat(&finished.iter().rev().map(|states| states.as_ref()).collect::<Vec<_>>())?;
    if let Some(finish) = lambdas.get(1) {
        results = finish.apply(&[results], &rows)?;
    }
    let mut positions = vec![NULL_POSITION; lists.row_count()];
    for (position, &row) in rows.iter().enumerate() {
        positions[row] = position;
    }
    take_positions(&results, &positions)
}

pub(super) fn zip_with(values: &[ArrayRef], lambdas: &[BoundLambda<'_>]) -> Result<ArrayRef> {
    let lists = ListColumn::align(&[ListColumn::new(&values[0])?, ListColumn::new(&values[1])?])?;
    let results = lambdas[0].apply(&[Arc::clone(&lists[0].values), Arc::clone(&lists[1].values)], &lists[0].element_rows())?;
    lists[0].with_values(results).into_array()
}

/// Sorts with a stable quicksort that evaluates the comparator once per level of recursion, for all rows together.
pub(super) fn sort(values: &[ArrayRef], lambdas: &[BoundLambda<'_>]) -> Result<ArrayRef> {
    let lists = ListColumn::new(&values[0])?;
    let Some(comparator) = lambdas.first() else {
        return sort_lists(&lists, /* nulls_last */ true)?.into_array();
    };
    let element_rows = lists.element_rows();
    let mut order: Vec<usize> = (0..element_rows.len()).collect();
    let mut segments: Vec<Range<usize>> = lists.ranges().flatten().filter(|segment| segment.len() > 1).collect();
    while !segments.is_empty() {
        // Like Java's sort, ask only whether the later of two elements is less than the earlier one.
        let (mut later, mut earlier) = (Vec::new(), Vec::new());
        for segment in &segments {
            let (pivot, others) = choose_pivot(&order[segment.clone()]);
            later.extend(others.iter().map(|&element| element.max(pivot)));
            earlier.extend(others.iter().map(|&element| element.min(pivot)));
        }
        let rows: Vec<usize> = later.iter().map(|&element: &usize| element_rows[element]).collect();
        let signs =
            comparator.apply(&[take_positions(&lists.values, &later)?, take_positions(&lists.values, &earlier)?], &rows)?;
        if signs.null_count() > 0 {
            return exec_err!("the comparator of array_sort returned null; return a negative number, zero or a positive number");
        }
        let mut is_inverted = signs.as_primitive::<Int64Type>().values().iter().map(|&sign| sign < 0);
        for segment in std::mem::take(&mut segments) {
            let (pivot, others) = choose_pivot(&order[segment.clone()]);
            let (before, after): (Vec<usize>, Vec<usize>) =
                others.into_iter().partition(|&element| is_inverted.next() == Some(element > pivot));
            let middle = segment.start + before.len();
            segments.extend([segment.start..middle, middle + 1..segment.end].into_iter().filter(|part| part.len() > 1));
            order[segment].copy_from_slice(&[before, vec![pivot], after].concat());
        }
    }
    lists.with_values(take_positions(&lists.values, &order)?).into_array()
}

/// Returns a pivot and the other elements. The choice depends only on the length, and so not on the batch.
fn choose_pivot(elements: &[usize]) -> (usize, Vec<usize>) {
    let mut others = elements.to_vec();
    let scrambled = (elements.len() as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32;
    (others.remove(((scrambled * elements.len() as u64) >> 32) as usize), others)
}

pub(super) fn map_filter(values: &[ArrayRef], lambdas: &[BoundLambda<'_>]) -> Result<ArrayRef> {
    let entries = keep_matching(apply_to_entries(&values[0], &lambdas[0])?)?;
    wrap_entries(&entries.with_values(entries.field(0)), entries.field(1))
}

pub(super) fn transform_keys(values: &[ArrayRef], lambdas: &[BoundLambda<'_>]) -> Result<ArrayRef> {
    let (entries, keys) = apply_to_entries(&values[0], &lambdas[0])?;
    build_map(&entries.with_values(keys), entries.field(1))
}

pub(super) fn transform_values(values: &[ArrayRef], lambdas: &[BoundLambda<'_>]) -> Result<ArrayRef> {
    let (entries, results) = apply_to_entries(&values[0], &lambdas[0])?;
    wrap_entries(&entries.with_values(entries.field(0)), results)
}

pub(super) fn map_zip_with(values: &[ArrayRef], lambdas: &[BoundLambda<'_>]) -> Result<ArrayRef> {
    let maps = [ListColumn::new(&values[0])?, ListColumn::new(&values[1])?];
    let keys = deduplicate(&ListColumn::concatenate(&maps.each_ref().map(|map| map.with_values(map.field(0))))?)?;
    let (rows, all_keys) = (keys.element_rows(), encode_sort_keys(&keys.values)?);
    let mut parameters = vec![Arc::clone(&keys.values)];
    for map in &maps {
        let own_keys = encode_sort_keys(&map.field(0))?;
        // A map from a file can repeat a key. Inserting in reverse keeps the first entry.
        let index: HashMap<_, usize> =
            map.element_rows().into_iter().enumerate().rev().map(|(at, row)| ((row, own_keys.row(at)), at)).collect();
        let positions =
            rows.iter().enumerate().map(|(at, &row)| index.get(&(row, all_keys.row(at))).copied().unwrap_or(NULL_POSITION));
        parameters.push(take_positions(&map.field(1), &positions.collect::<Vec<_>>())?);
    }
    wrap_entries(&keys, lambdas[0].apply(&parameters, &rows)?)
}
