//! Parallel accumulation of partial results ("partials") that can be added in any order, such as integer histograms.
//! There is one accumulator per thread and shard range.
//!
//! Each accumulator holds a memory reservation. When memory is scarce, fewer threads take part, but always at least
//! one.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, Once, PoisonError};

use rayon::prelude::*;
use sheaf_cluster_runtime::memory::{MemoryBudget, MemoryGrant};
use sheaf_errors::ExecutionError;

use crate::error::ShardFault;

/// Reserves memory for accumulators, and thereby limits the number of threads that take part in a step.
pub(crate) struct AccumulatorMemory<'a> {
    budget: &'a MemoryBudget,
    /// The approximate size of one accumulator, in bytes.
    bytes: u64,
    /// The first thread's reservation. The others wait for it, or one of them could take the memory meant for it.
    first_admission: Once,
}

impl<'a> AccumulatorMemory<'a> {
    /// Creates an allocator for accumulators of `bytes` bytes each.
    pub fn new(budget: &'a MemoryBudget, bytes: u64) -> Self {
        Self { budget, bytes, first_admission: Once::new() }
    }

    /// Reserves memory for a thread's first accumulator. This always succeeds for the first thread, and for the others
    /// only if it fits.
    pub fn admit_thread(&self) -> Option<MemoryGrant> {
        let mut first_grant = None;
        self.first_admission.call_once(|| first_grant = Some(self.reserve()));
        first_grant.or_else(|| if self.bytes == 0 { Some(self.reserve()) } else { self.budget.try_reserve_working(self.bytes) })
    }

    /// Reserves memory for an accumulator, even if that exceeds the budget.
    pub fn reserve(&self) -> MemoryGrant {
        self.budget.force_reserve(self.bytes)
    }
}

/// A partial with its memory reservation, which is released on drop.
pub(crate) struct ReservedPartial<T> {
    /// The partial.
    pub value: T,
    grant: MemoryGrant,
}

impl<T> ReservedPartial<T> {
    /// Attaches a reservation to a partial.
    pub fn new(value: T, grant: MemoryGrant) -> Self {
        Self { value, grant }
    }

    /// Merges two partials, keeping the reservation of `self` and releasing that of `right`.
    pub fn merge_with(self, right: Self, merge: impl Fn(T, T) -> Result<T, ExecutionError>) -> Result<Self, ExecutionError> {
        let value = merge(self.value, right.value)?;
        drop(right.grant);
        Ok(Self { value, grant: self.grant })
    }
}

/// The accumulator of one thread: the index of its current range, and the sum so far.
struct ThreadAccumulator<T> {
    range_index: usize,
    sum: Option<T>,
    grant: MemoryGrant,
}

/// Ranges of shards with their sums.
type RangeSums<T> = Vec<(Range<u32>, Option<ReservedPartial<T>>)>;

/// Returns the sum of each range, and the total number of rows.
///
/// Each thread repeatedly takes the next shard and adds it to its accumulator with `add`, which returns the shard's row
/// count. When a thread moves on to another range, it combines its accumulator with that range's total using `merge`.
pub(crate) fn accumulate_ranges<T: Send>(
    ranges: &[Range<u32>],
    memory: &AccumulatorMemory<'_>,
    add: impl Fn(u32, &mut Option<T>) -> Result<u64, ShardFault> + Sync,
    merge: impl Fn(T, T) -> Result<T, ExecutionError> + Sync,
) -> Result<(RangeSums<T>, u64), ShardFault> {
    let indexed_shards = |(range_index, range): (usize, &Range<u32>)| range.clone().map(move |shard| (range_index, shard));
    let shards: Vec<(usize, u32)> = ranges.iter().enumerate().flat_map(indexed_shards).collect();
    let totals: Vec<Mutex<Option<ReservedPartial<T>>>> = ranges.iter().map(|_| Mutex::default()).collect();
    let (next_position, rows) = (AtomicUsize::new(0), AtomicU64::new(0));
    let run_thread = |_: usize| -> Result<(), ShardFault> {
        let Some(grant) = memory.admit_thread() else { return Ok(()) };
        let mut accumulator = ThreadAccumulator { range_index: 0, sum: None, grant };
        let mut last_shard = shards.first().map_or(0, |(_, shard)| *shard);
        while let Some((range_index, shard)) = shards.get(next_position.fetch_add(1, Ordering::Relaxed)).copied() {
            if accumulator.range_index != range_index {
                let finished_accumulator =
                    std::mem::replace(&mut accumulator, ThreadAccumulator { range_index, sum: None, grant: memory.reserve() });
                add_to_total(&totals, finished_accumulator, last_shard, &merge)?;
            }
            rows.fetch_add(add(shard, &mut accumulator.sum)?, Ordering::Relaxed);
            last_shard = shard;
        }
        add_to_total(&totals, accumulator, last_shard, &merge)
    };
    (0..rayon::current_num_threads().min(shards.len()))
        .into_par_iter()
        .with_max_len(1)
        .map(run_thread)
        .collect::<Result<(), _>>()?;
    let sums = totals.into_iter().map(|total| total.into_inner().unwrap_or_else(PoisonError::into_inner));
    Ok((ranges.iter().cloned().zip(sums).collect(), rows.into_inner()))
}

/// Adds a thread's accumulator to the total of its range. An existing total is taken out and merged without holding the
/// lock.
fn add_to_total<T>(
    totals: &[Mutex<Option<ReservedPartial<T>>>],
    accumulator: ThreadAccumulator<T>,
    shard: u32,
    merge: impl Fn(T, T) -> Result<T, ExecutionError>,
) -> Result<(), ShardFault> {
    let (Some(range_total), Some(value)) = (totals.get(accumulator.range_index), accumulator.sum) else { return Ok(()) };
    let mut accumulator = ReservedPartial { value, grant: accumulator.grant };
    loop {
        let other = {
            let mut total = range_total.lock().unwrap_or_else(PoisonError::into_inner);
            match total.take() {
                Some(other) => other,
                None => {
                    *total = Some(accumulator);
                    return Ok(());
                }
            }
        };
        accumulator = other.merge_with(accumulator, &merge).map_err(|fault| ShardFault { shard, fault })?;
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    /// Sums the shards `3..90` on eight threads, with a budget for `sums_that_fit` accumulators. Returns the peak
    /// number of concurrent calls to `add`.
    fn measure_peak_concurrency(sums_that_fit: u64, bytes: u64) -> usize {
        let pool = rayon::ThreadPoolBuilder::new().num_threads(8).build().unwrap();
        let budget = MemoryBudget::new(sums_that_fit * bytes.max(1));
        let (active_calls, peak, gate) = (AtomicUsize::new(0), AtomicUsize::new(0), Mutex::new(()));
        let add = |shard: u32, sum: &mut Option<u64>| {
            peak.fetch_max(active_calls.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
            // Make the admitted threads contend, so that their calls overlap.
            drop(gate.lock().unwrap());
            std::thread::yield_now();
            *sum = Some(sum.unwrap_or(0) + u64::from(shard));
            active_calls.fetch_sub(1, Ordering::SeqCst);
            Ok(2)
        };
        let ranges = [3..40, 40..41, 41..90];
        let memory = AccumulatorMemory::new(&budget, bytes);
        let (range_sums, rows) = pool.install(|| accumulate_ranges(&ranges, &memory, add, |a, b| Ok(a + b))).unwrap();
        assert_eq!((rows, range_sums.len()), (2 * 87, ranges.len()));
        for (range, sum) in &range_sums {
            assert_eq!(sum.as_ref().unwrap().value, range.clone().map(u64::from).sum::<u64>());
        }
        // The results hold their reservations until they are dropped.
        assert_eq!(budget.used(), ranges.len() as u64 * bytes);
        drop(range_sums);
        assert_eq!(budget.used(), 0);
        peak.into_inner()
    }

    #[test]
    fn memory_budget_limits_concurrency_without_blocking() {
        assert!(measure_peak_concurrency(1_000, 1 << 20) <= 8);
        assert_eq!(measure_peak_concurrency(1, 1 << 20), 1, "only one thread runs if only one accumulator fits");
        assert!(measure_peak_concurrency(3, 1 << 20) <= 3);
        assert!(measure_peak_concurrency(0, 1 << 20) <= 1, "one thread runs even without a budget");
        // Small accumulators have the size 0 and are not limited.
        assert!(measure_peak_concurrency(0, 0) <= 8);
    }

    #[test]
    fn threads_that_start_together_do_not_both_take_the_only_accumulator() {
        let budgets: Vec<_> = (0..100_000).map(|_| MemoryBudget::new(100)).collect();
        let steps: Vec<_> = budgets.iter().map(|budget| AccumulatorMemory::new(budget, 100)).collect();
        // A rejection is quicker than an admission, so the thread that is behind keeps catching up with the other.
        let enter_every_step = || steps.iter().filter_map(AccumulatorMemory::admit_thread).collect::<Vec<_>>();
        let (left, right) = std::thread::scope(|scope| {
            let other = scope.spawn(enter_every_step);
            (enter_every_step(), other.join().unwrap())
        });
        assert_eq!(left.len() + right.len(), steps.len());
    }
}
