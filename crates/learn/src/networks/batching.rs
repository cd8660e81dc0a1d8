//! Shuffling and batching of the training rows of a neural network.
//!
//! Each epoch permutes the rows of every shard and cuts them into *blocks* of at most [`BLOCK_ROWS`] rows. Synchronous
//! training also permutes the blocks of all shards and groups them into mini-batches.

use serde::{Deserialize, Serialize};
use sheaf_numeric::philox::RandomStream;

use super::backpropagation::BLOCK_ROWS;

/// The default batch size gives about this many batches per epoch, within the limits below.
const TARGET_BATCHES_PER_EPOCH: u64 = 256;
/// The minimum and maximum of the default batch size.
const DEFAULT_BATCH_LIMITS: [u64; 2] = [32, 4096];

/// Returns the default batch size for `shards`, given as (shard index, number of training rows). If `limit` exceeds the
/// default maximum, it is used as the maximum instead.
pub fn default_batch_size(shards: &[(u32, u32)], limit: u64) -> u64 {
    let rows: u64 = shards.iter().map(|(_, rows)| u64::from(*rows)).sum();
    (rows / TARGET_BATCHES_PER_EPOCH)
        .max(1)
        .next_power_of_two()
        .clamp(DEFAULT_BATCH_LIMITS[0], DEFAULT_BATCH_LIMITS[1].max(limit))
}

/// Applies a Fisher-Yates shuffle.
fn shuffled<T>(stream: RandomStream, mut items: Vec<T>) -> Vec<T> {
    #[cfg(test)]
    tests::SHUFFLED_ITEMS.set(tests::SHUFFLED_ITEMS.get() + items.len());
    for last in (1..items.len()).rev() {
        // Map the 64 random bits to `0..=last` by taking the upper half of a 128-bit product.
        let random_index = (u128::from(stream.bits(last as u128)) * (last as u128 + 1)) >> 64;
        items.swap(last, random_index as usize);
    }
    items
}

/// The division of the training rows into blocks and batches.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct BatchSchedule {
    seed: u64,
    /// The index and number of training rows of each shard that has any.
    shards: Vec<(u32, u32)>,
    /// The number of rows in a block.
    #[serde(rename = "block")]
    pub block_rows: usize,
    /// The number of blocks in a batch.
    #[serde(rename = "blocks")]
    blocks_per_batch: usize,
}

/// The batches of one epoch. Creating them takes time in proportion to the data, so it must happen once per epoch.
#[derive(Debug, Clone)]
pub struct EpochBatches {
    /// The shuffled blocks, as (shard index, block number within the shard).
    blocks: Vec<(u32, u32)>,
    blocks_per_batch: usize,
}

impl EpochBatches {
    /// Returns the number of batches.
    pub fn count(&self) -> u32 {
        self.blocks.len().div_ceil(self.blocks_per_batch) as u32
    }

    /// Returns the blocks of a batch, each as its shard and its number in that shard.
    pub fn batch(&self, batch_index: u32) -> &[(u32, u32)] {
        self.blocks.chunks(self.blocks_per_batch).nth(batch_index as usize).unwrap_or_default()
    }
}

impl BatchSchedule {
    /// Creates batches of about `batch_size` rows, or of the default size.
    pub fn new(seed: u64, batch_size: Option<u32>, shards: Vec<(u32, u32)>) -> Self {
        let batch_size = batch_size.map_or_else(|| default_batch_size(&shards, 0), u64::from) as usize;
        let blocks_per_batch = batch_size.div_ceil(BLOCK_ROWS);
        Self { seed, shards, block_rows: batch_size / blocks_per_batch, blocks_per_batch }
    }

    /// Returns whether one shard holds all training rows.
    pub fn is_single_shard(&self) -> bool {
        self.shards.len() == 1
    }

    /// Shuffles the blocks of all shards for an epoch.
    pub fn batches(&self, epoch: u32) -> EpochBatches {
        let blocks = |&(shard, rows): &(u32, u32)| (0..rows.div_ceil(self.block_rows as u32)).map(move |block| (shard, block));
        let stream = RandomStream::new(self.seed, "block order", u64::from(epoch), 0);
        EpochBatches {
            blocks: shuffled(stream, self.shards.iter().flat_map(blocks).collect()),
            blocks_per_batch: self.blocks_per_batch,
        }
    }

    /// Returns the permutation of a shard's training rows for an epoch.
    pub fn row_permutation(&self, epoch: u32, shard: u32, rows: usize) -> Vec<u32> {
        shuffled(RandomStream::new(self.seed, "row order", u64::from(epoch), u64::from(shard)), (0..rows as u32).collect())
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use std::cell::Cell;

    use serde_json::json;
    use sheaf_learn_core::program::{ProgramSpec, run};
    use sheaf_learn_core::shard::{EncodedColumn, EncodedFeature, EncodedSchema, EncodedShard, FeatureKind};

    use super::*;

    thread_local! {
        /// The number of rows and blocks that this thread has shuffled.
        pub(super) static SHUFFLED_ITEMS: Cell<usize> = const { Cell::new(0) };
    }

    #[test]
    fn an_epoch_visits_every_row_once() {
        let schedule = BatchSchedule::new(4, Some(600), vec![(2, 1_000), (5, 3), (9, 700)]);
        let batches = schedule.batches(1);
        assert_eq!((schedule.block_rows, schedule.blocks_per_batch, batches.count()), (200, 3, 4));
        let mut visited: Vec<_> = (0..4).flat_map(|batch_index| batches.batch(batch_index)).copied().collect();
        assert_ne!(visited, schedule.batches(2).blocks);
        visited.sort_unstable();
        let blocks = [(2, 5), (5, 1), (9, 4)].into_iter().flat_map(|(shard, count)| (0..count).map(move |block| (shard, block)));
        assert_eq!(visited, blocks.collect::<Vec<_>>());
        let mut rows = schedule.row_permutation(0, 9, 700);
        assert_ne!(rows, schedule.row_permutation(1, 9, 700));
        rows.sort_unstable();
        assert_eq!(rows, (0..700).collect::<Vec<_>>());
    }

    #[test]
    fn the_default_batch_size_follows_the_number_of_rows() {
        let schedule = BatchSchedule::new(4, None, vec![(7, 100_000)]);
        assert_eq!((schedule.block_rows, schedule.batches(3).count()), (256, 196));
    }

    #[test]
    fn training_shuffles_each_row_and_block_once_per_epoch() {
        const ROWS: usize = 32;
        const BATCH: usize = 8;
        const EPOCHS: usize = 2;
        let shard = |index: usize| EncodedShard {
            index: index as u32,
            rows: ROWS,
            bounds: [0, ROWS, ROWS, ROWS],
            columns: vec![EncodedColumn::F32((0..ROWS).map(|row| row as f32).collect())],
            target: Some((0..ROWS).map(|row| (row % 3) as f64).collect()),
            ..EncodedShard::default()
        };
        let feature = EncodedFeature { name: "x".into(), kind: FeatureKind::Numeric { shift: 0.0, scale: 1.0 } };
        let schema = EncodedSchema { features: vec![feature], classes: Vec::new() };
        for (shards, local_steps) in [(1, 1), (4, 1), (40, 1), (4, 2), (40, 2)] {
            let params = json!({"task": "regression", "hidden": [2], "epochs": EPOCHS, "batch_size": BATCH,
                "local_steps": local_steps, "replicas": 2});
            let program = crate::registry::build(&ProgramSpec { name: "mlp".into(), params, schema: schema.clone() }).unwrap();
            SHUFFLED_ITEMS.set(0);
            run(program.as_ref(), &(0..shards).map(shard).collect::<Vec<_>>()).unwrap();
            let blocks = if local_steps == 1 { ROWS / BATCH } else { 0 };
            assert_eq!(SHUFFLED_ITEMS.get(), EPOCHS * shards * (ROWS + blocks), "{shards} shards, {local_steps} local steps");
        }
    }
}
