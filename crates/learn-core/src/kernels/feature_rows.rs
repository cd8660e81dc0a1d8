//! Row-wise access to a design matrix with any mix of numeric, categorical and sparse columns.

use serde::{Deserialize, Serialize};

use crate::kernels::{AffineTransform, DesignColumn, DesignMatrix};

/// The number of rows whose numeric columns are transposed at a time.
const BLOCK_ROWS: usize = 64;

/// The transform `(x − shift) · scale` of each feature index. Only numeric features are shifted, so zeros stay zeros.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FeatureTransform {
    /// The value that is subtracted from each feature.
    pub shift: Vec<f64>,
    /// The factor of each shifted feature.
    pub scale: Vec<f64>,
}

impl From<(Vec<f64>, Vec<f64>)> for FeatureTransform {
    fn from((shift, scale): (Vec<f64>, Vec<f64>)) -> Self {
        Self { shift, scale }
    }
}

impl FeatureTransform {
    /// Returns the transform in the form that the kernels take.
    pub fn as_affine(&self) -> AffineTransform<'_> {
        AffineTransform { shift: &self.shift, scale: &self.scale }
    }

    /// Replaces `entries` with the stored entries of a row, in a matrix that has no numeric columns.
    #[inline(always)]
    pub fn read_entries(&self, design: &DesignMatrix<'_>, row: usize, entries: &mut Vec<(usize, f64)>) {
        entries.clear();
        if !design.columns.is_empty() {
            self.append_entries(design, row, entries);
        }
    }

    /// Calls `visit` with each row and its pairs of feature index and value: all numeric features, and then the stored
    /// entries of the other columns.
    #[inline(always)]
    pub fn for_each_row(&self, design: &DesignMatrix<'_>, mut visit: impl FnMut(usize, &[(usize, f64)])) {
        let is_numeric = |(_, column): &(usize, DesignColumn<'_>)| matches!(column, DesignColumn::F32(_) | DesignColumn::F64(_));
        let (numeric, columns): (Vec<_>, Vec<_>) = design.columns.iter().copied().partition(is_numeric);
        let others = DesignMatrix { columns, rows: design.rows, width: design.width };
        let stride = numeric.len();
        let mut block: Vec<(usize, f64)> =
            numeric.iter().map(|(j, _)| (*j, 0.0)).cycle().take(stride * BLOCK_ROWS.min(design.rows)).collect();
        let mut entries = Vec::new();
        for first in (0..design.rows).step_by(BLOCK_ROWS) {
            for (position, &(j, column)) in numeric.iter().enumerate() {
                let (shift, scale, rows) = (self.shift[j], self.scale[j], block.chunks_exact_mut(stride));
                let fill = |(row, x): (&mut [(usize, f64)], f64)| row[position].1 = (x - shift) * scale;
                match column {
                    DesignColumn::F32(values) => rows.zip(values[first..].iter().copied().map(f64::from)).for_each(fill),
                    DesignColumn::F64(values) => rows.zip(values[first..].iter().copied()).for_each(fill),
                    _ => unreachable!("the column is numeric"),
                }
            }
            for row in first..design.rows.min(first + BLOCK_ROWS) {
                let mut features = &block[(row - first) * stride..][..stride];
                if !others.columns.is_empty() {
                    features.clone_into(&mut entries);
                    self.append_entries(&others, row, &mut entries);
                    features = &entries;
                }
                visit(row, features);
            }
        }
    }

    fn append_entries(&self, design: &DesignMatrix<'_>, row: usize, entries: &mut Vec<(usize, f64)>) {
        for &(first, column) in &design.columns {
            if let DesignColumn::Code { codes, width } = column
                && (codes[row] as usize) < width
            {
                let j = first + codes[row] as usize;
                entries.push((j, self.scale[j]));
            }
        }
        design.for_each_entry(row, |j, x| entries.push((j, x * self.scale[j])));
    }
}

/// Adds `factor · terms` to `sums`.
#[inline(always)]
pub fn add_scaled(sums: &mut [f64], factor: f64, terms: &[f64]) {
    sums.iter_mut().zip(terms).for_each(|(sum, term)| *sum += factor * term);
}
