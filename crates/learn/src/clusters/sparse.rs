//! Distances between centers and rows whose features are all sparse, in time proportional to the stored entries.
//!
//! The sums skip only zero terms and keep the order of the features, so they are bit-for-bit identical to those of the
//! expanded rows.

use super::assign::Assigned;
use super::points::{Centres, PointBlock, nearest, not_below_zero};
use crate::kernels::{Design, LANES};

/// The sparse counterpart of `FeatureSpace::for_each_block`. The origin of sparse features is 0.
pub(super) fn each_block(
    design: &Design<'_>,
    centres: &Centres,
    mut with: impl FnMut(usize, usize, PointBlock<'_>, &[[f64; LANES]]),
) {
    let mut squares = vec![[0.0; LANES]; centres.count];
    let mut products = centres.halves.clone();
    for first in (0..design.rows).step_by(LANES) {
        let rows = LANES.min(design.rows - first);
        for lane in 0..rows {
            let mut norm = 0.0;
            products.copy_from_slice(&centres.halves);
            design.for_each_entry(first + lane, |slot, value| {
                norm += value * value;
                for (group, products) in products.iter_mut().enumerate() {
                    products.iter_mut().zip(centres.coordinates(group, slot)).for_each(|(sum, centre)| *sum -= value * centre);
                }
            });
            for (square, product) in squares.iter_mut().zip(products.as_flattened()) {
                square[lane] = not_below_zero(norm + 2.0 * product);
            }
        }
        with(first, rows, PointBlock::Sparse { design, first }, &squares);
    }
}

/// Assigns each row to its nearest center, and sums the rows of each cluster.
pub(super) fn assign(design: &Design<'_>, weights: Option<&[f64]>, centres: &[f64], origin: &[f64]) -> Assigned {
    let (width, packed) = (design.width, Centres::new(centres, origin));
    let mut out = Assigned { sse: 0.0, weights: vec![0.0; packed.count], sums: vec![0.0; centres.len()], far: Vec::new() };
    each_block(design, &packed, |first, rows, block, squares| {
        let (clusters, squares) = nearest(squares);
        for lane in 0..rows {
            let (cluster, square) = (clusters[lane] as usize, squares[lane]);
            let weight = weights.map_or(1.0, |weights| weights[first + lane]);
            out.sse += weight * square;
            out.weights[cluster] += weight;
            block.for_each_coordinate(lane, |slot, value| out.sums[cluster * width + slot] += weight * value);
            if weight > 0.0 && out.is_far(square) {
                out.keep(square, block.point(origin, lane));
            }
        }
    });
    out
}
