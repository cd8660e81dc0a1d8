//! A multiset of byte strings: one buffer with a record for each distinct item, and a hash table of their offsets.
//!
//! Adding an item allocates nothing of its own. The items are sorted only when a result needs their order.

use std::hash::BuildHasher;

use datafusion::common::hash_utils::RandomState;
use datafusion::common::{Result, exec_datafusion_err};

/// A record is its weight and the length of its item, as little-endian words, followed by the item.
const HEADER_BYTES: usize = 16;
/// Up to this many records are searched one by one, which saves small groups the hash table.
const MAX_SCANNED_RECORDS: usize = 16;
/// A slot has the offset of a record plus one in its low bits, and the top bits of the item's hash.
const OFFSET_MASK: u64 = (1 << 40) - 1;

/// An encoded row and the number of times that it occurs.
pub(super) type WeightedItem<'a> = (&'a [u8], i64);

#[derive(Debug, Clone)]
pub(super) struct ItemMultiset {
    records: Vec<u8>,
    record_count: usize,
    /// The number of records whose weight has not been retracted to zero.
    distinct_count: usize,
    /// A table with linear probing, of which at most half is in use. It is built when an item is added.
    slots: Vec<u64>,
}

/// Appends a record to a buffer.
pub(super) fn write_record(records: &mut Vec<u8>, item: &[u8], weight: i64) {
    records.reserve(HEADER_BYTES + item.len());
    records.extend_from_slice(&weight.to_le_bytes());
    records.extend_from_slice(&(item.len() as u64).to_le_bytes());
    records.extend_from_slice(item);
}

fn read_record(records: &[u8], offset: usize) -> WeightedItem<'_> {
    let (words, _) = records[offset..][..HEADER_BYTES].as_chunks();
    (&records[offset + HEADER_BYTES..][..u64::from_le_bytes(words[1]) as usize], i64::from_le_bytes(words[0]))
}

/// Returns each record with its offset.
fn list_records(records: &[u8]) -> impl Iterator<Item = (usize, WeightedItem<'_>)> {
    let mut next = 0;
    std::iter::from_fn(move || {
        let offset = next;
        let record = (offset < records.len()).then(|| read_record(records, offset))?;
        next += HEADER_BYTES + record.0.len();
        Some((offset, record))
    })
}

fn hash_item(item: &[u8]) -> u64 {
    RandomState::default().hash_one(item)
}

/// Returns the first bytes of an item as a number, whose order agrees with that of the items.
fn read_prefix(item: &[u8]) -> [u64; 2] {
    let mut bytes = [0; 16];
    let length = item.len().min(bytes.len());
    bytes[..length].copy_from_slice(&item[..length]);
    let prefix = u128::from_be_bytes(bytes);
    [(prefix >> 64) as u64, prefix as u64]
}

impl ItemMultiset {
    pub(super) const EMPTY: Self = Self { records: Vec::new(), record_count: 0, distinct_count: 0, slots: Vec::new() };

    /// Adds an item, or retracts it if the weight is negative. The weight must not be zero.
    pub(super) fn add(&mut self, item: &[u8], weight: i64) -> Result<()> {
        let Some(offset) = self.find_or_index(item) else {
            write_record(&mut self.records, item, weight);
            self.record_count += 1;
            self.distinct_count += 1;
            return Ok(());
        };

        let (_, previous) = read_record(&self.records, offset);
        let total = previous.checked_add(weight).ok_or_else(|| exec_datafusion_err!("the frequencies exceed 2^63"))?;
        self.records[offset..][..size_of::<i64>()].copy_from_slice(&total.to_le_bytes());
        self.distinct_count = self.distinct_count + usize::from(previous == 0) - usize::from(total == 0);

        // A sliding frame would otherwise keep a record of every item that it has ever had.
        if self.record_count > 2 * self.distinct_count + MAX_SCANNED_RECORDS {
            self.sort();
        }
        Ok(())
    }

    /// Returns the offset of an item's record. If it has none, enters the offset of the next record into the table.
    fn find_or_index(&mut self, item: &[u8]) -> Option<usize> {
        if self.record_count < MAX_SCANNED_RECORDS {
            return list_records(&self.records).find(|(_, record)| record.0 == item).map(|(offset, _)| offset);
        }
        if 2 * self.record_count >= self.slots.len() {
            self.rebuild_slots();
        }

        let hash = hash_item(item);
        let mask = self.slots.len() - 1;
        let mut position = hash as usize & mask;
        while let slot @ 1.. = self.slots[position] {
            let offset = (slot & OFFSET_MASK) as usize - 1;
            if (slot ^ hash) & !OFFSET_MASK == 0 && read_record(&self.records, offset).0 == item {
                return Some(offset);
            }
            position = (position + 1) & mask;
        }
        self.slots[position] = (hash & !OFFSET_MASK) | (self.records.len() as u64 + 1);
        None
    }

    fn rebuild_slots(&mut self) {
        self.slots = vec![0; (2 * self.record_count + 1).next_power_of_two()];
        let mask = self.slots.len() - 1;
        for (offset, (item, _)) in list_records(&self.records) {
            let hash = hash_item(item);
            let mut position = hash as usize & mask;
            while self.slots[position] != 0 {
                position = (position + 1) & mask;
            }
            self.slots[position] = (hash & !OFFSET_MASK) | (offset as u64 + 1);
        }
    }

    /// Puts the items in ascending order, and removes those that were retracted.
    pub(super) fn sort(&mut self) {
        self.slots = Vec::new();
        let mut order = Vec::with_capacity(self.distinct_count);
        let present = list_records(&self.records).filter(|(_, (_, weight))| *weight != 0);
        order.extend(present.map(|(offset, (item, _))| (read_prefix(item), offset)));
        let read = |offset: usize| read_record(&self.records, offset);
        order.sort_unstable_by(|left, right| left.0.cmp(&right.0).then_with(|| read(left.1).0.cmp(read(right.1).0)));

        let mut sorted = Vec::with_capacity(self.records.len());
        for (item, weight) in order.into_iter().map(|(_, offset)| read(offset)) {
            write_record(&mut sorted, item, weight);
        }
        self.records = sorted;
        self.record_count = self.distinct_count;
    }

    /// Returns the distinct items. They are in ascending order only if none has been added since [`Self::sort`].
    pub(super) fn items(&self) -> impl Iterator<Item = WeightedItem<'_>> {
        list_records(&self.records).map(|(_, record)| record).filter(|(_, weight)| *weight != 0)
    }

    pub(super) fn distinct_count(&self) -> usize {
        self.distinct_count
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.records.capacity() + size_of_val(self.slots.as_slice())
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use std::collections::BTreeMap;

    use super::*;

    /// Returns an item that is empty, ends in zeros, or differs from others only after its prefix.
    fn make_item(number: usize) -> Vec<u8> {
        [vec![0; number % 20], (number / 20).to_string().trim_start_matches('0').into()].concat()
    }

    #[test]
    fn sliding_frames_have_the_items_of_a_sorted_map() {
        for frame_rows in [1, MAX_SCANNED_RECORDS - 1, MAX_SCANNED_RECORDS, MAX_SCANNED_RECORDS + 1, 700] {
            let mut multiset = ItemMultiset::EMPTY;
            let mut expected = BTreeMap::<Vec<u8>, i64>::new();
            let item_at = |row: usize| make_item(row * row % 1009 + row / 4);
            for row in 0..3000_usize {
                let leaving = row.checked_sub(frame_rows).map(|row| (item_at(row), -2));
                for (item, weight) in [(item_at(row), 2)].into_iter().chain(leaving) {
                    multiset.add(&item, weight).unwrap();
                    *expected.entry(item).or_default() += weight;
                }
                assert!(multiset.record_count <= 2 * frame_rows + MAX_SCANNED_RECORDS + 2);

                if row % 500 == 499 {
                    expected.retain(|_, weight| *weight != 0);
                    assert_eq!(multiset.distinct_count(), expected.len());
                    multiset.sort();
                    assert!(multiset.items().eq(expected.iter().map(|(item, weight)| (item.as_slice(), *weight))));
                }
            }
        }
    }

    #[test]
    fn a_total_weight_beyond_64_bits_is_an_error() {
        let mut multiset = ItemMultiset::EMPTY;
        multiset.add(b"a", i64::MAX).unwrap();
        assert!(multiset.add(b"a", 1).is_err());
    }
}
