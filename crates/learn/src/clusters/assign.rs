//! The assignment step of k-means: finds the nearest center of each row in a shard, and sums the rows of each cluster.
//!
//! Each tile of rows is read once, searched and added to the sums, in the order of the rows. With many centers,
//! distance bounds let most rows skip the search. Points and centers are taken relative to an *origin* near the data,
//! to limit cancellation. The *width* is the number of coordinates of a point.

use sheaf_learn_core::kernels::DesignMatrix;
use sheaf_numeric::simd::{SimdKernel, SimdLevel, SimdVector};

use super::assignment::{AssignmentDetail, ClusterAssignment};
use super::bounds::DistanceBounds;
use super::distances::{BlockReader, FeatureSpace};
use super::nearest::CenterSearch;
use super::prefetch::BlockPrefetcher;
use super::sparse::assign_sparse_rows;
use super::tile::{ClusterTable, TILE_ROWS, Tile, create_tile, squared_norms};

/// Reading a row a second time takes about as long as screening this many centers.
const READ_COST: usize = 24;
/// Copying a row to another tile takes about as long as screening this many centers.
const COPY_COST: usize = 32;
/// The number of centers from which distance bounds save more than they cost.
const MIN_BOUNDED_CENTERS: usize = 2 * READ_COST;
/// A loss from the cluster sums that is below this fraction of Σ weight · ‖x‖² has lost too many digits to be reported.
const MIN_LOSS_FRACTION: f64 = 1e-6;

/// The training rows of a shard: the transform to points, the features and the weights.
pub(super) type WeightedRows<'a> = (&'a FeatureSpace, &'a DesignMatrix<'a>, Option<&'a [f64]>);

/// The values that a shard carries from one iteration to the next.
#[derive(Debug, Default)]
pub(super) struct AssignmentCache {
    /// Σ weight · ‖x‖².
    total_squares: Option<f64>,
    bounds: DistanceBounds,
}

impl AssignmentCache {
    pub(super) fn bytes(&self) -> usize {
        self.bounds.bytes()
    }
}

/// Assigns each row to the nearest of the concatenated `centers`, and sums the rows of each cluster. `origin` must be
/// the same in all iterations, and 0 for non-numeric features.
///
/// # Panics
/// Panics if the design matrix has no features, or a different number than the feature space.
pub(super) fn assign_rows(
    simd_level: SimdLevel,
    rows: WeightedRows<'_>,
    (centers, origin): (&[f64], &[f64]),
    detail: AssignmentDetail,
    cache: &mut AssignmentCache,
) -> ClusterAssignment {
    let (space, design, weights) = rows;
    assert!(space.width() == design.width && design.width > 0, "the design matrix must match the feature space");
    if design.is_all_sparse() {
        return assign_sparse_rows(design, weights, (centers, origin), detail);
    }
    let mut search = CenterSearch::new(simd_level, centers, origin);
    let mut assignment = simd_level.run(AssignKernel { rows, origin, search: &mut search, detail, cache });
    if detail == AssignmentDetail::Sums {
        assignment.sse = match cache.total_squares.and_then(|total| derive_loss(total, &search.centers, &assignment)) {
            Some(sse) => sse,
            None => {
                let detail = AssignmentDetail::Distances;
                simd_level.run(AssignKernel { rows, origin, search: &mut search, detail, cache }).sse
            }
        };
    }
    // The kernel summed points relative to the origin, so add it back.
    for (sums, weight) in assignment.sums.chunks_exact_mut(design.width).zip(&assignment.weights) {
        sums.iter_mut().zip(origin).for_each(|(sum, origin)| *sum += weight * origin);
    }
    assignment
}

/// Returns Σ weight · ‖x − c‖² from Σ weight · ‖x‖² and the sums of the clusters, unless cancellation ruins it.
fn derive_loss(total_squares: f64, centers: &ClusterTable, assignment: &ClusterAssignment) -> Option<f64> {
    let mut sse = total_squares;
    for ((center, sums), weight) in centers.points().zip(assignment.sums.chunks_exact(centers.width)).zip(&assignment.weights) {
        sse += center.iter().zip(sums).map(|(c, sum)| c * (weight * c - 2.0 * sum)).sum::<f64>();
    }
    (sse.is_finite() && sse >= MIN_LOSS_FRACTION * total_squares).then_some(sse)
}

/// The SIMD kernel of the assignment step. Its sums are relative to the origin, and it computes the loss only with
/// [`AssignmentDetail::Distances`].
struct AssignKernel<'a> {
    rows: WeightedRows<'a>,
    origin: &'a [f64],
    search: &'a mut CenterSearch,
    detail: AssignmentDetail,
    cache: &'a mut AssignmentCache,
}

impl SimdKernel for AssignKernel<'_> {
    type Output = ClusterAssignment;

    #[inline(always)]
    fn run<V: SimdVector>(mut self) -> ClusterAssignment {
        let (space, design, weights) = self.rows;
        let center_count = self.search.centers.count;
        let tile = &mut *create_tile(design.width);
        let spare_tile = &mut *create_tile(design.width);
        let reader = BlockReader::new(space, design, self.origin);
        self.search.prefetcher = BlockPrefetcher::new(design, TILE_ROWS);
        let keeps_bounds = center_count >= MIN_BOUNDED_CENTERS;
        let is_assigned = keeps_bounds && self.assign_by_bounds::<V>(&reader, tile, spare_tile);
        let mut sums = ClusterTable::new(center_count, design.width);
        let mut assignment =
            ClusterAssignment { sse: 0.0, weights: vec![0.0; center_count], sums: Vec::new(), farthest_rows: Vec::new() };
        let mut total_squares = 0.0;
        for first_row in (0..design.rows).step_by(TILE_ROWS) {
            let rows = first_row..design.rows.min(first_row + TILE_ROWS);
            self.search.prefetcher.start_block(first_row);
            reader.read::<V>(first_row, tile);
            let mut clusters = [0; TILE_ROWS];
            if is_assigned {
                clusters[..rows.len()].copy_from_slice(&self.cache.bounds.clusters[rows.clone()]);
            } else if keeps_bounds {
                clusters = self.cache.bounds.search_rows(self.search, tile, rows.clone());
            } else {
                clusters = self.search.find_nearest(tile, None);
            }
            let row_weights = weights.map(|weights| &weights[rows.clone()]);
            let weights = row_weights.unwrap_or(&[1.0; TILE_ROWS][..rows.len()]);
            sums.add_rows::<V>(tile, &clusters[..rows.len()], row_weights);
            clusters.iter().zip(weights).for_each(|(cluster, weight)| assignment.weights[*cluster as usize] += weight);
            if self.cache.total_squares.is_none() {
                squared_norms(tile).iter().zip(weights).for_each(|(norm, weight)| total_squares += weight * norm);
            }
            if self.detail == AssignmentDetail::Distances {
                self.search.centers.gather::<V>(&clusters, spare_tile);
                add_distances(&mut assignment, tile, spare_tile, weights, self.origin);
            }
        }
        self.cache.total_squares.get_or_insert(total_squares);
        assignment.sums = sums.points().flatten().copied().collect();
        assignment
    }
}

impl AssignKernel<'_> {
    /// Searches only the rows that their bounds leave unresolved, and stores the clusters with the bounds. Returns
    /// false if there are so many of them that it is faster to search all rows.
    #[inline(always)]
    fn assign_by_bounds<V: SimdVector>(
        &mut self,
        reader: &BlockReader<'_, TILE_ROWS>,
        tile: &mut Tile,
        gathered: &mut Tile,
    ) -> bool {
        let (_, design, _) = self.rows;
        let center_count = self.search.centers.count;
        let unresolved = self.cache.bounds.move_centers(self.search, design.rows);
        if unresolved.len() * (center_count + COPY_COST) + design.rows * READ_COST > design.rows * center_count {
            return false;
        }
        let mut filled_row = None;
        for batch in unresolved.chunks(TILE_ROWS) {
            for (position, row) in batch.iter().enumerate() {
                let source = *row as usize % TILE_ROWS;
                let first_row = *row as usize - source;
                if filled_row.replace(first_row) != Some(first_row) {
                    self.search.prefetcher.start_block(first_row);
                    reader.read::<V>(first_row, tile);
                }
                gathered.iter_mut().zip(&*tile).for_each(|(out, values)| out[position] = values[source]);
            }
            self.cache.bounds.search_rows(self.search, gathered, batch.iter().map(|row| *row as usize));
        }
        true
    }
}

/// Adds the squared distances between the rows of a tile and their centers to the loss, and keeps the farthest rows.
#[inline(always)]
fn add_distances(assignment: &mut ClusterAssignment, tile: &Tile, centers: &Tile, weights: &[f64], origin: &[f64]) {
    // A distance is the total of four sums, each over every fourth coordinate.
    let mut sums = [[0.0; TILE_ROWS]; 4];
    for (feature_index, (values, coordinates)) in tile.iter().zip(centers).enumerate() {
        let sums = &mut sums[feature_index % 4];
        for row in 0..TILE_ROWS {
            sums[row] += (values[row] - coordinates[row]) * (values[row] - coordinates[row]);
        }
    }
    for (row, weight) in weights.iter().enumerate() {
        // A row with a missing value is infinitely far away.
        let squared_distance = ((sums[0][row] + sums[2][row]) + (sums[1][row] + sums[3][row])).min(f64::INFINITY);
        assignment.sse += weight * squared_distance;
        if *weight > 0.0 && assignment.is_among_farthest(squared_distance) {
            let point = origin.iter().zip(tile).map(|(origin, values)| origin + values[row]).collect();
            assignment.insert_farthest(squared_distance, point);
        }
    }
}

/// Returns the concatenated sums of the weighted points of `count` clusters, given the cluster of each row, and
/// Σ weight · ‖x‖².
pub(super) fn sum_by_cluster(simd_level: SimdLevel, rows: WeightedRows<'_>, clusters: &[u32], count: usize) -> (Vec<f64>, f64) {
    let (_, design, weights) = rows;
    if !design.is_all_sparse() {
        return simd_level.run(SumKernel { rows, clusters, count });
    }
    let mut sums = vec![0.0; count * design.width];
    let mut total_squares = 0.0;
    for (row, cluster) in clusters.iter().enumerate() {
        let sums = &mut sums[*cluster as usize * design.width..];
        let weight = weights.map_or(1.0, |weights| weights[row]);
        design.for_each_entry(row, |feature_index, value| {
            sums[feature_index] += weight * value;
            total_squares += weight * value * value;
        });
    }
    (sums, total_squares)
}

/// The SIMD kernel of [`sum_by_cluster`].
struct SumKernel<'a> {
    rows: WeightedRows<'a>,
    clusters: &'a [u32],
    count: usize,
}

impl SimdKernel for SumKernel<'_> {
    type Output = (Vec<f64>, f64);

    #[inline(always)]
    fn run<V: SimdVector>(self) -> (Vec<f64>, f64) {
        let (space, design, weights) = self.rows;
        let origin = vec![0.0; design.width];
        let tile = &mut *create_tile(design.width);
        let mut sums = ClusterTable::new(self.count, design.width);
        let reader = BlockReader::new(space, design, &origin);
        let mut prefetcher = BlockPrefetcher::new(design, TILE_ROWS);
        let portion = prefetcher.count_groups().div_ceil(2);
        let mut total_squares = 0.0;
        for (first_row, clusters) in (0..).step_by(TILE_ROWS).zip(self.clusters.chunks(TILE_ROWS)) {
            prefetcher.start_block(first_row);
            reader.read::<V>(first_row, tile);
            prefetcher.issue(portion);
            let row_weights = weights.map(|weights| &weights[first_row..][..clusters.len()]);
            let weights = row_weights.unwrap_or(&[1.0; TILE_ROWS][..clusters.len()]);
            squared_norms(tile).iter().zip(weights).for_each(|(norm, weight)| total_squares += weight * norm);
            prefetcher.issue(portion);
            sums.add_rows::<V>(tile, clusters, row_weights);
        }
        (sums.points().flatten().copied().collect(), total_squares)
    }
}

#[cfg(test)]
mod tests;
