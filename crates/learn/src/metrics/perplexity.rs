//! The perplexity of a topic model, from the variational bound on the log-likelihood of each document.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::kernels::feature_rows::add_scaled;
use sheaf_learn_core::model_kind::ModelScorer;
use sheaf_learn_core::shard::{DataSplit, EncodedShard};
use sheaf_learn_statistics::{BySplit, SinglePass};
use sheaf_numeric::math::exp;
use sheaf_numeric::partial::MergeablePartial;

use super::MetricsOutput;
use super::scoring::SplitSelection;

/// The pass that evaluates a topic model.
pub(super) struct PerplexityPass(pub Box<dyn ModelScorer>, pub SplitSelection);

/// The number of rows, their weighted log-likelihood, and their weighted number of observations.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct LikelihoodSums(u64, [f64; 2]);

impl LikelihoodSums {
    /// Sums the rows of a split, or returns `None` if the model has no likelihood.
    pub fn compute(model: &dyn ModelScorer, shard: &EncodedShard, split: DataSplit) -> Option<Self> {
        let (rows, mut sums) = (shard.range(split), [0.0; 2]);
        for (row, terms) in rows.clone().zip(model.log_likelihoods(shard, rows.clone())?) {
            add_scaled(&mut sums, shard.weight.as_ref().map_or(1.0, |weights| weights[row]), &terms);
        }
        Some(Self(rows.len() as u64, sums.map(|sum| if sum.is_finite() { sum } else { f64::INFINITY })))
    }

    /// Returns the log-likelihood per observation, if it is finite.
    pub fn mean(self) -> Option<f64> {
        Some(self.1[0] / self.1[1]).filter(|mean| mean.is_finite())
    }
}

impl MergeablePartial for LikelihoodSums {
    fn merge(&mut self, right: Self) {
        self.0 += right.0;
        add_scaled(&mut self.1, 1.0, &right.1);
    }
}

impl SinglePass for PerplexityPass {
    type Partial = BySplit<LikelihoodSums>;
    type Output = MetricsOutput;

    fn compute_partial(&self, shard: &EncodedShard) -> Option<Self::Partial> {
        let is_evaluated = |split: DataSplit| self.1[split as usize] && !shard.range(split).is_empty();
        Some(DataSplit::ALL.map(|split| is_evaluated(split).then(|| LikelihoodSums::compute(&*self.0, shard, split))?))
    }

    fn finalize(&self, total: Option<Self::Partial>) -> Result<MetricsOutput, LearnError> {
        let total = total.unwrap_or_default().map(Option::unwrap_or_default);
        let values = total.map(|sums| sums.mean().map(|mean| exp(-mean)).filter(|value| value.is_finite()));
        Ok(MetricsOutput::from_metric(
            "perplexity",
            total.map(|sums| sums.0),
            values,
            "the rows have no known words, or a missing or negative count",
        ))
    }
}
