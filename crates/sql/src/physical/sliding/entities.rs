//! Key interning: assigns a dense ID to each distinct partition key (entity), in order of first appearance.
//!
//! Integer keys are first looked up in a direct-mapped cache indexed by their low bits, which takes a third of the time
//! of hashing.

use arrow::array::{Array, ArrayRef, UInt32Array, downcast_integer_array};
use arrow::compute::take;
use arrow::datatypes::{ArrowNativeType, SchemaRef};
use datafusion::common::Result;
use datafusion::logical_expr::EmitTo;
use datafusion::physical_plan::aggregates::group_values::{GroupValues, new_group_values};
use datafusion::physical_plan::aggregates::order::GroupOrdering;

/// The maximum number of keys for which the direct-mapped cache is used. A larger one would not fit in the CPU cache.
const MOST_RECENT: usize = 1 << 16;
/// The number of cache slots per key.
const ROOM: usize = 4;
/// The ID that marks an empty slot or a cache miss.
const UNKNOWN: u32 = u32::MAX;

/// Maps partition keys to dense IDs.
pub(super) struct Entities {
    all: Box<dyn GroupValues>,
    /// The direct-mapped cache. Each slot holds the key most recently looked up with those low bits, and its ID.
    recent: Vec<(usize, u32)>,
}

impl Entities {
    pub(super) fn new(keys: SchemaRef) -> Result<Self> {
        Ok(Self { all: new_group_values(keys, &GroupOrdering::None)?, recent: Vec::new() })
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.all.size() + size_of_val(self.recent.as_slice())
    }

    /// Returns the key columns, indexed by ID.
    pub(super) fn keys(mut self) -> Result<Vec<ArrayRef>> {
        self.all.emit(EmitTo::All)
    }

    /// Returns the ID of each row's key, assigning IDs to new keys.
    pub(super) fn numbers(&mut self, keys: &[ArrayRef]) -> Result<Vec<u32>> {
        let [key] = keys else { return self.looked_up(keys) };
        if key.null_count() > 0 || self.len() > MOST_RECENT {
            return self.looked_up(keys);
        }
        let whole = key.as_ref();
        downcast_integer_array!(
            whole => self.remembered(whole.values(), key),
            _ => self.looked_up(keys)
        )
    }

    fn looked_up(&mut self, keys: &[ArrayRef]) -> Result<Vec<u32>> {
        let mut numbers = Vec::new();
        self.all.intern(keys, &mut numbers)?;
        Ok(numbers.iter().map(|number| *number as u32).collect())
    }

    /// Interns integer keys through the cache. `values` are the values of `column`.
    fn remembered<T: ArrowNativeType>(&mut self, values: &[T], column: &ArrayRef) -> Result<Vec<u32>> {
        let places = (ROOM * self.len().max(values.len().min(MOST_RECENT))).next_power_of_two();
        if places > self.recent.len() {
            self.recent = vec![(0, UNKNOWN); places];
        }
        let last_bits = self.recent.len() - 1;
        let known = &self.recent[..=last_bits];
        let recent = |value: &T| {
            let (key, number) = known[value.as_usize() & last_bits];
            std::hint::select_unpredictable(key == value.as_usize(), number, UNKNOWN)
        };
        let mut numbers: Vec<u32> = values.iter().map(recent).collect();
        if !numbers.contains(&UNKNOWN) {
            return Ok(numbers);
        }
        // Look up the cache misses in the hash table, and cache their IDs.
        let others =
            UInt32Array::from((0u32..).zip(&numbers).filter(|(_, n)| **n == UNKNOWN).map(|(row, _)| row).collect::<Vec<_>>());
        for (row, number) in others.values().iter().zip(self.looked_up(&[take(column, &others, None)?])?) {
            let key = values[*row as usize].as_usize();
            (numbers[*row as usize], self.recent[key & last_bits]) = (number, (key, number));
        }
        Ok(numbers)
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use std::sync::Arc;

    use arrow::array::{AsArray, Int64Array};
    use arrow::datatypes::{DataType, Field, Int64Type, Schema};

    use super::*;

    #[test]
    fn keys_with_the_same_last_bits_stay_apart() {
        let mut entities = Entities::new(Arc::new(Schema::new(vec![Field::new("key", DataType::Int64, true)]))).unwrap();
        let alike = || [0, 1 << 40, i64::MIN, -1, i64::MAX, 7, 0, 1 << 40].map(Some).to_vec();
        let batches = [alike(), alike(), vec![Some(7), None], alike(), (0..70_000).map(Some).collect(), alike()];
        let numbers: Vec<Vec<u32>> =
            batches.iter().map(|keys| entities.numbers(&[Arc::new(Int64Array::from(keys.clone()))]).unwrap()).collect();
        assert_eq!(entities.len(), 70_005);
        let keys = entities.keys().unwrap().remove(0);
        for (batch, numbers) in batches.iter().zip(numbers) {
            let found = take(&keys, &UInt32Array::from(numbers), None).unwrap();
            assert_eq!(&found.as_primitive::<Int64Type>().iter().collect::<Vec<_>>(), batch);
        }
    }
}
