//! The distances of a shard's rows to the candidates of k-means||.
//!
//! After the first rounds, a large shard continues with a [coreset](crate::clusters::coreset). Its error is proportional
//! to the cost at which it was sampled, so the shard returns to all rows if later candidates remove most of that cost.
//! The cost never rises, so the result is the same whether the rounds arrive one by one or together.

use sheaf_learn_core::kernels::DesignMatrix;
use sheaf_learn_core::shard::{DataSplit, EncodedShard};
use sheaf_numeric::philox::RandomStream;

use super::KMeans;
use crate::clusters::coreset::sample_coreset;
use crate::clusters::distances::FeatureSpace;
use crate::clusters::nearest::update_nearest;

/// The number of rounds whose candidates are always compared with all rows.
const FULL_ROUNDS: usize = 2;
/// The fraction of its first cost below which a coreset is discarded.
const MIN_COST_FRACTION: f64 = 0.125;

/// The nearest candidate of each of a set of rows, and its squared distance.
#[derive(Debug, Default)]
pub(super) struct NearestCandidates {
    /// The number of sampling rounds whose candidates have been compared with the rows.
    applied_rounds: usize,
    pub candidate_count: u32,
    pub indices: Vec<u32>,
    pub squared_distances: Vec<f64>,
}

impl NearestCandidates {
    /// Compares the rows with the rounds that they have not seen yet.
    fn update(&mut self, learner: &KMeans, design: &DesignMatrix<'_>, rounds: &[Vec<f64>]) {
        self.indices.resize(design.rows, 0);
        self.squared_distances.resize(design.rows, f64::INFINITY);
        let space = FeatureSpace::from_schema(&learner.schema);
        for points in rounds.iter().skip(self.applied_rounds) {
            let nearest = (&mut self.indices[..], &mut self.squared_distances[..]);
            update_nearest(learner.simd_level, (&space, design), (points, self.candidate_count), nearest);
            self.candidate_count += (points.len() / design.width) as u32;
            self.applied_rounds += 1;
        }
    }

    fn compute_cost(&self, weights: &[f64]) -> f64 {
        self.squared_distances.iter().zip(weights).map(|(square, weight)| square * weight).sum()
    }

    fn bytes(&self) -> usize {
        size_of_val(self.indices.as_slice()) + size_of_val(self.squared_distances.as_slice())
    }
}

#[derive(Debug)]
struct ShardCoreset {
    shard: EncodedShard,
    nearest: NearestCandidates,
    min_cost: f64,
}

/// The state of a shard during initialization.
#[derive(Debug, Default)]
pub(super) struct CandidateDistances {
    all_rows: NearestCandidates,
    coreset: Option<ShardCoreset>,
}

impl CandidateDistances {
    /// Returns the rows that represent `shard`, and their nearest candidates.
    pub fn select_rows<'a>(&'a self, shard: &'a EncodedShard) -> (&'a EncodedShard, &'a NearestCandidates) {
        self.coreset.as_ref().map_or((shard, &self.all_rows), |coreset| (&coreset.shard, &coreset.nearest))
    }

    /// Brings the state to the given rounds of candidates.
    pub fn advance(&mut self, learner: &KMeans, shard: &EncodedShard, rounds: &[Vec<f64>]) {
        // The state is ahead of this step, as happens after resuming from a checkpoint, so rebuild it.
        if self.select_rows(shard).1.applied_rounds > rounds.len() {
            *self = Self::default();
        }
        // An invalid shard is reported later, by `partial`.
        let Ok((design, weights)) = learner.training_rows(shard) else { return };
        if design.rows == 0 {
            return;
        }
        if self.all_rows.applied_rounds < FULL_ROUNDS && rounds.len() >= FULL_ROUNDS {
            self.all_rows.update(learner, &design, &rounds[..FULL_ROUNDS]);
            self.coreset = self.create_coreset(learner, shard, weights);
        }
        if let Some(ShardCoreset { shard, nearest, min_cost }) = &mut self.coreset
            && let Ok((design, Some(weights))) = learner.training_rows(shard)
        {
            nearest.update(learner, &design, rounds);
            if nearest.compute_cost(weights) >= *min_cost {
                return;
            }
        }
        self.coreset = None;
        self.all_rows.update(learner, &design, rounds);
    }

    fn create_coreset(&self, learner: &KMeans, shard: &EncodedShard, weights: Option<&[f64]>) -> Option<ShardCoreset> {
        let NearestCandidates { indices, squared_distances, .. } = &self.all_rows;
        let stream = RandomStream::new(learner.seed, "k-means coreset", 0, u64::from(shard.index));
        let sample = sample_coreset(learner.k, (indices, squared_distances), weights, stream)?;
        let nearest = NearestCandidates {
            indices: sample.rows.iter().map(|row| indices[*row]).collect(),
            squared_distances: sample.rows.iter().map(|row| squared_distances[*row]).collect(),
            ..self.all_rows
        };
        let min_cost = MIN_COST_FRACTION * nearest.compute_cost(&sample.weights);
        let rows: Vec<usize> = sample.rows.iter().map(|row| shard.range(DataSplit::Train).start + row).collect();
        let shard = EncodedShard { weight: Some(sample.weights.into()), ..shard.take_rows(&rows, DataSplit::Train) };
        Some(ShardCoreset { shard, nearest, min_cost })
    }

    pub fn bytes(&self) -> usize {
        self.all_rows.bytes() + self.coreset.as_ref().map_or(0, |coreset| coreset.shard.bytes() + coreset.nearest.bytes())
    }
}
