//! Streaming merge of per-shard partials along the reduction tree.
//!
//! With wide data, one partial can take megabytes. Partials are therefore merged while other shards are still being
//! computed. At any time, there is only one per thread, plus those of the blocks that are waiting for their siblings.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use rayon::prelude::*;
use sheaf_learn::tree::{Block, Merger, cover, join};
use sheaf_records::fault::Fault;

use crate::error::ShardFault;
use crate::sums::{Room, Summed};
use crate::timing::nanos;

/// The merged partials of some shard ranges.
pub(crate) struct Merged<T> {
    /// The minimal set of reduction tree blocks that covers each range, with their partials.
    pub blocks: Vec<(Block, Option<Summed<T>>)>,
    /// The total number of rows in the visited shards.
    pub rows: u64,
    /// The average time per thread spent merging, in nanoseconds.
    pub merge_ns: u64,
}

/// Computes the shards in `ranges` in parallel and merges their partials along the reduction tree.
///
/// `leaf` returns the partial and the row count of a shard. If the ascending list `active` is given, all other shards
/// count as empty and are not visited.
pub(crate) fn merged<T: Send>(
    ranges: &[Range<u32>],
    active: Option<&[u32]>,
    leaves: u32,
    room: &Room<'_>,
    leaf: impl Fn(u32) -> Result<(Option<T>, u64), ShardFault> + Sync,
    merge: impl Fn(T, T) -> Result<T, Fault> + Sync,
) -> Result<Merged<T>, ShardFault> {
    let mergers: Vec<Mutex<Merger<Summed<T>>>> = ranges.iter().map(|_| Mutex::new(Merger::new(leaves))).collect();
    let (next, rows, merging) = (AtomicUsize::new(0), AtomicU64::new(0), AtomicU64::new(0));
    // Inserts a block and, while its sibling is present, merges the two into their parent. Merging happens outside the
    // lock.
    let put = |at: usize, mut block: Block, mut value: Option<Summed<T>>| -> Result<(), ShardFault> {
        let shard = block.range(leaves).start;
        loop {
            let met = mergers[at].lock().unwrap_or_else(PoisonError::into_inner).meet(block, value);
            let Some((above, left, right)) = met else { return Ok(()) };
            let join_two = |left: Summed<T>, right: Summed<T>| left.with(right, &merge);
            (block, value) = (above, join(left, right, join_two).map_err(|fault| ShardFault { shard, fault })?);
        }
    };
    let mut shards: Vec<(usize, u32)> = Vec::new();
    for (at, range) in ranges.iter().enumerate() {
        let Some(active) = active else {
            shards.extend(range.clone().map(|shard| (at, shard)));
            continue;
        };
        // Each gap between active shards enters the tree as a few empty blocks.
        let mut gap_start = range.start;
        for gap_end in active.iter().copied().filter(|shard| range.contains(shard)).chain([range.end]) {
            for block in cover(gap_start..gap_end, leaves) {
                put(at, block, None)?;
            }
            shards.extend((gap_end < range.end).then_some((at, gap_end)));
            gap_start = gap_end + 1;
        }
    }
    let thread = |_: usize| -> Result<(), ShardFault> {
        let mut grant = room.enter();
        while grant.is_some() {
            let Some((at, shard)) = shards.get(next.fetch_add(1, Ordering::Relaxed)).copied() else { break };
            let (partial, own) = leaf(shard)?;
            rows.fetch_add(own, Ordering::Relaxed);
            let began = Instant::now();
            let value = partial.and_then(|value| Some(Summed::new(value, grant.take()?)));
            put(at, Block { level: 0, index: shard }, value)?;
            merging.fetch_add(nanos(began), Ordering::Relaxed);
            grant = grant.or_else(|| Some(room.next()));
        }
        Ok(())
    };
    let threads = rayon::current_num_threads();
    (0..threads).into_par_iter().with_max_len(1).map(thread).collect::<Result<(), _>>()?;
    let blocks = mergers.into_iter().flat_map(|merger| merger.into_inner().unwrap_or_else(PoisonError::into_inner).into_blocks());
    Ok(Merged { blocks: blocks.collect(), rows: rows.into_inner(), merge_ns: merging.into_inner() / threads as u64 })
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use sheaf_runtime::memory::MemoryBudget;

    use super::*;

    #[test]
    fn blocks_are_those_of_one_thread_and_few_partials_are_alive() {
        let pool = rayon::ThreadPoolBuilder::new().num_threads(4).build().unwrap();
        let ranges = [3..40, 64..100];
        // The parentheses in the result record the order of the merges.
        let merge = |a: String, b: String| Ok(format!("({a} {b})"));
        let leaf = |shard: u32| Ok(((!shard.is_multiple_of(7)).then(|| shard.to_string()), 2));
        for fits in [0, 1, 1_000] {
            let budget = MemoryBudget::new(fits * 100);
            let found = pool.install(|| merged(&ranges, None, 101, &Room::new(&budget, 100), leaf, merge)).unwrap();
            assert_eq!(found.rows, 2 * 73);
            // Only the remaining values hold a reservation.
            let left = found.blocks.iter().filter(|(_, value)| value.is_some()).count() as u64;
            assert_eq!(budget.used(), left * 100);
            let mut expected = Vec::new();
            for range in &ranges {
                let mut merger = Merger::new(101);
                for shard in range.clone() {
                    merger.insert(Block { level: 0, index: shard }, leaf(shard).unwrap().0, merge).unwrap();
                }
                expected.extend(merger.into_blocks());
            }
            let found = found.blocks.into_iter().map(|(block, sum)| (block, sum.map(|sum| sum.value)));
            assert_eq!(found.collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn skipping_inactive_shards_gives_the_same_blocks() {
        let budget = MemoryBudget::new(0);
        let ranges = [0..1, 3..40, 64..101];
        let merge = |a: String, b: String| Ok(format!("({a} {b})"));
        for active in [vec![], vec![100], vec![0, 2, 3, 4, 17, 39, 40, 70, 99], (0..101).collect::<Vec<u32>>()] {
            let leaf = |shard: u32| Ok((active.contains(&shard).then(|| shard.to_string()), 1));
            let run = |list: Option<&[u32]>| {
                let found = merged(&ranges, list, 101, &Room::new(&budget, 0), leaf, merge).unwrap();
                (found.blocks.into_iter().map(|(block, sum)| (block, sum.map(|sum| sum.value))).collect::<Vec<_>>(), found.rows)
            };
            let (blocks, visited) = run(Some(&active));
            assert_eq!(blocks, run(None).0);
            let leased = active.iter().filter(|shard| ranges.iter().any(|range| range.contains(shard)));
            assert_eq!(visited, leased.count() as u64);
        }
    }

    #[test]
    fn a_fault_names_its_shard() {
        let budget = MemoryBudget::new(0);
        let leaf = |shard: u32| Ok((Some(shard), 1));
        let merge = |_, _| Err(Fault::internal("odd"));
        let ranges = std::slice::from_ref(&(4..6));
        let fault = merged(ranges, None, 8, &Room::new(&budget, 0), leaf, merge).err().unwrap();
        assert!((4..6).contains(&fault.shard));
    }
}
