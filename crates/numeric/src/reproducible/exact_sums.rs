//! Vectors of exact sums, for partial results that are merged in any order.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::ExactAccumulator;
use super::serialization::ExactStateReader;
use crate::partial::MergeablePartial;

/// Elementwise sums that do not depend on the order of merging. Missing elements count as zero.
#[derive(Debug, Clone, Default)]
pub struct ExactSums(Vec<ExactAccumulator<2>>);

impl ExactSums {
    /// Creates sums of one term each.
    pub fn new(terms: &[f64]) -> Self {
        let mut sums = vec![ExactAccumulator::<2>::default(); terms.len()];
        for (sum, term) in sums.iter_mut().zip(terms) {
            sum.add(*term);
        }
        Self(sums)
    }

    /// Returns the correctly rounded sums.
    pub fn values(&self) -> Vec<f64> {
        self.0.iter().map(ExactAccumulator::value).collect()
    }
}

impl MergeablePartial for ExactSums {
    fn merge(&mut self, right: Self) {
        self.0.resize_with(self.0.len().max(right.0.len()), Default::default);
        for (sum, other) in self.0.iter_mut().zip(&right.0) {
            sum.merge(other);
        }
    }
}

impl Serialize for ExactSums {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut bytes = Vec::new();
        self.0.iter().for_each(|sum| sum.write(&mut bytes));
        (self.0.len(), bytes).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for ExactSums {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (count, bytes) = <(usize, Vec<u8>)>::deserialize(deserializer)?;
        let mut reader = ExactStateReader::new(&bytes);
        let read = |_| {
            let mut sum = ExactAccumulator::default();
            sum.read(&mut reader).map(|_| sum)
        };
        (0..count).map(read).collect::<Result<_, _>>().map(Self).map_err(D::Error::custom)
    }
}
