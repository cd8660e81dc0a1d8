//! Cross-fitting folds of category statistics. Related rows share a fold, so that none sees the targets of the others.
//!
//! If a shard has row IDs, they identify the job's groups or periods, and determine the folds. Otherwise the folds are
//! random, except that the copies of a row stay together.
//!
//! The rows to score may have new categories, so some training rows get the bins of an unseen one. The trees then also learn to
//! predict from the other features.
//!
//! A feature may determine all others, as a product determines its attributes. Each of its categories is then one row with
//! its copies. Its folds are random, and it is hidden in half of the rows.

use serde::{Deserialize, Serialize};
use sheaf_learn_core::kernels::random::generate_bits;
use sheaf_learn_core::shard::{DataSplit, EncodedColumn, EncodedShard};
use sheaf_numeric::philox::RandomStream;

use super::splitmix::splitmix64;

/// The number of folds.
pub const FOLDS: usize = 8;
/// A feature with more categories than this always gets statistics.
pub(crate) const MANY_CATEGORIES: usize = 64;
/// A feature with statistics is hidden in one of this many rows.
const HIDING_INTERVAL: u64 = 16;
/// Rows with equal features are copies if their targets differ at most this often, relative to those of other rows.
const MAX_RELATIVE_CONFLICTS: f64 = 0.25;
/// A feature determines the others if its categories have fewer distinct rows than this on average.
const MAX_ROWS_PER_KEY: f64 = 1.1;

/// The assignment of rows without IDs to folds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoldRule {
    /// The random seed.
    pub seed: u64,
    /// Whether rows with equal features share a fold.
    pub joins_copies: bool,
    /// The feature whose category determines all other features, if there is one.
    pub key_feature: Option<usize>,
}

/// The folds of a shard's training rows.
pub(crate) struct ShardFolds<'a> {
    rule: FoldRule,
    shard: &'a EncodedShard,
    row_hashes: Option<Vec<u64>>,
}

impl<'a> ShardFolds<'a> {
    pub fn new(rule: FoldRule, shard: &'a EncodedShard) -> Self {
        let rows = shard.range(DataSplit::Train).len();
        let row_hashes = rule.joins_copies.then(|| shard.columns.iter().fold(vec![rule.seed; rows], add_to_hashes));
        Self { rule, shard, row_hashes }
    }

    /// Returns the training rows in which the category of a feature counts as unseen.
    pub fn list_hidden_rows(&self, feature: usize) -> impl Iterator<Item = usize> {
        let interval = if self.rule.key_feature == Some(feature) { 2 } else { HIDING_INTERVAL };
        let stream = RandomStream::new(self.rule.seed, "hidden categories", u64::from(self.shard.index), feature as u64);
        let bits = generate_bits(stream, self.shard.range(DataSplit::Train).len() as u32).into_iter().enumerate();
        bits.filter(move |(_, bits)| bits % interval == 0).map(|(row, _)| row)
    }

    /// Returns the fold of each row. Random folds differ between features.
    pub fn assign(&self, feature: usize) -> Vec<usize> {
        let rows = self.shard.range(DataSplit::Train);
        if let Some(ids) = &self.shard.row_ids {
            return ids[rows].iter().map(|id| *id as usize % FOLDS).collect();
        }
        if let Some(hashes) = self.row_hashes.as_ref().filter(|_| self.rule.key_feature != Some(feature)) {
            return hashes.iter().map(|hash| splitmix64(*hash, feature as u64) as usize % FOLDS).collect();
        }
        let stream = RandomStream::new(self.rule.seed, "category folds", u64::from(self.shard.index), feature as u64);
        generate_bits(stream, rows.len() as u32).into_iter().map(|bits| bits as usize % FOLDS).collect()
    }
}

/// Mixes a column into the hashes of the first rows. The result does not depend on how a shard stores its numbers.
fn add_to_hashes(mut hashes: Vec<u64>, column: &EncodedColumn) -> Vec<u64> {
    let rows = 0..hashes.len();
    let add = |(hash, x): (&mut u64, f64)| *hash = splitmix64(*hash ^ if x.is_nan() { 1 } else { (x + 0.0).to_bits() }, 0);
    match column {
        EncodedColumn::F32(values) => hashes.iter_mut().zip(values.read(rows).iter().copied().map(f64::from)).for_each(add),
        EncodedColumn::F64(values) => hashes.iter_mut().zip(values.iter().copied()).for_each(add),
        EncodedColumn::Code(codes) => hashes.iter_mut().zip(codes.iter().copied().map(f64::from)).for_each(add),
        // Trees do not combine other columns with categories.
        _ => {}
    }
    hashes
}

/// Counts that tell copies of a row, as from oversampling, from independent rows that happen to have equal features.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct CopyEvidence {
    /// The compared pairs of rows with different features, and with equal ones.
    pairs: [u64; 2],
    /// Those of them whose targets differ.
    conflicts: [u64; 2],
    /// The pairs of the shards in which only a category identifies a row. Joining those would leave it no other folds.
    lookup_pairs: u64,
    /// The pairs of the shards in which nearly every category has only one distinct row.
    keyed_pairs: u64,
}

impl CopyEvidence {
    /// Compares the training rows of a shard, given their counts by feature and category.
    pub fn new(shard: &EncodedShard, category_counts: &[Vec<u64>]) -> Self {
        let mut evidence = Self::default();
        let (large, small): (Vec<_>, Vec<_>) =
            shard.columns.iter().zip(category_counts).partition(|(_, counts)| counts.len() > MANY_CATEGORIES);
        let categories = large.iter().map(|(_, counts)| counts.iter().filter(|rows| **rows > 0).count()).max();
        let (Some(categories), Some(target), None) = (categories, &shard.target, &shard.row_ids) else { return evidence };

        let zeros = vec![0; shard.range(DataSplit::Train).len()];
        let other_hashes = small.iter().map(|(column, _)| *column).fold(zeros, add_to_hashes);
        let hashes = large.iter().map(|(column, _)| *column).fold(other_hashes.clone(), add_to_hashes);
        let mut rows: Vec<(u64, u64, usize)> = (0..hashes.len()).map(|row| (other_hashes[row], hashes[row], row)).collect();
        rows.sort_unstable();

        let mut distinct_others = 1;
        for (a, b) in rows.iter().zip(rows.iter().skip(1)) {
            let kind = usize::from(a.1 == b.1);
            evidence.pairs[kind] += 1;
            evidence.conflicts[kind] += u64::from(target[a.2] != target[b.2]);
            distinct_others += u64::from(a.0 != b.0);
        }
        let distinct = evidence.pairs[0] + 1;
        if distinct < 2 * categories as u64 && distinct > 2 * distinct_others {
            evidence.lookup_pairs = evidence.pairs.iter().sum();
        }
        if (distinct as f64) < MAX_ROWS_PER_KEY * categories as f64 {
            evidence.keyed_pairs = evidence.pairs.iter().sum();
        }
        evidence
    }

    /// Returns whether rows repeat, and the feature with the most categories determines the others.
    pub fn indicates_key(&self) -> bool {
        self.pairs[1] > 0 && 2 * self.keyed_pairs > self.pairs.iter().sum::<u64>()
    }

    pub fn merge(&mut self, other: &Self) {
        self.pairs.iter_mut().zip(other.pairs).for_each(|(a, b)| *a += b);
        self.conflicts.iter_mut().zip(other.conflicts).for_each(|(a, b)| *a += b);
        self.lookup_pairs += other.lookup_pairs;
        self.keyed_pairs += other.keyed_pairs;
    }

    /// Returns whether rows with equal features are copies. This holds if no shard has any, because a row's copies may be
    /// in other shards.
    pub fn indicates_copies(&self) -> bool {
        let [by_chance, if_equal] = [0, 1].map(|kind| self.conflicts[kind] as f64 / self.pairs[kind].max(1) as f64);
        2 * self.lookup_pairs < self.pairs.iter().sum::<u64>() && if_equal <= MAX_RELATIVE_CONFLICTS * by_chance
    }
}
