//! A cache-friendly, two-pass bucket sort of events by entity and time, for the sort-free window operator.
//!
//! An *event* is an input row that the window functions aggregate, and an *entity* is one value of the `PARTITION BY`
//! key. Random access to millions of events costs more than aggregating them. Events are therefore partitioned, one
//! *run* (a chunk of consecutive input rows) at a time, into *buckets* that hold a few entities each. Each bucket is
//! sorted just before it is processed. Both passes fit in the CPU caches.

use std::ops::Range;

use arrow::array::{Array, ArrayRef, UInt32Array};
use arrow::buffer::NullBuffer;
use arrow::compute::{concat, take_arrays};
use datafusion::common::Result;

/// The maximum number of high bits of the time that the counting sort uses.
const MAX_RADIX_BITS: u32 = 16;
/// The average number of moves per event after which insertion sort falls back to a general sort.
const MAX_MOVES_PER_EVENT: usize = 4;

/// The maximum number of buckets.
pub(super) const MAX_BUCKETS: usize = 512;
/// The maximum number of entities per bucket. With [`MAX_BUCKETS`], it lets an [`EntitySlot`] fit in 32 bits.
pub(super) const MAX_ENTITIES_PER_BUCKET: usize = 1 << 22;

/// The location of an entity's events: a bucket, and an index among the entities of that bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EntitySlot(u32);

impl EntitySlot {
    /// The slot of events that are not needed. Its bucket comes after all others.
    pub(super) const NONE: Self = Self::new(MAX_BUCKETS, 0);

    pub(super) const fn new(bucket: usize, index: usize) -> Self {
        Self((bucket * MAX_ENTITIES_PER_BUCKET + index) as u32)
    }

    pub(super) fn bucket(self) -> usize {
        self.0 as usize / MAX_ENTITIES_PER_BUCKET
    }

    pub(super) fn index(self) -> usize {
        self.0 as usize % MAX_ENTITIES_PER_BUCKET
    }
}

/// A run of events, grouped by bucket.
pub(super) struct PartitionedRun {
    slots: Vec<EntitySlot>,
    times: Vec<i64>,
    /// One column for each distinct argument of the window functions.
    arguments: Vec<ArrayRef>,
    /// The start offset of each bucket, followed by the end of the last.
    starts: Vec<u32>,
}

/// The events of one bucket, sorted by entity and time.
pub(super) struct SortedBucket {
    /// The start offset of each entity's events, followed by the end of the last.
    starts: Vec<u32>,
    pub(super) times: Vec<i64>,
    pub(super) arguments: Vec<ArrayRef>,
}

/// Returns the counting sort offsets of `count` classes: the start of each class, followed by the end of the last.
fn class_offsets(classes: impl Iterator<Item = usize>, count: usize) -> Vec<u32> {
    let mut starts = vec![0u32; count + 1];
    classes.for_each(|class| starts[class] += 1);
    let mut total = 0;
    // Turn the counts into an exclusive prefix sum.
    starts.iter_mut().for_each(|start| (*start, total) = (total, total + *start));
    starts
}

/// Returns the next free position of a class and advances its cursor.
fn next_position(cursors: &mut [u32], class: usize) -> usize {
    cursors[class] += 1;
    cursors[class] as usize - 1
}

/// Concatenates the corresponding columns of `parts`.
pub(super) fn concat_columns(parts: &[Vec<ArrayRef>]) -> Result<Vec<ArrayRef>> {
    let column = |index: usize| Ok(concat(&parts.iter().map(|part| part[index].as_ref()).collect::<Vec<&dyn Array>>())?);
    (0..parts.first().map_or(0, Vec::len)).map(column).collect()
}

impl PartitionedRun {
    /// Groups events by bucket. Drops events without a slot, and events whose arguments are all null, which no function
    /// would count.
    pub(super) fn new(slots: &mut [EntitySlot], times: &[i64], arguments: &[ArrayRef]) -> Result<Self> {
        // `nulls` is `None` if any argument has no nulls, in which case every event has a non-null argument.
        let nulls: Option<Vec<NullBuffer>> = arguments.iter().map(|argument| argument.logical_nulls()).collect();
        if let Some(any_valid) =
            nulls.and_then(|buffers| buffers.into_iter().map(NullBuffer::into_inner).reduce(|left, right| &left | &right))
        {
            (!&any_valid).set_indices().for_each(|row| slots[row] = EntitySlot::NONE);
        }
        let starts = class_offsets(slots.iter().map(|slot| slot.bucket()), MAX_BUCKETS + 1);
        let (mut cursors, mut permutation) = (starts.clone(), vec![0u32; slots.len()]);
        (0..).zip(&*slots).for_each(|(row, slot)| permutation[next_position(&mut cursors, slot.bucket())] = row);
        // Drop the events without a slot, which were sorted into the last bucket.
        permutation.truncate(starts[MAX_BUCKETS] as usize);
        let (slots, times) = permutation.iter().map(|row| (slots[*row as usize], times[*row as usize])).unzip();
        Ok(Self { slots, times, arguments: take_arrays(arguments, &UInt32Array::from(permutation), None)?, starts })
    }
}

impl SortedBucket {
    /// Collects one bucket from all runs and sorts it. `last_slot` is the bucket's last slot.
    pub(super) fn from_runs(runs: &[PartitionedRun], last_slot: EntitySlot) -> Result<Self> {
        let rows = |run: &PartitionedRun| run.starts[last_slot.bucket()] as usize..run.starts[last_slot.bucket() + 1] as usize;
        let slots = runs.iter().map(|run| &run.slots[rows(run)]).collect::<Vec<_>>().concat();
        let unsorted_times = runs.iter().map(|run| &run.times[rows(run)]).collect::<Vec<_>>().concat();
        let slice_arguments =
            |run: &PartitionedRun| run.arguments.iter().map(|column| column.slice(rows(run).start, rows(run).len())).collect();
        let arguments = concat_columns(&runs.iter().map(slice_arguments).collect::<Vec<_>>())?;
        let starts = class_offsets(slots.iter().map(|slot| slot.index()), last_slot.index() + 1);
        let (mut cursors, mut times, mut permutation) =
            (starts.clone(), vec![0; unsorted_times.len()], vec![0; unsorted_times.len()]);
        // Distribute the events to their entities in approximate time order, then finish sorting each entity's events.
        for row in approximate_time_order(&unsorted_times) {
            let position = next_position(&mut cursors, slots[row as usize].index());
            (times[position], permutation[position]) = (unsorted_times[row as usize], row);
        }
        for range in starts.windows(2).map(|bounds| bounds[0] as usize..bounds[1] as usize) {
            sort_nearly_sorted(&mut times[range.clone()], &mut permutation[range]);
        }
        Ok(Self { starts, times, arguments: take_arrays(&arguments, &UInt32Array::from(permutation), None)? })
    }

    /// Returns the row range of an entity's events.
    pub(super) fn rows(&self, slot: EntitySlot) -> Range<usize> {
        self.starts[slot.index()] as usize..self.starts[slot.index() + 1] as usize
    }
}

/// Returns the row indices in approximate time order, using a counting sort on the highest bits in which the times
/// differ.
fn approximate_time_order(times: &[i64]) -> Vec<u32> {
    let (min_time, max_time) =
        times.iter().fold((i64::MAX, i64::MIN), |(min_time, max_time), time| (min_time.min(*time), max_time.max(*time)));
    // Use about one class per four events.
    let radix_bits = (times.len() / 4).max(2).ilog2().min(MAX_RADIX_BITS);
    let shift = (u64::BITS - max_time.abs_diff(min_time).leading_zeros()).saturating_sub(radix_bits);
    let class = |time: &i64| (time.wrapping_sub(min_time) as u64 >> shift) as usize;
    let (mut cursors, mut order) = (class_offsets(times.iter().map(class), 1 << radix_bits), vec![0; times.len()]);
    (0..).zip(times).for_each(|(row, time)| order[next_position(&mut cursors, class(time))] = row);
    order
}

/// Sorts nearly sorted times, and `rows` along with them. Uses insertion sort, and falls back to a general sort after
/// too many moves.
fn sort_nearly_sorted(times: &mut [i64], rows: &mut [u32]) {
    let (mut moves, mut sorted_end) = (0, 0);
    while let Some(offset) = times[sorted_end..].windows(2).position(|pair| pair[0] > pair[1]) {
        sorted_end += offset + 1;
        let mut position = sorted_end;
        while position > 0 && times[position - 1] > times[position] {
            times.swap(position - 1, position);
            rows.swap(position - 1, position);
            (position, moves) = (position - 1, moves + 1);
        }
        if moves > MAX_MOVES_PER_EVENT * times.len() {
            let mut events: Vec<(i64, u32)> = times.iter().copied().zip(rows.iter().copied()).collect();
            events.sort_unstable_by_key(|(time, _)| *time);
            return events.into_iter().enumerate().for_each(|(position, event)| (times[position], rows[position]) = event);
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use std::sync::Arc;

    use arrow::array::{AsArray, Int64Array};
    use arrow::datatypes::Int64Type;

    use super::*;

    /// Covers evenly spread times, times clustered between two extreme outliers, and identical times.
    #[test]
    fn buckets_are_sorted_for_any_time_distribution() {
        let distributions: [fn(i64) -> i64; 3] =
            [|n| n * 7919 % 1009, |n| [i64::MIN, i64::MAX, -n, -n, -n][n as usize % 5], |_| 5];
        let slots = [EntitySlot::new(1, 0), EntitySlot::new(0, 1), EntitySlot::NONE, EntitySlot::new(0, 0)];
        let (slot_of, value) = (|n: i64| slots[n as usize % 4], |n: i64| (n % 7 > 0).then_some(n));
        for time in distributions {
            let run = |rows: Range<i64>| {
                let (mut slots, times): (Vec<EntitySlot>, Vec<i64>) = rows.clone().map(|n| (slot_of(n), time(n))).unzip();
                PartitionedRun::new(&mut slots, &times, &[Arc::new(rows.map(value).collect::<Int64Array>())]).unwrap()
            };
            let runs = [run(0..1), run(1..700), run(700..2000)];
            for slot in slots.into_iter().filter(|slot| *slot != EntitySlot::NONE) {
                let bucket = SortedBucket::from_runs(&runs, EntitySlot::new(slot.bucket(), 1)).unwrap();
                let (rows, values) = (bucket.rows(slot), bucket.arguments[0].as_primitive::<Int64Type>().values());
                assert!(bucket.times[rows.clone()].is_sorted());
                assert!(rows.clone().all(|row| bucket.times[row] == time(values[row])));
                let mut actual = values[rows].to_vec();
                actual.sort_unstable();
                assert_eq!(actual, (0..2000).filter(|n| slot_of(*n) == slot).filter_map(value).collect::<Vec<_>>());
            }
        }
    }
}
