//! Category encodings: lookup tables from a category to the bin of one of its target statistics, or to its own bin.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use sheaf_learn_core::shard::{EncodedColumn, EncodedShard};

use super::category_folds::FOLDS;

/// An input of a model's trees that is derived from a categorical feature. It has either thresholds or categorical splits.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CategoryEncoding {
    /// The categorical feature.
    pub feature: u32,
    /// The value of each category, followed by that of rows without one.
    pub values: Vec<u8>,
}

impl CategoryEncoding {
    /// Returns the value of each row.
    ///
    /// # Panics
    /// Panics if the feature's column is not categorical.
    pub(crate) fn look_up(&self, shard: &EncodedShard, rows: Range<usize>) -> impl Iterator<Item = u8> {
        let EncodedColumn::Code(codes) = &shard.columns[self.feature as usize] else {
            panic!("column {} was encoded for a different model", self.feature)
        };
        let values = self.values.as_slice();
        codes[rows].iter().map(move |code| values[(*code as usize).min(values.len() - 1)])
    }
}

/// The form of an encoding during training.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CrossFittedBins {
    /// For each category and then for unseen ones: the bin without each fold, followed by the bin with all folds.
    pub bins: Vec<u8>,
}

impl CrossFittedBins {
    /// Bins the first `out.len()` rows of a feature. Validation rows use all folds, as the model does.
    pub(crate) fn bin_rows(&self, training_folds: &[usize], codes: &[u32], out: &mut [u8]) {
        let missing = self.bins.len() / (FOLDS + 1) - 1;
        let folds = training_folds.iter().copied().chain(std::iter::repeat(FOLDS));
        for ((bin, code), fold) in out.iter_mut().zip(codes).zip(folds) {
            *bin = self.bins[missing.min(*code as usize) * (FOLDS + 1) + fold];
        }
    }

    /// Returns the bin of an unseen category.
    pub(crate) fn unseen_bin(&self) -> u8 {
        self.bins[self.bins.len() - 1]
    }

    /// Returns the encoding that the model stores.
    pub(crate) fn to_encoding(&self, feature: u32) -> CategoryEncoding {
        CategoryEncoding { feature, values: self.bins.chunks(FOLDS + 1).map(|category| category[FOLDS]).collect() }
    }
}
