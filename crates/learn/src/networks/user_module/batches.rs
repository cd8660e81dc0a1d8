//! Mini-batches of synchronous training, which have exactly `batch_size` rows except for the last one of an epoch.
//!
//! The training rows of all shards form one list, which is cut into one contiguous *lane* per block of a batch. Each
//! step takes the next block of every lane. Workers hold contiguous ranges of shards, so they share a batch evenly.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::networks::replicas::{ReplicaSlice, equal_part};

/// Assigns rows to steps. It depends only on the job and on the number of training rows in each shard.
#[derive(Debug, Serialize, Deserialize)]
pub struct ExactBatches {
    batch_size: u64,
    block_rows: u64,
    rows: u64,
    /// The index of each shard, and its range in the list of all rows.
    shards: Vec<(u32, Range<u64>)>,
}

impl ExactBatches {
    /// Creates the batches of `shards`, given as index and number of training rows.
    pub fn new(batch_size: u32, block_rows: u32, shards: &[(u32, u32)]) -> Self {
        let mut rows = 0;
        let mut ranges = Vec::with_capacity(shards.len());
        for &(index, count) in shards {
            ranges.push((index, rows..rows + u64::from(count)));
            rows += u64::from(count);
        }
        Self { batch_size: batch_size.into(), block_rows: block_rows.into(), rows, shards: ranges }
    }

    /// Returns the number of steps in an epoch.
    pub fn count(&self) -> u32 {
        u32::try_from(self.rows.div_ceil(self.batch_size)).unwrap_or(u32::MAX)
    }

    /// Returns the blocks of a step in shard order.
    pub fn blocks(&self, step: u32) -> Vec<ReplicaSlice> {
        let full_steps = self.rows / self.batch_size;
        let step = u64::from(step);
        let mut blocks = Vec::new();
        let mut lane_start = 0;
        for lane in 0..self.batch_size.div_ceil(self.block_rows) {
            let full_rows = self.count_lane_rows(self.batch_size, lane);
            let last_rows = self.count_lane_rows(self.rows % self.batch_size, lane);
            let start = lane_start + step * full_rows;
            self.cut_at_shards(start..start + if step < full_steps { full_rows } else { last_rows }, &mut blocks);
            lane_start += full_steps * full_rows + last_rows;
        }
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

    fn cut_at_shards(&self, mut rows: Range<u64>, blocks: &mut Vec<ReplicaSlice>) {
        while !rows.is_empty() {
            let (shard, range) = &self.shards[self.shards.partition_point(|(_, range)| range.end <= rows.start)];
            let end = rows.end.min(range.end);
            blocks.push(ReplicaSlice::block(*shard, (rows.start - range.start) as u32..(end - range.start) as u32));
            rows.start = end;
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
        for (batch_size, block_rows) in [(1, 1), (128, 32), (100, 16), (97, 97), (5_000, 64)] {
            let batches = ExactBatches::new(batch_size, block_rows, &shards);
            let mut seen = Vec::new();
            for step in 0..batches.count() {
                for block in batches.blocks(step) {
                    assert!((1..=block_rows as usize).contains(&block.batch(0).len()), "{block:?}");
                    seen.extend(block.batch(0).map(|row| (block.shard, row)));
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
        let batches = ExactBatches::new(1_024, 256, &shards);
        assert_eq!(batches.count(), 512);
        for blocks in (0..512).map(|step| batches.blocks(step)) {
            assert!(blocks.iter().map(|block| (block.shard / 2, block.batch(0).len())).eq((0..4).map(|part| (part, 256))));
        }
    }
}
