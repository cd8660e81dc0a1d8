//! Fitting: the phases that fit the feature steps and the final model on all training rows.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sheaf_data_features::encoding::EncodingSpec;
use sheaf_data_features::pipeline::artifact::ModelArtifact;
use sheaf_data_features::pipeline::{FeaturePipeline, FitRequest, PipelineFitter};
use sheaf_data_shards::Dataset;
use sheaf_data_shards::plan::DatasetPlan;
use sheaf_errors::ExecutionError;
use sheaf_job_spec::{Job, TrainSpec};
use sheaf_learn::algorithms::glm::summary;
use sheaf_learn::algorithms::glm::summary_table::RegressionSummary;
use sheaf_learn::algorithms::warm_start;
use sheaf_learn::model::forecast::without_scaling_columns;
use sheaf_learn::model::{FitResult, Model};
use sheaf_learn::registry;
use sheaf_learn_core::algorithm::ProgressMetric;
use sheaf_learn_core::program::ProgramSpec;
use sheaf_model_registry::job_result::TrainingSummary;

use super::evaluation_requests::{EvaluationData, build_fit_request};
use super::folds::FoldResults;
use super::stage_runner::StageRunner;
use super::tune::stacking::{self, StackedTrial};
use super::{JobDriver, phases};
use crate::driver::evaluation_requests::params_with_seed;
use crate::jobs::kept_training::TRAIN_PHASE;
use crate::jobs::validate::{EARLY_STOPPING, stops_early};

/// Fits the features and the model of each member of an ensemble on all training rows.
pub(super) async fn train_ensemble(
    driver: &mut JobDriver,
    job: &Job,
    members: &[StackedTrial],
    data: &EvaluationData<'_>,
) -> Result<ModelArtifact, ExecutionError> {
    let mut fitted = Vec::new();
    let mut mean_contributions: Vec<f64> = Vec::new();
    for member in members {
        let job = job.with_candidate(&member.candidate)?;
        let train = job.train.as_ref().ok_or_else(|| ExecutionError::internal("a member of the ensemble has no learner"))?;
        let pipeline = fit_features(driver, "fit features again", &job, (data.plan, data.dataset), None).await?;
        let params = final_params(&job, train, Some(&member.folds));
        let mut fit = train_model(driver, &job, (train, params), &pipeline, data.dataset, None).await?.fitted;
        // Only linear models have means. The other members get zeros, so that each member's position is known.
        fit.mean_contributions.resize(fit.model.output_count(&pipeline.schema) * pipeline.schema.features.len(), 0.0);
        mean_contributions.extend(fit.mean_contributions);
        fitted.push((pipeline.for_scoring(), job.restore_target_unit(fit.model)));
    }
    let (pipeline, ensemble) = stacking::combine(members, fitted);
    let mut artifact = ModelArtifact::new(pipeline, Model::Ensemble(ensemble));
    artifact.mean_contributions = mean_contributions;
    Ok(artifact)
}

/// Loads the model that training continues from, if any.
pub(super) async fn load_warm_start_model(driver: &JobDriver) -> Result<Option<ModelArtifact>, ExecutionError> {
    match &driver.warm_start_model {
        None => Ok(None),
        Some(model) => Ok(Some(ModelArtifact::load(&driver.context.documents, &model.artifact, &model.sha256).await?)),
    }
}

/// Fits the feature steps. A warm start reuses the fitted pipeline of the earlier model.
pub(super) async fn fit_features(
    driver: &mut JobDriver,
    phase: &str,
    job: &Job,
    (dataset_plan, dataset): (&DatasetPlan, &Dataset),
    warm_start_model: Option<&ModelArtifact>,
) -> Result<FeaturePipeline, ExecutionError> {
    if let Some(pipeline) = driver.enter_phase(phase, &format!("{} steps", job.all_steps().count())).await? {
        return Ok(pipeline);
    }
    let fitter = match warm_start_model {
        None => PipelineFitter::new(job, &dataset_plan.schema),
        Some(warm_start_model) => PipelineFitter::with_fitted_pipeline(job, &dataset_plan.schema, &warm_start_model.pipeline),
    };
    let mut fitter = fitter.map_err(ExecutionError::job)?;
    while let Some(request) = fitter.request()? {
        let (value, _) = phases::run_algorithm(driver, dataset, request, /* use_checkpoints */ false).await?;
        fitter.supply_result(value)?;
    }
    let warnings = fitter.warnings().to_vec();
    let pipeline = warm_start_model.map_or_else(|| fitter.into_pipeline(), |warm_start_model| warm_start_model.pipeline.clone());
    warnings.into_iter().for_each(|w| driver.warn(w));
    driver.finish_phase(&pipeline).await?;
    Ok(pipeline)
}

/// A fitted model with its loss curves.
#[derive(Serialize, Deserialize)]
pub(super) struct TrainingOutcome {
    pub fitted: FitResult,
    losses: Vec<f64>,
    validation_losses: Vec<f64>,
    #[serde(default)]
    logged: BTreeMap<String, f64>,
    #[serde(default)]
    pub regression_summary: Option<RegressionSummary>,
}

impl TrainingOutcome {
    fn new(fitted: FitResult, reports: &[Vec<ProgressMetric>]) -> Self {
        let metric_value = |report: &[ProgressMetric], name: &str| report.iter().find(|r| r.name == name).map(|r| r.value);
        // One tree may take several steps, each of which reports the same loss. Keep one value per tree.
        let tree_count = |report: &[ProgressMetric]| metric_value(report, "trees");
        let is_new_round = |step: &usize| {
            *step == 0 || tree_count(&reports[*step]).is_none() || tree_count(&reports[*step]) != tree_count(&reports[step - 1])
        };
        let series =
            |name| (0..reports.len()).filter(is_new_round).filter_map(|step| metric_value(&reports[step], name)).collect();
        Self {
            fitted,
            losses: series("loss"),
            validation_losses: series("validation_loss"),
            logged: BTreeMap::new(),
            regression_summary: None,
        }
    }

    /// Returns the training summary for the job result.
    pub(super) fn summary(
        &self,
        train: &TrainSpec,
        early_stopping: bool,
        adaptive_defaults: BTreeMap<String, Value>,
    ) -> TrainingSummary {
        let FitResult { iterations, converged, .. } = self.fitted;
        // Trees and epochs are counted up to a limit; such learners have no convergence criterion.
        let budget_parameter =
            registry::learner(&train.algorithm).ok().and_then(registry::RegistryEntry::budget_parameter).map(|param| param.name);
        let unit = budget_parameter.or(matches!(self.fitted.model, Model::Trees(_)).then_some("trees"));
        TrainingSummary {
            iterations,
            converged,
            unit: unit.map(str::to_owned),
            early_stopping: unit.map(|_| early_stopping),
            adaptive_defaults,
            logged: self.logged.clone(),
            loss: self.losses.iter().copied().map(Some).collect(),
            validation_loss: self.validation_losses.iter().copied().map(Some).collect(),
        }
    }
}

/// Returns the parameters of the final model.
///
/// If the folds used early stopping, the final model has no validation rows, so it is trained for their mean number of
/// rounds.
pub(super) fn final_params(job: &Job, train: &TrainSpec, folds: Option<&FoldResults>) -> BTreeMap<String, Value> {
    let mut params = params_with_seed(job, train);
    let rounds_parameter = registry::learner(&train.algorithm).ok().and_then(registry::RegistryEntry::early_stopping_parameter);
    if let (Some(folds), Some(rounds_parameter), true) = (folds, rounds_parameter, stops_early(train)) {
        params.remove(EARLY_STOPPING);
        params.insert(rounds_parameter.name.to_owned(), json!(folds.mean_rounds()));
    }
    params
}

/// Runs the `train` phase, or returns its journaled outcome. `params` replaces the parameters in `train`.
pub(super) async fn train_model(
    driver: &mut JobDriver,
    job: &Job,
    (train, mut params): (&TrainSpec, BTreeMap<String, Value>),
    pipeline: &FeaturePipeline,
    dataset: &Dataset,
    warm_start_model: Option<&ModelArtifact>,
) -> Result<TrainingOutcome, ExecutionError> {
    if let Some(outcome) = driver.enter_phase(TRAIN_PHASE, &train.algorithm).await? {
        return Ok(outcome);
    }
    if let Some(warm_start_model) = warm_start_model {
        params.insert(warm_start::NAME.to_owned(), json!(warm_start_model.model.base_model()));
    }
    let params = json!(params);
    let schema = if job.forecast.is_some() { without_scaling_columns(&pipeline.schema) } else { pipeline.schema.clone() };
    let program = ProgramSpec { name: train.algorithm.clone(), params, schema };
    let request =
        FitRequest { label: "train".into(), encoding: EncodingSpec::features(job, pipeline).for_training(job), program };
    // Checkpoints let a restarted coordinator or a new leader resume training.
    let (mut value, finished_stage) = phases::run_algorithm(driver, dataset, request, /* use_checkpoints */ true).await?;
    let summary_request = value.get_mut(summary::REQUEST_KEY).map(Value::take);
    let logged = value.get_mut("logged").map(Value::take);
    let fitted: FitResult =
        serde_json::from_value(value).map_err(|e| ExecutionError::internal(format!("read the fitted model: {e}")))?;
    for warning in &fitted.warnings {
        driver.warn(warning.clone());
    }
    let mut outcome = TrainingOutcome::new(fitted, &finished_stage.reports);
    if let Some(logged) = logged {
        outcome.logged = serde_json::from_value(logged).map_err(ExecutionError::internal)?;
    }
    if let Some(params) = summary_request {
        let encoding = EncodingSpec::features(job, pipeline).for_training(job);
        // A runner reports no steps, which would be mistaken for those of training.
        let mut runner = StageRunner::single(driver, dataset);
        let mut table: RegressionSummary = runner.compute(build_fit_request("summary", summary::NAME, encoding, params)).await?;
        let timings = runner.timings;
        driver.timings.push((TRAIN_PHASE.to_owned(), timings));
        match outcome.fitted.converged {
            true => table.warnings.iter().for_each(|warning| driver.warn(warning)),
            // The job has already warned about this.
            false => table.warnings = vec!["the fit did not converge, so this summary is unreliable".into()],
        }
        outcome.regression_summary = Some(table);
    }
    driver.finish_phase(&outcome).await?;
    Ok(outcome)
}
