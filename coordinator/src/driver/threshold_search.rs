//! Decision threshold tuning: pools the scores of held-out rows, and chooses the best threshold for them.

use sheaf_dataflow::custom_metrics::CustomMetricPlan;
use sheaf_dataflow::encoding::EncodingSpec;
use sheaf_dataflow::pipeline::FeaturePipeline;
use sheaf_errors::{ExecutionError, LearnError};
use sheaf_learn::decision::scores::ScoreDistribution;
use sheaf_learn::decision::threshold::{ChosenThreshold, ThresholdCriterion};
use sheaf_learn::model::Model;
use sheaf_numeric::partial::MergeablePartial as _;

use crate::driver::evaluation_requests::EvaluatedModel;
use crate::driver::stage_runner::StageRunner;

pub(super) fn pair_models_with_encodings<'a>(
    encodings: &'a [EncodingSpec],
    models: &'a [(FeaturePipeline, Model)],
) -> Vec<EvaluatedModel<'a>> {
    encodings.iter().zip(models).map(|(view, (pipeline, model))| EvaluatedModel { encoding: view, pipeline, model }).collect()
}

/// Chooses a threshold from the pooled validation predictions of these models. The inner error explains why none could
/// be chosen.
pub async fn choose_threshold(
    runner: &mut StageRunner<'_>,
    criterion: &ThresholdCriterion,
    custom_metrics: &CustomMetricPlan,
    models: &[EvaluatedModel<'_>],
) -> Result<Result<ChosenThreshold, LearnError>, ExecutionError> {
    let formula = criterion.metric().and_then(|name| custom_metrics.formula(name));
    // A fixed threshold needs no predictions.
    let to_score = if matches!(criterion, ThresholdCriterion::Fixed(_)) { &[] } else { models };
    Ok(criterion.choose(&pool_scores(runner, formula.map(|_| custom_metrics), to_score).await?, formula))
}

/// Merges the distributions of the models' predicted probabilities on their validation rows.
pub(super) async fn pool_scores(
    runner: &mut StageRunner<'_>,
    custom_metrics: Option<&CustomMetricPlan>,
    models: &[EvaluatedModel<'_>],
) -> Result<ScoreDistribution, ExecutionError> {
    let mut distribution = ScoreDistribution::default();
    for model in models {
        distribution.merge(runner.compute(model.scores_request(custom_metrics)).await?);
    }
    Ok(distribution)
}
