//! The numeric features of a design matrix as contiguous rows, for learners that add each row to the sums of its group.

use sheaf_numeric::simd::{SimdKernel, SimdLevel, SimdVector, prefetch_slice};

use super::{AffineTransform, ColumnFloat, DesignColumn, DesignMatrix};

/// The number of rows that are transposed at a time.
const BLOCK_ROWS: usize = 64;

/// Four consecutive numeric features of a row. The last one of a row is padded with zeros.
pub(crate) type FeatureQuad = [f64; 4];

/// A design matrix that is divided into its numeric columns and the others.
pub struct DenseRows<'a> {
    numeric: Vec<(usize, DesignColumn<'a>)>,
    /// The categorical and sparse columns.
    pub others: DesignMatrix<'a>,
}

impl<'a> DenseRows<'a> {
    /// Divides the columns of a design matrix.
    pub fn new(design: &DesignMatrix<'a>) -> Self {
        let is_numeric = |(_, column): &(usize, DesignColumn<'_>)| matches!(column, DesignColumn::F32(_) | DesignColumn::F64(_));
        let (numeric, columns) = design.columns.iter().copied().partition(is_numeric);
        Self { numeric, others: DesignMatrix { columns, rows: design.rows, width: design.width } }
    }

    /// Returns the feature index of each value of a row.
    pub fn indices(&self) -> impl ExactSizeIterator<Item = usize> {
        self.numeric.iter().map(|(j, _)| *j)
    }

    /// Returns the length of a row.
    pub fn count_quads(&self) -> usize {
        self.numeric.len().div_ceil(4)
    }

    /// Arranges one value per feature index like a row.
    pub fn gather(&self, value: impl Fn(usize) -> f64) -> Vec<FeatureQuad> {
        let mut row = vec![[0.0; 4]; self.count_quads()];
        row.as_flattened_mut().iter_mut().zip(self.indices()).for_each(|(out, j)| *out = value(j));
        row
    }

    /// Calls `visit` with each row and its transformed numeric features. Mark it `#[inline(always)]`, so that it is
    /// compiled for `simd`.
    pub fn for_each(&self, simd: SimdLevel, affine: AffineTransform<'_>, visit: impl FnMut(usize, &[FeatureQuad])) {
        simd.run(TransposeKernel { rows: self, affine, visit });
    }
}

/// Adds `factor · row` to `sums`.
#[inline(always)]
pub fn add_scaled_quads(sums: &mut [FeatureQuad], factor: f64, row: &[FeatureQuad]) {
    super::feature_rows::add_scaled(sums.as_flattened_mut(), factor, row.as_flattened());
}

struct TransposeKernel<'a, F> {
    rows: &'a DenseRows<'a>,
    affine: AffineTransform<'a>,
    visit: F,
}

#[inline(always)]
fn widen_block<T: ColumnFloat>(values: &[T], out: &mut [f64; BLOCK_ROWS]) {
    // There are too many columns for the hardware prefetcher to follow.
    prefetch_slice(values.get(BLOCK_ROWS..2 * BLOCK_ROWS).unwrap_or_default());
    for (out, x) in out.iter_mut().zip(values) {
        *out = x.as_f64();
    }
}

impl<F: FnMut(usize, &[FeatureQuad])> SimdKernel for TransposeKernel<'_, F> {
    type Output = ();

    #[inline(always)]
    fn run<V: SimdVector>(mut self) {
        let (stride, count) = (self.rows.count_quads(), self.rows.others.rows);
        let (mut block, mut tile) = (vec![[0.0; 4]; stride * BLOCK_ROWS], [[0.0; BLOCK_ROWS]; 4]);
        for first in (0..count).step_by(BLOCK_ROWS) {
            for (quad, columns) in self.rows.numeric.chunks(4).enumerate() {
                let (mut shift, mut scale) = ([0.0; 4], [0.0; 4]);
                for (lane, (&(j, column), out)) in columns.iter().zip(&mut tile).enumerate() {
                    (shift[lane], scale[lane]) = (self.affine.shift[j], self.affine.scale[j]);
                    match column {
                        DesignColumn::F32(values) => widen_block(&values[first..], out),
                        DesignColumn::F64(values) => widen_block(&values[first..], out),
                        _ => unreachable!("the column is numeric"),
                    }
                }
                tile[columns.len()..].fill([0.0; BLOCK_ROWS]);
                // Transforming after the transposition makes the compiler store each quad as one vector.
                for (row, out) in (0..BLOCK_ROWS).zip(block.chunks_exact_mut(stride)) {
                    out[quad] = std::array::from_fn(|lane| (tile[lane][row] - shift[lane]) * scale[lane]);
                }
            }
            for row in first..count.min(first + BLOCK_ROWS) {
                (self.visit)(row, &block[(row - first) * stride..][..stride]);
            }
        }
    }
}
