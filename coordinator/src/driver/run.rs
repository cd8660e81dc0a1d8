//! The training pipeline: runs a job through all of its phases, from planning to publishing, and assembles the job
//! result.
//!
//! The job's driver calls [`run`] for every job that does not refer to an existing model. Each phase is journaled, so
//! after a coordinator restart or a failover the finished phases return their stored results.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sheaf_dataflow::artifact::ModelArtifact;
use sheaf_dataflow::encoding::EncodingSpec;
use sheaf_dataflow::pipeline::{FeaturePipeline, FitRequest, PipelineFitter, expand_auto, profile_warnings};
use sheaf_dataset::Dataset;
use sheaf_dataset::descriptor::table_read_options;
use sheaf_dataset::plan::DatasetPlan;
use sheaf_errors::ExecutionError;
use sheaf_job::{ExportFormat, Job, PublishSpec, TrainSpec};
use sheaf_learn::algorithms::glm::summary;
use sheaf_learn::algorithms::glm::summary_table::RegressionSummary;
use sheaf_learn::algorithms::warm_start;
use sheaf_learn::model::forecast::without_scaling_columns;
use sheaf_learn::model::{FitResult, Model};
use sheaf_learn::registry;
use sheaf_learn_core::algorithm::ProgressMetric;
use sheaf_learn_core::model_kind::FeatureImportance;
use sheaf_learn_core::program::ProgramSpec;
use sheaf_learn_core::shard::{EncodedSchema, FeatureKind};
use sheaf_model_interop::onnx;
use sheaf_model_spec::task::PredictionTask;
use sheaf_model_spec::user_code::list_raw_columns;
use sheaf_registry::job_result::{
    FeatureRanking, JobResult, ModelIdentity, NullableField, RankingCriterion, RecipeStep, ResultState, TrainingRecipe,
    TrainingSummary,
};
use sheaf_registry::models::{ExportedFile, ModelId, ModelRecord};

use super::evaluation_requests::{EvaluationData, build_fit_request};
use super::folds::{self, FoldResults};
use super::forecast::{CheckedRows, prepare_and_check, resolve_scoring_job};
use super::stage_runner::StageRunner;
use super::tune;
use super::tune::stacking::{self, StackedTrial};
use super::{
    DriverOutput, JobDriver, calibration, explain, leakage, model_analysis, phases, predict, prediction_intervals, profile,
    promote, split, thresholds, user_code, write_section,
};
use crate::crash;
use crate::driver::evaluation::evaluate;
use crate::driver::evaluation_requests::params_with_seed;
use crate::driver::job_report::{JobReportBuilder, describe_failed_checks};
use crate::validate::output_sections::scoring_job;
use crate::validate::{EARLY_STOPPING, stops_early, task_of};

/// The name of the phase that trains the final model.
pub(super) const TRAIN_PHASE: &str = "train";

/// Runs all phases of a job.
pub async fn run(driver: &mut JobDriver, job: &Job) -> Result<DriverOutput, ExecutionError> {
    let submitted_job = job;
    // Plan and prepare the rows, and stop if they fail a data quality check.
    let dataset_plan = phases::plan_and_verify(driver, job).await?;
    let python = Box::pin(user_code::describe_environment(driver, job)).await?;
    let CheckedRows { forecast_job, plan: dataset_plan, dataset, checks } =
        Box::pin(prepare_and_check(driver, job, dataset_plan)).await?;
    let mut report = JobReportBuilder::new(&dataset);
    report.checks = checks;
    if let Some(violation) = describe_failed_checks(&report.checks) {
        return Ok(DriverOutput { result: report.build_result(driver, job, ResultState::Failed), violation: Some(violation) });
    }
    write_section::write_prepared(driver, job, &dataset, &mut report).await?;
    // From here on, `job` has the parts of its split that depend on the data, such as time boundaries, resolved.
    let job = &match forecast_job {
        Some(job) => *job,
        None => split::resolve_split(driver, job, &dataset_plan, &dataset).await?,
    };
    report.profile = profile::profile_columns(driver, job, &dataset_plan, &dataset).await?;
    profile::report_missing_history(driver, job, &report.profile);
    if let Some(warning) = leakage::check_group_leakage(job, &report.profile.columns) {
        driver.warn(warning);
    }
    let expanded = expand_auto(job, &dataset_plan.schema, &report.profile.columns).map_err(ExecutionError::job)?.map(Box::new);
    if let Some(expanded) = &expanded {
        crate::validate::search::check(&expanded.job, &dataset_plan)?;
        expanded.warnings.iter().for_each(|warning| driver.warn(warning));
    }
    let written_job = expanded.as_ref().map_or(job, |expanded| &expanded.job);
    let job: &Job = &Box::new(written_job.with_adaptive_defaults(dataset.rows()));
    // Columns that are only written need not be valid features.
    if job.train.is_none() && job.write.features.is_none() && job.all_steps().next().is_none() {
        report.recipe = Some(describe_recipe(job));
        return Ok(DriverOutput { result: report.build_result(driver, job, ResultState::Succeeded), violation: None });
    }
    let warm_start_model = load_warm_start_model(driver).await?;
    let mut pipeline = fit_features(driver, "fit features", job, (&dataset_plan, &dataset), warm_start_model.as_ref()).await?;
    let evaluation_data =
        &EvaluationData::new(job, job.train.as_ref().map_or(PredictionTask::Regression, task_of), &dataset_plan, &dataset)?;
    // Check the favorable class now, so that a wrong name fails before training.
    model_analysis::is_favorable_class_positive(job, &pipeline.schema.classes)?;
    let (search_job, mut job, mut members) = (job, job.clone(), Vec::new());
    let mut learner = 0;
    // After a hyperparameter search, continue with the best candidate, and refit the features if they differ.
    if let Some(tuning) = Box::pin(tune::run(driver, search_job, evaluation_data, pipeline.target.as_ref())).await? {
        job = search_job.with_candidate(&tuning.winner)?;
        learner = tuning.winner.learner;
        job.split = job.split.map(|split| if search_job.refits() { split.merge_validation_into_train() } else { split });
        let raw_columns = |job: &Job| job.train.as_ref().map(|train| list_raw_columns(&train.params));
        let has_other_features = job.features != search_job.features || raw_columns(&job) != raw_columns(search_job);
        if search_job.refits() || has_other_features || search_job.learners().len() > 1 {
            pipeline = fit_features(driver, "fit features again", &job, (&dataset_plan, &dataset), None).await?;
        }
        report.folds = (search_job.refits() || job.folds().is_some()).then_some(tuning.folds);
        (report.tune, members) = (Some(tuning.summary), tuning.members);
    }
    let job = &job;
    report.recipe = Some(describe_recipe(job));
    // Validate the features to explain now, so that a wrong name fails before training.
    // Those of an ensemble are known only once all its members are fitted.
    if members.is_empty() {
        explain::resolve_dependence_features(job, &pipeline, /* is_ensemble */ false)?;
    }
    for warning in profile_warnings(&pipeline, &json!(report.profile.moments))? {
        driver.warn(warning);
    }
    write_section::write_features(driver, job, &pipeline, &dataset_plan, &dataset, &mut report).await?;
    // A job without a `train` section ends after fitting the features.
    let Some(train) = &job.train else {
        return Ok(DriverOutput { result: report.build_result(driver, job, ResultState::Succeeded), violation: None });
    };
    // A hyperparameter search has already cross-validated its winner.
    if job.tune.is_none() {
        report.folds = folds::cross_validate(driver, job, train, evaluation_data, &pipeline).await?;
    }
    // Train the final model, and then calibrate and evaluate it.
    let mut artifact = if members.is_empty() {
        let params = final_params(job, train, report.folds.as_ref());
        let early_stopping = stops_early(train) && params.contains_key(EARLY_STOPPING);
        let trained = train_model(driver, job, (train, params), &pipeline, &dataset, warm_start_model.as_ref()).await?;
        let adaptive_defaults = written_job.choose_adaptive_defaults(learner, dataset.rows());
        report.training = Some(trained.summary(train, early_stopping, adaptive_defaults));
        report.regression_summary = trained.regression_summary;
        let model = job.restore_target_unit(trained.fitted.model);
        let mut artifact = ModelArtifact::new(pipeline.for_scoring(), model);
        artifact.mean_contributions = trained.fitted.mean_contributions;
        artifact
    } else {
        Box::pin(train_ensemble(driver, job, &members, evaluation_data)).await?
    };
    artifact.python = python.or_else(|| warm_start_model.as_ref()?.python.clone());
    report.decision =
        Box::pin(calibration::run(driver, search_job, evaluation_data, report.folds.as_ref(), &mut artifact)).await?;
    report.prediction_intervals =
        Box::pin(prediction_intervals::run(driver, search_job, evaluation_data, report.folds.as_ref(), &mut artifact)).await?;
    report.sha256 = artifact.sha256()?;
    // An anomaly detector is evaluated only if the job has a target column.
    if artifact.pipeline.target.is_some() || artifact.model.task().is_evaluated_without_target() {
        evaluate(driver, job, evaluation_data, &EncodingSpec::features(job, &artifact.pipeline), &artifact, &mut report).await?;
    }
    if let Some(warning) = leakage::check_target_leakage(job, &artifact, report.metrics.as_ref(), report.folds.as_ref()) {
        driver.warn(warning);
    }
    for warning in super::fit_quality::check_fit(train, artifact.model.without_intervals(), &mut report) {
        driver.warn(warning);
    }
    let violation = thresholds::check_thresholds(job, &mut report);
    // The model record stores the split as it was written, without the boundaries that were resolved from the data.
    let unresolved_job = &Job { split: submitted_job.split.clone(), ..job.clone() };
    let mut output = publish(driver, unresolved_job, (&dataset_plan, &dataset), &artifact, report, violation).await?;
    // Run the `predict` section only if the model met its thresholds.
    if let (Some(section), None) = (&job.predict, &output.violation) {
        let model = trained_model_id(driver, &artifact, &output.result).await?;
        let job = Box::pin(resolve_scoring_job(driver, scoring_job(submitted_job, &dataset_plan), job, section)).await?;
        output.violation = predict::run_section(driver, &job, section, model, &mut output.result).await?;
    }
    Ok(output)
}

/// Fits the features and the model of each member of an ensemble on all training rows.
async fn train_ensemble(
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

/// Describes the tables, the split and the feature steps for the job result. It omits paths, because reports are often
/// shared.
fn describe_recipe(job: &Job) -> TrainingRecipe {
    TrainingRecipe {
        tables: job.tables.iter().filter(|table| table.sql.is_none()).map(|table| table.name.clone()).collect(),
        target: job.columns.target.clone(),
        target_transform: job.columns.target_transform,
        split: split::describe_split(job),
        steps: job.all_steps().map(|step| RecipeStep { name: step.name.clone(), arguments: step.args.clone() }).collect(),
    }
}

/// Returns the id of the model that the job has just trained.
async fn trained_model_id(driver: &JobDriver, artifact: &ModelArtifact, result: &JobResult) -> Result<ModelId, ExecutionError> {
    let model = result.model.get();
    Ok(ModelId {
        reference: model.and_then(ModelIdentity::published_reference).unwrap_or_else(|| driver.job.0.clone()),
        name: model.and_then(|model| model.name.get()).cloned(),
        version: model.and_then(|model| model.version.get()).copied(),
        sha256: artifact.sha256()?,
        artifact: driver.context.documents.put(artifact).await?,
    })
}

/// Loads the model that training continues from, if any.
async fn load_warm_start_model(driver: &JobDriver) -> Result<Option<ModelArtifact>, ExecutionError> {
    match &driver.warm_start_model {
        None => Ok(None),
        Some(model) => Ok(Some(ModelArtifact::load(&driver.context.documents, &model.artifact, &model.sha256).await?)),
    }
}

/// Fits the feature steps. A warm start reuses the fitted pipeline of the earlier model.
async fn fit_features(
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
struct TrainingOutcome {
    fitted: FitResult,
    losses: Vec<f64>,
    validation_losses: Vec<f64>,
    #[serde(default)]
    regression_summary: Option<RegressionSummary>,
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
        Self { fitted, losses: series("loss"), validation_losses: series("validation_loss"), regression_summary: None }
    }

    /// Returns the training summary for the job result.
    fn summary(&self, train: &TrainSpec, early_stopping: bool, adaptive_defaults: BTreeMap<String, Value>) -> TrainingSummary {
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
            loss: self.losses.iter().copied().map(Some).collect(),
            validation_loss: self.validation_losses.iter().copied().map(Some).collect(),
        }
    }
}

/// Returns the parameters of the final model.
///
/// If the folds used early stopping, the final model has no validation rows, so it is trained for their mean number of
/// rounds.
fn final_params(job: &Job, train: &TrainSpec, folds: Option<&FoldResults>) -> BTreeMap<String, Value> {
    let mut params = params_with_seed(job, train);
    let rounds_parameter = registry::learner(&train.algorithm).ok().and_then(registry::RegistryEntry::early_stopping_parameter);
    if let (Some(folds), Some(rounds_parameter), true) = (folds, rounds_parameter, stops_early(train)) {
        params.remove(EARLY_STOPPING);
        params.insert(rounds_parameter.name.to_owned(), json!(folds.mean_rounds()));
    }
    params
}

/// Runs the `train` phase, or returns its journaled outcome. `params` replaces the parameters in `train`.
async fn train_model(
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
    let fitted: FitResult =
        serde_json::from_value(value).map_err(|e| ExecutionError::internal(format!("read the fitted model: {e}")))?;
    for warning in &fitted.warnings {
        driver.warn(warning.clone());
    }
    let mut outcome = TrainingOutcome::new(fitted, &finished_stage.reports);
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

/// Runs the `publish` phase: stores the model and its record with the job. If the job has a `publish` section and
/// violates no threshold, also registers a version and updates its aliases.
async fn publish(
    driver: &mut JobDriver,
    job: &Job,
    (dataset_plan, dataset): (&DatasetPlan, &Dataset),
    artifact: &ModelArtifact,
    mut report: JobReportBuilder,
    violation: Option<String>,
) -> Result<DriverOutput, ExecutionError> {
    let state = if violation.is_some() { ResultState::Failed } else { ResultState::Succeeded };
    if let Some(result) = driver.enter_phase::<JobResult>("publish", "").await? {
        if let Some(reference) = result.model.get().and_then(ModelIdentity::published_reference) {
            driver.effects.record_published(format!("the model {reference}"));
        }
        return Ok(DriverOutput { result, violation });
    }
    let artifact_hash = driver.context.documents.put(artifact).await?;
    let (columns, predictions) = report.take_profile();
    // Computing the profile can run a stage, during which the job could be stopped although its model is already published.
    let training_profile = match driver.decided_document() {
        Some(document) => document.clone(),
        None => profile::store_training_profile(driver, job, artifact, dataset, columns, predictions).await?,
    };
    let schema = &artifact.pipeline.schema;
    let (intercept, coefficients) = artifact.model.kind().raw_coefficients(schema).unzip();
    let unpublished_identity =
        ModelIdentity { name: NullableField::Null, version: NullableField::Null, reference: None, sha256: report.sha256.clone() };
    report.model = Some(unpublished_identity.clone());
    let importances = artifact.model.kind().importances(schema);
    report.features = top_features(schema, importances.as_ref(), coefficients.as_ref());
    let has_imported_code = user_code::inherits_imported_code(driver).await?;
    // The record is stored with the job first, without a name or version. Publishing adds them.
    let record = ModelRecord {
        name: None,
        version: None,
        sha256: report.sha256.clone(),
        artifact: artifact_hash,
        job_id: driver.job.0.clone(),
        created: sheaf_storage::timestamp::format_rfc3339(driver.now_ns),
        job: job.clone(),
        data_fingerprint: report.data_fingerprint.clone(),
        numeric_version: artifact.numeric_version,
        code_version: env!("CARGO_PKG_VERSION").to_owned(),
        result: report.build_result(driver, job, state),
        intercept: intercept.flatten(),
        coefficients,
        importances,
        centers: artifact.model.kind().cluster_centers(schema),
        warm_start: driver.warm_start_model.clone(),
        imported: None,
        blobs: artifact.list_blobs(job),
        has_imported_code,
        exports: BTreeMap::new(),
        tables: table_read_options(&job.tables, &dataset_plan.with_all_tables().dataset),
        training_profile: Some(training_profile.clone()),
    };
    let registry = driver.context.registry.clone();
    registry.store_with_job(&record).await.map_err(ExecutionError::internal)?;
    if let Some(monitor) = &job.monitor {
        // Check that the `monitor` section works with this model, so that a published model can always be served.
        sheaf_score::drift_monitor::DriftMonitor::open(&registry, &record, artifact, Some(monitor)).await?;
    }
    if let (Some(publish_spec), None) = (&job.publish, &violation) {
        let name = publish_spec.model.clone().unwrap_or_else(|| job.name.clone());
        driver.decide_commit(Some(training_profile)).await?;
        let exports = export_model(driver, publish_spec, &name, artifact).await?;
        let published = registry.publish(&name, ModelRecord { exports, ..record }).await.map_err(ExecutionError::internal)?;
        driver.effects.record_published(format!("the model {name}@{}", published.version.unwrap_or_default()));
        crash::crash_point("after-publish");
        report.model = Some(ModelIdentity {
            name: NullableField::Present(name.clone()),
            version: published.version.into(),
            ..unpublished_identity
        });
        report.promotion =
            promote::update_aliases(driver, job, (&name, published.version.unwrap_or_default()), &report.analysis).await?;
    }
    driver.finish_phase(&report.build_result(driver, job, state)).await?;
    Ok(DriverOutput { result: report.build_result(driver, job, state), violation })
}

/// The maximum number of features listed in the job result.
const MAX_LISTED_FEATURES: usize = 25;

/// Returns the most important features, ranked by split gain or by absolute coefficient.
fn top_features(
    schema: &EncodedSchema,
    importances: Option<&BTreeMap<String, FeatureImportance>>,
    coefficients: Option<&BTreeMap<String, f64>>,
) -> Option<FeatureRanking> {
    // Skip hashed features, because a hash bucket cannot be traced back to a value.
    let hashed_prefixes = schema.features.iter().filter(|feature| matches!(feature.kind, FeatureKind::Sparse { .. }));
    let hashed_prefixes: Vec<String> = hashed_prefixes.map(|feature| format!("{}[", feature.name)).collect();
    let (criterion, mut scores): (_, Vec<(&String, f64)>) = match (importances, coefficients) {
        (Some(scores), _) => (RankingCriterion::Gain, scores.iter().map(|(name, importance)| (name, importance.gain)).collect()),
        (None, Some(scores)) => (RankingCriterion::Coefficient, scores.iter().map(|(name, value)| (name, *value)).collect()),
        (None, None) => return None,
    };
    scores.retain(|(name, _)| !hashed_prefixes.iter().any(|prefix| name.starts_with(prefix)));
    scores.sort_by(|a, b| b.1.abs().total_cmp(&a.1.abs()).then_with(|| a.0.cmp(b.0)));
    scores.truncate(MAX_LISTED_FEATURES);
    Some(FeatureRanking { by: criterion, largest: scores.into_iter().map(|(name, value)| (name.clone(), Some(value))).collect() })
}

/// Exports the model in the requested formats.
async fn export_model(
    driver: &JobDriver,
    publish_spec: &PublishSpec,
    name: &str,
    artifact: &ModelArtifact,
) -> Result<BTreeMap<String, ExportedFile>, ExecutionError> {
    let mut exports = BTreeMap::new();
    for format in &publish_spec.export {
        let artifact_copy = artifact.clone();
        let export_task = match format {
            ExportFormat::Onnx => tokio::task::spawn_blocking(move || onnx::export(&artifact_copy)),
        };
        let bytes = export_task.await.map_err(|e| ExecutionError::internal(format!("export the model: {e}")))??;
        let export =
            driver.context.registry.store_export(name, format.name(), bytes.into()).await.map_err(ExecutionError::internal)?;
        exports.insert(format.name().to_owned(), export);
    }
    Ok(exports)
}
