//! K-means distances between centers and rows whose features are all sparse, in time proportional to the stored
//! entries.
//!
//! The sums skip only zero terms and keep the order of the features, so they are bit-for-bit identical to those of the
//! dense kernel in [`super::distances`]. As there, a *block* is `LANES` consecutive rows, and a *lane* is a row's
//! position in its block.

use sheaf_learn_core::kernels::DesignMatrix;

use super::distances::{PackedCenters, nearest_centers};
use crate::clusters::assignment::{AssignmentDetail, ClusterAssignment};
use crate::clusters::distances::for_each_block;

/// Assigns each row to its nearest center, and sums the rows of each cluster. The loss is always exact.
pub(super) fn assign_sparse_rows(
    design: &DesignMatrix<'_>,
    weights: Option<&[f64]>,
    (centers, origin): (&[f64], &[f64]),
    detail: AssignmentDetail,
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
            if detail == AssignmentDetail::Distances && weight > 0.0 && assignment.is_among_farthest(squared_distance) {
                assignment.insert_farthest(squared_distance, block.point(origin, lane));
            }
        }
    });
    assignment
}
