//! HyperLogLog with Spark's hash function and number of registers.
//!
//! Estimates between 2.5 and 5 times the number of registers are biased. Spark looks the bias up in a table of simulation
//! results, and this sketch computes it.

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef};
use arrow::datatypes::{DataType, Field};
use datafusion::common::config::ConfigOptions;
use datafusion::common::{Result, internal_err, plan_err};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF};
use sheaf_numeric::math;

use crate::scalar::scalar_functions;

/// Spark's table of biases ends at this size.
const MAX_CORRECTED_INDEX_BITS: u32 = 18;
/// A slot without a register. No reduced hash has all its bits set.
const EMPTY_SLOT: u64 = u64::MAX;
const MIN_SLOTS: usize = 16;

#[derive(Debug, Clone)]
pub(super) struct DistinctSketch {
    index_bits: u32,
    /// The lowest hash of each register that is in use. It has the most leading zeros after the index.
    ///
    /// This is a table with linear probing, which grows until each register has its own slot.
    slots: Vec<u64>,
    register_count: usize,
}

impl DistinctSketch {
    pub(super) fn new(relative_error: f64) -> Result<Self> {
        if !(0.001..=0.39).contains(&relative_error) {
            return plan_err!(
                "the relative error of approx_count_distinct must be between 0.001 and 0.39, but is {relative_error}"
            );
        }
        Ok(Self {
            index_bits: (2.0 * math::ln(1.106 / relative_error) / std::f64::consts::LN_2).ceil() as u32,
            slots: Vec::new(),
            register_count: 0,
        })
    }

    /// Clears the bits that cannot affect the estimate, so that a sliding frame has few distinct hashes to count.
    pub(super) fn reduce_hash(&self, hash: u64) -> u64 {
        let remainder = hash & (u64::MAX >> self.index_bits);
        hash - remainder + remainder.checked_ilog2().map_or(0, |bit| 1_u64 << bit)
    }

    /// Adds a [reduced](Self::reduce_hash) hash.
    pub(super) fn add(&mut self, hash: u64) {
        if 2 * self.register_count >= self.slots.len() && self.slots.len() < 1 << self.index_bits {
            let grown = vec![EMPTY_SLOT; MIN_SLOTS.max(2 * self.slots.len())];
            let previous = std::mem::replace(&mut self.slots, grown);
            self.register_count = 0;
            previous.into_iter().filter(|hash| *hash != EMPTY_SLOT).for_each(|hash| self.add(hash));
        }

        let shift = 64 - self.index_bits;
        let mask = self.slots.len() - 1;
        let mut position = (hash >> shift) as usize & mask;
        while self.slots[position] != EMPTY_SLOT && self.slots[position] >> shift != hash >> shift {
            position = (position + 1) & mask;
        }
        self.register_count += usize::from(self.slots[position] == EMPTY_SLOT);
        self.slots[position] = self.slots[position].min(hash);
    }

    /// Returns the lowest hash of each register that is in use, in no particular order.
    pub(super) fn registers(&self) -> impl Iterator<Item = u64> {
        self.slots.iter().copied().filter(|hash| *hash != EMPTY_SLOT)
    }

    pub(super) fn heap_bytes(&self) -> usize {
        size_of_val(self.slots.as_slice())
    }

    pub(super) fn estimate(&self) -> i64 {
        let size = f64::from(1_u32 << self.index_bits);
        let empty = size - self.register_count as f64;
        // The rounding of the sum must not depend on the order in which the registers were added.
        let mut registers: Vec<u64> = self.registers().collect();
        registers.sort_unstable();
        let ranks = registers.iter().map(|hash| (hash << self.index_bits).leading_zeros().min(64 - self.index_bits) + 1);
        let harmonic_sum = ranks.fold(empty, |sum, rank| sum + 1.0 / (1_u64 << rank) as f64);
        let alpha = match self.index_bits {
            4 => 0.673,
            5 => 0.697,
            6 => 0.709,
            _ => 0.7213 / (1.0 + 1.079 / size),
        };
        let raw = alpha * size * size / harmonic_sum;
        // Linear counting is more accurate for small sets.
        let estimate = if empty > 0.0 && raw <= 2.5 * size {
            size * math::ln(size / empty)
        } else if raw < 5.0 * size && self.index_bits <= MAX_CORRECTED_INDEX_BITS {
            size * remove_bias(raw / size)
        } else {
            raw
        };
        estimate.round() as i64
    }
}

/// Returns the number of values per register at which the expected raw estimate per register is `raw`.
fn remove_bias(raw: f64) -> f64 {
    // With `load` values per register, a register's rank is at most k with the probability exp(-load / 2^k).
    let expected_raw = |load: f64| {
        let weights = (0..32).map(|rank| 1.0 / (1_u64 << rank) as f64);
        std::f64::consts::LOG2_E / weights.map(|weight| weight * math::exp(-load * weight)).sum::<f64>()
    };
    // The slope is close to 1, so this converges quickly.
    (0..6).fold(raw, |load, _| load + raw - expected_raw(load))
}

/// Returns `xxhash64` of each value.
pub(super) fn hash_values(values: &ArrayRef) -> Result<ArrayRef> {
    static HASH: LazyLock<Option<ScalarUDF>> =
        LazyLock::new(|| scalar_functions(&|_| true).into_iter().find(|function| function.name() == "spark_xxhash64"));
    static OPTIONS: LazyLock<Arc<ConfigOptions>> = LazyLock::new(Arc::default);
    let Some(function) = HASH.as_ref() else { return internal_err!("spark_xxhash64 is not defined") };
    let hashes = function.invoke_with_args(ScalarFunctionArgs {
        args: vec![ColumnarValue::Array(Arc::clone(values))],
        arg_fields: vec![Arc::new(Field::new("value", values.data_type().clone(), true))],
        number_rows: values.len(),
        return_field: Arc::new(Field::new("xxhash64", DataType::Int64, true)),
        config_options: Arc::clone(&OPTIONS),
    })?;
    hashes.into_array(values.len())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn each_register_keeps_its_lowest_hash_while_the_table_grows() -> Result<()> {
        for relative_error in [0.39, 0.05, 0.01] {
            let mut sketch = DistinctSketch::new(relative_error)?;
            let mut expected = BTreeMap::new();
            for number in 0..=8192_u64 {
                // The first hash has all its bits set.
                let hash = sketch.reduce_hash(!number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
                sketch.add(hash);
                let lowest = expected.entry(hash >> (64 - sketch.index_bits)).or_insert(hash);
                *lowest = hash.min(*lowest);

                if number.is_power_of_two() {
                    let mut registers: Vec<u64> = sketch.registers().collect();
                    registers.sort_unstable();
                    assert!(registers.iter().eq(expected.values()), "{relative_error} {number}");
                    assert_eq!(sketch.register_count, expected.len());
                }
            }
        }
        Ok(())
    }
}
