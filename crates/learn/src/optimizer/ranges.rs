//! Data-parallel vector operations for the optimizers of wide models.
//!
//! A wide vector is divided into ranges of a fixed length, which the caller's threads process independently. Sums over
//! the ranges are added in order, so no result depends on the number of threads. A narrow vector is a single range.

use std::ops::Range;

use sheaf_learn_core::parallel::map_in_pool;

/// The length of a range. A few ranges fit in a core's cache.
const RANGE_LENGTH: usize = 1 << 12;
/// The number of interleaved sums in a dot product, which lets the compiler vectorize it.
const LANES: usize = 4;

/// Returns whether vectors of this length are wide.
pub(super) fn is_wide(length: usize) -> bool {
    length >= 1 << 16
}

/// Returns the results of `map` for the ranges of a vector, in order. There is at least one.
pub(crate) fn map_ranges<T: Send>(length: usize, map: impl Fn(Range<usize>) -> T + Sync) -> Vec<T> {
    if !is_wide(length) {
        return vec![map(0..length)];
    }
    let starts = (0..length).step_by(RANGE_LENGTH).collect();
    map_in_pool(starts, /* is_large */ true, |start| map(start..length.min(start + RANGE_LENGTH)))
}

/// Like [`map_ranges`], but `update` also gets the values of its range.
pub(crate) fn update_ranges<V: Send, T: Send>(values: &mut [V], update: impl Fn(Range<usize>, &mut [V]) -> T + Sync) -> Vec<T> {
    if !is_wide(values.len()) {
        return vec![update(0..values.len(), values)];
    }
    let ranges = (0..).step_by(RANGE_LENGTH).zip(values.chunks_mut(RANGE_LENGTH)).collect();
    map_in_pool(
        ranges,
        /* is_large */ true,
        |(start, values): (usize, &mut [V])| update(start..start + values.len(), values),
    )
}

/// Adds up the `N` sums of each range, in order.
pub(crate) fn add_up<const N: usize>(sums: impl IntoIterator<Item = [f64; N]>) -> [f64; N] {
    sums.into_iter().reduce(|total, sums| std::array::from_fn(|i| total[i] + sums[i])).unwrap_or([0.0; N])
}

/// Returns the dot product of each of the `left` vectors with each of the `right` ones, from one pass over them.
#[inline(always)]
pub(super) fn dot_products<const N: usize>(left: [&[f64]; N], right: [&[f64]; N]) -> [[f64; N]; N] {
    let blocks = left[0].len() / LANES;
    let [left_blocks, right_blocks] = [left, right].map(|side| side.map(|vector| &vector.as_chunks::<LANES>().0[..blocks]));
    let mut lanes = [[[0.0; LANES]; N]; N];
    for block in 0..blocks {
        for (lanes, a) in lanes.iter_mut().zip(left_blocks) {
            for (lanes, b) in lanes.iter_mut().zip(right_blocks) {
                *lanes = std::array::from_fn(|lane| lanes[lane] + a[block][lane] * b[block][lane]);
            }
        }
    }
    let tail = blocks * LANES;
    let total = |i: usize, j: usize| lanes[i][j].iter().sum::<f64>() + super::dot(&left[i][tail..], &right[j][tail..]);
    std::array::from_fn(|i| std::array::from_fn(|j| total(i, j)))
}

/// Returns a dot product. For narrow vectors, it is the plain sequential sum.
pub(super) fn dot(a: &[f64], b: &[f64]) -> f64 {
    if !is_wide(a.len()) {
        return super::dot(a, b);
    }
    map_ranges(a.len(), |range| dot_products([&a[range.clone()]], [&b[range]])[0][0]).into_iter().sum()
}

pub(super) fn norm(a: &[f64]) -> f64 {
    dot(a, a).sqrt()
}
