//! The partial state of one group. It is serialized as a sequence of items, each a byte string with a weight.

use std::collections::BTreeMap;

use datafusion::common::{Result, exec_datafusion_err, internal_datafusion_err, internal_err};
use num_bigint::BigInt;

use super::moments::PowerSums;
use super::sketch::DistinctSketch;

/// Estimates of the memory that a B-tree takes for its first node, and for each entry besides the bytes of its key.
const TREE_BYTES: usize = 288;
const ENTRY_BYTES: usize = 56;

/// An encoded row and the number of times that it occurs.
pub(super) type WeightedItem<'a> = (&'a [u8], i64);

#[derive(Debug, Clone)]
pub(super) enum GroupState {
    Count(i64),
    /// Takes the bytes of doubles.
    Moments(Box<PowerSums>),
    /// Takes the bytes of hashes, and cannot retract.
    Sketch(DistinctSketch),
    /// Keeps only the lowest item, and cannot retract.
    Lowest(Option<Box<[u8]>>),
    /// Keeps every distinct item with its count.
    Multiset {
        counts: BTreeMap<Box<[u8]>, i64>,
        item_bytes: usize,
    },
}

impl GroupState {
    pub(super) const EMPTY_MULTISET: Self = Self::Multiset { counts: BTreeMap::new(), item_bytes: 0 };

    /// Adds an item, or retracts it if the weight is negative. The weight must not be zero.
    pub(super) fn add(&mut self, mut item: &[u8], weight: i64) -> Result<()> {
        match self {
            Self::Count(count) => *count += weight,
            Self::Moments(sums) => sums.add(f64::from_bits(read_word(&mut item)?), weight),
            Self::Sketch(sketch) => sketch.add(read_word(&mut item)?),
            Self::Lowest(Some(lowest)) if **lowest <= *item => {}
            Self::Lowest(lowest) => *lowest = Some(item.into()),
            Self::Multiset { counts, item_bytes } => match counts.get_mut(item) {
                Some(count) if *count == -weight => {
                    counts.remove(item);
                    *item_bytes -= item.len();
                }
                Some(count) => {
                    *count = count.checked_add(weight).ok_or_else(|| exec_datafusion_err!("the frequencies exceed 2^63"))?
                }
                None => {
                    counts.insert(item.into(), weight);
                    *item_bytes += item.len();
                }
            },
        }
        Ok(())
    }

    /// Returns the items that the state keeps, in ascending order.
    pub(super) fn items(&self) -> Box<dyn Iterator<Item = WeightedItem<'_>> + '_> {
        match self {
            Self::Multiset { counts, .. } => Box::new(counts.iter().map(|(item, count)| (&**item, *count))),
            Self::Lowest(lowest) => Box::new(lowest.iter().map(|item| (&**item, 1))),
            _ => Box::new(std::iter::empty()),
        }
    }

    pub(super) fn heap_bytes(&self) -> usize {
        match self {
            Self::Count(_) | Self::Lowest(None) => 0,
            Self::Lowest(Some(item)) => item.len(),
            Self::Moments(moments) => {
                size_of::<PowerSums>() + moments.sums.iter().map(|sum| sum.bits() as usize / 8).sum::<usize>()
            }
            Self::Sketch(sketch) => TREE_BYTES + sketch.registers.len() * ENTRY_BYTES / 2,
            Self::Multiset { counts, item_bytes } => TREE_BYTES + counts.len() * ENTRY_BYTES + item_bytes,
        }
    }

    pub(super) fn serialize(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut write = |item: &[u8], weight: i64| {
            bytes.extend(weight.to_le_bytes());
            bytes.extend((item.len() as u64).to_le_bytes());
            bytes.extend_from_slice(item);
        };
        match self {
            Self::Count(count) => write(&[], *count),
            // The weights carry the other fields.
            Self::Moments(moments) => {
                for (sum, field) in moments.sums.iter().zip([moments.count, moments.non_finite_count, moments.exponent, 0]) {
                    write(&sum.to_signed_bytes_le(), field);
                }
            }
            Self::Sketch(sketch) => sketch.registers.values().for_each(|hash| write(&hash.to_le_bytes(), 1)),
            Self::Lowest(_) | Self::Multiset { .. } => self.items().for_each(|(item, weight)| write(item, weight)),
        }
        bytes
    }

    /// Merges a serialized state of the same variant into this one.
    pub(super) fn merge(&mut self, mut bytes: &[u8]) -> Result<()> {
        if let Self::Moments(moments) = self {
            let items = [read_item(&mut bytes)?, read_item(&mut bytes)?, read_item(&mut bytes)?, read_item(&mut bytes)?];
            let sums = items.map(|(sum, _)| BigInt::from_signed_bytes_le(sum));
            moments.merge(PowerSums { count: items[0].1, non_finite_count: items[1].1, exponent: items[2].1, sums });
        }
        while !bytes.is_empty() {
            let (item, weight) = read_item(&mut bytes)?;
            self.add(item, weight)?;
        }
        Ok(())
    }
}

fn read_word(bytes: &mut &[u8]) -> Result<u64> {
    let Some((word, rest)) = bytes.split_first_chunk::<8>() else { return internal_err!("an aggregate's state is truncated") };
    *bytes = rest;
    Ok(u64::from_le_bytes(*word))
}

/// Removes the first item from a serialized state, and returns it with its weight.
pub fn read_item<'a>(bytes: &mut &'a [u8]) -> Result<(&'a [u8], i64)> {
    let (weight, length) = (read_word(bytes)? as i64, read_word(bytes)? as usize);
    Ok((bytes.split_off(..length).ok_or_else(|| internal_datafusion_err!("an aggregate's state is truncated"))?, weight))
}
