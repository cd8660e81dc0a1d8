//! Distances between centers and rows whose features are all sparse, in time proportional to the stored entries.
//!
//! The sums skip only zero terms and keep the order of the features, so they are bit-for-bit identical to those of the
//! expanded rows.

use super::assign::ClusterAssignment;
use super::distances::{PackedCenters, PointBlock, clamp_non_negative, nearest_centers};
use crate::kernels::{DesignMatrix, LANES};

/// The sparse counterpart of `FeatureSpace::for_each_block`. The origin of sparse features is 0.
pub(super) fn for_each_block(
    design: &DesignMatrix<'_>,
    centers: &PackedCenters,
    mut visit: impl FnMut(usize, usize, PointBlock<'_>, &[[f64; LANES]]),
) {
    let mut squares = vec![[0.0; LANES]; centers.count];
    let mut products = centers.half_norms.clone();
    for first in (0..design.rows).step_by(LANES) {
        let rows = LANES.min(design.rows - first);
        for lane in 0..rows {
            let mut norm = 0.0;
            products.copy_from_slice(&centers.half_norms);
            design.for_each_entry(first + lane, |slot, value| {
                norm += value * value;
                for (group, products) in products.iter_mut().enumerate() {
                    products.iter_mut().zip(centers.coordinates(group, slot)).for_each(|(sum, centre)| *sum -= value * centre);
                }
            });
            for (square, product) in squares.iter_mut().zip(products.as_flattened()) {
                square[lane] = clamp_non_negative(norm + 2.0 * product);
            }
        }
        visit(first, rows, PointBlock::Sparse { design, first }, &squares);
    }
}

/// Assigns each row to its nearest center, and sums the rows of each cluster.
pub(super) fn assign_sparse_rows(
    design: &DesignMatrix<'_>,
    weights: Option<&[f64]>,
    centres: &[f64],
    origin: &[f64],
) -> ClusterAssignment {
    let (width, packed) = (design.width, PackedCenters::new(centres, origin));
    let mut out =
        ClusterAssignment { sse: 0.0, weights: vec![0.0; packed.count], sums: vec![0.0; centres.len()], far: Vec::new() };
    for_each_block(design, &packed, |first, rows, block, squares| {
        let (clusters, squares) = nearest_centers(squares);
        for lane in 0..rows {
            let (cluster, square) = (clusters[lane] as usize, squares[lane]);
            let weight = weights.map_or(1.0, |weights| weights[first + lane]);
            out.sse += weight * square;
            out.weights[cluster] += weight;
            block.for_each_coordinate(lane, |slot, value| out.sums[cluster * width + slot] += weight * value);
            if weight > 0.0 && out.is_among_farthest(square) {
                out.insert_farthest(square, block.point(origin, lane));
            }
        }
    });
    out
}
