//! General matrix multiplication (GEMM) for `f32`: `c += a * b`.
//!
//! Each element of `c` is computed as a single chain of fused multiply-adds in ascending order of `k`, starting from
//! its current value. Tile, block and panel sizes and the register width therefore affect speed but never the result.
//! This is the only kernel that uses fused multiply-add.

use sheaf_numeric::simd::{F32Vector, SimdKernel, SimdLevel, SimdVector};

/// The block size along `k`, chosen so that a panel of `b` stays in the L1 cache.
const DEPTH_BLOCK: usize = 256;
/// The maximum number of rows in a register tile.
const MAX_TILE_ROWS: usize = 12;
/// The maximum number of columns in a register tile.
const MAX_TILE_COLUMNS: usize = 32;

/// A strided view of a matrix. Element (i, k) is at `i * row_stride + k * column_stride`.
#[derive(Debug, Clone, Copy)]
pub struct MatrixView<'a> {
    /// The elements.
    pub values: &'a [f32],
    /// The distance between consecutive rows.
    pub row_stride: usize,
    /// The distance between consecutive columns.
    pub column_stride: usize,
}

impl<'a> MatrixView<'a> {
    /// Creates a view of a row-major matrix with `columns` columns.
    #[inline]
    pub fn row_major(values: &'a [f32], columns: usize) -> Self {
        Self { values, row_stride: columns, column_stride: 1 }
    }

    /// Returns the transpose without copying.
    #[must_use]
    #[inline]
    pub fn transposed(self) -> Self {
        Self { row_stride: self.column_stride, column_stride: self.row_stride, ..self }
    }

    /// Returns whether a matrix of this shape is within the bounds of `values`.
    fn fits_shape(&self, rows: usize, columns: usize) -> bool {
        rows == 0 || columns == 0 || (rows - 1) * self.row_stride + (columns - 1) * self.column_stride < self.values.len()
    }
}

/// The right operand of a product, packed into panels for one instruction set. Within a panel, the columns for each `k`
/// are contiguous.
#[derive(Debug, Clone)]
pub struct PackedMatrix {
    simd: SimdLevel,
    /// The number of rows, which is the inner dimension `k` of the product.
    depth: usize,
    columns: usize,
    values: Vec<f32>,
}

impl PackedMatrix {
    /// Packs a matrix of `depth` rows and `columns` columns.
    ///
    /// # Panics
    /// Panics if `b` has too few elements.
    pub fn new(simd: SimdLevel, b: MatrixView<'_>, depth: usize, columns: usize) -> Self {
        assert!(b.fits_shape(depth, columns), "the matrix has too few elements for its shape");
        let values = simd.run(PackKernel { b, depth, columns });
        Self { simd, depth, columns, values }
    }
}

/// Copies `b` into the panel layout of [`PackedMatrix`], padding the last panel with zeros.
struct PackKernel<'a> {
    b: MatrixView<'a>,
    depth: usize,
    columns: usize,
}

impl SimdKernel for PackKernel<'_> {
    type Output = Vec<f32>;

    #[inline(always)]
    fn run<V: SimdVector>(self) -> Vec<f32> {
        let PackKernel { b, depth, columns } = self;
        // A panel is two registers wide, to match the two accumulators per row in `microkernel`.
        let panel_width = 2 * <V::F32 as F32Vector>::WIDTH;
        let mut out = vec![0.0; columns.div_ceil(panel_width) * depth * panel_width];
        for (panel, out) in out.chunks_exact_mut((depth * panel_width).max(1)).enumerate() {
            let first_column = panel * panel_width;
            let valid_columns = panel_width.min(columns - first_column);
            for (k, panel_row) in out.chunks_exact_mut(panel_width).enumerate() {
                let source_offset = k * b.row_stride + first_column * b.column_stride;
                match b.column_stride {
                    1 => panel_row[..valid_columns].copy_from_slice(&b.values[source_offset..source_offset + valid_columns]),
                    step => panel_row[..valid_columns]
                        .iter_mut()
                        .enumerate()
                        .for_each(|(j, x)| *x = b.values[source_offset + j * step]),
                }
            }
        }
        out
    }
}

/// Computes `c += a * b` for the first `rows` rows of `a`. `c` is row-major and has as many columns as `b`.
///
/// # Panics
/// Panics if `a` or `c` has too few elements.
pub fn gemm(a: MatrixView<'_>, b: &PackedMatrix, rows: usize, c: &mut [f32]) {
    assert!(a.fits_shape(rows, b.depth) && c.len() >= rows * b.columns, "a matrix has too few elements for its shape");
    b.simd.run(GemmKernel { a, b, rows, c });
}

/// The arguments of [`gemm`].
struct GemmKernel<'a> {
    a: MatrixView<'a>,
    b: &'a PackedMatrix,
    rows: usize,
    c: &'a mut [f32],
}

/// The operand pointers and strides of one register tile.
#[derive(Clone, Copy)]
struct Tile {
    /// The number of steps along `k`.
    depth: usize,
    a: *const f32,
    a_row_stride: usize,
    a_column_stride: usize,
    b: *const f32,
    c: *mut f32,
    c_row_stride: usize,
}

impl SimdKernel for GemmKernel<'_> {
    type Output = ();

    #[inline(always)]
    fn run<V: SimdVector>(self) {
        let GemmKernel { a, b, rows, c } = self;
        let panel_width = 2 * <V::F32 as F32Vector>::WIDTH;
        for block_start in (0..b.depth).step_by(DEPTH_BLOCK) {
            let depth = DEPTH_BLOCK.min(b.depth - block_start);
            for panel in 0..b.columns.div_ceil(panel_width) {
                let first_column = panel * panel_width;
                let valid_columns = panel_width.min(b.columns - first_column);
                let packed = &b.values[(panel * b.depth + block_start) * panel_width..][..depth * panel_width];
                let mut i = 0;
                while i < rows {
                    let tile_rows = <V::F32 as F32Vector>::ROWS.min(rows - i);
                    let c_offset = i * b.columns + first_column;
                    // The assertion in `gemm` guarantees that every element accessed here is in bounds.
                    let a_block = &a.values[i * a.row_stride + block_start * a.column_stride..];
                    let tile = Tile {
                        depth,
                        a: a_block.as_ptr(),
                        a_row_stride: a.row_stride,
                        a_column_stride: a.column_stride,
                        b: packed.as_ptr(),
                        c: std::ptr::null_mut(),
                        c_row_stride: b.columns,
                    };
                    if valid_columns == panel_width {
                        let c = &mut c[c_offset..];
                        // SAFETY: `tile_rows` rows of `panel_width` elements, `c_row_stride` apart, are within `c`, and
                        // `depth` steps are within `a` and `b`.
                        unsafe { dispatch_tile::<V::F32>(tile_rows, Tile { c: c.as_mut_ptr(), ..tile }) };
                    } else {
                        // The last panel is incomplete, so compute it in a zero-padded buffer.
                        let mut padded = [[0.0_f32; MAX_TILE_COLUMNS]; MAX_TILE_ROWS];
                        for (r, padded) in padded.iter_mut().enumerate().take(tile_rows) {
                            padded[..valid_columns].copy_from_slice(&c[c_offset + r * b.columns..][..valid_columns]);
                        }
                        let padded_ptr = padded.as_flattened_mut().as_mut_ptr();
                        // SAFETY: as above, and `padded` is large enough for any tile.
                        unsafe {
                            dispatch_tile::<V::F32>(tile_rows, Tile { c: padded_ptr, c_row_stride: MAX_TILE_COLUMNS, ..tile })
                        };
                        for (r, padded) in padded.iter().enumerate().take(tile_rows) {
                            c[c_offset + r * b.columns..][..valid_columns].copy_from_slice(&padded[..valid_columns]);
                        }
                    }
                    i += tile_rows;
                }
            }
        }
    }
}

/// Dispatches to the microkernel for a tile of `rows` rows.
#[inline(always)]
unsafe fn dispatch_tile<S: F32Vector>(rows: usize, tile: Tile) {
    macro_rules! each {
        ($($n:literal)*) => {
            match rows {
                // SAFETY: guaranteed by the caller. No instruction set uses tiles of more than `S::ROWS` rows.
                $($n if $n <= S::ROWS => unsafe { microkernel::<S, $n>(tile) },)*
                _ => unreachable!("a tile has at most {} rows", S::ROWS),
            }
        };
    }
    each!(1 2 3 4 5 6 7 8 9 10 11 12);
}

/// Multiplies one tile, keeping its accumulators in registers for the whole loop over `k`.
#[inline(always)]
unsafe fn microkernel<S: F32Vector, const ROWS: usize>(tile: Tile) {
    let Tile { depth, a, a_row_stride, a_column_stride, b, c, c_row_stride } = tile;
    // SAFETY: the caller guarantees that all accesses below are in bounds.
    unsafe {
        // Each row of the tile is two registers wide and starts from the current contents of `c`.
        let mut sums = [[S::splat(0.0); 2]; ROWS];
        for (r, sums) in sums.iter_mut().enumerate() {
            sums[0] = S::load(c.add(r * c_row_stride));
            sums[1] = S::load(c.add(r * c_row_stride + S::WIDTH));
        }
        for k in 0..depth {
            let b_low = S::load(b.add(2 * k * S::WIDTH));
            let b_high = S::load(b.add((2 * k + 1) * S::WIDTH));
            let a = a.add(k * a_column_stride);
            for (r, sums) in sums.iter_mut().enumerate() {
                let x = S::splat(*a.add(r * a_row_stride));
                sums[0] = x.fused_multiply_add(b_low, sums[0]);
                sums[1] = x.fused_multiply_add(b_high, sums[1]);
            }
        }
        for (r, sums) in sums.iter().enumerate() {
            sums[0].store(c.add(r * c_row_stride));
            sums[1].store(c.add(r * c_row_stride + S::WIDTH));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pseudorandom_values(count: usize, seed: usize) -> Vec<f32> {
        (0..count).map(|i| ((i * 7919 + seed * 104_729) % 1_009) as f32 / 504.0 - 1.0).collect()
    }

    /// Reference implementation: one chain of fused multiply-adds per element.
    #[expect(clippy::disallowed_methods, reason = "the reference implementation needs `mul_add`")]
    fn naive_gemm(a: MatrixView<'_>, b: MatrixView<'_>, [m, k, n]: [usize; 3], c: &mut [f32]) {
        for i in 0..m {
            for j in 0..n {
                for step in 0..k {
                    let (x, y) = (
                        a.values[i * a.row_stride + step * a.column_stride],
                        b.values[step * b.row_stride + j * b.column_stride],
                    );
                    c[i * n + j] = x.mul_add(y, c[i * n + j]);
                }
            }
        }
    }

    #[test]
    fn gemm_matches_reference_on_every_instruction_set() {
        for shape in [[1, 1, 1], [7, 300, 33], [12, 5, 64], [13, 257, 1], [25, 40, 31], [3, 0, 4], [30, 600, 17]] {
            let [m, k, n] = shape;
            let (a, b, initial_c) = (pseudorandom_values(m * k, 1), pseudorandom_values(k * n, 2), pseudorandom_values(m * n, 3));
            let plain = (MatrixView::row_major(&a, k), MatrixView::row_major(&b, n));
            let transposed = (MatrixView::row_major(&a, m).transposed(), MatrixView::row_major(&b, k).transposed());
            for (a, b) in [plain, transposed] {
                let mut expected = initial_c.clone();
                naive_gemm(a, b, shape, &mut expected);
                for level in SimdLevel::available() {
                    let mut actual = initial_c.clone();
                    gemm(a, &PackedMatrix::new(level, b, k, n), m, &mut actual);
                    assert!(actual.iter().zip(&expected).all(|(x, y)| x.to_bits() == y.to_bits()), "{shape:?} {}", level.name());
                }
            }
        }
    }
}
