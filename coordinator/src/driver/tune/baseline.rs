//! Paired bootstrap test of a search's winner against its baseline, which for AutoML is default boosting.
//!
//! The best of many trials on few held-out rows is often only the luckiest, so it must win by more than the noise.

use sheaf_data_features::encoding::AuxiliaryColumn;
use sheaf_data_features::pipeline::FeaturePipeline;
use sheaf_errors::ExecutionError;
use sheaf_learn::decision::with_calibration_and_threshold;
use sheaf_learn::metrics::intervals::mean_and_std_dev;
use sheaf_learn::metrics::model_assessment::AssessmentResult;
use sheaf_learn::model::Model;
use sheaf_learn::search::SearchCandidate;
use sheaf_learn_core::shard::DataSplit;
use sheaf_model_registry::job_result::{TrialState, TuningSummary};
use sheaf_proto::v1;
use sheaf_proto::v1::watch_job_response::Event as WatchEvent;

use super::TuningOutcome;
use super::batches::TrialContext;
use super::leaderboard::Leaderboard;
use crate::driver::evaluation_requests::EvaluatedModel;
use crate::driver::folds::FoldResults;
use crate::driver::holdout::HoldoutEvaluator;
use crate::driver::stage_runner::StageRunner;
use crate::driver::threshold_search::ThresholdSearch;

/// The number of the baseline's trial.
const BASELINE: usize = 1;
const REPLICATES: u32 = 40;
/// The margin, in standard errors of the difference.
const MARGIN: f64 = 2.0;

/// The metric of a model on the held-out rows.
struct ResampledMetric {
    /// The mean over the folds.
    mean: Option<f64>,
    /// The value in each fold and bootstrap replicate.
    replicates: Vec<Vec<Option<f64>>>,
}

impl ResampledMetric {
    /// Evaluates the stored models of the folds. Every call draws the same rows.
    async fn compute(
        context: &TrialContext<'_>,
        runner: &mut StageRunner<'_>,
        folds: &FoldResults,
        metric: &str,
    ) -> Result<Self, ExecutionError> {
        let job = context.job;
        let custom_metrics = &context.evaluation_data.custom_metrics;
        let mut replicates = Vec::new();
        for (fold, hash) in folds.models.iter().enumerate() {
            let (pipeline, mut model): (FeaturePipeline, Model) = context.driver.context.documents.get(hash).await?;
            let encoding = &HoldoutEvaluator::new(job, fold as u32).encoding(&pipeline);
            if let Some(rule) = &job.evaluate.threshold {
                let mut search = ThresholdSearch::new(rule, custom_metrics);
                search.add(runner, EvaluatedModel { encoding, pipeline: &pipeline, model: &model }).await?;
                // A trial without a threshold has completed only if its metric needs none.
                if let Ok(chosen) = search.choose() {
                    model = with_calibration_and_threshold(&model, None, chosen.threshold);
                }
            }

            let evaluated = EvaluatedModel { encoding, pipeline: &pipeline, model: &model };
            let metrics = job.evaluate.built_in_metrics(std::iter::once(metric));
            let mut request = evaluated.assessment_request(DataSplit::Validation, metrics, custom_metrics);
            drop(model);
            let key = AuxiliaryColumn::SamplingKey(job.fold_group().map(str::to_owned));
            request.assessment.sampling_key_column = Some(request.encoding.add_auxiliary(key));
            request.assessment.seed = job.seed;
            request.assessment.replicates = REPLICATES;
            let result: AssessmentResult = runner.compute(request.into_fit_request()).await?;
            replicates.push(result.replicate_values(metric));
        }
        Ok(Self { mean: folds.mean(metric), replicates })
    }

    /// Returns whether this model is better by the margin. It is not if the standard error is undefined.
    fn beats(&self, baseline: &Self, maximize: bool) -> bool {
        let mut variance = 0.0;
        for (own, other) in self.replicates.iter().zip(&baseline.replicates) {
            let differences: Vec<_> = own.iter().zip(other).map(|(a, b)| Some((*a)? - (*b)?)).filter(Option::is_some).collect();
            let Some((_, deviation)) = mean_and_std_dev(&differences) else { return false };
            variance += deviation * deviation;
        }
        let margin = MARGIN * f64::sqrt(variance) / self.replicates.len() as f64;
        self.mean
            .zip(baseline.mean)
            .is_some_and(|(own, other)| if maximize { own - other > margin } else { other - own > margin })
    }
}

/// Selects the first of the ensemble and the best trial that beats the baseline by the margin, or else the baseline.
pub(super) async fn require_margin(
    context: &TrialContext<'_>,
    runner: &mut StageRunner<'_>,
    leaderboard: &Leaderboard<'_>,
    tuning: &mut TuningOutcome,
) -> Result<(), ExecutionError> {
    let TuningSummary { metric, maximize, best, trials, ensemble, .. } = &mut tuning.summary;
    let position = trials.iter().position(|trial| trial.trial == BASELINE && trial.state == TrialState::Done);
    let Some(position) = position.filter(|_| *best != BASELINE || !tuning.members.is_empty()) else { return Ok(()) };
    let baseline_folds = leaderboard.fold_results(BASELINE - 1);
    let baseline = ResampledMetric::compute(context, runner, &baseline_folds, metric).await?;

    if let Some(ensemble) = ensemble.as_mut().filter(|ensemble| ensemble.selected) {
        if ResampledMetric::compute(context, runner, &tuning.folds, metric).await?.beats(&baseline, *maximize) {
            return Ok(());
        }
        ensemble.selected = false;
        tuning.members.clear();
        tuning.folds = leaderboard.fold_results(*best - 1);
    }
    if *best != BASELINE && ResampledMetric::compute(context, runner, &tuning.folds, metric).await?.beats(&baseline, *maximize) {
        return Ok(());
    }

    // The winner has the first rank.
    trials[..=position].rotate_right(1);
    trials.iter_mut().zip(1..).for_each(|(trial, rank)| trial.rank = rank);
    *best = BASELINE;
    tuning.winner = SearchCandidate { learner: trials[0].learner, settings: trials[0].settings.clone() };
    tuning.folds = baseline_folds;
    let text = format!("default boosting is selected: no other model has a better {metric} by {MARGIN} standard errors");
    context.driver.emit(WatchEvent::Note(v1::Note { text }));
    Ok(())
}
