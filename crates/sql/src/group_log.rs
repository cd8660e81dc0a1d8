//! An append-only log of the values of many groups, which a counting sort brings together.
//!
//! Unlike a vector or a set per group, it makes no small allocations, and appending causes no cache misses.

use std::borrow::Cow;
use std::hint::{black_box, select_unpredictable};

use arrow::buffer::BooleanBuffer;

use crate::column_words::mix_word;

/// The size of the states that are expected to stay in the cache.
const CACHED_BYTES: usize = 1 << 20;
/// The size of the hash table that removes the duplicates of small groups. It fits in the L1 cache.
const SLOT_BITS: u32 = 12;
const MAX_HASHED_VALUES: usize = 1 << (SLOT_BITS - 2);

/// Values in arrival order, each with the index of its group.
pub(crate) struct GroupLog<T> {
    groups: Vec<u32>,
    values: Vec<T>,
}

impl<T> Default for GroupLog<T> {
    fn default() -> Self {
        Self { groups: Vec::new(), values: Vec::new() }
    }
}

impl<T: Copy> GroupLog<T> {
    pub(crate) fn value_count(&self) -> usize {
        self.values.len()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.values.capacity() * (size_of::<u32>() + size_of::<T>())
    }

    /// Appends values. Both iterators must have the same length.
    pub(crate) fn extend(&mut self, groups: impl Iterator<Item = usize>, values: impl Iterator<Item = T>) {
        self.groups.extend(groups.map(|group| group as u32));
        self.values.extend(values);
    }

    /// Removes the values, and returns them ordered by group. The log keeps its capacity.
    pub(crate) fn drain_by_group(&mut self, group_count: usize) -> GroupedValues<T> {
        let mut offsets = vec![0_u32; group_count + 1];
        let cursors = &mut offsets[1..];
        self.groups.iter().for_each(|group| cursors[*group as usize] += 1);
        let mut start = 0;
        for cursor in cursors.iter_mut() {
            start += std::mem::replace(cursor, start);
        }

        // Each cursor moves from the start of its group to the end. A separate loop moves the values, because a store whose
        // address waits for a cache miss holds up the loads after it.
        for entry in &mut self.groups {
            let cursor = &mut cursors[*entry as usize];
            *entry = *cursor;
            *cursor += 1;
        }
        let mut values = self.values.first().map_or_else(Vec::new, |filler| vec![*filler; self.values.len()]);
        self.groups.iter().zip(&self.values).for_each(|(position, value)| values[*position as usize] = *value);
        self.groups.clear();
        self.values.clear();
        GroupedValues { offsets, values }
    }
}

/// The values of all groups, in the layout of an Arrow list array.
pub(crate) struct GroupedValues<T> {
    pub(crate) offsets: Vec<u32>,
    pub(crate) values: Vec<T>,
}

impl<T> GroupedValues<T> {
    pub(crate) fn get(&self, group: usize) -> &[T] {
        &self.values[self.offsets[group] as usize..self.offsets[group + 1] as usize]
    }

    pub(crate) fn lengths(&self) -> impl Iterator<Item = usize> {
        self.offsets.windows(2).map(|ends| (ends[1] - ends[0]) as usize)
    }
}

impl GroupedValues<u64> {
    /// Keeps one copy of each value in each group.
    pub(crate) fn deduplicate(&mut self) {
        // A slot has the position of a kept value plus one. Positions in earlier groups count as empty.
        let mut slots = [0_u32; 1 << SLOT_BITS];
        let values = self.values.as_mut_slice();
        let mut start = 0;
        let mut kept = 0_usize;
        for offset in &mut self.offsets[1..] {
            let end = *offset as usize;
            if end - start <= MAX_HASHED_VALUES {
                let first = kept as u32;
                for position in start..end {
                    let value = values[position];
                    values[kept] = value;
                    let mut index = (mix_word(0, value) >> (64 - SLOT_BITS)) as usize;
                    // At an empty slot, a new value finds itself.
                    let resolve = |slot: u32| select_unpredictable(slot > first, slot, kept as u32 + 1);
                    while values[resolve(slots[index]) as usize - 1] != value {
                        index = (index + 1) % slots.len();
                    }
                    slots[index] = resolve(slots[index]);
                    kept = kept.max(slots[index] as usize);
                }
            } else {
                values[start..end].sort_unstable();
                let mut previous = None;
                for position in start..end {
                    let value = values[position];
                    values[kept] = value;
                    kept += usize::from(previous.replace(value) != Some(value));
                }
            }
            *offset = kept as u32;
            start = end;
        }
        self.values.truncate(kept);
    }
}

/// Reads a word of the state of each of `groups`. The cache misses of such a short loop overlap, unlike those of an update.
pub(crate) fn prefetch<T>(states: &[T], groups: &[usize], read: impl Fn(&T) -> u64) {
    if size_of_val(states) > CACHED_BYTES {
        black_box(groups.iter().fold(0, |bits, group| bits | read(&states[*group])));
    }
}

/// Returns the group indices of the selected rows.
pub(crate) fn select_groups<'a>(groups: &'a [usize], selected: Option<&BooleanBuffer>) -> Cow<'a, [usize]> {
    selected.map_or(Cow::Borrowed(groups), |mask| mask.set_indices().map(|row| groups[row]).collect())
}
