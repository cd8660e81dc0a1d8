//! Set similarity: the Jaccard distance and MinHash (Broder 1997).
//!
//! A list is read as the set of its non-null elements, each of which is represented by its 128-bit hash.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Float64Array, ListArray};
use arrow::datatypes::DataType;
use datafusion::common::{DataFusionError, Result};
use sheaf_data_formats::columns::batches::cast_strict;
use sheaf_data_formats::columns::rowid::RowValues;
use sheaf_numeric::hash::ValueHasher;
use sheaf_numeric::philox::RandomStream;

use super::buckets::build_buckets;
use super::element_type;

/// Casts lists to an element type that can be hashed.
fn cast_lists(lists: &ArrayRef) -> Result<ListArray> {
    let element = match element_type(lists.data_type()) {
        Some(element) if element.is_integer() => element.clone(),
        _ => DataType::Utf8,
    };
    let lists = cast_strict(lists, &DataType::new_list(element, true))?;
    Ok(lists.as_list::<i32>().clone())
}

/// Reads the rows of a list column as sets.
struct SetReader<'a> {
    lists: &'a ListArray,
    elements: RowValues<'a>,
    hasher: ValueHasher,
    set: Vec<u128>,
}

impl<'a> SetReader<'a> {
    fn new(lists: &'a ListArray) -> Result<Self> {
        let elements = RowValues::new([lists.values()]).map_err(|e| DataFusionError::External(Box::new(e)))?;
        Ok(Self { lists, elements, hasher: ValueHasher::new(), set: Vec::new() })
    }

    /// Returns the distinct element hashes of a row in ascending order, or `None` if the list is null.
    fn read(&mut self, row: usize) -> Option<&[u128]> {
        if self.lists.is_null(row) {
            return None;
        }
        self.set.clear();
        let offsets = self.lists.value_offsets();
        for index in offsets[row] as usize..offsets[row + 1] as usize {
            if self.lists.values().is_valid(index) {
                self.set.push(self.elements.hash(&mut self.hasher, index));
            }
        }
        self.set.sort_unstable();
        self.set.dedup();
        Some(self.set.as_slice())
    }
}

/// Returns 1 − |a ∩ b| / |a ∪ b| for each row. Two empty sets have the distance 0, as in SciPy.
pub(super) fn jaccard_distance(a: &ArrayRef, b: &ArrayRef) -> Result<ArrayRef> {
    let (a, b) = (cast_lists(a)?, cast_lists(b)?);
    let (mut left_reader, mut right_reader) = (SetReader::new(&a)?, SetReader::new(&b)?);
    let distance = |row: usize| -> Option<f64> {
        let (left, right) = (left_reader.read(row)?, right_reader.read(row)?);
        let shared = left.iter().filter(|&element| right.binary_search(element).is_ok()).count();
        let total = left.len() + right.len() - shared;
        Some((total - shared) as f64 / total.max(1) as f64)
    };
    let distances: Float64Array = (0..a.len()).map(distance).collect();
    Ok(Arc::new(distances))
}

/// Returns the MinHash buckets of each row. An empty set gives null, so that a join does not pair all empty sets.
pub(super) fn minhash_buckets(lists: &ArrayRef, settings: &[ArrayRef]) -> Result<ArrayRef> {
    let lists = cast_lists(lists)?;
    let mut reader = SetReader::new(&lists)?;
    build_buckets("minhash_buckets", settings, |row, seed, minimums| {
        let Some(set) = reader.read(row).filter(|set| !set.is_empty()) else { return Ok(false) };
        let stream = RandomStream::new(seed, "minhash", 0, 0);
        minimums.fill(u64::MAX);
        for element in set {
            // Each element seeds a generator, whose n-th output is the element's value under the n-th hash function.
            let mut state = stream.bits(*element);
            for minimum in minimums.iter_mut() {
                *minimum = u64::min(*minimum, next_splitmix64(&mut state));
            }
        }
        Ok(true)
    })
}

/// Advances a SplitMix64 generator (Steele, Lea and Flood 2014) and returns its output.
fn next_splitmix64(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let bits = (*state ^ (*state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}
