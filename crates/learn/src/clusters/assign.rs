//! The assignment step of k-means: finds the nearest center of each row in a shard, and sums the rows of each cluster.
//!
//! Distance bounds from the previous iteration let most rows skip the comparison with all centers (Hamerly, "Making
//! k-means even faster", 2010). The bounds never change the result: if rounding could matter, the row is compared with
//! all centers.
//!
//! Rows are processed in *chunks* that consist of *blocks* of `LANES` rows, with one row per SIMD lane. Points and
//! centers are taken relative to an *origin* near the data, to limit cancellation. The *width* is the number of
//! coordinates of a point.

use sheaf_learn_core::kernels::DesignMatrix;
use sheaf_numeric::simd::{LANES, SimdKernel, SimdLevel, SimdVector};

use super::distances::{FeatureSpace, PackedCenters, PointBlock, clamp_non_negative, squared_distance};
use super::screening::CenterScreen;
use crate::clusters::assignment::ClusterAssignment;

/// The number of a row's coordinates that are added to the sums together.
const SUM_LANES: usize = 4;
/// The number of unresolved rows from which screening their whole block is cheaper than gathering them.
const MIN_SCREENED_ROWS: usize = 3;
/// The target number of coordinates in one chunk of rows.
const CHUNK_VALUES: usize = 1 << 13;

/// The assignments and distance bounds that a shard carries from one iteration to the next.
#[derive(Debug, Default)]
pub(super) struct AssignmentCache {
    /// The centers of the previous iteration, relative to the origin and concatenated.
    centers: Vec<f64>,
    blocks: Vec<BlockBounds>,
}

/// The centers and distance bounds of one block of rows.
#[derive(Debug, Clone)]
struct BlockBounds {
    clusters: [u32; LANES],
    /// An upper bound on the distance to the row's center.
    upper: [f32; LANES],
    /// A lower bound on the distance to every other center. A negative bound means unknown.
    lower: [f32; LANES],
}

impl BlockBounds {
    const UNKNOWN: Self = Self { clusters: [0; LANES], upper: [f32::INFINITY; LANES], lower: [-1.0; LANES] };
}

impl AssignmentCache {
    pub(super) fn bytes(&self) -> usize {
        size_of_val(self.blocks.as_slice())
    }
}

/// Assigns each row to the nearest of the concatenated `centers`, and sums the rows of each cluster. `origin` must be
/// the same in all iterations, and 0 for non-numeric features.
///
/// # Panics
/// Panics if the design matrix has no features, or a different number than `space`.
pub(super) fn assign_rows(
    simd_level: SimdLevel,
    (space, design, weight): (&FeatureSpace, &DesignMatrix<'_>, Option<&[f64]>),
    (centers, origin): (&[f64], &[f64]),
    cache: &mut AssignmentCache,
) -> ClusterAssignment {
    let width = design.width;
    assert!(space.width() == width && width > 0, "the design matrix must match the feature space");
    if design.is_all_sparse() {
        return super::sparse::assign_sparse_rows(design, weight, centers, origin);
    }
    let shifted_centers: Vec<f64> =
        centers.chunks_exact(width).flat_map(|center| center.iter().zip(origin).map(|(c, o)| c - o)).collect();
    let center_count = shifted_centers.len() / width;
    // Reset the cache if it does not match these centers and rows.
    let block_count = design.rows.div_ceil(LANES);
    if cache.centers.len() != shifted_centers.len() || cache.blocks.len() != block_count {
        *cache = AssignmentCache { centers: Vec::new(), blocks: vec![BlockBounds::UNKNOWN; block_count] };
    }
    let assignment = ClusterAssignment {
        sse: 0.0,
        weights: vec![0.0; center_count],
        sums: vec![0.0; center_count * width],
        farthest_rows: Vec::new(),
    };
    let bounds = CenterBounds::new(&shifted_centers, &cache.centers, (width, design.rows));
    let packed = PackedCenters::new(centers, origin);
    let mut assignment = simd_level.run(AssignKernel {
        space,
        design,
        weight,
        origin,
        centers: &shifted_centers,
        packed,
        screen: CenterScreen::new(&shifted_centers, width, bounds.max_squared_norm),
        bounds,
        row_bounds: &mut cache.blocks,
        assignment,
    });
    cache.centers = shifted_centers;
    // The kernel summed points relative to the origin, so add it back.
    for (sums, weight) in assignment.sums.chunks_exact_mut(width).zip(&assignment.weights) {
        sums.iter_mut().zip(origin).for_each(|(sum, origin)| *sum += weight * origin);
    }
    assignment
}

/// Distance bounds that follow from the positions of the centers.
struct CenterBounds {
    /// For each center, a lower bound on the distance to the nearest other center.
    separation: Vec<f64>,
    /// For each center, an upper bound on how far it has moved.
    displacements: Vec<f64>,
    /// For each center, an upper bound on how far any other center has moved.
    max_other_displacement: Vec<f64>,
    /// The computed squared distances differ from ‖x − c‖² by less than this fraction of ‖x‖² + ‖c‖².
    relative_error: f64,
    /// The largest ‖c‖².
    max_squared_norm: f64,
}

impl CenterBounds {
    fn new(centers: &[f64], previous_centers: &[f64], (width, rows): (usize, usize)) -> Self {
        // This is well above the rounding error of a dot product of this length.
        let relative_error = 4.0 * (width + 8) as f64 * f64::EPSILON;
        let count = centers.len() / width;
        let center_iter = || centers.chunks_exact(width);
        let (mut displacements, mut max_other_displacement) = (vec![0.0; count], vec![0.0; count]);
        for (index, (current, previous)) in center_iter().zip(previous_centers.chunks_exact(width)).enumerate() {
            let displacement = squared_distance(current, previous).sqrt() * (1.0 + relative_error);
            displacements[index] = displacement;
            let others = max_other_displacement
                .iter_mut()
                .enumerate()
                .filter(|(other, bound)| *other != index && (displacement.is_nan() || displacement > **bound));
            others.for_each(|(_, bound)| *bound = displacement);
        }
        // The pairwise distances between centers pay off only if there are many rows.
        let mut separation = vec![0.0; count];
        if count * count < rows {
            for (index, (center, separation)) in center_iter().zip(&mut separation).enumerate() {
                let others = center_iter().enumerate().filter(|(other, _)| *other != index);
                *separation = others.map(|(_, other)| squared_distance(center, other)).fold(f64::INFINITY, f64::min).sqrt()
                    * (1.0 - relative_error);
            }
        }
        let max_squared_norm = center_iter().map(|center| center.iter().map(|c| c * c).sum()).fold(0.0, f64::max);
        Self { separation, displacements, max_other_displacement, relative_error, max_squared_norm }
    }
}

/// The SIMD kernel of the assignment step.
struct AssignKernel<'a> {
    space: &'a FeatureSpace,
    design: &'a DesignMatrix<'a>,
    weight: Option<&'a [f64]>,
    origin: &'a [f64],
    /// The centers relative to the origin, concatenated.
    centers: &'a [f64],
    /// The same centers, in the layout of the distance kernel.
    packed: PackedCenters,
    bounds: CenterBounds,
    screen: CenterScreen,
    row_bounds: &'a mut [BlockBounds],
    assignment: ClusterAssignment,
}

/// Working buffers for one chunk of rows.
struct ChunkBuffers {
    /// The coordinates of the rows, block by block.
    points: Vec<[f64; LANES]>,
    /// ‖x‖² of each row.
    norms: Vec<f64>,
    /// The rows that must be compared with all centers.
    unresolved: Vec<u32>,
    /// The coordinates of one block of unresolved rows.
    gathered: Vec<[f64; LANES]>,
    /// The values of ‖c‖²/2 − x·c for the gathered rows and all centers.
    products: Vec<[[f64; LANES]; PackedCenters::GROUP_SIZE]>,
}

impl SimdKernel for AssignKernel<'_> {
    type Output = ClusterAssignment;

    #[inline(always)]
    fn run<V: SimdVector>(mut self) -> ClusterAssignment {
        let (width, total_rows) = (self.design.width, self.design.rows);
        let blocks_per_chunk = (CHUNK_VALUES / LANES / width).clamp(1, 64);
        let chunk_rows = blocks_per_chunk * LANES;
        let mut chunk = ChunkBuffers {
            points: vec![[0.0; LANES]; width * blocks_per_chunk],
            norms: vec![0.0; chunk_rows],
            unresolved: Vec::with_capacity(chunk_rows),
            gathered: vec![[0.0; LANES]; width],
            products: vec![[[0.0; LANES]; PackedCenters::GROUP_SIZE]; self.packed.half_norms.len()],
        };
        for chunk_start in (0..total_rows).step_by(chunk_rows) {
            let end = total_rows.min(chunk_start + chunk_rows);
            chunk.unresolved.clear();
            for (block, block_start) in (chunk_start..end).step_by(LANES).enumerate() {
                self.check_bounds::<V>(&mut chunk, block, block_start, LANES.min(end - block_start));
            }
            for unresolved_start in (0..chunk.unresolved.len()).step_by(LANES) {
                self.search_all_centers::<V>(&mut chunk, unresolved_start, chunk_start);
            }
            for (block, block_start) in (chunk_start..end).step_by(LANES).enumerate() {
                self.accumulate_block(&chunk, block, block_start, LANES.min(end - block_start));
            }
        }
        self.assignment
    }
}

impl AssignKernel<'_> {
    /// Reads a block of rows. Those whose nearest center follows neither from their bounds nor from screening are marked
    /// as unresolved.
    #[inline(always)]
    fn check_bounds<V: SimdVector>(&mut self, chunk: &mut ChunkBuffers, block: usize, first_row: usize, rows: usize) {
        let width = self.design.width;
        let points = &mut chunk.points[block * width..][..width];
        self.space.fill_block(self.design, self.origin, first_row, rows, points);
        let mut norms = [0.0; LANES];
        for feature_values in points.iter() {
            for lane in 0..LANES {
                norms[lane] += feature_values[lane] * feature_values[lane];
            }
        }
        chunk.norms[block * LANES..][..LANES].copy_from_slice(&norms);
        let cached = &mut self.row_bounds[first_row / LANES];
        let (mut upper, mut lower) = ([0.0; LANES], [0.0; LANES]);
        for lane in 0..LANES {
            let cluster = cached.clusters[lane] as usize;
            upper[lane] = f64::from(cached.upper[lane]) + self.bounds.displacements[cluster];
            // Two lower bounds on the distance to any other center follow from the triangle inequality. Use the larger.
            let previous_bound = f64::from(cached.lower[lane]) - self.bounds.max_other_displacement[cluster];
            let separation_bound = self.bounds.separation[cluster] - upper[lane];
            lower[lane] = if previous_bound > separation_bound { previous_bound } else { separation_bound };
        }
        // From here on, a row is resolved if its lower bound is positive. A row with a NaN is never resolved.
        let mut resolved_count = 0;
        for lane in 0..LANES {
            let error_margin = self.bounds.relative_error * (norms[lane] + self.bounds.max_squared_norm);
            let is_resolved = (lower[lane] > 0.0) & (lower[lane] * lower[lane] > upper[lane] * upper[lane] + 3.0 * error_margin);
            lower[lane] = if is_resolved { lower[lane] } else { 0.0 };
            resolved_count += usize::from(is_resolved);
        }
        // SSE2 has no fused multiply-add.
        if (V::WIDTH > 2 || cfg!(target_arch = "aarch64")) && resolved_count + MIN_SCREENED_ROWS <= LANES {
            (cached.clusters, lower) = self.screen.find_nearest::<V::F32>(points, &norms);
        }
        for (cached, bound) in cached.lower.iter_mut().zip(&lower) {
            *cached = rounded_down(*bound);
        }
        for (lane, bound) in cached.lower[..rows].iter().enumerate() {
            if *bound < 0.0 {
                chunk.unresolved.push((block * LANES + lane) as u32);
            }
        }
    }

    /// Compares one block of unresolved rows with all centers.
    #[inline(always)]
    fn search_all_centers<V: SimdVector>(&mut self, chunk: &mut ChunkBuffers, unresolved_start: usize, chunk_start: usize) {
        let width = self.design.width;
        let unresolved_rows = &chunk.unresolved[unresolved_start..chunk.unresolved.len().min(unresolved_start + LANES)];
        let mut norms = [0.0; LANES];
        for (lane, row) in unresolved_rows.iter().enumerate() {
            let (block, source_lane) = (*row as usize / LANES, *row as usize % LANES);
            norms[lane] = chunk.norms[*row as usize];
            for (feature_values, points) in chunk.gathered.iter_mut().zip(&chunk.points[block * width..][..width]) {
                feature_values[lane] = points[source_lane];
            }
        }
        self.packed.compute_products::<V>(&chunk.gathered, &mut chunk.products);
        let (mut nearest_center, mut nearest_square, mut second_square) =
            ([0; LANES], [f64::INFINITY; LANES], [f64::INFINITY; LANES]);
        for (center, products) in (0..self.packed.count as u32).zip(chunk.products.as_flattened()) {
            for lane in 0..LANES {
                let square = clamp_non_negative(norms[lane] + 2.0 * products[lane]);
                let is_nearer = square < nearest_square[lane];
                let runner_up = if square < second_square[lane] { square } else { second_square[lane] };
                second_square[lane] = if is_nearer { nearest_square[lane] } else { runner_up };
                nearest_center[lane] = if is_nearer { center } else { nearest_center[lane] };
                nearest_square[lane] = if is_nearer { square } else { nearest_square[lane] };
            }
        }
        for (lane, row) in unresolved_rows.iter().enumerate() {
            let row = *row as usize;
            let cached = &mut self.row_bounds[(chunk_start + row) / LANES];
            let error_margin = self.bounds.relative_error * (norms[lane] + self.bounds.max_squared_norm);
            (cached.clusters[row % LANES], cached.lower[row % LANES]) =
                (nearest_center[lane], rounded_down((second_square[lane] - error_margin).sqrt()));
        }
    }

    /// Adds a block of assigned rows to the sums of their clusters.
    #[inline(always)]
    fn accumulate_block(&mut self, chunk: &ChunkBuffers, block: usize, first_row: usize, rows: usize) {
        let width = self.design.width;
        let points = &chunk.points[block * width..][..width];
        let (cached, mut squared_distances) = (&mut self.row_bounds[first_row / LANES], [0.0; LANES]);
        let (mut squares, weight) =
            ([[0.0; SUM_LANES]; LANES], |lane: usize| self.weight.map_or(1.0, |weight| weight[first_row + lane]));
        for (lane, squares) in squares.iter_mut().enumerate().take(rows) {
            let first = cached.clusters[lane] as usize * width;
            add_point(
                points,
                lane,
                weight(lane),
                &self.centers[first..][..width],
                &mut self.assignment.sums[first..][..width],
                squares,
            );
        }
        for (distance, [a, b, c, d]) in squared_distances.iter_mut().zip(&squares) {
            // A row with a missing value is infinitely far away.
            *distance = ((a + c) + (b + d)).min(f64::INFINITY);
        }
        let mut sse = self.assignment.sse;
        for (lane, &squared_distance) in squared_distances.iter().enumerate().take(rows) {
            sse += weight(lane) * squared_distance;
            self.assignment.weights[cached.clusters[lane] as usize] += weight(lane);
            if weight(lane) > 0.0 && self.assignment.is_among_farthest(squared_distance) {
                self.assignment.insert_farthest(squared_distance, PointBlock::Dense(points).point(self.origin, lane));
            }
        }
        self.assignment.sse = sse;
        for (upper, squared_distance) in cached.upper.iter_mut().zip(&squared_distances) {
            // The sum covers underflow, and the factor covers the rounding errors.
            *upper = (*squared_distance as f32 + f32::MIN_POSITIVE).sqrt() * (1.0 + 1e-6);
        }
    }
}

/// Adds the weighted point of one row of a block to `sums`, and writes partial sums of its squared distance to `center`.
#[inline(always)]
fn add_point(points: &[[f64; LANES]], lane: usize, weight: f64, center: &[f64], sums: &mut [f64], out: &mut [f64; SUM_LANES]) {
    let (points, center, sums) =
        (points.as_chunks::<SUM_LANES>(), center.as_chunks::<SUM_LANES>(), sums.as_chunks_mut::<SUM_LANES>());
    let mut squares = [0.0; SUM_LANES];
    for ((points, center), sums) in points.0.iter().zip(center.0).zip(sums.0) {
        let (values, center) = ([points[0][lane], points[1][lane], points[2][lane], points[3][lane]], *center);
        for i in 0..SUM_LANES {
            sums[i] += weight * values[i];
            squares[i] += (values[i] - center[i]) * (values[i] - center[i]);
        }
    }
    *out = squares;
    for (((values, center), sum), square) in points.1.iter().zip(center.1).zip(sums.1).zip(out) {
        *sum += weight * values[lane];
        *square += (values[lane] - center) * (values[lane] - center);
    }
}

/// Rounds a lower bound down to f32. Returns −1 (unknown) if it is NaN or too small.
#[inline(always)]
fn rounded_down(bound: f64) -> f32 {
    let (min_bound, max_bound) = (1e-30, f64::from(f32::MAX));
    if bound >= max_bound {
        f32::MAX
    } else if bound > min_bound {
        // Shrink the bound slightly, because the cast rounds to the nearest f32, which may be larger.
        (bound * (1.0 - 1e-6)) as f32
    } else {
        -1.0
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use sheaf_learn_core::shard::{EncodedColumn, EncodedFeature, EncodedSchema, EncodedShard, FeatureKind};

    use super::*;

    /// Covers rows at centers, between centers, far away and with missing values, and centers that move a little, a lot
    /// or not at all.
    #[test]
    fn cached_bounds_do_not_change_the_result() {
        let rows = 1_500;
        let value = |i: usize, j: usize| match i % 50 {
            0 => ((i * 31 + j * 17) % 5) as f64,
            1 => 1e30 * (i + j) as f64,
            2 if i % 5 == j => f64::NAN,
            3 => 1e6 + (i * 7 % 11) as f64 / 3.0,
            _ => (i % 9 * 10) as f64 + ((i * 7_919 + j * 104_729) % 1_009) as f64 / 100.0,
        };
        let feature = |j: usize| EncodedFeature { name: j.to_string(), kind: FeatureKind::Numeric { shift: 0.5, scale: 2.0 } };
        let schema = EncodedSchema { features: (0..3).map(feature).collect(), classes: Vec::new() };
        let columns = (0..3).map(|j| EncodedColumn::F64((0..rows).map(|i| value(i, j)).collect())).collect();
        let shard = EncodedShard { rows, bounds: [0, rows, rows, rows], columns, ..Default::default() };
        let design = DesignMatrix::new(&schema, &shard, 0..rows).unwrap();
        let (space, weight) = (FeatureSpace::from_schema(&schema), (0..rows).map(|i| (i % 3) as f64).collect::<Vec<_>>());
        for count in [1, 5, 12] {
            let mut cache = AssignmentCache::default();
            let mut centers: Vec<f64> = (0..count * 3).map(|i| (i / 3 * 20) as f64).collect();
            for step in 0..12 {
                let mut bounded_rows = 0;
                for simd_level in SimdLevel::available() {
                    let assignment_bits = |simd_level, cache: &mut AssignmentCache| {
                        let assignment =
                            assign_rows(simd_level, (&space, &design, Some(&weight)), (&centers, &[3.0, -1.0, 0.0]), cache);
                        let farthest: Vec<_> = assignment
                            .farthest_rows
                            .iter()
                            .flat_map(|(square, point)| std::iter::once(square).chain(point))
                            .collect();
                        let values = assignment.weights.iter().chain(&assignment.sums).chain([&assignment.sse]).chain(farthest);
                        values.map(|x| x.to_bits()).collect::<Vec<_>>()
                    };
                    assert_eq!(
                        assignment_bits(simd_level, &mut cache),
                        // On x86-64, the narrowest instruction set does not screen in single precision.
                        assignment_bits(SimdLevel::available()[0], &mut AssignmentCache::default()),
                        "{count} centers, step {step}, {}",
                        simd_level.name()
                    );
                    bounded_rows += cache.blocks.iter().flat_map(|block| block.lower).filter(|bound| *bound > 0.0).count();
                }
                assert!(bounded_rows > rows / 2, "bounds of {bounded_rows} rows");
                let displacement = [0.0, 0.01, 3.0, 1e-9][step % 4];
                centers.iter_mut().enumerate().for_each(|(i, c)| *c += displacement * ((i * 7 % 5) as f64 - 2.0));
            }
        }
    }
}
