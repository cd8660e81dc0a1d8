//! Single-precision screening for the nearest centers of a tile of rows.
//!
//! Distances in `f32` with fused multiply-add take a quarter of the time of those in `f64`. They only rule out centers
//! that are farther than another by more than the rounding error, so screening never changes an assignment.
//!
//! # Error bound
//!
//! Take a row x and a center c with n ≤ 2²⁰ coordinates. Let u = 2⁻²⁴, e = 2(n + 8)u and M = ‖x‖² + ‖c‖². The *score*
//! of c is s(c) = (1/2 − e)‖c‖² − x·c in `f32`. Each of its terms is rounded at most n + 3 times, and their magnitudes
//! sum to at most M, so its error is at most M(n + 3)u / (1 − (n + 3)u) < 0.54eM, with or without fused operations.
//! Likewise, the `f32` norm N differs from ‖x‖² by less than 0.54e‖x‖² ≤ 0.07‖x‖². Let d(c) be the squared distance,
//! either the true one or that in `f64`, which differ by far less than 0.01eM. Then
//!
//! ```text
//! s(c) − 0.55e‖x‖²  ≤  (d(c) − ‖x‖²)/2  ≤  s(c) + 0.55e‖x‖² + 1.55e‖c‖²
//! ```
//!
//! So c is strictly farther than the center b with the lowest score if s(c) > s(b) + 1.1e‖x‖² + 1.55e‖b‖². The *cutoff*
//! T = s(b) + 2eN + 2e‖b‖² exceeds that by at least 8uM, which covers its own rounding errors of less than 3uM. It also
//! follows that d(b) ≤ N + 2T and d(c) ≥ (1 − 2e)N + 2s(c).
//!
//! Nothing overflows while the squared norms are below [`MAX_SQUARED_NORM`]. An underflow adds at most 2⁻¹⁵⁰ to a
//! result, or 2⁻¹⁵⁰|y| ≤ 2⁻⁵⁰y² + 2⁻²⁵⁰ if the result is then multiplied by a coordinate y. The first part of that is
//! negligible next to eM, and [`UNDERFLOW_ERROR`] covers the rest.

use sheaf_numeric::simd::{F32Vector, LANES};

use super::prefetch::BlockPrefetcher;
use super::tile::{AlignedArrays, ClusterTable, LowestTwo, TILE_ROWS, Tile};

/// The number of centers whose scores are computed together. Their ten sums hide the latency of the multiply-adds, and
/// leave enough of 16 registers for the operands.
const GROUP_SIZE: usize = 5;
/// The largest number of coordinates for which the error bound holds.
const MAX_SCREENED_WIDTH: usize = 1 << 20;
/// Rows and centers whose squared norms are below this cannot cause an overflow.
const MAX_SQUARED_NORM: f32 = 1e30;
/// An upper bound on the total error from underflow.
const UNDERFLOW_ERROR: f32 = 1e-30;

/// The centers in single precision, and the buffers for one tile.
pub(super) struct CenterScreen {
    /// For each group of centers and each feature index, the negated coordinates.
    negated_centers: Vec<[f32; GROUP_SIZE]>,
    /// (1/2 − e)‖c‖² of each center.
    offsets: Vec<[f32; GROUP_SIZE]>,
    /// 2e‖c‖² of each center, plus the error from underflow. All are infinite if the error bound does not hold.
    margins: Vec<f32>,
    /// 2e.
    relative_margin: f32,
    points: AlignedArrays<f32, TILE_ROWS>,
    /// The scores of the last tile, for each center.
    scores: AlignedArrays<f32, TILE_ROWS>,
}

/// The result of screening, for each row of a tile.
pub(super) struct ScreenedTile {
    /// The center with the lowest score.
    pub clusters: [u32; TILE_ROWS],
    /// A center with a higher score than this is not the nearest. It is infinite if no center can be ruled out.
    pub cutoffs: [f32; TILE_ROWS],
    /// The second lowest score.
    pub second_scores: [f32; TILE_ROWS],
    /// ‖x‖².
    norms: [f32; TILE_ROWS],
    relative_margin: f32,
}

impl ScreenedTile {
    /// Returns whether all centers but one are ruled out.
    #[inline(always)]
    pub fn is_certain(&self, row: usize) -> bool {
        self.second_scores[row] > self.cutoffs[row]
    }

    /// Returns an upper bound on the squared distance to the center with the lowest score.
    #[inline(always)]
    pub fn upper_bound(&self, row: usize) -> f64 {
        f64::from(self.norms[row]) + 2.0 * f64::from(self.cutoffs[row])
    }

    /// Returns a lower bound on the squared distance to the centers with at least this score.
    #[inline(always)]
    pub fn lower_bound(&self, row: usize, score: f32) -> f64 {
        (1.0 - f64::from(self.relative_margin)) * f64::from(self.norms[row]) + 2.0 * f64::from(score) - f64::from(UNDERFLOW_ERROR)
    }
}

impl CenterScreen {
    /// Converts the centers, given ‖c‖²/2 of each.
    pub fn new(centers: &ClusterTable, half_norms: &[f64]) -> Self {
        let width = centers.width;
        let groups = centers.count.div_ceil(GROUP_SIZE);
        let relative_margin = 2.0 * (width + 8) as f32 * f32::EPSILON;
        let mut negated_centers = vec![[0.0; GROUP_SIZE]; groups * width];
        let mut offsets = vec![[0.0; GROUP_SIZE]; groups];
        for (index, (center, half_norm)) in centers.points().zip(half_norms).enumerate() {
            let (group, position) = (index / GROUP_SIZE, index % GROUP_SIZE);
            negated_centers[group * width..].iter_mut().zip(center).for_each(|(packed, c)| packed[position] = -c as f32);
            offsets[group][position] = ((1.0 - f64::from(relative_margin)) * half_norm) as f32;
        }
        let is_bounded = width <= MAX_SCREENED_WIDTH && half_norms.iter().all(|half| 2.0 * half < f64::from(MAX_SQUARED_NORM));
        let margin = |half_norm: &f64| match is_bounded {
            true => relative_margin * (2.0 * half_norm) as f32 + UNDERFLOW_ERROR,
            false => f32::INFINITY,
        };
        Self {
            negated_centers,
            offsets,
            margins: half_norms.iter().map(margin).collect(),
            relative_margin,
            points: AlignedArrays::new(width),
            scores: AlignedArrays::new(groups * GROUP_SIZE),
        }
    }

    /// Returns the scores of the last tile, for each center.
    #[inline(always)]
    pub fn scores(&self) -> &[[f32; TILE_ROWS]] {
        &self.scores[..self.margins.len()]
    }

    /// Scores all centers for the rows of a tile.
    #[inline(always)]
    pub fn screen<F: F32Vector>(&mut self, tile: &Tile, prefetcher: &mut BlockPrefetcher) -> ScreenedTile {
        let points = &mut *self.points;
        for (narrow, wide) in points.as_flattened_mut().iter_mut().zip(tile.as_flattened()) {
            *narrow = *wide as f32;
        }
        let norms = compute_norms::<F>(points);
        let portion = prefetcher.count_groups().div_ceil(self.offsets.len() * TILE_ROWS / (2 * F::WIDTH));
        let groups = self.negated_centers.chunks_exact(points.len()).zip(&self.offsets);
        for ((negated_centers, offsets), scores) in groups.zip(self.scores.as_chunks_mut().0) {
            compute_scores::<F>(points, negated_centers, offsets, scores, || prefetcher.issue(portion));
        }
        let mut clusters = [0; TILE_ROWS];
        let mut best_scores = [0.0; TILE_ROWS];
        let mut second_scores = [0.0; TILE_ROWS];
        // The state of a whole tile would not fit into 16 registers.
        for block in 0..TILE_ROWS / LANES {
            let mut lowest = LowestTwo::<_, LANES>::new(f32::INFINITY);
            for (center, scores) in (0..).zip(self.scores()) {
                lowest.add(center, &scores.as_chunks().0[block]);
            }
            clusters.as_chunks_mut().0[block] = lowest.centers;
            best_scores.as_chunks_mut().0[block] = lowest.best;
            second_scores.as_chunks_mut().0[block] = lowest.second;
        }
        let mut cutoffs = [f32::INFINITY; TILE_ROWS];
        for (cutoff, cluster) in cutoffs.iter_mut().zip(&clusters) {
            *cutoff = self.margins.get(*cluster as usize).copied().unwrap_or(f32::INFINITY);
        }
        for row in 0..TILE_ROWS {
            let cutoff = best_scores[row] + (cutoffs[row] + self.relative_margin * norms[row]);
            // Both comparisons are false for NaN.
            cutoffs[row] = if (norms[row] < MAX_SQUARED_NORM) & (cutoff < f32::INFINITY) { cutoff } else { f32::INFINITY };
        }
        ScreenedTile { clusters, cutoffs, second_scores, norms, relative_margin: self.relative_margin }
    }
}

/// Returns ‖x‖² of each row.
#[inline(always)]
fn compute_norms<F: F32Vector>(points: &[[f32; TILE_ROWS]]) -> [f32; TILE_ROWS] {
    let mut norms = [0.0; TILE_ROWS];
    for values in points {
        for (norms, values) in norms.chunks_exact_mut(F::WIDTH).zip(values.chunks_exact(F::WIDTH)) {
            // SAFETY: each chunk holds one vector.
            unsafe {
                let x = F::load(values.as_ptr());
                x.estimate_multiply_add(x, F::load(norms.as_ptr())).store(norms.as_mut_ptr());
            }
        }
    }
    norms
}

/// Computes the scores of one group of centers. Calls `prefetch` once for every two vectors of rows.
#[inline(always)]
fn compute_scores<F: F32Vector>(
    points: &[[f32; TILE_ROWS]],
    negated_centers: &[[f32; GROUP_SIZE]],
    offsets: &[f32; GROUP_SIZE],
    scores: &mut [[f32; TILE_ROWS]; GROUP_SIZE],
    mut prefetch: impl FnMut(),
) {
    const { assert!(TILE_ROWS.is_multiple_of(2 * F::WIDTH)) };
    // Process two vectors of rows at a time, so that each broadcast center coordinate is used twice.
    for first_row in (0..TILE_ROWS).step_by(2 * F::WIDTH) {
        prefetch();
        let mut sums = [[F::splat(0.0); 2]; GROUP_SIZE];
        for center in 0..GROUP_SIZE {
            sums[center] = [F::splat(offsets[center]); 2];
        }
        for (values, coordinates) in points.iter().zip(negated_centers) {
            // SAFETY: two vectors from `first_row` on are within the tile, as asserted above.
            let (x, y) = unsafe { (F::load(values.as_ptr().add(first_row)), F::load(values.as_ptr().add(first_row + F::WIDTH))) };
            for center in 0..GROUP_SIZE {
                let coordinate = F::splat(coordinates[center]);
                sums[center][0] = x.estimate_multiply_add(coordinate, sums[center][0]);
                sums[center][1] = y.estimate_multiply_add(coordinate, sums[center][1]);
            }
        }
        for center in 0..GROUP_SIZE {
            // SAFETY: as above.
            unsafe {
                sums[center][0].store(scores[center].as_mut_ptr().add(first_row));
                sums[center][1].store(scores[center].as_mut_ptr().add(first_row + F::WIDTH));
            }
        }
    }
}
