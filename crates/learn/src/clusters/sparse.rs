//! K-means distances between centers and rows whose features are all sparse, in time proportional to the stored
//! entries.
//!
//! The sums skip only zero terms and keep the order of the features, so they are bit-for-bit identical to those of the
//! dense kernel in [`super::distances`]. As there, a *block* is `LANES` consecutive rows, and a *lane* is a row's
//! position in its block.

use sheaf_learn_core::kernels::DesignMatrix;
use sheaf_numeric::simd::LANES;

use super::assign::ClusterAssignment;
use super::distances::{PackedCenters, PointBlock, clamp_non_negative, nearest_centers};

/// The sparse counterpart of `FeatureSpace::for_each_block`. The origin of sparse features is 0.
pub(super) fn for_each_block(
    design: &DesignMatrix<'_>,
    centers: &PackedCenters,
    mut visit: impl FnMut(usize, usize, PointBlock<'_>, &[[f64; LANES]]),
) {
    let mut squared_distances = vec![[0.0; LANES]; centers.count];
    // `products` accumulates ‖c‖²/2 − x·c for one row and every center.
    let mut products = centers.half_norms.clone();
    for first in (0..design.rows).step_by(LANES) {
        let rows = LANES.min(design.rows - first);
        for lane in 0..rows {
            let mut squared_norm = 0.0;
            products.copy_from_slice(&centers.half_norms);
            design.for_each_entry(first + lane, |feature_index, value| {
                squared_norm += value * value;
                for (group, products) in products.iter_mut().enumerate() {
                    products
                        .iter_mut()
                        .zip(centers.coordinates(group, feature_index))
                        .for_each(|(sum, center)| *sum -= value * center);
                }
            });
            for (squared_distance, product) in squared_distances.iter_mut().zip(products.as_flattened()) {
                squared_distance[lane] = clamp_non_negative(squared_norm + 2.0 * product);
            }
        }
        visit(first, rows, PointBlock::Sparse { design, first }, &squared_distances);
    }
}

/// Assigns each row to its nearest center, and sums the rows of each cluster.
pub(super) fn assign_sparse_rows(
    design: &DesignMatrix<'_>,
    weights: Option<&[f64]>,
    centers: &[f64],
    origin: &[f64],
) -> ClusterAssignment {
    let (width, packed) = (design.width, PackedCenters::new(centers, origin));
    let mut assignment = ClusterAssignment {
        sse: 0.0,
        weights: vec![0.0; packed.count],
        sums: vec![0.0; centers.len()],
        farthest_rows: Vec::new(),
    };
    for_each_block(design, &packed, |first, rows, block, squared_distances| {
        let (clusters, squared_distances) = nearest_centers(squared_distances);
        for lane in 0..rows {
            let (cluster, squared_distance) = (clusters[lane] as usize, squared_distances[lane]);
            let weight = weights.map_or(1.0, |weights| weights[first + lane]);
            assignment.sse += weight * squared_distance;
            assignment.weights[cluster] += weight;
            block.for_each_coordinate(lane, |feature_index, value| {
                assignment.sums[cluster * width + feature_index] += weight * value
            });
            if weight > 0.0 && assignment.is_among_farthest(squared_distance) {
                assignment.insert_farthest(squared_distance, block.point(origin, lane));
            }
        }
    });
    assignment
}
