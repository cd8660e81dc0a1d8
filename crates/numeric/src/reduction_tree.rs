//! The fixed binary reduction tree over shard indices, which makes floating-point totals independent of the order in
//! which the shards' partial results arrive.
//!
//! This module has the tree's nodes ([`ReductionBlock`]), a merger that accepts them in any order, and a plain
//! reduction for use in one process. The leaf of an empty shard is `None`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A complete, aligned subtree: the shards `[index << level, (index + 1) << level)`, truncated to the number of shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ReductionBlock {
    /// The height of the subtree; 0 is a single shard.
    pub level: u32,
    /// Position among the blocks of its level.
    pub index: u32,
}

impl ReductionBlock {
    /// Returns the block's shards in a dataset of `shards` shards. The range is empty if the block lies outside. Any
    /// level is accepted, because the block may have been received from another process.
    pub fn range(self, shards: u32) -> std::ops::Range<u32> {
        let boundary = |index: u64| {
            let boundary = u128::from(index) << self.level.min(64);
            // At most `shards`, so it fits.
            boundary.min(u128::from(shards)) as u32
        };
        boundary(u64::from(self.index))..boundary(u64::from(self.index) + 1)
    }

    /// Returns the parent block.
    pub fn parent(self) -> ReductionBlock {
        ReductionBlock { level: self.level.saturating_add(1), index: self.index / 2 }
    }

    /// Returns the other child of the parent.
    pub fn sibling(self) -> ReductionBlock {
        ReductionBlock { level: self.level, index: self.index ^ 1 }
    }
}

/// Returns the root block of a tree over `shards` leaves.
pub fn root(shards: u32) -> ReductionBlock {
    ReductionBlock { level: u64::from(shards.max(1)).next_power_of_two().trailing_zeros(), index: 0 }
}

/// Returns the fewest complete blocks that exactly cover `range`, truncated to `shards`, from left to right. A block
/// may extend past `shards`; its missing leaves are `None`.
pub fn covering_blocks(range: std::ops::Range<u32>, shards: u32) -> Vec<ReductionBlock> {
    let mut out = Vec::new();
    let mut next_shard = u64::from(range.start);
    let root_level = root(shards).level;
    let end = range.end.min(shards);
    while next_shard < u64::from(end) {
        // Start with the largest block that is aligned at this shard, and halve it until it ends within the range.
        let mut level = if next_shard == 0 { root_level } else { next_shard.trailing_zeros().min(root_level) };
        loop {
            let block = ReductionBlock { level, index: (next_shard >> level) as u32 };
            if block.range(shards).end <= end {
                out.push(block);
                next_shard = u64::from(block.range(shards).end);
                break;
            }
            level -= 1;
        }
    }
    out
}

/// Merges two optional values. `None` is the identity.
pub fn merge_optional<T, E>(left: Option<T>, right: Option<T>, merge: impl FnOnce(T, T) -> Result<T, E>) -> Result<Option<T>, E> {
    match (left, right) {
        (Some(a), Some(b)) => merge(a, b).map(Some),
        (a, b) => Ok(a.or(b)),
    }
}

/// Merges blocks that arrive in any order, always along the reduction tree.
#[derive(Debug)]
pub struct ReductionTreeMerger<T> {
    shards: u32,
    /// The blocks whose sibling has not arrived yet and, at the end, the root.
    pending: BTreeMap<ReductionBlock, Option<T>>,
}

impl<T> ReductionTreeMerger<T> {
    /// Creates a merger for a tree over `shards` leaves.
    pub fn new(shards: u32) -> Self {
        Self { shards, pending: BTreeMap::new() }
    }

    /// Inserts a block, and merges upward for as long as its siblings are present. The caller must ensure that the
    /// block does not overlap an earlier one.
    pub fn insert<E>(
        &mut self,
        mut block: ReductionBlock,
        mut value: Option<T>,
        mut merge: impl FnMut(T, T) -> Result<T, E>,
    ) -> Result<(), E> {
        while let Some((parent, left, right)) = self.pair_with_sibling(block, value) {
            (block, value) = (parent, merge_optional(left, right, &mut merge)?);
        }
        Ok(())
    }

    /// Performs one step of [`ReductionTreeMerger::insert`], for callers that merge without holding a lock on the
    /// merger.
    ///
    /// If the block's sibling has not arrived, stores the block and returns `None`. Otherwise returns the parent block
    /// and its left and right values. The caller must combine them with [`merge_optional`] and pass the result back.
    pub fn pair_with_sibling(
        &mut self,
        block: ReductionBlock,
        value: Option<T>,
    ) -> Option<(ReductionBlock, Option<T>, Option<T>)> {
        let sibling = block.sibling();
        let sibling_value = match block.level < root(self.shards).level {
            // A sibling that lies beyond the last shard never arrives, and counts as empty.
            true if sibling.range(self.shards).is_empty() => Some(None),
            true => self.pending.remove(&sibling),
            // The root has no sibling.
            false => None,
        };
        let Some(sibling_value) = sibling_value else {
            self.pending.insert(block, value);
            return None;
        };
        let (left, right) = if block.index.is_multiple_of(2) { (value, sibling_value) } else { (sibling_value, value) };
        Some((block.parent(), left, right))
    }

    /// Returns the blocks merged so far. A worker sends these to the coordinator.
    pub fn into_blocks(self) -> Vec<(ReductionBlock, Option<T>)> {
        self.pending.into_iter().collect()
    }

    /// Returns the total, or `None` if some shards are still missing.
    pub fn total(mut self) -> Option<Option<T>> {
        self.pending.remove(&root(self.shards))
    }
}

/// Reduces leaves (one per shard, in order) along the fixed tree.
pub fn reduce<T, E>(leaves: Vec<Option<T>>, mut merge: impl FnMut(T, T) -> Result<T, E>) -> Result<Option<T>, E> {
    let mut merger = ReductionTreeMerger::new(leaves.len() as u32);
    if leaves.is_empty() {
        return Ok(None);
    }
    for (index, leaf) in leaves.into_iter().enumerate() {
        merger.insert(ReductionBlock { level: 0, index: index as u32 }, leaf, &mut merge)?;
    }
    Ok(merger.total().flatten())
}
