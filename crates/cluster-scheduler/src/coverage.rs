//! Shard coverage: tracks the shards of a step whose partial results (partials) have been accepted.
//!
//! Floating-point addition is not associative, so partials are merged along a fixed binary tree over the shard numbers,
//! the *reduction tree*. They arrive as *blocks*, aligned power-of-two subtrees of it. Each shard is covered at most
//! once. A duplicate block is compared with the accepted one by digest, and then dropped.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

/// A complete, aligned subtree of the reduction tree along which partials are merged.
///
/// It covers shards `[index << level, (index + 1) << level)`, truncated to the number of shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ShardBlock {
    /// The height of the subtree. A block of level 0 is a single shard.
    pub level: u32,
    /// The position of the block among the blocks of its level.
    pub index: u32,
}

impl ShardBlock {
    /// Returns the shards that the block covers in a dataset of `shards` shards, or an empty range if it lies outside.
    ///
    /// Any `level` is handled without overflow, because blocks are received over the network.
    pub fn range(self, shards: u32) -> Range<u32> {
        let first_shard_of = |index: u64| {
            let first_shard_of = u128::from(index) << self.level.min(64);
            // At most `shards`, so it fits.
            first_shard_of.min(u128::from(shards)) as u32
        };
        first_shard_of(u64::from(self.index))..first_shard_of(u64::from(self.index) + 1)
    }

    /// Returns whether the block is a node of the tree over `shards` shards and covers at least one of them.
    pub fn is_valid_for(self, shards: u32) -> bool {
        self.level <= tree_height(shards) && !self.range(shards).is_empty()
    }
}

/// Returns the level of the root of a tree with `shards` leaves.
fn tree_height(shards: u32) -> u32 {
    u64::from(shards.max(1)).next_power_of_two().trailing_zeros()
}

/// Returns the fewest blocks that exactly cover `range`, in ascending order, in the tree with `shards` leaves.
pub fn covering_blocks(range: Range<u32>, shards: u32) -> Vec<ShardBlock> {
    let mut blocks = Vec::new();
    let mut start = range.start;
    let end = range.end.min(shards);
    while start < end {
        // The largest block that can start here is limited by the alignment of the start, which is its number of
        // trailing zero bits.
        let mut level = if start == 0 { tree_height(shards) } else { start.trailing_zeros().min(tree_height(shards)) };
        // Shrink the largest aligned block until it fits. The loop terminates because a level-0 block is one shard.
        while (ShardBlock { level, index: block_index(start, level) }).range(shards).end > end {
            level -= 1;
        }
        let block = ShardBlock { level, index: block_index(start, level) };
        start = block.range(shards).end;
        blocks.push(block);
    }
    blocks
}

/// Returns the index of the block at `level` that contains `shard`.
fn block_index(shard: u32, level: u32) -> u32 {
    (u64::from(shard) >> level) as u32
}

/// The result of inserting a block into a [`ShardCoverage`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CoverageResult {
    /// None of its shards were covered yet, so the block is accepted.
    Accepted,
    /// The same block was already accepted with the same digest.
    Duplicate,
    /// The same block was already accepted with a different digest, so the computation is nondeterministic.
    DigestMismatch,
    /// Other blocks already cover some or all of its shards.
    Overlaps,
}

/// The accepted shards of one step, as disjoint ranges with the digest of each partial.
#[derive(Debug, Clone, Default)]
pub struct ShardCoverage {
    /// The total number of shards in the step.
    shards: u32,
    /// The number of shards in the accepted ranges.
    covered: u32,
    /// The end and the digest of each accepted range, keyed by its first shard.
    accepted: BTreeMap<u32, (u32, u64)>,
}

impl ShardCoverage {
    /// Creates an empty coverage set for a step with `shards` shards.
    pub fn new(shards: u32) -> Self {
        Self { shards, covered: 0, accepted: BTreeMap::new() }
    }

    /// Returns the number of covered shards.
    pub fn covered(&self) -> u32 {
        self.covered
    }

    /// Returns whether every shard is covered.
    pub fn is_complete(&self) -> bool {
        self.covered == self.shards
    }

    /// Returns whether `shard` is covered.
    pub fn contains(&self, shard: u32) -> bool {
        self.accepted.range(..=shard).next_back().is_some_and(|(_, (end, _))| shard < *end)
    }

    /// Returns the result that [`insert`](Self::insert) would give, without changing the set.
    ///
    /// Blocks are compared by their range. Blocks of different levels that cover the same shards are equal, because the
    /// leaves beyond the end of the dataset are empty.
    pub fn check(&self, range: Range<u32>, digest: u64) -> CoverageResult {
        // Accepted ranges are disjoint, so only the last one that starts before the end of `range` needs to be checked.
        match self.accepted.range(..range.end).next_back() {
            Some((start, (end, accepted_digest))) if *start == range.start && *end == range.end => {
                if *accepted_digest == digest {
                    CoverageResult::Duplicate
                } else {
                    CoverageResult::DigestMismatch
                }
            }
            Some((_, (end, _))) if *end > range.start => CoverageResult::Overlaps,
            _ => CoverageResult::Accepted,
        }
    }

    /// Adds `range` if none of its shards are covered yet. `range` must be non-empty and within the dataset.
    pub fn insert(&mut self, range: Range<u32>, digest: u64) -> CoverageResult {
        let verdict = self.check(range.clone(), digest);
        if verdict == CoverageResult::Accepted {
            self.covered += range.end - range.start;
            self.accepted.insert(range.start, (range.end, digest));
        }
        verdict
    }

    /// Returns the uncovered parts of `range` in ascending order.
    pub fn missing(&self, range: Range<u32>) -> Vec<Range<u32>> {
        let mut gaps = Vec::new();
        let previous_end = self.accepted.range(..=range.start).next_back().map_or(range.start, |(_, (end, _))| *end);
        let mut cursor = range.start.max(previous_end);
        for (start, (end, _)) in self.accepted.range(cursor..range.end.max(cursor)) {
            if cursor < *start {
                gaps.push(cursor..*start);
            }
            cursor = *end;
        }
        if cursor < range.end {
            gaps.push(cursor..range.end);
        }
        gaps
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(level: u32, index: u32) -> ShardBlock {
        ShardBlock { level, index }
    }

    #[test]
    fn block_ranges_are_truncated_to_the_dataset() {
        assert_eq!(block(2, 1).range(7), 4..7);
        assert_eq!(block(3, 0).range(7), 0..7);
        assert_eq!(block(0, 6).range(7), 6..7);
        assert!(block(0, 7).range(7).is_empty());
    }

    #[test]
    fn out_of_range_blocks_are_invalid() {
        for (level, index) in [(4, 0), (32, 0), (64, 1), (u32::MAX, u32::MAX), (0, u32::MAX), (63, 2)] {
            assert!(!block(level, index).is_valid_for(7), "{level} {index}");
        }
        assert!(block(3, 0).is_valid_for(7));
        assert!(!block(0, 0).is_valid_for(0));
        assert!(block(32, 0).is_valid_for(u32::MAX));
        assert_eq!(block(32, 0).range(u32::MAX), 0..u32::MAX);
    }

    #[test]
    fn cover_is_exact_and_minimal() {
        let check = |range: Range<u32>, shards, expected: &[(u32, u32)]| {
            let expected: Vec<_> = expected.iter().map(|(level, index)| block(*level, *index)).collect();
            assert_eq!(covering_blocks(range, shards), expected);
        };
        check(0..8, 8, &[(3, 0)]);
        check(0..7, 7, &[(3, 0)]);
        check(4..7, 7, &[(2, 1)]);
        check(4..5, 5, &[(2, 1)]);
        check(3..8, 8, &[(0, 3), (2, 1)]);
        check(1..7, 8, &[(0, 1), (1, 1), (1, 2), (0, 6)]);
        check(2..2, 8, &[]);
        check(0..1, 1, &[(0, 0)]);
    }

    #[test]
    fn every_shard_counts_once() {
        let mut coverage = ShardCoverage::new(8);
        assert_eq!(coverage.insert(4..8, 7), CoverageResult::Accepted);
        assert_eq!(coverage.insert(4..8, 7), CoverageResult::Duplicate);
        assert_eq!(coverage.insert(4..8, 8), CoverageResult::DigestMismatch);
        assert_eq!(coverage.insert(4..6, 1), CoverageResult::Overlaps);
        assert_eq!(coverage.insert(0..8, 1), CoverageResult::Overlaps);
        assert_eq!(coverage.insert(6..7, 1), CoverageResult::Overlaps);
        assert_eq!(coverage.insert(2..4, 1), CoverageResult::Accepted);
        assert_eq!(coverage.covered(), 6);
        assert!(!coverage.is_complete() && coverage.contains(3) && !coverage.contains(1));
        assert_eq!(coverage.insert(0..2, 1), CoverageResult::Accepted);
        assert!(coverage.is_complete());
    }

    #[test]
    fn missing_lists_the_gaps() {
        let mut coverage = ShardCoverage::new(16);
        assert_eq!(coverage.missing(3..9), vec![3..9]);
        coverage.insert(4..8, 0);
        coverage.insert(10..11, 0);
        assert_eq!(coverage.missing(0..16), vec![0..4, 8..10, 11..16]);
        assert_eq!(coverage.missing(4..8), vec![]);
        assert_eq!(coverage.missing(5..7), vec![]);
        assert_eq!(coverage.missing(6..9), vec![8..9]);
        assert_eq!(coverage.missing(3..5), vec![3..4]);
    }
}
