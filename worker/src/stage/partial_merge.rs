//! Streaming merge of per-shard partial results ("partials") along the reduction tree.
//!
//! The reduction tree is a fixed binary tree over the shard numbers, which makes floating-point merges reproducible. A
//! *block* is a complete, aligned subtree of it.
//!
//! With wide data, one partial can take megabytes. Partials are therefore merged while other shards are still being
//! computed. At any time, there is only one per thread, plus those of the blocks that are waiting for their siblings.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use rayon::prelude::*;
use sheaf_errors::ExecutionError;
use sheaf_numeric::reduction_tree::{ReductionBlock, ReductionTreeMerger, covering_blocks, merge_optional};

use crate::error::ShardFault;
use crate::stage::accumulate::{AccumulatorMemory, ReservedPartial};
use crate::stage::timing::elapsed_nanos;

/// The merged partials of some shard ranges.
pub(crate) struct MergedPartials<T> {
    /// The minimal set of reduction tree blocks that covers each range, with their partials.
    pub blocks: Vec<(ReductionBlock, Option<ReservedPartial<T>>)>,
    /// The total number of rows in the visited shards.
    pub rows: u64,
    /// The average time per thread spent merging, in nanoseconds.
    pub merge_ns: u64,
}

/// Computes the shards in `ranges` in parallel and merges their partials along the reduction tree.
///
/// `compute_shard` returns the partial and the row count of a shard. If the ascending list `active_shards` is given,
/// all other shards count as empty and are not visited.
pub(crate) fn compute_and_merge<T: Send>(
    ranges: &[Range<u32>],
    active_shards: Option<&[u32]>,
    shard_count: u32,
    memory: &AccumulatorMemory<'_>,
    compute_shard: impl Fn(u32) -> Result<(Option<T>, u64), ShardFault> + Sync,
    merge: impl Fn(T, T) -> Result<T, ExecutionError> + Sync,
) -> Result<MergedPartials<T>, ShardFault> {
    let mergers: Vec<Mutex<ReductionTreeMerger<ReservedPartial<T>>>> =
        ranges.iter().map(|_| Mutex::new(ReductionTreeMerger::new(shard_count))).collect();
    let (next_position, rows, total_merge_ns) = (AtomicUsize::new(0), AtomicU64::new(0), AtomicU64::new(0));
    // Inserts a block and, while its sibling is present, merges the two into their parent. Merging happens outside the
    // lock.
    let insert_block =
        |range_index: usize, mut block: ReductionBlock, mut value: Option<ReservedPartial<T>>| -> Result<(), ShardFault> {
            let shard = block.range(shard_count).start;
            loop {
                let siblings =
                    mergers[range_index].lock().unwrap_or_else(PoisonError::into_inner).pair_with_sibling(block, value);
                let Some((parent, left, right)) = siblings else { return Ok(()) };
                let merge_pair = |left: ReservedPartial<T>, right: ReservedPartial<T>| left.merge_with(right, &merge);
                (block, value) = (parent, merge_optional(left, right, merge_pair).map_err(|fault| ShardFault { shard, fault })?);
            }
        };
    // List the shards to compute, each with the index of its range.
    let mut shards: Vec<(usize, u32)> = Vec::new();
    for (range_index, range) in ranges.iter().enumerate() {
        let Some(active_shards) = active_shards else {
            shards.extend(range.clone().map(|shard| (range_index, shard)));
            continue;
        };
        // Each gap between active shards enters the tree as a few empty blocks.
        let mut gap_start = range.start;
        for gap_end in active_shards.iter().copied().filter(|shard| range.contains(shard)).chain([range.end]) {
            for block in covering_blocks(gap_start..gap_end, shard_count) {
                insert_block(range_index, block, None)?;
            }
            shards.extend((gap_end < range.end).then_some((range_index, gap_end)));
            gap_start = gap_end + 1;
        }
    }
    let run_thread = |_: usize| -> Result<(), ShardFault> {
        let mut grant = memory.admit_thread();
        while grant.is_some() {
            let Some((range_index, shard)) = shards.get(next_position.fetch_add(1, Ordering::Relaxed)).copied() else { break };
            let (partial, shard_rows) = compute_shard(shard)?;
            rows.fetch_add(shard_rows, Ordering::Relaxed);
            let start_time = Instant::now();
            let value = partial.and_then(|value| Some(ReservedPartial::new(value, grant.take()?)));
            insert_block(range_index, ReductionBlock { level: 0, index: shard }, value)?;
            total_merge_ns.fetch_add(elapsed_nanos(start_time), Ordering::Relaxed);
            // If the partial took over the reservation, reserve memory for the next one.
            grant = grant.or_else(|| Some(memory.reserve()));
        }
        Ok(())
    };
    let threads = shards.len().clamp(1, rayon::current_num_threads());
    (0..threads).into_par_iter().with_max_len(1).map(run_thread).collect::<Result<(), _>>()?;
    let blocks = mergers.into_iter().flat_map(|merger| merger.into_inner().unwrap_or_else(PoisonError::into_inner).into_blocks());
    Ok(MergedPartials {
        blocks: blocks.collect(),
        rows: rows.into_inner(),
        merge_ns: total_merge_ns.into_inner() / threads as u64,
    })
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use sheaf_cluster_runtime::memory::MemoryBudget;

    use super::*;

    #[test]
    fn parallel_merge_matches_sequential_merge_and_releases_memory() {
        let pool = rayon::ThreadPoolBuilder::new().num_threads(4).build().unwrap();
        let ranges = [3..40, 64..100];
        // The parentheses in the result record the order of the merges.
        let merge = |a: String, b: String| Ok(format!("({a} {b})"));
        let leaf = |shard: u32| Ok(((!shard.is_multiple_of(7)).then(|| shard.to_string()), 2));
        for partials_that_fit in [0, 1, 1_000] {
            let budget = MemoryBudget::new(partials_that_fit * 100);
            let merged = pool
                .install(|| compute_and_merge(&ranges, None, 101, &AccumulatorMemory::new(&budget, 100), leaf, merge))
                .unwrap();
            assert_eq!(merged.rows, 2 * 73);
            // Only the remaining values hold a reservation.
            let remaining_count = merged.blocks.iter().filter(|(_, value)| value.is_some()).count() as u64;
            assert_eq!(budget.used(), remaining_count * 100);
            let mut expected = Vec::new();
            for range in &ranges {
                let mut merger = ReductionTreeMerger::new(101);
                for shard in range.clone() {
                    merger.insert(ReductionBlock { level: 0, index: shard }, leaf(shard).unwrap().0, merge).unwrap();
                }
                expected.extend(merger.into_blocks());
            }
            let merged = merged.blocks.into_iter().map(|(block, sum)| (block, sum.map(|sum| sum.value)));
            assert_eq!(merged.collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn skipping_inactive_shards_gives_the_same_blocks() {
        let budget = MemoryBudget::new(0);
        let ranges = [0..1, 3..40, 64..101];
        let merge = |a: String, b: String| Ok(format!("({a} {b})"));
        for active in [vec![], vec![100], vec![0, 2, 3, 4, 17, 39, 40, 70, 99], (0..101).collect::<Vec<u32>>()] {
            let leaf = |shard: u32| Ok((active.contains(&shard).then(|| shard.to_string()), 1));
            let run = |active_shards: Option<&[u32]>| {
                let merged =
                    compute_and_merge(&ranges, active_shards, 101, &AccumulatorMemory::new(&budget, 0), leaf, merge).unwrap();
                (merged.blocks.into_iter().map(|(block, sum)| (block, sum.map(|sum| sum.value))).collect::<Vec<_>>(), merged.rows)
            };
            let (blocks, visited) = run(Some(&active));
            assert_eq!(blocks, run(None).0);
            let leased = active.iter().filter(|shard| ranges.iter().any(|range| range.contains(shard)));
            assert_eq!(visited, leased.count() as u64);
        }
    }

    #[test]
    fn merge_error_identifies_the_shard() {
        let budget = MemoryBudget::new(0);
        let leaf = |shard: u32| Ok((Some(shard), 1));
        let merge = |_, _| Err(ExecutionError::internal("odd"));
        let ranges = std::slice::from_ref(&(4..6));
        let fault = compute_and_merge(ranges, None, 8, &AccumulatorMemory::new(&budget, 0), leaf, merge).err().unwrap();
        assert!((4..6).contains(&fault.shard));
    }
}
