//! Distance bounds that carry a row's nearest center from one iteration to the next (Hamerly, "Making k-means even
//! faster", 2010).
//!
//! By the triangle inequality, a distance changes by no more than the center has moved. A row whose center is still
//! nearer than all others needs no search. The bounds never change the result: if rounding could matter, the row is
//! searched.

use super::distances::squared_distance;
use super::nearest::{CenterSearch, SquaredDistanceBounds};
use super::tile::{TILE_ROWS, Tile};

/// The relative amount by which a bound is loosened, to cover the rounding to `f32`.
const SLACK: f64 = 1e-6;
/// The absolute amount by which a bound is loosened, to cover underflow.
const MIN_DISTANCE: f64 = 1e-30;

/// The center and the distance bounds of each row of a shard.
#[derive(Debug, Default)]
pub(super) struct DistanceBounds {
    /// The centers that the bounds refer to, relative to the origin and concatenated.
    centers: Vec<f64>,
    pub clusters: Vec<u32>,
    /// An upper bound on the distance to the row's center, or NaN.
    upper: Vec<f32>,
    /// A lower bound on the distance to every other center, or NaN.
    lower: Vec<f32>,
}

impl DistanceBounds {
    pub fn bytes(&self) -> usize {
        size_of_val(&self.centers[..]) + size_of_val(&self.clusters[..]) + 2 * size_of_val(&self.upper[..])
    }

    /// Adapts the bounds to new centers, and returns the rows that must be searched, in ascending order.
    pub fn move_centers(&mut self, search: &CenterSearch, rows: usize) -> Vec<u32> {
        let previous_centers = std::mem::replace(&mut self.centers, search.centers.points().flatten().copied().collect());
        if previous_centers.len() != self.centers.len() || self.clusters.len() != rows {
            (self.clusters, self.upper, self.lower) = (vec![0; rows], vec![f32::INFINITY; rows], vec![0.0; rows]);
            return (0..rows as u32).collect();
        }
        // `min` turns NaN into infinity.
        let displacement = |(current, previous): (&[f64], &[f64])| {
            (squared_distance(current, previous).sqrt() * (1.0 + search.relative_error())).min(f64::INFINITY)
        };
        let displacements: Vec<f64> =
            search.centers.points().zip(previous_centers.chunks_exact(search.centers.width)).map(displacement).collect();
        let max_displacement = displacements.iter().copied().fold(0.0, f64::max);
        let mut unresolved = vec![0; rows];
        let mut unresolved_count = 0;
        for (row, ((cluster, stored_upper), stored_lower)) in
            (0..).zip(self.clusters.iter().zip(&mut self.upper).zip(&mut self.lower))
        {
            let upper = f64::from(*stored_upper) + displacements[*cluster as usize];
            let lower = f64::from(*stored_lower) - max_displacement;
            (*stored_upper, *stored_lower) = (round_up(upper), round_down(lower));
            let error = search.rounding_error(search.bound_squared_norm(upper * upper));
            let is_resolved = (lower > 0.0) & (lower * lower > upper * upper + 3.0 * error);
            // This appends the row without a branch, which would be hard to predict.
            unresolved[unresolved_count] = row;
            unresolved_count += usize::from(!is_resolved);
        }
        unresolved.truncate(unresolved_count);
        unresolved
    }

    /// Searches a tile that holds these rows, stores their centers and bounds, and returns the centers.
    #[inline(always)]
    pub fn search_rows(&mut self, search: &mut CenterSearch, tile: &Tile, rows: impl Iterator<Item = usize>) -> [u32; TILE_ROWS] {
        let mut bounds = SquaredDistanceBounds::default();
        let clusters = search.find_nearest(tile, Some(&mut bounds));
        let SquaredDistanceBounds { mut upper, mut lower } = bounds;
        upper.iter_mut().chain(&mut lower).for_each(|bound| *bound = bound.sqrt());
        for (position, row) in rows.enumerate() {
            self.clusters[row] = clusters[position];
            self.upper[row] = round_up(upper[position]);
            self.lower[row] = round_down(lower[position]);
        }
        clusters
    }
}

#[inline(always)]
fn round_up(bound: f64) -> f32 {
    (bound * (1.0 + SLACK) + MIN_DISTANCE) as f32
}

#[inline(always)]
fn round_down(bound: f64) -> f32 {
    let bound = (bound * (1.0 - SLACK) - MIN_DISTANCE) as f32;
    if bound > f32::MAX { f32::MAX } else { bound }
}
