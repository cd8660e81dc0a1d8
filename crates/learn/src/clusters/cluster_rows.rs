//! A row-major copy of the numeric features of one cluster's rows, so that bisecting k-means reads only the clusters that
//! it is splitting.
//!
//! The rows keep the order of the shard, and their values are exact, so the copy does not affect any sum.

use sheaf_learn_core::kernels::dense_rows::DenseRows;
use sheaf_learn_core::kernels::{AffineTransform, DesignColumn, DesignMatrix};
use sheaf_numeric::simd::{SimdKernel, SimdLevel, SimdVector};

/// The rows of a shard that belong to one cluster.
pub(crate) struct ClusterRows {
    indices: Vec<u32>,
    values: RowValues,
}

/// The untransformed features, in the layout of [`DenseRows`].
enum RowValues {
    F32(Vec<[f32; 4]>),
    F64(Vec<[f64; 4]>),
}

impl ClusterRows {
    /// Copies all rows.
    pub fn new(simd: SimdLevel, design: &DesignMatrix<'_>) -> Self {
        let needs_f64 = design.columns.iter().any(|(_, column)| matches!(column, DesignColumn::F64(_)));
        let values = match needs_f64 {
            true => RowValues::F64(transpose(simd, design, |x| x)),
            false => RowValues::F32(transpose(simd, design, |x| x as f32)),
        };
        Self { indices: (0..design.rows as u32).collect(), values }
    }

    /// Returns the heap size in bytes.
    pub fn bytes(&self) -> usize {
        let value_bytes = match &self.values {
            RowValues::F32(values) => size_of_val(values.as_slice()),
            RowValues::F64(values) => size_of_val(values.as_slice()),
        };
        size_of_val(self.indices.as_slice()) + value_bytes
    }

    /// Like [`DenseRows::for_each`], but visits only this cluster's rows.
    pub fn for_each(
        &self,
        simd: SimdLevel,
        dense: &DenseRows<'_>,
        affine: AffineTransform<'_>,
        visit: impl FnMut(usize, &[[f64; 4]]),
    ) {
        let shift = &dense.gather(|j| affine.shift[j]);
        let scale = &dense.gather(|j| affine.scale[j]);
        match &self.values {
            RowValues::F32(values) => simd.run(VisitKernel { indices: &self.indices, values, shift, scale, visit }),
            RowValues::F64(values) => simd.run(VisitKernel { indices: &self.indices, values, shift, scale, visit }),
        }
    }

    /// Copies the rows at some positions within this cluster.
    pub fn take(&self, positions: &[usize]) -> Self {
        let rows = self.indices.len();
        let values = match &self.values {
            RowValues::F32(values) => RowValues::F32(take_rows(values, rows, positions)),
            RowValues::F64(values) => RowValues::F64(take_rows(values, rows, positions)),
        };
        Self { indices: positions.iter().map(|position| self.indices[*position]).collect(), values }
    }
}

fn transpose<T>(simd: SimdLevel, design: &DesignMatrix<'_>, convert: impl Fn(f64) -> T) -> Vec<[T; 4]> {
    let dense = DenseRows::new(design);
    let identity = AffineTransform { shift: &vec![0.0; design.width], scale: &vec![1.0; design.width] };
    let mut values = Vec::with_capacity(design.rows * dense.count_quads());
    dense.for_each(simd, identity, |_, quads| values.extend(quads.iter().map(|quad| quad.map(&convert))));
    values
}

fn take_rows<T: Copy>(values: &[T], rows: usize, positions: &[usize]) -> Vec<T> {
    let stride = values.len() / rows.max(1);
    let mut taken = Vec::with_capacity(positions.len() * stride);
    positions.iter().for_each(|position| taken.extend_from_slice(&values[position * stride..][..stride]));
    taken
}

struct VisitKernel<'a, T, F> {
    indices: &'a [u32],
    values: &'a [[T; 4]],
    shift: &'a [[f64; 4]],
    scale: &'a [[f64; 4]],
    visit: F,
}

impl<T: Copy + Into<f64>, F: FnMut(usize, &[[f64; 4]])> SimdKernel for VisitKernel<'_, T, F> {
    type Output = ();

    #[inline(always)]
    fn run<V: SimdVector>(mut self) {
        let stride = self.shift.len();
        let mut numbers = vec![[0.0; 4]; stride];
        for (position, row) in self.indices.iter().enumerate() {
            let values = self.values[position * stride..][..stride].as_flattened();
            let transform = self.shift.as_flattened().iter().zip(self.scale.as_flattened());
            for ((out, value), (shift, scale)) in numbers.as_flattened_mut().iter_mut().zip(values).zip(transform) {
                *out = ((*value).into() - shift) * scale;
            }
            (self.visit)(*row as usize, &numbers);
        }
    }
}
