//! Single-precision screening for the nearest center of a block of rows.
//!
//! Distances in `f32` with fused multiply-add take a quarter of the time of those in `f64`. They are used only for rows
//! whose two nearest centers differ by more than the rounding error, so screening never changes an assignment.

use sheaf_numeric::simd::{F32Vector, LANES};

use super::distances::DenseRowBlock;

/// The number of centers whose distances are computed together.
const GROUP_SIZE: usize = 4;
/// Squared norms below this cannot overflow, and errors from underflow are less than its inverse.
const MAX_SQUARED_NORM: f64 = 1e30;

/// The centers in single precision, and a buffer for one block of rows.
pub(super) struct CenterScreen {
    /// For each group of centers and each feature index, the negated coordinates.
    negated_centers: Vec<[f32; GROUP_SIZE]>,
    /// ‖c‖²/2 of each center, and infinity for the padding of the last group.
    half_norms: Vec<[f32; GROUP_SIZE]>,
    max_squared_norm: f64,
    points: Vec<[f32; LANES]>,
}

impl CenterScreen {
    /// Converts concatenated centers, whose largest ‖c‖² is `max_squared_norm`.
    pub fn new(centers: &[f64], width: usize, max_squared_norm: f64) -> Self {
        let groups = (centers.len() / width).div_ceil(GROUP_SIZE);
        let (mut negated_centers, mut half_norms) =
            (vec![[0.0; GROUP_SIZE]; groups * width], vec![[f32::INFINITY; GROUP_SIZE]; groups]);
        for (index, center) in centers.chunks_exact(width).enumerate() {
            let (group, position) = (index / GROUP_SIZE, index % GROUP_SIZE);
            negated_centers[group * width..].iter_mut().zip(center).for_each(|(packed, c)| packed[position] = -c as f32);
            half_norms[group][position] = center.iter().map(|c| 0.5 * c * c).sum::<f64>() as f32;
        }
        Self { negated_centers, half_norms, max_squared_norm, points: vec![[0.0; LANES]; width] }
    }

    /// Returns the nearest center of each row, and a lower bound on the distance to every other center. The bound is 0
    /// if rounding leaves the nearest center in doubt. `norms` holds ‖x‖² of each row.
    #[inline(always)]
    pub fn find_nearest<F: F32Vector>(&mut self, block: &DenseRowBlock, norms: &[f64; LANES]) -> ([u32; LANES], [f64; LANES]) {
        for (narrow, wide) in self.points.as_flattened_mut().iter_mut().zip(block.as_flattened()) {
            *narrow = *wide as f32;
        }
        let (mut nearest, mut best, mut second) = ([0; LANES], [f32::INFINITY; LANES], [f32::INFINITY; LANES]);
        for (group, (centers, half_norms)) in self.negated_centers.chunks_exact(block.len()).zip(&self.half_norms).enumerate() {
            let products = compute_products::<F>(&self.points, centers, half_norms);
            for lane in 0..LANES {
                let (mut center, mut low, mut high) = (nearest[lane], best[lane], second[lane]);
                for (position, products) in products.iter().enumerate() {
                    let (product, is_nearer) = (products[lane], products[lane] < low);
                    let loser = if is_nearer { low } else { product };
                    high = if loser < high { loser } else { high };
                    low = if is_nearer { product } else { low };
                    center = if is_nearer { (group * GROUP_SIZE + position) as u32 } else { center };
                }
                (nearest[lane], best[lane], second[lane]) = (center, low, high);
            }
        }
        // This is twice the worst rounding error of a squared distance, relative to ‖x‖² + ‖c‖².
        let relative_error = 2.0 * (block.len() + 8) as f64 * f64::from(f32::EPSILON);
        let mut bounds = [0.0; LANES];
        for lane in 0..LANES {
            let magnitude = norms[lane] + self.max_squared_norm;
            let error = relative_error * magnitude + 1.0 / MAX_SQUARED_NORM;
            let is_certain = (f64::from(second[lane]) - f64::from(best[lane]) > error) & (magnitude < MAX_SQUARED_NORM);
            bounds[lane] = if is_certain { norms[lane] + 2.0 * f64::from(second[lane]) - error } else { 0.0 }.sqrt();
        }
        (nearest, bounds)
    }
}

/// Computes ‖c‖²/2 − x·c for a block of rows and one group of centers.
#[inline(always)]
fn compute_products<F: F32Vector>(
    points: &[[f32; LANES]],
    negated_centers: &[[f32; GROUP_SIZE]],
    half_norms: &[f32; GROUP_SIZE],
) -> [[f32; LANES]; GROUP_SIZE] {
    /// The number of registers per block with the narrowest instruction set.
    const MAX_PARTS: usize = LANES / 4;
    let mut sums = [[F::splat(0.0); GROUP_SIZE]; MAX_PARTS];
    let sums = &mut sums[..LANES / F::WIDTH];
    for sums in sums.iter_mut() {
        for (sum, half_norm) in sums.iter_mut().zip(half_norms) {
            *sum = F::splat(*half_norm);
        }
    }
    for (values, centers) in points.iter().zip(negated_centers) {
        for (part, sums) in sums.iter_mut().enumerate() {
            // SAFETY: `part` is below `LANES / F::WIDTH`.
            let values = unsafe { F::load(values.as_ptr().add(part * F::WIDTH)) };
            for (sum, center) in sums.iter_mut().zip(centers) {
                *sum = values.fused_multiply_add(F::splat(*center), *sum);
            }
        }
    }
    let mut products = [[0.0; LANES]; GROUP_SIZE];
    for (part, sums) in sums.iter().enumerate() {
        for (sum, products) in sums.iter().zip(&mut products) {
            // SAFETY: as above.
            unsafe { sum.store(products.as_mut_ptr().add(part * F::WIDTH)) };
        }
    }
    products
}
