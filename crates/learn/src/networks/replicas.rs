//! The schedule of local SGD, in which several replicas of a model train independently and are averaged after each
//! round. It determines the rows that each replica trains on in each round.
//!
//! The training rows of every shard are cut into slices of at most `local_steps` batches. The slices of all shards form
//! one list in shard order, and each replica owns an equal, contiguous part of it. In round `n` of an epoch, every
//! replica trains on its `n`-th slice. A slice lies in one shard, so a worker can train on it without other rows.
//! Workers hold contiguous ranges of shards, so the replicas of a round are spread evenly over the workers.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::backpropagation::BLOCK_ROWS;
use super::batching::default_batch_size;

/// The rows that one replica trains on in one round.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaSlice {
    /// The shard that holds the rows.
    pub shard: u32,
    /// Positions in the epoch's permutation of the shard's training rows.
    rows: Range<u32>,
    /// The number of inner optimizer steps.
    pub steps: u32,
}

impl ReplicaSlice {
    /// Returns the positions of the rows of one step. The batches of a slice differ by at most one row.
    pub fn batch(&self, step: u32) -> Range<usize> {
        let part = equal_part(self.rows.len() as u64, self.steps.into(), step.into());
        let first_position = self.rows.start as usize;
        first_position + part.start as usize..first_position + part.end as usize
    }
}

/// A shard's index, its number of training rows, and its range in the list of all slices.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct SlicedShard {
    index: u32,
    rows: u32,
    slices: Range<u64>,
}

/// Assigns slices to replicas and rounds. It depends only on the job and on the number of training rows in each shard.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ReplicaSchedule {
    /// The number of replicas, which is at most the number of shards.
    pub replicas: u32,
    /// The largest number of rows in one replica's batch.
    batch_size: u64,
    shards: Vec<SlicedShard>,
}

impl ReplicaSchedule {
    /// Creates the schedule for `shards`, given as index and number of training rows. The replicas share a batch of
    /// `batch_size` rows equally, so an epoch has as many sequential steps as in synchronous training.
    pub fn new(replicas: u32, local_steps: u32, batch_size: Option<u32>, shards: &[(u32, u32)]) -> Self {
        let replicas = replicas.min(shards.len() as u32).max(1);
        let total_batch_size =
            batch_size.map_or_else(|| default_batch_size(shards, u64::from(replicas) * BLOCK_ROWS as u64), u64::from);
        let batch_size = total_batch_size.div_ceil(replicas.into());
        let mut end = 0;
        let slice = |&(index, rows): &(u32, u32)| {
            let start = end;
            end += u64::from(rows).div_ceil(batch_size * u64::from(local_steps));
            SlicedShard { index, rows, slices: start..end }
        };
        Self { replicas, batch_size, shards: shards.iter().map(slice).collect() }
    }

    fn slice_count(&self) -> u64 {
        self.shards.last().map_or(0, |shard| shard.slices.end)
    }

    /// Returns the number of rounds in an epoch.
    pub fn rounds(&self) -> u32 {
        u32::try_from(self.slice_count().div_ceil(self.replicas.into())).unwrap_or(u32::MAX)
    }

    /// Returns the mean number of steps in a slice. It is far below `local_steps` if the shards are small.
    pub fn mean_steps(&self) -> f64 {
        let steps: u64 = self.shards.iter().map(|shard| u64::from(shard.rows).div_ceil(self.batch_size)).sum();
        steps as f64 / self.slice_count() as f64
    }

    /// Returns the slices of a round in shard order. Some replicas may have none in the last round of an epoch.
    pub fn round(&self, round: u32) -> Vec<ReplicaSlice> {
        let slice_of = |replica: u32| {
            let replica_slices = equal_part(self.slice_count(), self.replicas.into(), replica.into());
            let slice_index = replica_slices.start + u64::from(round);
            replica_slices.contains(&slice_index).then(|| self.slice(slice_index))
        };
        (0..self.replicas).filter_map(slice_of).collect()
    }

    /// Returns a slice by its index in the list of all slices.
    fn slice(&self, slice_index: u64) -> ReplicaSlice {
        let shard = &self.shards[self.shards.partition_point(|shard| shard.slices.end <= slice_index)];
        let rows = equal_part(shard.rows.into(), shard.slices.end - shard.slices.start, slice_index - shard.slices.start);
        let steps = (rows.end - rows.start).div_ceil(self.batch_size) as u32;
        ReplicaSlice { shard: shard.index, rows: rows.start as u32..rows.end as u32, steps }
    }
}

/// Returns part `index` of `0..total` when it is cut into `parts` ranges whose lengths differ by at most one.
pub(super) fn equal_part(total: u64, parts: u64, index: u64) -> Range<u64> {
    let boundary = |index: u64| (u128::from(total) * u128::from(index) / u128::from(parts)) as u64;
    boundary(index)..boundary(index + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full_shards(count: u32) -> Vec<(u32, u32)> {
        (0..count).map(|index| (index, 65_536)).collect()
    }

    #[test]
    fn an_epoch_trains_on_every_row_once() {
        let shards = [(2, 1_000), (5, 3), (6, 1), (9, 700), (10, 4_321)];
        let rows = |&(shard, rows): &(u32, u32)| (0..rows as usize).map(move |row| (shard, row));
        let expected: Vec<_> = shards.iter().flat_map(rows).collect();
        for (replicas, local_steps, batch_size) in [(1, 2, 50), (3, 7, 100), (4, 2, 1), (16, 5, 64), (2, u32::MAX, 1 << 20)] {
            let schedule = ReplicaSchedule::new(replicas, local_steps, Some(batch_size), &shards);
            assert_eq!(schedule.replicas, replicas.min(5));
            let mut trained_rows = Vec::new();
            for slice in (0..schedule.rounds()).flat_map(|round| schedule.round(round)) {
                assert!((1..=local_steps).contains(&slice.steps), "{slice:?}");
                for batch in (0..slice.steps).map(|step| slice.batch(step)) {
                    assert!((1..=batch_size.div_ceil(schedule.replicas) as usize).contains(&batch.len()), "{slice:?}");
                    trained_rows.extend(batch.map(|row| (slice.shard, row)));
                }
            }
            trained_rows.sort_unstable();
            assert_eq!(trained_rows, expected);
        }
    }

    #[test]
    fn sequential_steps_grow_with_the_data() {
        for shards in [16, 160, 16_000] {
            let schedule = ReplicaSchedule::new(16, 32, None, &full_shards(shards));
            let steps: u32 = (0..schedule.rounds()).map(|round| schedule.round(round)[0].steps).sum();
            // Synchronous training takes one step per 4,096 rows.
            assert_eq!(steps, shards * 16);
        }
    }

    #[test]
    fn the_replicas_of_a_round_are_spread_over_the_shards() {
        let schedule = ReplicaSchedule::new(64, 20, None, &full_shards(6_400));
        for round in 0..schedule.rounds() {
            let owners = schedule.round(round).into_iter().map(|slice| slice.shard / 100);
            assert!(owners.eq(0..64), "round {round}");
        }
        assert_eq!(schedule.batch_size, 256, "the default batch grows with the number of replicas");
    }
}
