//! Probability calibration and decision threshold tuning for binary classifiers.
//!
//! Both are fitted on held-out predictions: the model's own predictions for the validation split or, with
//! cross-validation, the pooled out-of-fold predictions.

use serde::{Deserialize, Serialize};
use sheaf_data_features::pipeline::artifact::ModelArtifact;
use sheaf_errors::ExecutionError;
use sheaf_job_spec::Job;
use sheaf_learn::decision::calibration::ProbabilityCalibration;
use sheaf_learn::decision::scores::ScoreDistribution;
use sheaf_learn::decision::threshold::{ChosenThreshold, ThresholdCriterion};
use sheaf_learn::decision::{DEFAULT_THRESHOLD, with_calibration_and_threshold};
use sheaf_learn_core::shard::DataSplit;
use sheaf_model_registry::job_result::DecisionRule;
use sheaf_numeric::partial::MergeablePartial as _;

use super::JobDriver;
use super::evaluation_requests::{EvaluatedModel, EvaluationData};
use super::folds::{FoldResults, HoldoutModels};
use super::holdout::HoldoutEvaluator;
use super::job_stages::SearchJob;
use super::stage_runner::StageRunner;
use crate::driver::threshold_search::ThresholdSearch;

/// The fitted calibration and threshold, which are journaled as the result of the `decide` phase.
#[derive(Default, Serialize, Deserialize)]
struct FittedDecision {
    calibration: Option<ProbabilityCalibration>,
    #[serde(rename = "chosen")]
    threshold_choice: Option<ChosenThreshold>,
}

/// Fits the calibration and threshold that the job requests and adds them to the model.
///
/// Returns their summary for the job result, if the job requests either.
pub(super) async fn run(
    driver: &mut JobDriver,
    SearchJob(job): &SearchJob,
    data: &EvaluationData<'_>,
    folds: Option<&FoldResults>,
    artifact: &mut ModelArtifact,
) -> Result<Option<DecisionRule>, ExecutionError> {
    let evaluate = &job.evaluate;
    if evaluate.calibrate.is_none() && evaluate.threshold.is_none() {
        return Ok(None);
    }
    let FittedDecision { calibration, threshold_choice: chosen_threshold } = match driver.enter_phase("decide", "").await? {
        Some(decision) => decision,
        None => {
            let mut runner = StageRunner::single(driver, data.dataset);
            let decision = fit_decision_rule(&mut runner, job, data, folds, artifact).await?;
            driver.record_runner_timings(runner.timings);
            driver.finish_phase(&decision).await?;
            decision
        }
    };
    let ChosenThreshold { threshold, precision, recall } =
        chosen_threshold.unwrap_or(ChosenThreshold { threshold: DEFAULT_THRESHOLD, precision: None, recall: None });
    let fitted_on = evaluate.needs_holdout().then(|| folds.map_or(DataSplit::Validation.name(), FoldResults::split_name));
    let criterion = evaluate.threshold.as_ref().map(ThresholdCriterion::describe);
    let summary = DecisionRule {
        threshold: Some(threshold),
        by: criterion,
        on: fitted_on.map(str::to_owned),
        precision,
        recall,
        calibration: calibration.clone(),
    };
    artifact.model = with_calibration_and_threshold(&artifact.model, calibration, threshold);
    Ok(Some(summary))
}

/// Fits the calibration, and then chooses the threshold on the calibrated predictions.
async fn fit_decision_rule(
    runner: &mut StageRunner<'_>,
    job: &Job,
    data: &EvaluationData<'_>,
    folds: Option<&FoldResults>,
    artifact: &ModelArtifact,
) -> Result<FittedDecision, ExecutionError> {
    let models = HoldoutModels { folds, artifact };
    let mut decision = FittedDecision::default();
    if let Some(method) = job.evaluate.calibrate {
        let mut scores = ScoreDistribution::default();
        for fold in 0..models.count() {
            let (pipeline, model) = &models.load(runner.driver, fold).await?;
            let encoding = &HoldoutEvaluator::new(job, fold as u32).encoding(pipeline);
            scores.merge(runner.compute(EvaluatedModel { encoding, pipeline, model }.scores_request(None)).await?);
        }
        let fitted = ProbabilityCalibration::fit(method, &scores);
        decision.calibration = Some(fitted.map_err(|error| ExecutionError::from(error).context("evaluate.calibrate"))?);
    }
    if let Some(rule) = &job.evaluate.threshold {
        let mut search = ThresholdSearch::new(rule, &data.custom_metrics);
        for fold in 0..models.count() {
            let (pipeline, mut model) = models.load(runner.driver, fold).await?;
            if decision.calibration.is_some() {
                model = with_calibration_and_threshold(&model, decision.calibration.clone(), DEFAULT_THRESHOLD);
            }
            let encoding = &HoldoutEvaluator::new(job, fold as u32).encoding(&pipeline);
            search.add(runner, EvaluatedModel { encoding, pipeline: &pipeline, model: &model }).await?;
        }
        decision.threshold_choice =
            Some(search.choose().map_err(|error| ExecutionError::from(error).context("evaluate.threshold"))?);
    }
    Ok(decision)
}
