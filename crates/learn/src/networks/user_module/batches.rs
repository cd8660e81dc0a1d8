//! Mini-batches of synchronous training, which have exactly `batch_size` rows except for the last one of an epoch.
//!
//! The training rows of all shards form one list, which is cut into one contiguous *lane* per block of a batch. Each
//! step takes the next block of every lane. Workers hold contiguous ranges of shards, so they share a batch evenly.
//! Each epoch shuffles the shards within their lanes.
//!
//! A block is cut where its shard ends, unless blocks are *whole*. It then borrows the first rows of the next shards,
//! which reach it through the store, and the list is rotated so that the ends of shards fall within blocks.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use sheaf_numeric::philox::RandomStream;

use crate::networks::replicas::equal_part;

/// The rows of one forward pass.
#[derive(Debug, Serialize, Deserialize)]
pub struct RowBlock {
    /// The shard whose worker computes the block.
    pub shard: u32,
    /// Positions in the shard's rows of a split or, in training, in their permutation.
    pub rows: Range<usize>,
    /// Further shards, each with the number of rows from the start of its permutation.
    pub borrowed: Vec<(u32, usize)>,
}

impl RowBlock {
    pub fn count_rows(&self) -> usize {
        self.rows.len() + self.borrowed.iter().map(|(_, rows)| rows).sum::<usize>()
    }
}

/// Assigns rows to steps. It depends only on the job and on the number of training rows in each shard.
#[derive(Debug, Serialize, Deserialize)]
pub struct ExactBatches {
    batch_size: u64,
    block_rows: u64,
    rows: u64,
    drop_last: bool,
    has_whole_blocks: bool,
    /// The position in the list at which the first lane starts.
    rotation: u64,
    /// The index of each shard, and its range in the list of all rows.
    shards: Vec<(u32, Range<u64>)>,
}

impl ExactBatches {
    /// Creates the batches of `shards`, given as index and number of training rows.
    pub fn new(batch_size: u32, block_rows: u32, drop_last: bool, shards: &[(u32, u32)]) -> Self {
        let mut batches = Self {
            batch_size: batch_size.into(),
            block_rows: block_rows.into(),
            rows: 0,
            drop_last,
            has_whole_blocks: false,
            rotation: 0,
            shards: shards.iter().map(|&(index, count)| (index, 0..u64::from(count))).collect(),
        };
        batches.assign_ranges();
        batches
    }

    fn assign_ranges(&mut self) {
        self.rows = 0;
        for (_, range) in &mut self.shards {
            *range = self.rows..self.rows + (range.end - range.start);
            self.rows = range.end;
        }
    }

    /// Sets the size of the blocks, and stops cutting them at the ends of shards.
    pub fn keep_blocks_whole(&mut self, block_rows: usize) {
        self.block_rows = block_rows as u64;
        self.has_whole_blocks = true;
    }

    /// Returns whether a block can have rows of several shards.
    pub fn borrows_rows(&self) -> bool {
        self.has_whole_blocks && self.shards.len() > 1 && self.block_rows > 1
    }

    /// Arranges the list for an epoch.
    pub fn shuffle(&mut self, seed: u64, epoch: u32) {
        self.shards.sort_by_key(|(index, _)| *index);
        self.assign_ranges();

        let random = RandomStream::new(seed, "module shard order", epoch.into(), 0);
        let lane_rows = self.rows.div_ceil(self.batch_size.div_ceil(self.block_rows));
        self.shards.sort_by_cached_key(|(index, range)| (range.start / lane_rows, random.bits(u128::from(*index) + 1)));
        self.assign_ranges();
        self.rotation = if self.borrows_rows() { random.bits(0) % self.block_rows } else { 0 };
    }

    /// Returns the number of steps in an epoch.
    pub fn count(&self) -> u32 {
        let steps = if self.drop_last { self.rows / self.batch_size } else { self.rows.div_ceil(self.batch_size) };
        u32::try_from(steps).unwrap_or(u32::MAX)
    }

    /// Returns the blocks of a step in shard order.
    pub fn blocks(&self, step: u32) -> Vec<RowBlock> {
        let full_steps = self.rows / self.batch_size;
        let step = u64::from(step);
        let mut blocks: Vec<RowBlock> = Vec::new();
        let mut lane_start = self.rotation;
        for lane in 0..self.batch_size.div_ceil(self.block_rows) {
            let full_rows = self.count_lane_rows(self.batch_size, lane);
            let last_rows = self.count_lane_rows(self.rows % self.batch_size, lane);
            let start = lane_start + step * full_rows;
            self.cut_at_shards(start..start + if step < full_steps { full_rows } else { last_rows }, &mut blocks);
            lane_start += full_steps * full_rows + last_rows;
        }
        blocks.sort_by_key(|block| block.shard);
        blocks
    }

    /// Returns a lane's share of a batch. A short batch uses fewer lanes, because batch normalization needs large blocks.
    fn count_lane_rows(&self, batch_rows: u64, lane: u64) -> u64 {
        let lanes = batch_rows.div_ceil(self.block_rows);
        if lane >= lanes {
            return 0;
        }
        let part = equal_part(batch_rows, lanes, lane);
        part.end - part.start
    }

    fn cut_at_shards(&self, mut rows: Range<u64>, blocks: &mut Vec<RowBlock>) {
        let first_block = blocks.len();
        while !rows.is_empty() {
            let position = rows.start % self.rows;
            let (shard, range) = &self.shards[self.shards.partition_point(|(_, range)| range.end <= position)];
            let start = (position - range.start) as usize;
            let count = (rows.end - rows.start).min(range.end - position) as usize;
            if self.has_whole_blocks && blocks.len() > first_block {
                blocks[first_block].borrowed.push((*shard, count));
            } else {
                blocks.push(RowBlock { shard: *shard, rows: start..start + count, borrowed: Vec::new() });
            }
            rows.start += count as u64;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_have_the_requested_size_and_use_every_row_once() {
        let shards = [(2, 1_000), (5, 3), (6, 1), (9, 700), (10, 344)];
        let all_rows: Vec<_> = shards.iter().flat_map(|&(shard, rows)| (0..rows as usize).map(move |row| (shard, row))).collect();
        let sizes = [(1, 1), (128, 32), (100, 16), (97, 97), (5_000, 64), (5_000, 5_000)];
        for ((batch_size, block_rows), is_whole) in sizes.into_iter().flat_map(|size| [(size, false), (size, true)]) {
            let mut batches = ExactBatches::new(batch_size, block_rows, false, &shards);
            if is_whole {
                batches.keep_blocks_whole(block_rows as usize);
            }
            batches.shuffle(1, batch_size);
            let mut seen = Vec::new();
            for step in 0..batches.count() {
                assert!(!is_whole || batches.blocks(step).len() <= batch_size.div_ceil(block_rows) as usize);
                for block in batches.blocks(step) {
                    let before = seen.len();
                    seen.extend(block.rows.clone().map(|row| (block.shard, row)));
                    seen.extend(block.borrowed.iter().flat_map(|&(shard, rows)| (0..rows).map(move |row| (shard, row))));
                    assert!((1..=block_rows as usize).contains(&(seen.len() - before)), "{block:?}");
                }
                assert_eq!(seen.len(), all_rows.len().min(((step + 1) * batch_size) as usize));
            }
            seen.sort_unstable();
            assert_eq!(seen, all_rows);
        }
    }

    #[test]
    fn a_batch_has_one_block_in_each_range_of_shards() {
        let shards: Vec<_> = (0..8).map(|index| (index, 65_536)).collect();
        let mut batches = ExactBatches::new(1_024, 256, false, &shards);
        batches.shuffle(1, 0);
        assert_eq!(batches.count(), 512);
        for blocks in (0..512).map(|step| batches.blocks(step)) {
            assert!(blocks.iter().map(|block| (block.shard / 2, block.rows.len())).eq((0..4).map(|part| (part, 256))));
        }
    }
}
