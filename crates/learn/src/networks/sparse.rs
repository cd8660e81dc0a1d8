//! The first layer of a neural network whose features are all sparse.
//!
//! Inputs are standardized as dense ones are, so an absent entry becomes `-center * factor` instead of 0. That value is
//! the same in all rows. The layer computes its contribution once per block of rows, and then adds the differences of
//! the stored entries.

use std::ops::Range;
use std::sync::Arc;

use sheaf_learn_core::kernels::DesignMatrix;

use crate::networks::input_scales::InputScales;

/// Standardized sparse rows.
#[derive(Debug, Clone, PartialEq)]
pub struct SparseInputs {
    /// The standardized value of a zero for each feature index.
    zeros: Arc<[f32]>,
    /// The feature index of each entry, and its standardized value minus that of a zero.
    entries: Vec<(u32, f32)>,
    /// The range of each row in `entries`.
    rows: Vec<Range<usize>>,
}

/// Adds `factor * values` to `sums`, element by element.
fn add_scaled(sums: &mut [f32], factor: f32, values: &[f32]) {
    sums.iter_mut().zip(values).for_each(|(sum, value)| *sum += factor * value);
}

impl SparseInputs {
    /// Standardizes the rows of a design matrix.
    pub(super) fn read(matrix: &DesignMatrix<'_>, scales: &InputScales) -> Self {
        let zeros = scales.center.iter().zip(&scales.factor).map(|(center, factor)| (-center * factor) as f32).collect();
        let (mut entries, mut rows) = (Vec::new(), Vec::with_capacity(matrix.rows));
        for row in 0..matrix.rows {
            let start = entries.len();
            matrix.for_each_entry(row, |feature, value| entries.push((feature as u32, (value * scales.factor[feature]) as f32)));
            rows.push(start..entries.len());
        }
        entries.shrink_to_fit();
        Self { zeros, entries, rows }
    }

    /// Returns the rows at some positions, in that order.
    pub(super) fn take_rows(&self, row_indices: &[u32]) -> Self {
        let (mut entries, mut rows) = (Vec::new(), Vec::with_capacity(row_indices.len()));
        for &row in row_indices {
            let start = entries.len();
            entries.extend_from_slice(&self.entries[self.rows[row as usize].clone()]);
            rows.push(start..entries.len());
        }
        Self { zeros: Arc::clone(&self.zeros), entries, rows }
    }

    /// Returns the size on the heap.
    pub(super) fn bytes(&self) -> usize {
        size_of_val(&*self.zeros) + size_of_val(self.entries.as_slice()) + size_of_val(self.rows.as_slice())
    }

    /// Adds the product of the rows and the layer's weights, which have `outputs` values per feature index, to `out`.
    pub(super) fn multiply(&self, weights: &[f32], outputs: usize, out: &mut [f32]) {
        let mut zero_row_output = vec![0.0; outputs];
        for (zero, weights) in self.zeros.iter().zip(weights.chunks_exact(outputs)).filter(|(zero, _)| **zero != 0.0) {
            add_scaled(&mut zero_row_output, *zero, weights);
        }
        for (row, out) in self.rows.iter().zip(out.chunks_exact_mut(outputs)) {
            add_scaled(out, 1.0, &zero_row_output);
            for &(feature, value) in &self.entries[row.clone()] {
                add_scaled(out, value, &weights[feature as usize * outputs..][..outputs]);
            }
        }
    }

    /// Adds the gradients of the layer's weights to `sums`, given those of its `outputs` outputs for each row.
    pub(super) fn add_gradients(&self, gradients: &[f32], outputs: usize, sums: &mut [f32]) {
        let mut gradient_total = vec![0.0; outputs];
        for (row, gradients) in self.rows.iter().zip(gradients.chunks_exact(outputs)) {
            add_scaled(&mut gradient_total, 1.0, gradients);
            for &(feature, value) in &self.entries[row.clone()] {
                add_scaled(&mut sums[feature as usize * outputs..][..outputs], value, gradients);
            }
        }
        // The standardized zeros are the same in every row, so their gradient needs only the total over rows.
        for (zero, sums) in self.zeros.iter().zip(sums.chunks_exact_mut(outputs)).filter(|(zero, _)| **zero != 0.0) {
            add_scaled(sums, *zero, &gradient_total);
        }
    }
}
