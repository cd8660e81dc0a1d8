//! An append-only log of the values of many groups, which a counting sort brings together.
//!
//! Unlike a vector or a set per group, it makes no small allocations, and appending causes no cache misses.

use std::borrow::Cow;
use std::hint::{black_box, select_unpredictable};

use arrow::buffer::BooleanBuffer;

use crate::values::column_words::mix_word;

/// The size of the states that are expected to stay in the cache.
const CACHED_BYTES: usize = 1 << 20;
/// The size of the hash table that removes the duplicates of small groups. It fits in the L1 cache.
const SLOT_BITS: u32 = 12;
const MAX_HASHED_VALUES: usize = 1 << (SLOT_BITS - 2);

/// Values in arrival order, each with the index of its group. Chunks let it grow without copying.
pub struct GroupLog<T> {
    chunks: Vec<LogChunk<T>>,
    value_count: usize,
    memory_bytes: usize,
}

struct LogChunk<T> {
    groups: Vec<u32>,
    /// The number of consecutive values for each entry of `groups`, if it is not always one.
    lengths: Option<Vec<u32>>,
    values: Vec<T>,
}

impl<T> Default for GroupLog<T> {
    fn default() -> Self {
        Self { chunks: Vec::new(), value_count: 0, memory_bytes: 0 }
    }
}

impl<T: Copy> GroupLog<T> {
    /// Returns the number of values in all groups.
    pub fn value_count(&self) -> usize {
        self.value_count
    }

    /// Returns the memory that the log takes.
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes + self.chunks.capacity() * size_of::<LogChunk<T>>()
    }

    /// Appends one value to each of `groups`, or as many as `lengths` says.
    pub fn extend(&mut self, groups: impl Iterator<Item = usize>, lengths: Option<Vec<u32>>, values: Vec<T>) {
        if values.is_empty() {
            return;
        }
        let groups: Vec<u32> = groups.map(|group| group as u32).collect();
        let index_count = groups.len() + lengths.as_ref().map_or(0, Vec::len);
        self.memory_bytes += index_count * size_of::<u32>() + values.capacity() * size_of::<T>();
        self.value_count += values.len();
        self.chunks.push(LogChunk { groups, lengths, values });
    }

    /// Removes the values, and returns them ordered by group.
    pub fn drain_by_group(&mut self, group_count: usize) -> GroupedValues<T> {
        let Self { mut chunks, value_count, .. } = std::mem::take(self);
        let mut offsets = vec![0_u32; group_count + 1];
        let cursors = &mut offsets[1..];
        for LogChunk { groups, lengths, .. } in &chunks {
            match lengths {
                None => groups.iter().for_each(|group| cursors[*group as usize] += 1),
                Some(lengths) => groups.iter().zip(lengths).for_each(|(group, length)| cursors[*group as usize] += *length),
            }
        }
        let mut start = 0;
        for cursor in cursors.iter_mut() {
            start += std::mem::replace(cursor, start);
        }

        // Each cursor moves from the start of its group to the end. A separate loop moves the values, because a store whose
        // address waits for a cache miss holds up the loads after it.
        let mut replace_by_position = |entry: &mut u32, length: u32| {
            let cursor = &mut cursors[*entry as usize];
            *entry = *cursor;
            *cursor += length;
        };
        for LogChunk { groups, lengths, .. } in &mut chunks {
            match lengths {
                None => groups.iter_mut().for_each(|entry| replace_by_position(entry, 1)),
                Some(lengths) => groups.iter_mut().zip(lengths).for_each(|(entry, length)| replace_by_position(entry, *length)),
            }
        }
        let mut sorted = chunks.first().map_or_else(Vec::new, |chunk| vec![chunk.values[0]; value_count]);
        for LogChunk { groups: positions, lengths, values } in chunks {
            let Some(lengths) = lengths else {
                positions.iter().zip(&values).for_each(|(position, value)| sorted[*position as usize] = *value);
                continue;
            };
            let mut remaining = values.as_slice();
            for (position, length) in positions.into_iter().zip(lengths) {
                let (run, rest) = remaining.split_at(length as usize);
                sorted[position as usize..][..run.len()].copy_from_slice(run);
                remaining = rest;
            }
        }
        GroupedValues { offsets, values: sorted }
    }
}

/// The values of all groups, in the layout of an Arrow list array.
pub struct GroupedValues<T> {
    /// The start of each group in `values`, and the end of the last.
    pub offsets: Vec<u32>,
    /// The values, ordered by group.
    pub values: Vec<T>,
}

impl<T> GroupedValues<T> {
    /// Returns the values of one group.
    pub fn get(&self, group: usize) -> &[T] {
        &self.values[self.offsets[group] as usize..self.offsets[group + 1] as usize]
    }

    /// Returns the number of values of each group.
    pub fn lengths(&self) -> impl Iterator<Item = usize> {
        self.offsets.windows(2).map(|ends| (ends[1] - ends[0]) as usize)
    }
}

impl GroupedValues<u64> {
    /// Keeps one copy of each value in each group.
    pub fn deduplicate(&mut self) {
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
pub fn prefetch<T>(states: &[T], groups: &[usize], read: impl Fn(&T) -> u64) {
    if size_of_val(states) > CACHED_BYTES {
        black_box(groups.iter().fold(0, |bits, group| bits | read(&states[*group])));
    }
}

/// Returns the group indices of the selected rows.
pub fn select_groups<'a>(groups: &'a [usize], selected: Option<&BooleanBuffer>) -> Cow<'a, [usize]> {
    selected.map_or(Cow::Borrowed(groups), |mask| mask.set_indices().map(|row| groups[row]).collect())
}
