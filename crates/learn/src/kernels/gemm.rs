//! General matrix multiplication (GEMM) for `f32`: `c += a * b`.
//!
//! Each element of `c` is computed as a single chain of fused multiply-adds in ascending order of `k`, starting from
//! its current value. Tile, block and panel sizes and the register width therefore affect speed but never the result.
//! This is the only kernel that uses fused multiply-add.

use super::level::{Kernel, Level, Single, Vector};

/// The block size along `k`, chosen so that a panel of `b` stays in the L1 cache.
const DEPTH: usize = 256;
/// The maximum dimensions of a register tile.
const MOST_ROWS: usize = 12;
const MOST_COLUMNS: usize = 32;

/// A strided view of a matrix. Element (i, k) is at `i * row_stride + k * column_stride`.
#[derive(Debug, Clone, Copy)]
pub struct Matrix<'a> {
    /// The elements.
    pub values: &'a [f32],
    /// The distance between consecutive rows.
    pub row: usize,
    /// The distance between consecutive columns.
    pub column: usize,
}

impl<'a> Matrix<'a> {
    /// Creates a view of a row-major matrix with `columns` columns.
    pub fn of_rows(values: &'a [f32], columns: usize) -> Self {
        Self { values, row: columns, column: 1 }
    }

    /// Returns the transpose without copying.
    #[must_use]
    pub fn transposed(self) -> Self {
        Self { row: self.column, column: self.row, ..self }
    }

    /// Returns whether a matrix of this shape is within the bounds of `values`.
    fn holds(&self, rows: usize, columns: usize) -> bool {
        rows == 0 || columns == 0 || (rows - 1) * self.row + (columns - 1) * self.column < self.values.len()
    }
}

/// The right operand of a product, packed into panels for one instruction set. Within a panel, the columns for each `k`
/// are contiguous.
#[derive(Debug, Clone)]
pub struct Packed {
    level: Level,
    depth: usize,
    columns: usize,
    values: Vec<f32>,
}

impl Packed {
    /// Packs a matrix of `depth` rows and `columns` columns.
    ///
    /// # Panics
    /// Panics if `b` has too few elements.
    pub fn new(level: Level, b: Matrix<'_>, depth: usize, columns: usize) -> Self {
        assert!(b.holds(depth, columns), "the matrix has too few elements for its shape");
        let values = level.run(Pack { b, depth, columns });
        Self { level, depth, columns, values }
    }
}

struct Pack<'a> {
    b: Matrix<'a>,
    depth: usize,
    columns: usize,
}

impl Kernel for Pack<'_> {
    type Output = Vec<f32>;

    #[inline(always)]
    fn run<V: Vector>(self) -> Vec<f32> {
        let Pack { b, depth, columns } = self;
        let width = 2 * <V::Single as Single>::WIDTH;
        let mut out = vec![0.0; columns.div_ceil(width) * depth * width];
        for (panel, out) in out.chunks_exact_mut((depth * width).max(1)).enumerate() {
            let first = panel * width;
            let there = width.min(columns - first);
            for (k, line) in out.chunks_exact_mut(width).enumerate() {
                let from = k * b.row + first * b.column;
                match b.column {
                    1 => line[..there].copy_from_slice(&b.values[from..from + there]),
                    step => line[..there].iter_mut().enumerate().for_each(|(j, x)| *x = b.values[from + j * step]),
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
pub fn gemm(a: Matrix<'_>, b: &Packed, rows: usize, c: &mut [f32]) {
    assert!(a.holds(rows, b.depth) && c.len() >= rows * b.columns, "a matrix has too few elements for its shape");
    b.level.run(Product { a, b, rows, c });
}

struct Product<'a> {
    a: Matrix<'a>,
    b: &'a Packed,
    rows: usize,
    c: &'a mut [f32],
}

/// The operand pointers and strides of one register tile.
#[derive(Clone, Copy)]
struct Tile {
    depth: usize,
    a: *const f32,
    row: usize,
    column: usize,
    b: *const f32,
    c: *mut f32,
    stride: usize,
}

impl Kernel for Product<'_> {
    type Output = ();

    #[inline(always)]
    fn run<V: Vector>(self) {
        let Product { a, b, rows, c } = self;
        let width = 2 * <V::Single as Single>::WIDTH;
        for from in (0..b.depth).step_by(DEPTH) {
            let depth = DEPTH.min(b.depth - from);
            for panel in 0..b.columns.div_ceil(width) {
                let first = panel * width;
                let there = width.min(b.columns - first);
                let packed = &b.values[(panel * b.depth + from) * width..][..depth * width];
                let mut i = 0;
                while i < rows {
                    let n = <V::Single as Single>::ROWS.min(rows - i);
                    let at = i * b.columns + first;
                    // The assertion in `gemm` guarantees that every element accessed here is in bounds.
                    let from = &a.values[i * a.row + from * a.column..];
                    let tile = Tile {
                        depth,
                        a: from.as_ptr(),
                        row: a.row,
                        column: a.column,
                        b: packed.as_ptr(),
                        c: std::ptr::null_mut(),
                        stride: b.columns,
                    };
                    if there == width {
                        let c = &mut c[at..];
                        // SAFETY: `n` rows of `width` elements, `stride` apart, are within `c`, and `depth` steps are
                        // within `a` and `b`.
                        unsafe { rows_of::<V::Single>(n, Tile { c: c.as_mut_ptr(), ..tile }) };
                    } else {
                        // The last panel is incomplete, so compute it in a zero-padded buffer.
                        let mut own = [[0.0_f32; MOST_COLUMNS]; MOST_ROWS];
                        for (r, own) in own.iter_mut().enumerate().take(n) {
                            own[..there].copy_from_slice(&c[at + r * b.columns..][..there]);
                        }
                        let c_own = own.as_flattened_mut().as_mut_ptr();
                        // SAFETY: as above, and `padded` is large enough for any tile.
                        unsafe { rows_of::<V::Single>(n, Tile { c: c_own, stride: MOST_COLUMNS, ..tile }) };
                        for (r, own) in own.iter().enumerate().take(n) {
                            c[at + r * b.columns..][..there].copy_from_slice(&own[..there]);
                        }
                    }
                    i += n;
                }
            }
        }
    }
}

/// Dispatches to the microkernel for a tile of `rows` rows.
#[inline(always)]
unsafe fn rows_of<S: Single>(rows: usize, tile: Tile) {
    macro_rules! each {
        ($($n:literal)*) => {
            match rows {
                // SAFETY: guaranteed by the caller. No instruction set uses tiles of more than `S::ROWS` rows.
                $($n if $n <= S::ROWS => unsafe { sum::<S, $n>(tile) },)*
                _ => unreachable!("a tile has at most {} rows", S::ROWS),
            }
        };
    }
    each!(1 2 3 4 5 6 7 8 9 10 11 12);
}

/// Multiplies one tile, keeping its accumulators in registers for the whole loop over `k`.
#[inline(always)]
unsafe fn sum<S: Single, const ROWS: usize>(tile: Tile) {
    let Tile { depth, a, row, column, b, c, stride } = tile;
    // SAFETY: the caller guarantees that all accesses below are in bounds.
    unsafe {
        let mut sums = [[S::splat(0.0); 2]; ROWS];
        for (r, sums) in sums.iter_mut().enumerate() {
            sums[0] = S::load(c.add(r * stride));
            sums[1] = S::load(c.add(r * stride + S::WIDTH));
        }
        for k in 0..depth {
            let left = S::load(b.add(2 * k * S::WIDTH));
            let right = S::load(b.add((2 * k + 1) * S::WIDTH));
            let a = a.add(k * column);
            for (r, sums) in sums.iter_mut().enumerate() {
                let x = S::splat(*a.add(r * row));
                sums[0] = x.fused(left, sums[0]);
                sums[1] = x.fused(right, sums[1]);
            }
        }
        for (r, sums) in sums.iter().enumerate() {
            sums[0].store(c.add(r * stride));
            sums[1].store(c.add(r * stride + S::WIDTH));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers(count: usize, seed: usize) -> Vec<f32> {
        (0..count).map(|i| ((i * 7919 + seed * 104_729) % 1_009) as f32 / 504.0 - 1.0).collect()
    }

    /// Reference implementation: one chain of fused multiply-adds per element.
    #[expect(clippy::disallowed_methods, reason = "the reference implementation needs `mul_add`")]
    fn by_hand(a: Matrix<'_>, b: Matrix<'_>, [m, k, n]: [usize; 3], c: &mut [f32]) {
        for i in 0..m {
            for j in 0..n {
                for step in 0..k {
                    let (x, y) = (a.values[i * a.row + step * a.column], b.values[step * b.row + j * b.column]);
                    c[i * n + j] = x.mul_add(y, c[i * n + j]);
                }
            }
        }
    }

    #[test]
    fn every_level_gives_one_chain_an_element() {
        for shape in [[1, 1, 1], [7, 300, 33], [12, 5, 64], [13, 257, 1], [25, 40, 31], [3, 0, 4], [30, 600, 17]] {
            let [m, k, n] = shape;
            let (a, b, start) = (numbers(m * k, 1), numbers(k * n, 2), numbers(m * n, 3));
            let plain = (Matrix::of_rows(&a, k), Matrix::of_rows(&b, n));
            let turned = (Matrix::of_rows(&a, m).transposed(), Matrix::of_rows(&b, k).transposed());
            for (a, b) in [plain, turned] {
                let mut expected = start.clone();
                by_hand(a, b, shape, &mut expected);
                for level in Level::available() {
                    let mut found = start.clone();
                    gemm(a, &Packed::new(level, b, k, n), m, &mut found);
                    assert!(found.iter().zip(&expected).all(|(x, y)| x.to_bits() == y.to_bits()), "{shape:?} {}", level.name());
                }
            }
        }
    }
}
