//! Products of matrices of f32: c += a · b. Every element of c is one chain of fused products over k, in order, that begins with
//! what stands there. So tiles, blocks, panels and the width of registers change speed and never bits. The only place where
//! products are fused.

use super::level::{Kernel, Level, Single, Vector};

/// Steps of k after which sums are written back, so that a panel of b stays in the nearest cache.
const DEPTH: usize = 256;
/// Most rows of a tile, and most columns.
const MOST_ROWS: usize = 12;
const MOST_COLUMNS: usize = 32;

/// A matrix in memory: element (i, k) stands at `i * row + k * column`.
#[derive(Debug, Clone, Copy)]
pub struct Matrix<'a> {
    /// The numbers.
    pub values: &'a [f32],
    /// From a row to the next.
    pub row: usize,
    /// From a column to the next.
    pub column: usize,
}

impl<'a> Matrix<'a> {
    /// One whose rows of `columns` numbers stand one behind the other.
    pub fn of_rows(values: &'a [f32], columns: usize) -> Self {
        Self { values, row: columns, column: 1 }
    }

    /// The same with rows and columns exchanged; nothing moves.
    #[must_use]
    pub fn transposed(self) -> Self {
        Self { row: self.column, column: self.row, ..self }
    }

    /// Whether all elements of so many rows and columns are there.
    fn holds(&self, rows: usize, columns: usize) -> bool {
        rows == 0 || columns == 0 || (rows - 1) * self.row + (columns - 1) * self.column < self.values.len()
    }
}

/// The right side of products, laid out for a level: columns of a panel stand side by side for each k.
#[derive(Debug, Clone)]
pub struct Packed {
    level: Level,
    depth: usize,
    columns: usize,
    values: Vec<f32>,
}

impl Packed {
    /// A matrix of `depth` rows and `columns` columns.
    ///
    /// # Panics
    /// If it has fewer elements.
    pub fn new(level: Level, b: Matrix<'_>, depth: usize, columns: usize) -> Self {
        assert!(b.holds(depth, columns), "a matrix has all its elements");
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

/// c += a · b: `rows` rows of a, and of c those of the packed columns one behind the other.
///
/// # Panics
/// If a or c has fewer elements.
pub fn gemm(a: Matrix<'_>, b: &Packed, rows: usize, c: &mut [f32]) {
    assert!(a.holds(rows, b.depth) && c.len() >= rows * b.columns, "matrices have all their elements");
    b.level.run(Product { a, b, rows, c });
}

struct Product<'a> {
    a: Matrix<'a>,
    b: &'a Packed,
    rows: usize,
    c: &'a mut [f32],
}

/// Where a tile reads and writes.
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
                    // The checks of `gemm` hold for every element that is named here.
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
                        // SAFETY: n rows of `width` numbers, `stride` apart, lie within c, and depth steps within a and b.
                        unsafe { rows_of::<V::Single>(n, Tile { c: c.as_mut_ptr(), ..tile }) };
                    } else {
                        // The last columns are computed beside zeros.
                        let mut own = [[0.0_f32; MOST_COLUMNS]; MOST_ROWS];
                        for (r, own) in own.iter_mut().enumerate().take(n) {
                            own[..there].copy_from_slice(&c[at + r * b.columns..][..there]);
                        }
                        let c_own = own.as_flattened_mut().as_mut_ptr();
                        // SAFETY: as above, and `own` has room for every tile.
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

/// A tile of so many rows.
#[inline(always)]
unsafe fn rows_of<S: Single>(rows: usize, tile: Tile) {
    macro_rules! each {
        ($($n:literal)*) => {
            match rows {
                // SAFETY: the caller's. No level has tiles of more rows than it says.
                $($n if $n <= S::ROWS => unsafe { sum::<S, $n>(tile) },)*
                _ => unreachable!("a tile has at most {} rows", S::ROWS),
            }
        };
    }
    each!(1 2 3 4 5 6 7 8 9 10 11 12);
}

/// The sums of a tile stay in registers from the first k to the last.
#[inline(always)]
unsafe fn sum<S: Single, const ROWS: usize>(tile: Tile) {
    let Tile { depth, a, row, column, b, c, stride } = tile;
    // SAFETY, of all below: the caller's.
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

    /// The definition: one chain an element.
    #[expect(clippy::disallowed_methods, reason = "the definition")]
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
