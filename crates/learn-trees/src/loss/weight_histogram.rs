//! A histogram of the row weights, from which a trimmed mean is computed.
//!
//! Penalties and leaf sizes are counted in rows of the mean weight. A few extreme weights would inflate that unit until
//! all other rows together count as less than one.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// One in this many rows is trimmed.
const ROWS_PER_TRIMMED_ROW: u64 = 100;
/// The mean counts as inflated if it exceeds the trimmed mean by this factor.
const TOLERANCE: f64 = 2.0;
const FRACTION_BITS: u32 = f64::MANTISSA_DIGITS - 1;

/// The number of positive weights with each binary exponent.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct WeightHistogram(BTreeMap<u16, u64>);

impl WeightHistogram {
    pub fn new(weights: &[f64]) -> Self {
        let mut counts = vec![0; 1 << 11];
        for weight in weights.iter().filter(|weight| **weight > 0.0) {
            counts[(weight.to_bits() >> FRACTION_BITS) as usize] += 1;
        }
        Self((0..).zip(counts).filter(|(_, count)| *count > 0).collect())
    }

    pub fn merge(&mut self, other: Self) {
        for (exponent, count) in other.0 {
            *self.0.entry(exponent).or_default() += count;
        }
    }

    /// Returns whether the weights have several binary exponents. Otherwise, each is more than half of any mean of them.
    pub fn is_uneven(&self) -> bool {
        self.0.len() > 1
    }

    /// Returns the factor by which extreme weights inflate `total`, the sum of all weights. It is 1 if there are none.
    pub fn compute_inflation(&self, total: f64) -> f64 {
        let rows: u64 = self.0.values().sum();
        let kept = rows - rows.div_ceil(ROWS_PER_TRIMMED_ROW);
        if kept == 0 {
            return 1.0;
        }

        // Each weight is rounded up to the next power of two.
        let mut remaining = kept;
        let mut sum = 0.0;
        for (exponent, count) in &self.0 {
            let taken = remaining.min(*count);
            sum += taken as f64 * 2.0 * f64::from_bits(u64::from(*exponent).max(1) << FRACTION_BITS);
            remaining -= taken;
        }
        (total / rows as f64 / (TOLERANCE * sum / kept as f64)).max(1.0)
    }
}
