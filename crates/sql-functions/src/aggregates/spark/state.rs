//! The partial state of one group. It is serialized as a sequence of items, each a byte string with a weight.

use datafusion::common::{Result, internal_datafusion_err, internal_err};
use num_bigint::BigInt;

use super::moments::PowerSums;
use super::multiset::{ItemMultiset, WeightedItem, write_record};
use super::sketch::DistinctSketch;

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
    Multiset(ItemMultiset),
}

impl GroupState {
    pub(super) const EMPTY_MULTISET: Self = Self::Multiset(ItemMultiset::EMPTY);

    /// Adds an item, or retracts it if the weight is negative. The weight must not be zero.
    pub(super) fn add(&mut self, mut item: &[u8], weight: i64) -> Result<()> {
        match self {
            Self::Count(count) => *count += weight,
            Self::Moments(sums) => sums.add(f64::from_bits(read_word(&mut item)?), weight),
            Self::Sketch(sketch) => sketch.add(read_word(&mut item)?),
            Self::Lowest(Some(lowest)) if **lowest <= *item => {}
            Self::Lowest(lowest) => *lowest = Some(item.into()),
            Self::Multiset(multiset) => multiset.add(item, weight)?,
        }
        Ok(())
    }

    /// Returns the items that the state keeps, which are in ascending order after [`Self::sort_items`].
    pub(super) fn items(&self) -> impl Iterator<Item = WeightedItem<'_>> {
        let (multiset, lowest) = match self {
            Self::Multiset(multiset) => (Some(multiset), None),
            Self::Lowest(lowest) => (None, lowest.as_deref()),
            _ => (None, None),
        };
        multiset.into_iter().flat_map(ItemMultiset::items).chain(lowest.map(|item| (item, 1)))
    }

    pub(super) fn sort_items(&mut self) {
        if let Self::Multiset(multiset) = self {
            multiset.sort();
        }
    }

    /// Returns the number of distinct items of a multiset.
    pub(super) fn distinct_count(&self) -> Option<usize> {
        if let Self::Multiset(multiset) = self { Some(multiset.distinct_count()) } else { None }
    }

    pub(super) fn heap_bytes(&self) -> usize {
        match self {
            Self::Count(_) | Self::Lowest(None) => 0,
            Self::Lowest(Some(item)) => item.len(),
            Self::Moments(moments) => size_of::<PowerSums>() + moments.heap_bytes(),
            Self::Sketch(sketch) => sketch.heap_bytes(),
            Self::Multiset(multiset) => multiset.heap_bytes(),
        }
    }

    /// Appends the serialized state to `bytes`.
    pub(super) fn serialize(&self, bytes: &mut Vec<u8>) {
        let mut write = |item: &[u8], weight: i64| write_record(bytes, item, weight);
        match self {
            Self::Count(count) => write(&[], *count),
            Self::Moments(moments) => {
                // The weights of the sums carry the other fields. The first is zero, which no value's weight is.
                if moments.has_sums() {
                    for (sum, field) in moments.sums.iter().zip([0, moments.count, moments.non_finite_count, moments.exponent]) {
                        write(&sum.to_signed_bytes_le(), field);
                    }
                }
                moments.pending.iter().for_each(|value| write(&value.to_le_bytes(), 1));
            }
            Self::Sketch(sketch) => sketch.registers().for_each(|hash| write(&hash.to_le_bytes(), 1)),
            Self::Lowest(_) | Self::Multiset(_) => self.items().for_each(|(item, weight)| write(item, weight)),
        }
    }

    /// Merges a serialized state of the same variant into this one.
    pub(super) fn merge(&mut self, mut bytes: &[u8]) -> Result<()> {
        while !bytes.is_empty() {
            match (read_item(&mut bytes)?, &mut *self) {
                (first @ (_, 0), Self::Moments(moments)) => {
                    let items = [first, read_item(&mut bytes)?, read_item(&mut bytes)?, read_item(&mut bytes)?];
                    let [_, count, non_finite_count, exponent] = items.map(|(_, field)| field);
                    let sums = items.map(|(sum, _)| BigInt::from_signed_bytes_le(sum));
                    moments.merge(PowerSums { count, non_finite_count, exponent, sums, pending: Vec::new() });
                }
                ((item, weight), state) => state.add(item, weight)?,
            }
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
