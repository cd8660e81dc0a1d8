//! Network inputs: standardized numeric features and category indices.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::sparse::SparseInputs;
use crate::kernels::DesignMatrix;
use crate::shard::{EncodedColumn, EncodedSchema, EncodedShard, FeatureKind};

/// The standardization of the numeric features, relative to their stored values.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct InputScales {
    /// The value subtracted from each numeric feature.
    pub centre: Vec<f64>,
    /// The factor applied after centering; 0 for an uninformative feature.
    pub factor: Vec<f64>,
}

/// The inputs of some rows, in row-major order.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct NetworkInputs {
    /// The number of rows.
    pub rows: usize,
    /// The standardized numeric features.
    pub numbers: Vec<f32>,
    /// The category indices. An index beyond the last category means missing or unknown.
    pub codes: Vec<u32>,
    /// The entries of sparse features. There are no numbers or categories then.
    pub sparse: Option<SparseInputs>,
}

impl NetworkInputs {
    /// Reads some rows of a shard, which must match the schema.
    pub fn read(schema: &EncodedSchema, scales: &InputScales, shard: &EncodedShard, rows: Range<usize>) -> Self {
        if schema.is_sparse() {
            let design = DesignMatrix::new(schema, shard, rows)
                .unwrap_or_else(|e| panic!("the shard was encoded for a different model: {e}"));
            return Self { rows: design.rows, sparse: Some(SparseInputs::read(&design, scales)), ..Self::default() };
        }
        let numeric = scales.centre.len();
        let categories = schema.features.len() - numeric;
        let mut out = Self {
            rows: rows.len(),
            numbers: vec![0.0; rows.len() * numeric],
            codes: vec![u32::MAX; rows.len() * categories],
            sparse: None,
        };
        let (mut number, mut category) = (0, 0);
        for (feature, column) in schema.features.iter().zip(&shard.columns) {
            match (&feature.kind, column) {
                (FeatureKind::Numeric { .. }, column) => {
                    let (centre, factor) = (scales.centre[number], scales.factor[number]);
                    let scaled = |x: f64| ((x - centre) * factor) as f32;
                    let to = out.numbers[number..].iter_mut().step_by(numeric);
                    match column {
                        EncodedColumn::F32(values) => {
                            to.zip(&values[rows.clone()]).for_each(|(to, x)| *to = scaled(f64::from(*x)))
                        }
                        EncodedColumn::F64(values) => to.zip(&values[rows.clone()]).for_each(|(to, x)| *to = scaled(*x)),
                        _ => {}
                    }
                    number += 1;
                }
                (_, EncodedColumn::Code(codes)) => {
                    let to = out.codes[category..].iter_mut().step_by(categories);
                    to.zip(&codes[rows.clone()]).for_each(|(to, code)| *to = *code);
                    category += 1;
                }
                _ => category += 1,
            }
        }
        out
    }

    /// Returns the rows with the given indices, in that order.
    pub fn take_rows(&self, places: &[u32]) -> Self {
        fn gather<T: Copy>(all: &[T], width: usize, places: &[u32]) -> Vec<T> {
            let mut out = Vec::with_capacity(width * places.len());
            places.iter().for_each(|place| out.extend_from_slice(&all[*place as usize * width..][..width]));
            out
        }
        let (numbers, codes) = (self.values_per_row(self.numbers.len()), self.values_per_row(self.codes.len()));
        Self {
            rows: places.len(),
            numbers: gather(&self.numbers, numbers, places),
            codes: gather(&self.codes, codes, places),
            sparse: self.sparse.as_ref().map(|sparse| sparse.take_rows(places)),
        }
    }

    fn values_per_row(&self, all: usize) -> usize {
        all.checked_div(self.rows).unwrap_or(0)
    }

    /// Returns the size on the heap.
    pub fn bytes(&self) -> usize {
        4 * (self.numbers.len() + self.codes.len()) + self.sparse.as_ref().map_or(0, SparseInputs::bytes)
    }
}
