//! Nearest-center search for a tile of rows.
//!
//! The result is always that of comparing the `f64` distances of [`super::distances`], where ties go to the first
//! center. Those distances are only computed for the centers that screening cannot rule out.

use sheaf_learn_core::kernels::DesignMatrix;
use sheaf_numeric::simd::{SimdKernel, SimdLevel, SimdVector};

use super::distances::{BlockReader, FeatureSpace, clamp_non_negative, nearest_centers};
use super::prefetch::BlockPrefetcher;
use super::screening::{CenterScreen, ScreenedTile};
use super::tile::{ClusterTable, LowestTwo, TILE_ROWS, Tile, create_tile, squared_norms};

/// A set of centers, prepared for searching.
pub(super) struct CenterSearch {
    simd_level: SimdLevel,
    /// The centers relative to the origin.
    pub centers: ClusterTable,
    /// ‖c‖²/2 of each center.
    half_norms: Vec<f64>,
    max_squared_norm: f64,
    screen: CenterScreen,
    /// The prefetches that a search issues between its computations.
    pub prefetcher: BlockPrefetcher,
}

/// Bounds on the true squared distances, for each row of a tile.
#[derive(Default)]
pub(super) struct SquaredDistanceBounds {
    /// An upper bound for the nearest center, or NaN.
    pub upper: [f64; TILE_ROWS],
    /// A lower bound for every other center, or NaN.
    pub lower: [f64; TILE_ROWS],
}

impl CenterSearch {
    /// Prepares at least one concatenated center, for tiles that are relative to `origin`.
    pub fn new(simd_level: SimdLevel, centers: &[f64], origin: &[f64]) -> Self {
        let centers = ClusterTable::from_centers(centers, origin);
        let half_norms: Vec<f64> = centers.points().map(|center| center.iter().fold(0.0, |sum, c| sum + 0.5 * c * c)).collect();
        let max_squared_norm = 2.0 * half_norms.iter().copied().fold(0.0, f64::max);
        let screen = CenterScreen::new(&centers, &half_norms);
        Self { simd_level, centers, half_norms, max_squared_norm, screen, prefetcher: BlockPrefetcher::default() }
    }

    /// Returns the nearest center of each row, or 0 if no distance is finite. Also fills `bounds`, if they are given.
    #[inline(always)]
    pub fn find_nearest(&mut self, tile: &Tile, bounds: Option<&mut SquaredDistanceBounds>) -> [u32; TILE_ROWS] {
        self.simd_level.run(SearchKernel { tile: &tile[..self.centers.width], search: self, bounds })
    }

    /// Returns an upper bound on the rounding error of the `f64` squared distances of a row with this ‖x‖².
    #[inline(always)]
    pub fn rounding_error(&self, squared_norm: f64) -> f64 {
        // The constant covers underflow.
        self.relative_error() * (squared_norm + self.max_squared_norm) + f64::MIN_POSITIVE
    }

    /// Returns an upper bound on ‖x‖² of a row that is within this squared distance of a center.
    #[inline(always)]
    pub fn bound_squared_norm(&self, squared_distance: f64) -> f64 {
        2.0 * (squared_distance + self.max_squared_norm)
    }

    /// Returns a value well above the relative rounding error of an `f64` sum over the coordinates.
    #[inline(always)]
    pub fn relative_error(&self) -> f64 {
        4.0 * (self.centers.width + 8) as f64 * f64::EPSILON
    }

    /// Decides the rows that screening has left in doubt, by their `f64` distances to the remaining centers.
    #[inline(always)]
    fn resolve_doubts(
        &self,
        tile: &Tile,
        screened: &ScreenedTile,
        mut bounds: Option<&mut SquaredDistanceBounds>,
    ) -> [u32; TILE_ROWS] {
        let norms = squared_norms(tile);
        let mut lowest = LowestTwo::new(f64::INFINITY);
        let centers = self.centers.points().zip(&self.half_norms).zip(self.screen.scores());
        for (index, ((center, half_norm), scores)) in (0..).zip(centers) {
            let mut is_ruled_out = true;
            for (row, score) in scores.iter().enumerate() {
                is_ruled_out &= screened.is_certain(row) | (*score > screened.cutoffs[row]);
            }
            if is_ruled_out {
                continue;
            }
            let mut products = [*half_norm; TILE_ROWS];
            for (values, coordinate) in tile.iter().zip(center) {
                for row in 0..TILE_ROWS {
                    products[row] -= values[row] * coordinate;
                }
            }
            lowest.add(index, &to_squared_distances(&norms, products));
        }
        let mut clusters = screened.clusters;
        for row in (0..TILE_ROWS).filter(|row| !screened.is_certain(*row)) {
            clusters[row] = lowest.centers[row];
            if let Some(bounds) = &mut bounds {
                let error = self.rounding_error(norms[row]);
                bounds.upper[row] = lowest.best[row] + error;
                // The centers that were skipped have scores above the cutoff.
                bounds.lower[row] = (lowest.second[row] - error).min(screened.lower_bound(row, screened.cutoffs[row]));
            }
        }
        clusters
    }
}

/// The SIMD kernel of [`CenterSearch::find_nearest`].
struct SearchKernel<'a> {
    search: &'a mut CenterSearch,
    tile: &'a Tile,
    bounds: Option<&'a mut SquaredDistanceBounds>,
}

impl SimdKernel for SearchKernel<'_> {
    type Output = [u32; TILE_ROWS];

    #[inline(always)]
    fn run<V: SimdVector>(mut self) -> [u32; TILE_ROWS] {
        let screened = self.search.screen.screen::<V::F32>(self.tile, &mut self.search.prefetcher);
        if let Some(bounds) = &mut self.bounds {
            for row in 0..TILE_ROWS {
                bounds.upper[row] = screened.upper_bound(row);
                bounds.lower[row] = screened.lower_bound(row, screened.second_scores[row]);
            }
        }
        let mut is_certain = true;
        for row in 0..TILE_ROWS {
            is_certain &= screened.is_certain(row);
        }
        if is_certain { screened.clusters } else { self.search.resolve_doubts(self.tile, &screened, self.bounds) }
    }
}

/// Compares the rows with more concatenated `centers`, which are numbered from `first_index`. Where one is nearer than
/// a row's center so far, it replaces the row's center index and squared distance.
pub(super) fn update_nearest(
    simd_level: SimdLevel,
    (space, design): (&FeatureSpace, &DesignMatrix<'_>),
    (centers, first_index): (&[f64], u32),
    (indices, squared_distances): (&mut [u32], &mut [f64]),
) {
    let origin = space.mean_center(centers);
    let mut nearest = NearestCenters { first_index, indices, squared_distances };
    if design.is_all_sparse() {
        space.for_each_block(simd_level, design, (centers, &origin), |first_row, _, _, squares| {
            let (clusters, squares) = nearest_centers(squares);
            nearest.update(first_row, &clusters, &squares);
        });
    } else if !centers.is_empty() {
        let search = CenterSearch::new(simd_level, centers, &origin);
        simd_level.run(NearestDistanceKernel { space, design, origin: &origin, search, nearest });
    }
}

/// The nearest center of each row so far, and its squared distance.
struct NearestCenters<'a> {
    /// The index of the first of the new centers.
    first_index: u32,
    indices: &'a mut [u32],
    squared_distances: &'a mut [f64],
}

impl NearestCenters<'_> {
    /// Takes the new centers of the rows from `first_row` on, where they are nearer.
    #[inline(always)]
    fn update(&mut self, first_row: usize, clusters: &[u32], squares: &[f64]) {
        let first_index = self.first_index;
        let distances = &mut self.squared_distances[first_row..];
        // The compiler does not vectorize one loop with both stores.
        for ((index, distance), (cluster, square)) in
            self.indices[first_row..].iter_mut().zip(&*distances).zip(clusters.iter().zip(squares))
        {
            *index ^= (*index ^ first_index.wrapping_add(*cluster)) & u32::from(square < distance).wrapping_neg();
        }
        distances.iter_mut().zip(squares).for_each(|(distance, square)| *distance = distance.min(*square));
    }
}

/// The SIMD kernel of [`update_nearest`].
struct NearestDistanceKernel<'a> {
    space: &'a FeatureSpace,
    design: &'a DesignMatrix<'a>,
    origin: &'a [f64],
    search: CenterSearch,
    nearest: NearestCenters<'a>,
}

impl SimdKernel for NearestDistanceKernel<'_> {
    type Output = ();

    #[inline(always)]
    fn run<V: SimdVector>(mut self) {
        let width = self.design.width;
        let tile = &mut *create_tile(width);
        let centers = &mut *create_tile(width);
        let reader = BlockReader::new(self.space, self.design, self.origin);
        self.search.prefetcher = BlockPrefetcher::new(self.design, TILE_ROWS);
        let mut clusters = [0; TILE_ROWS];
        for first_row in (0..self.design.rows).step_by(TILE_ROWS) {
            self.search.prefetcher.start_block(first_row);
            reader.read::<V>(first_row, tile);
            // The first round has a single candidate, which is the nearest in every tile.
            if first_row == 0 || self.search.centers.count > 1 {
                clusters = self.search.find_nearest(tile, None);
                self.search.centers.gather::<V>(&clusters, centers);
            }
            let mut products = [0.0; TILE_ROWS];
            for row in 0..TILE_ROWS {
                products[row] = self.search.half_norms[clusters[row] as usize];
            }
            for (values, coordinates) in tile[..width].iter().zip(&*centers) {
                for row in 0..TILE_ROWS {
                    products[row] -= values[row] * coordinates[row];
                }
            }
            self.nearest.update(first_row, &clusters, &to_squared_distances(&squared_norms(&tile[..width]), products));
        }
    }
}

/// Returns the squared distances from ‖x‖² and ‖c‖²/2 − x·c.
#[inline(always)]
fn to_squared_distances(norms: &[f64; TILE_ROWS], mut products: [f64; TILE_ROWS]) -> [f64; TILE_ROWS] {
    for row in 0..TILE_ROWS {
        products[row] = clamp_non_negative(norms[row] + 2.0 * products[row]);
    }
    products
}
