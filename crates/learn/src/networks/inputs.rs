//! Converts the rows of an encoded shard into the inputs of a neural network: standardized numeric features and
//! category indices. Training and scoring share this conversion.

use std::ops::Range;

use sheaf_learn_core::kernels::DesignMatrix;
use sheaf_learn_core::shard::{EncodedColumn, EncodedSchema, EncodedShard, FeatureKind};

use super::sparse::SparseInputs;
use crate::networks::input_scales::InputScales;

/// The inputs of some rows, in row-major order.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct NetworkInputs {
    /// The number of rows.
    pub rows: usize,
    /// The standardized numeric features.
    pub numeric_values: Vec<f32>,
    /// The category indices. An index beyond the last category means missing or unknown.
    pub codes: Vec<u32>,
    /// The entries of the sparse features. If this is set, `numeric_values` and `codes` are empty.
    pub sparse: Option<SparseInputs>,
}

impl NetworkInputs {
    /// Reads some rows of a shard, which must match the schema.
    pub fn read(schema: &EncodedSchema, scales: &InputScales, shard: &EncodedShard, rows: Range<usize>) -> Self {
        if schema.is_sparse() {
            let matrix = DesignMatrix::new(schema, shard, rows)
                .unwrap_or_else(|e| panic!("the shard was encoded for a different model: {e}"));
            return Self { rows: matrix.rows, sparse: Some(SparseInputs::read(&matrix, scales)), ..Self::default() };
        }
        let numeric_count = scales.center.len();
        let categorical_count = schema.features.len() - numeric_count;
        let mut out = Self {
            rows: rows.len(),
            numeric_values: vec![0.0; rows.len() * numeric_count],
            codes: vec![u32::MAX; rows.len() * categorical_count],
            sparse: None,
        };
        let (mut numeric_index, mut categorical_index) = (0, 0);
        // Transpose the shard's columns into row-major order, by writing each column with a stride of one row.
        for (feature, column) in schema.features.iter().zip(&shard.columns) {
            match (&feature.kind, column) {
                (FeatureKind::Numeric { .. }, column) => {
                    let (center, factor) = (scales.center[numeric_index], scales.factor[numeric_index]);
                    let scaled = |x: f64| ((x - center) * factor) as f32;
                    let destination = out.numeric_values[numeric_index..].iter_mut().step_by(numeric_count);
                    match column {
                        EncodedColumn::F32(values) => destination
                            .zip(&values[rows.clone()])
                            .for_each(|(destination, x)| *destination = scaled(f64::from(*x))),
                        EncodedColumn::F64(values) => {
                            destination.zip(&values[rows.clone()]).for_each(|(destination, x)| *destination = scaled(*x))
                        }
                        _ => {}
                    }
                    numeric_index += 1;
                }
                (_, EncodedColumn::Code(codes)) => {
                    let destination = out.codes[categorical_index..].iter_mut().step_by(categorical_count);
                    destination.zip(&codes[rows.clone()]).for_each(|(destination, code)| *destination = *code);
                    categorical_index += 1;
                }
                // A categorical feature without a column of codes keeps `u32::MAX`, which means missing.
                _ => categorical_index += 1,
            }
        }
        out
    }

    /// Returns the rows with the given indices, in that order.
    pub fn take_rows(&self, row_indices: &[u32]) -> Self {
        fn gather<T: Copy>(values: &[T], width: usize, row_indices: &[u32]) -> Vec<T> {
            let mut out = Vec::with_capacity(width * row_indices.len());
            row_indices.iter().for_each(|row| out.extend_from_slice(&values[*row as usize * width..][..width]));
            out
        }
        let (numeric_width, code_width) = (self.values_per_row(self.numeric_values.len()), self.values_per_row(self.codes.len()));
        Self {
            rows: row_indices.len(),
            numeric_values: gather(&self.numeric_values, numeric_width, row_indices),
            codes: gather(&self.codes, code_width, row_indices),
            sparse: self.sparse.as_ref().map(|sparse| sparse.take_rows(row_indices)),
        }
    }

    fn values_per_row(&self, total_values: usize) -> usize {
        total_values.checked_div(self.rows).unwrap_or(0)
    }

    /// Returns the size on the heap.
    pub fn bytes(&self) -> usize {
        // Both `f32` values and `u32` indices take four bytes.
        4 * (self.numeric_values.len() + self.codes.len()) + self.sparse.as_ref().map_or(0, SparseInputs::bytes)
    }
}
