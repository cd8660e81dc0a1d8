//! Data-parallel vector operations for the optimizers of wide models.
//!
//! A wide vector is divided into ranges of a fixed length, which the caller's threads process independently. Sums over
//! the ranges are added in order, so no result depends on the number of threads.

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

/// Returns the results of `map` for the ranges of a vector, in order.
pub(super) fn map_ranges<T: Send>(length: usize, map: impl Fn(Range<usize>) -> T + Send + Sync) -> Vec<T> {
    let starts = (0..length).step_by(RANGE_LENGTH).collect();
    map_in_pool(starts, is_wide(length), |start| map(start..length.min(start + RANGE_LENGTH)))
}

/// Calls `update` with each range and its values.
pub(super) fn update_ranges(values: &mut [f64], update: impl Fn(Range<usize>, &mut [f64]) + Send + Sync) {
    let is_large = is_wide(values.len());
    let ranges = (0..).step_by(RANGE_LENGTH).zip(values.chunks_mut(RANGE_LENGTH)).collect();
    map_in_pool(ranges, is_large, |(start, values): (usize, &mut [f64])| update(start..start + values.len(), values));
}

/// Sets each element of `out` to a function of the elements of `a` and `b`. It reuses the allocation, because for a
/// million coordinates, allocating costs more than computing.
pub(super) fn combine_into(out: &mut Vec<f64>, a: &[f64], b: &[f64], combine: impl Fn(f64, f64) -> f64 + Send + Sync) {
    out.resize(a.len(), 0.0);
    update_ranges(out, |range, out| {
        for ((out, a), b) in out.iter_mut().zip(&a[range.clone()]).zip(&b[range]) {
            *out = combine(*a, *b);
        }
    });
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
