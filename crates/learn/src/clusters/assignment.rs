//! The partial result of assigning rows to their nearest centers.

use serde::{Deserialize, Serialize};
use sheaf_numeric::partial::MergeablePartial;

/// The number of rows farthest from their centers that a step keeps, to reinitialize empty clusters.
const FARTHEST_ROWS: usize = 8;

/// The values that an assignment step must compute.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AssignmentDetail {
    /// The sums and weights of the clusters. The loss is only good enough for a progress report.
    Sums,
    /// Also the distance of every row to its center, which gives the exact loss and the farthest rows.
    Distances,
}

/// The per-cluster sums for one set of centers.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ClusterAssignment {
    /// Σ weight · squared distance.
    pub(super) sse: f64,
    /// The total row weight of each cluster.
    pub(super) weights: Vec<f64>,
    /// The weighted sum of the points of each cluster, concatenated.
    pub(super) sums: Vec<f64>,
    /// The squared distance and coordinates of the rows that are farthest from their centers. It is empty
    /// with [`AssignmentDetail::Sums`].
    #[serde(rename = "far")]
    pub(super) farthest_rows: Vec<(f64, Vec<f64>)>,
}

pub(super) fn add_elementwise(left: &mut [f64], right: &[f64]) {
    left.iter_mut().zip(right).for_each(|(l, r)| *l += r);
}

impl MergeablePartial for ClusterAssignment {
    fn merge(&mut self, right: Self) {
        self.sse += right.sse;
        add_elementwise(&mut self.weights, &right.weights);
        add_elementwise(&mut self.sums, &right.sums);
        self.farthest_rows.extend(right.farthest_rows);
        self.farthest_rows.sort_by(|a, b| b.0.total_cmp(&a.0));
        self.farthest_rows.truncate(FARTHEST_ROWS);
    }
}

impl ClusterAssignment {
    /// Returns whether a row at this squared distance belongs in `farthest_rows`.
    pub(super) fn is_among_farthest(&self, squared_distance: f64) -> bool {
        self.farthest_rows.len() < FARTHEST_ROWS || self.farthest_rows.last().is_some_and(|(last, _)| squared_distance > *last)
    }

    #[cold]
    pub(super) fn insert_farthest(&mut self, squared_distance: f64, point: Vec<f64>) {
        let position = self.farthest_rows.partition_point(|(other, _)| *other >= squared_distance);
        self.farthest_rows.insert(position, (squared_distance, point));
        self.farthest_rows.truncate(FARTHEST_ROWS);
    }
}
