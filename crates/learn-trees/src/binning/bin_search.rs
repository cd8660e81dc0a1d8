//! The kernel that finds the bins of numeric values, that is, the number of edges below each value.
//!
//! A uniform grid over the edges narrows the binary search to the edges in one grid cell, which usually leaves a single
//! comparison. Values and edges are mapped to cells by the same monotone function, so rounding cannot change a bin.

use sheaf_numeric::simd::{SimdKernel, SimdVector};

use crate::CELLS_PER_FEATURE;

/// The number of values binned at a time.
const BLOCK_VALUES: usize = 256;
/// Up to this many edges, each value is compared with all of them.
const MAX_LINEAR_EDGES: usize = 8;
const GRID_CELLS: usize = 2_048;

/// The type in which values are compared with bin edges.
pub(crate) trait EdgeFloat: Copy + PartialOrd {
    /// Positive infinity, which pads the edge table.
    const PADDING: Self;
    fn to_f32(self) -> f32;
}

impl EdgeFloat for f32 {
    const PADDING: Self = f32::INFINITY;

    #[inline(always)]
    fn to_f32(self) -> f32 {
        self
    }
}

impl EdgeFloat for f64 {
    const PADDING: Self = f64::INFINITY;

    #[inline(always)]
    fn to_f32(self) -> f32 {
        self as f32
    }
}

/// Writes the bin of each value to `out`. Missing values get the bin after the last one.
pub(crate) struct BinningKernel<'a, E, T, F> {
    pub edges: &'a [E],
    pub values: &'a [T],
    /// Converts a value to the type of the edges.
    pub convert: F,
    pub out: &'a mut [u8],
}

impl<E: EdgeFloat, T: Copy, F: Fn(T) -> E> SimdKernel for BinningKernel<'_, E, T, F> {
    type Output = ();

    #[inline(always)]
    fn run<V: SimdVector>(self) {
        let grid = (self.edges.len() > MAX_LINEAR_EDGES).then(|| EdgeGrid::new(self.edges));
        let (mut block, missing_bin) = ([E::PADDING; BLOCK_VALUES], self.edges.len() as u8 + 1);
        for (values, out) in self.values.chunks(BLOCK_VALUES).zip(self.out.chunks_mut(BLOCK_VALUES)) {
            for (converted, value) in block.iter_mut().zip(values) {
                *converted = (self.convert)(*value);
            }
            let mut bins = [0u32; BLOCK_VALUES];
            if let Some(grid) = &grid {
                grid.search(&block, &mut bins);
            } else {
                for edge in self.edges {
                    for (bin, value) in bins.iter_mut().zip(&block) {
                        *bin += u32::from(value > edge);
                    }
                }
            }
            for ((out, bin), value) in out.iter_mut().zip(&bins).zip(&block) {
                *out = if value.to_f32().is_nan() { missing_bin } else { *bin as u8 };
            }
        }
    }
}

/// A uniform grid from the first edge to the last.
struct EdgeGrid<E> {
    origin: f32,
    scale: f32,
    /// The number of edges in earlier cells.
    first_edges: [u8; GRID_CELLS],
    /// The number of binary search steps that covers the edges of any one cell.
    steps: u32,
    /// The edges, padded so that no search step is out of bounds.
    edges: [E; 2 * CELLS_PER_FEATURE],
}

impl<E: EdgeFloat> EdgeGrid<E> {
    fn new(edges: &[E]) -> Self {
        let origin = edges[0].to_f32();
        let scale = GRID_CELLS as f32 / (edges[edges.len() - 1].to_f32() - origin);
        let (origin, scale) = if scale.is_normal() { (origin, scale) } else { (0.0, 1.0) };
        let mut grid = Self { origin, scale, first_edges: [0; GRID_CELLS], steps: 0, edges: [E::PADDING; _] };
        grid.edges[..edges.len()].copy_from_slice(edges);
        for edge in edges {
            grid.first_edges[grid.find_cell(*edge) as usize] += 1;
        }
        grid.steps = u8::BITS - grid.first_edges.iter().fold(0, |bits, count| bits | count).leading_zeros();
        grid.first_edges.iter_mut().fold(0, |start, count| start + std::mem::replace(count, start));
        grid
    }

    #[inline(always)]
    fn find_cell(&self, value: E) -> u32 {
        /// Adding 2²³ leaves the nearest integer in the low bits of the significand.
        const ROUNDING_BIAS: f32 = 8_388_608.0;
        let (position, last) = ((value.to_f32() - self.origin) * self.scale, (GRID_CELLS - 1) as f32);
        let position = if position > 0.0 { position } else { 0.0 };
        (if position < last { position } else { last } + ROUNDING_BIAS).to_bits() % GRID_CELLS as u32
    }

    #[inline(always)]
    fn search(&self, values: &[E; BLOCK_VALUES], bins: &mut [u32; BLOCK_VALUES]) {
        for (bin, value) in bins.iter_mut().zip(values) {
            *bin = self.find_cell(*value);
        }
        // The remainders never change an index, but let the compiler omit the bounds checks.
        for bin in bins.iter_mut() {
            *bin = u32::from(self.first_edges[*bin as usize % GRID_CELLS]);
        }
        for step in (0..self.steps).rev() {
            let edges = &self.edges[(1 << step) - 1..][..CELLS_PER_FEATURE];
            for (bin, value) in bins.iter_mut().zip(values) {
                *bin += u32::from(*value > edges[*bin as usize % CELLS_PER_FEATURE]) << step;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use sheaf_numeric::simd::SimdLevel;

    use super::*;

    #[test]
    fn bins_equal_a_linear_count_for_any_spacing_of_edges() {
        let spacings: [fn(f64) -> f64; 5] =
            [|i| i - 100.0, |i| i * i * i * i * i, |i| 1e9 + i * 1e-3, |i| (i - 127.0) * 2.6e36, |i| i * 1e-45];
        for (spacing, count) in spacings.iter().flat_map(|spacing| [0, 1, 8, 9, 64, 254].map(|count| (spacing, count))) {
            let edges: Vec<f64> = (0..count).map(f64::from).map(spacing).collect();
            let near_edges = edges.iter().flat_map(|edge| [edge.next_down(), *edge, edge.next_up(), edge * 1.003]);
            let values: Vec<f64> = near_edges.chain([f64::NAN, -0.0, f32::MIN.into(), f32::MAX.into()]).collect();
            let count_below = |x: &f64| if x.is_nan() { count + 1 } else { edges.iter().filter(|edge| *edge < x).count() as u8 };
            for level in SimdLevel::available() {
                let mut out = vec![0; values.len()];
                level.run(BinningKernel { edges: &edges, values: &values, convert: |x| x, out: &mut out });
                assert_eq!(out, values.iter().map(count_below).collect::<Vec<_>>(), "{edges:?}");
            }
        }
    }
}
