//! Bin edges from the distinct values of a column: all of them, or a uniform sample if there are too many.
//!
//! The sample consists of the values with the smallest hashes (a bottom-k sketch), so it does not depend on row order.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::shard::{DataSplit, EncodedShard};
use sheaf_numeric::partial::MergeablePartial;
use xxhash_rust::xxh3::xxh3_64;

use crate::SinglePass;

/// The values that a grid is made of.
pub enum GridSource {
    /// The first feature, as it is stored.
    FirstFeature,
    /// The times of the rows that are not censored.
    EventTimes,
}

/// The pass that finds the edges in the training rows with a positive weight.
pub struct GridPass {
    /// The values to divide.
    pub source: GridSource,
    /// The maximum number of edges.
    pub max_values: usize,
}

/// The lower edges of the bins, in ascending order. The first is the minimum.
#[derive(Default, Serialize, Deserialize)]
pub struct ValueGrid {
    /// The edges.
    pub edges: Vec<f64>,
    /// Whether every distinct value is an edge.
    pub is_exact: bool,
}

/// The partial result of [`GridPass`].
#[derive(Clone, Serialize, Deserialize)]
pub struct ValueSketch {
    values: Vec<f64>,
    capacity: usize,
    min: f64,
}

impl ValueSketch {
    fn compact(&mut self) {
        let hash = |value: &f64| (xxh3_64(&value.to_le_bytes()), value.to_bits());
        let mut keys: Vec<(u64, u64)> = self.values.iter().map(hash).collect();
        // The stable sort merges sorted runs in linear time.
        keys.sort();
        keys.dedup();
        self.values = keys.into_iter().take(self.capacity).map(|(_, bits)| f64::from_bits(bits)).collect();
    }
}

impl MergeablePartial for ValueSketch {
    fn merge(&mut self, right: Self) {
        self.min = self.min.min(right.min);
        self.values.extend(right.values);
        self.compact();
    }
}

impl SinglePass for GridPass {
    type Partial = ValueSketch;
    type Output = ValueGrid;

    fn compute_partial(&self, shard: &EncodedShard) -> Option<ValueSketch> {
        let read = |row: usize| match self.source {
            GridSource::FirstFeature => shard.columns.first()?.number(row),
            GridSource::EventTimes => Some(shard.target.as_ref()?[row]).filter(|time| time.is_sign_positive()),
        };
        let rows = shard.range(DataSplit::Train).filter(|row| shard.weight.as_ref().is_none_or(|weights| weights[*row] > 0.0));
        // Adding 0 turns −0 into 0.
        let values: Vec<f64> = rows.filter_map(read).map(|value| value + 0.0).collect();
        let mut sketch =
            ValueSketch { min: values.iter().copied().fold(f64::INFINITY, f64::min), values, capacity: self.max_values + 1 };
        sketch.compact();
        Some(sketch)
    }

    fn finalize(&self, total: Option<ValueSketch>) -> Result<ValueGrid, LearnError> {
        let Some(ValueSketch { values: mut edges, min, .. }) = total else { return Ok(ValueGrid::default()) };
        let is_exact = edges.len() <= self.max_values;
        if !is_exact {
            edges.truncate(self.max_values - 1);
            edges.push(min);
        }
        edges.sort_by(f64::total_cmp);
        edges.dedup();
        Ok(ValueGrid { edges, is_exact })
    }
}
