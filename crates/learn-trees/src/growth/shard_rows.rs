//! The binned training rows of a shard, in the form in which they are sent to the workers that grow whole trees.
//!
//! Gradients are not sent. The receiver recomputes them from the targets, which take fewer bytes.

use serde::{Deserialize, Serialize};
use sheaf_learn_core::shard::{DataSplit, EncodedShard, SharedSlice};

use super::compact;
use crate::histogram::layout::BinnedShard;

/// The training rows of one shard. Clones share their values.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ShardRows {
    /// The index of the shard, which seeds its random choices.
    pub(crate) index: u32,
    /// The bins in column-major order.
    #[serde(with = "compact::bytes")]
    pub(crate) bins: SharedSlice<u8>,
    #[serde(with = "compact::floats")]
    pub(crate) target: SharedSlice<f64>,
    /// Empty if all weights are 1.
    #[serde(with = "compact::floats")]
    weight: SharedSlice<f64>,
    /// Empty if there are no offsets.
    #[serde(with = "compact::floats")]
    offset: SharedSlice<f64>,
}

impl ShardRows {
    /// Copies the training rows of a shard with dense features. Returns `None` if there are none.
    pub(crate) fn new(shard: &EncodedShard, binned: &BinnedShard) -> Option<Self> {
        let train = shard.range(DataSplit::Train);
        if train.is_empty() {
            return None;
        }
        let mut bins = Vec::with_capacity(train.len() * binned.features());
        for feature in 0..binned.features() {
            bins.extend_from_slice(&binned.column(feature)[train.clone()]);
        }
        let select = |values: &Option<SharedSlice<f64>>| values.as_ref().map(|all| all.slice(train.clone())).unwrap_or_default();
        Some(Self {
            index: shard.index,
            bins: bins.into(),
            target: select(&shard.target),
            weight: select(&shard.weight),
            offset: select(&shard.offset),
        })
    }

    /// Number of rows.
    pub(crate) fn rows(&self) -> usize {
        self.target.len()
    }

    /// Returns whether all arrays have the lengths of rows with this many features.
    pub(crate) fn is_valid(&self, features: usize) -> bool {
        let has_all_or_none = |values: &[f64]| values.is_empty() || values.len() == self.rows();
        self.bins.len() == self.rows() * features && has_all_or_none(&self.weight) && has_all_or_none(&self.offset)
    }

    /// Returns the rows as a shard without feature columns.
    pub(crate) fn to_shard(&self) -> EncodedShard {
        let rows = self.rows();
        let unless_empty = |values: &SharedSlice<f64>| (!values.is_empty()).then(|| values.clone());
        EncodedShard {
            index: self.index,
            rows,
            bounds: [0, rows, rows, rows],
            target: Some(self.target.clone()),
            weight: unless_empty(&self.weight),
            offset: unless_empty(&self.offset),
            ..EncodedShard::default()
        }
    }
}

/// Merges two lists that are ordered by shard, so that the bytes of the result do not depend on the order of merges.
pub(crate) fn merge_shard_rows(left: &mut Vec<ShardRows>, right: Vec<ShardRows>) {
    let is_ordered = left.last().zip(right.first()).is_none_or(|(last, first)| last.index <= first.index);
    left.extend(right);
    if !is_ordered {
        left.sort_by_key(|shard| shard.index);
    }
}
