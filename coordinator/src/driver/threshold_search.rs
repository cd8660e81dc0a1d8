//! Decision threshold tuning: collects the scores of held-out rows, and chooses the best threshold for them.

use sheaf_data_features::custom_metrics::CustomMetricPlan;
use sheaf_errors::{ExecutionError, LearnError};
use sheaf_learn::decision::scores::ScoreDistribution;
use sheaf_learn::decision::threshold::{ChosenThreshold, ThresholdCriterion};
use sheaf_numeric::partial::MergeablePartial as _;

use crate::driver::evaluation_requests::EvaluatedModel;
use crate::driver::stage_runner::StageRunner;

/// A search for the threshold of one or several models, whose validation predictions are pooled.
pub struct ThresholdSearch<'a> {
    criterion: &'a ThresholdCriterion,
    custom_metrics: &'a CustomMetricPlan,
    scores: ScoreDistribution,
}

impl<'a> ThresholdSearch<'a> {
    pub fn new(criterion: &'a ThresholdCriterion, custom_metrics: &'a CustomMetricPlan) -> Self {
        Self { criterion, custom_metrics, scores: ScoreDistribution::default() }
    }

    /// Adds the predictions of a model, unless the threshold is fixed.
    pub async fn add(&mut self, runner: &mut StageRunner<'_>, model: EvaluatedModel<'_>) -> Result<(), ExecutionError> {
        if !matches!(self.criterion, ThresholdCriterion::Fixed(_)) {
            let has_formula = self.criterion.metric().and_then(|name| self.custom_metrics.formula(name)).is_some();
            self.scores.merge(runner.compute(model.scores_request(has_formula.then_some(self.custom_metrics))).await?);
        }
        Ok(())
    }

    /// Returns the best threshold, or the reason why there is none.
    pub fn choose(&self) -> Result<ChosenThreshold, LearnError> {
        self.criterion.choose(&self.scores, self.criterion.metric().and_then(|name| self.custom_metrics.formula(name)))
    }
}
