//! Job validation: checks the whole job against the data before anything runs, so that mistakes fail fast.
//!
//! [`validate`] runs when a job is submitted, and [`plan_job`] serves `sheaf plan`. As many errors as possible are
//! reported together, each with its path in the job file.
//!
//! The *prepared* rows are the result of the job's `prepare` query. They are divided into *shards*, fixed ranges of
//! rows whose boundaries are the same on every cluster (hence "canonical").

pub mod baseline;
mod evaluation;
mod existing_model;
pub mod monitor;
pub mod output_sections;
mod outputs;
mod prediction_intervals;
mod script;
pub mod search;
mod table_change;
pub mod table_versions;
pub(crate) mod user_code;
mod warm_start;

use std::collections::BTreeMap;

use arrow_schema::SchemaRef;
use serde::{Deserialize, Serialize};
use sheaf_cluster_requests::job_request::{JobRequest, PredictRequest};
use sheaf_data_features::checks;
use sheaf_data_features::pipeline::artifact::ModelArtifact;
use sheaf_data_features::pipeline::{ColumnUse, PipelineFitter};
use sheaf_data_features::plan::column_case::respell_columns;
use sheaf_data_features::plan::plan;
use sheaf_data_features::plan::preparation::{self, PreparationSummary};
use sheaf_data_features::table_change::expand_replace_where;
use sheaf_data_formats::database::scope::ExtractScope;
use sheaf_data_shards::plan::{DatasetPlan, RequiredPass};
use sheaf_data_storage::documents::DocumentStore;
use sheaf_data_storage::error::DataError;
use sheaf_errors::{ExecutionError, JobError};
use sheaf_job_spec::{EvaluateSpec, Job, MetricThreshold, SplitSpec, TrainSpec};
use sheaf_learn::{metrics, registry};
use sheaf_learn_core::shard::{DataSplit, EncodedSchema};
use sheaf_model_registry::models::{ModelId, ModelRegistry};
use sheaf_model_score::drift_monitor::DriftMonitor;
use sheaf_model_score::existing_model_job::ExistingModelJob;
use sheaf_model_score::sql_models::pin_job_models;
use sheaf_model_spec::task::{PredictionTask, TaskOption};
use sheaf_sql_planner::execution_context::ExecutionContext;

use crate::catalog;
use crate::context::{CoordinatorContext, JobSizeEstimate};

/// The stores that validation may read.
#[derive(Clone, Copy)]
pub struct ValidationSources<'a> {
    /// The stores, and the services of queries.
    pub execution: &'a ExecutionContext,
    /// The model registry.
    pub registry: &'a ModelRegistry,
    /// The content-addressed documents in the store.
    pub documents: &'a DocumentStore,
}

/// The result of validating a job request.
#[derive(Debug)]
pub struct ValidatedRequest {
    /// The fingerprint of the data.
    pub data_fingerprint: String,
    /// The estimated size of the job. The fields about the cluster are not filled in.
    pub estimate: JobSizeEstimate,
    /// The existing model that the job refers to.
    pub existing_model: Option<ExistingModelJob>,
    /// The model that training continues from.
    pub warm_start_model: Option<ModelId>,
    /// The fingerprint of the rows that the `predict` section scores.
    pub scoring_fingerprint: Option<String>,
}

/// Models that were resolved for an earlier attempt of the job. A retry uses the same versions.
#[derive(Debug, Clone, Default)]
pub struct PinnedModels {
    /// The existing model.
    pub existing_model: Option<ExistingModelJob>,
    /// The model that training continues from.
    pub warm_start_model: Option<ModelId>,
}

/// The plan of a job, as shown by `sheaf plan`.
#[derive(Debug, Serialize, Deserialize)]
pub struct ValidatedJobPlan {
    /// Phases in order.
    pub phases: Vec<String>,
    /// The method that prepares the rows, and its reason. Older coordinators do not send it.
    pub preparation: Option<PreparationSummary>,
    /// Logical plan of the prepare SQL.
    pub sql: String,
    /// Every prepared column, with its role and the reason why it is or is not used.
    pub columns: Vec<ColumnUse>,
    /// The number of rows before filters are applied.
    pub rows: u64,
    /// The number of load units, the Parquet row groups that a worker reads and decodes at once.
    #[serde(rename = "units")]
    pub load_units: u32,
    /// The number of canonical shards, as far as it is known before filters are applied.
    pub shards: u32,
    /// The estimated size of the encoded training data on all workers together, in bytes.
    pub memory_bytes: u64,
    /// The fingerprint of the input data, which covers the versions of the files that the job reads.
    #[serde(rename = "data")]
    pub data_fingerprint: String,
    /// The adaptive defaults of the first learner that has any, if the number of rows is known.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub adaptive_defaults: BTreeMap<String, serde_json::Value>,
    /// If the job trains the user's module, its features as far as they are known before fitting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub module_schema: Option<EncodedSchema>,
    /// Warnings from planning.
    pub warnings: Vec<String>,
    /// The existing model that the job refers to.
    #[serde(skip)]
    pub existing_model: Option<ExistingModelJob>,
    /// The model that training continues from.
    #[serde(skip)]
    pub warm_start_model: Option<ModelId>,
    /// Fingerprint of the rows that the `predict` section scores.
    #[serde(skip)]
    pub scoring_fingerprint: Option<String>,
    /// The plan of the job's data, which the job reuses when it starts.
    #[serde(skip)]
    pub dataset_plan: Option<DatasetPlan>,
    /// The job that `dataset_plan` belongs to, if it was derived from a statement that changes a table.
    #[serde(skip)]
    pub planned_job: Option<Box<Job>>,
    /// The schema of the prepared rows.
    #[serde(skip, default = "create_empty_schema")]
    pub prepared_schema: SchemaRef,
    /// The schema of the rows that the `predict` section scores.
    #[serde(skip)]
    pub scored_schema: Option<SchemaRef>,
}

fn create_empty_schema() -> SchemaRef {
    arrow_schema::Schema::empty().into()
}

/// Validates a job request. Errors carry their paths in the job file. Models in `pinned` are not resolved again.
/// The job's column names may be respelled.
pub async fn validate(
    context: &CoordinatorContext,
    request: &mut JobRequest,
    pinned: PinnedModels,
    now_ns: i64,
) -> Result<ValidatedRequest, ExecutionError> {
    match request {
        JobRequest::Run { job } => {
            let sources =
                ValidationSources { execution: &context.execution, registry: &context.registry, documents: &context.documents };
            let plan = plan_in_any_case(&sources, job, pinned, now_ns).await?;
            let job: &Job = job;
            if let Some(dataset_plan) = plan.dataset_plan {
                let job: &Job = plan.existing_model.as_ref().map_or(job, |existing| &existing.job);
                context.plans.insert(plan.planned_job.as_deref().unwrap_or(job).clone(), dataset_plan);
            }
            let (units, shards) = (u64::from(plan.load_units), u64::from(plan.shards));
            let estimate = JobSizeEstimate {
                rows: plan.rows,
                row_groups: units,
                shards,
                encoded_bytes: plan.memory_bytes,
                ..JobSizeEstimate::default()
            };
            Ok(ValidatedRequest {
                data_fingerprint: plan.data_fingerprint,
                estimate,
                existing_model: plan.existing_model,
                warm_start_model: plan.warm_start_model,
                scoring_fingerprint: plan.scoring_fingerprint,
            })
        }
        JobRequest::Predict(request) => validate_prediction(context, request, now_ns).await,
    }
}

/// Plans and validates a job.
pub async fn plan_job(sources: &ValidationSources<'_>, job: &Job, now_ns: i64) -> Result<ValidatedJobPlan, ExecutionError> {
    let mut request = Box::new(JobRequest::Run { job: job.clone() });
    catalog::resolve_inputs(&sources.execution.stores, sources.registry, request.job_mut()).await?;
    Box::pin(catalog::outputs::resolve_outputs(sources.execution, &sources.registry.json_store().base, &mut request)).await?;
    let mut job = request.job().clone();
    Box::pin(expand_replace_where(&sources.execution.stores, &mut job, now_ns)).await?;
    Box::pin(pin_job_models(sources.registry, &mut job)).await?;

    let schemas = ExtractScope::temporary(&sources.registry.json_store().base, Some(0));
    let execution = &sources.execution.with_extracts(&schemas);
    let plan = plan_in_any_case(&ValidationSources { execution, ..*sources }, &mut job, PinnedModels::default(), now_ns).await;
    schemas.remove(&execution.stores).await;
    let mut plan = plan?;
    if !schemas.list().await.is_empty() {
        plan.phases.insert(0, "extract".to_owned());
        plan.warnings.push("the sizes do not include database tables, which are read when the job runs".to_owned());
    }
    Ok(plan)
}

/// Plans a job. If it has errors, gives its column names the case that they have in the data, and plans it again.
async fn plan_in_any_case(
    sources: &ValidationSources<'_>,
    job: &mut Job,
    pinned: PinnedModels,
    now_ns: i64,
) -> Result<ValidatedJobPlan, ExecutionError> {
    let error = match Box::pin(plan_with_pinned_models(sources, job, pinned.clone(), now_ns)).await {
        Err(error) if !error.errors.is_empty() && !job.changes_table() => error,
        outcome => return outcome,
    };
    let existing = match &job.model {
        Some(reference) => Some(Box::pin(existing_model::resolve(sources, job, reference)).await?),
        None => None,
    };
    let written = Box::new(job.clone());
    respell_columns(job, existing.as_ref().map(|existing| &existing.job), sources.execution, now_ns).await?;
    if *job == *written { Err(error) } else { Box::pin(plan_with_pinned_models(sources, job, pinned, now_ns)).await }
}

/// Plans the job according to its kind (existing model, warm start or plain training), and then checks its outputs.
async fn plan_with_pinned_models(
    sources: &ValidationSources<'_>,
    job: &Job,
    pinned: PinnedModels,
    now_ns: i64,
) -> Result<ValidatedJobPlan, ExecutionError> {
    let expanded = Box::pin(search::expand_before_profiling(sources.execution, job, now_ns)).await?;
    let (submitted_job, job) = (job, expanded.as_ref().unwrap_or(job));
    let mut plan = match (&job.model, job.warm_start()) {
        _ if job.changes_table() => Box::pin(table_change::plan(sources, job, now_ns)).await,
        _ if job.script.is_some() => Box::pin(script::plan(sources, job, now_ns)).await,
        (Some(reference), _) => {
            existing_model::plan_with_existing_model(sources, job, reference, pinned.existing_model, now_ns).await
        }
        (None, Some(reference)) => {
            warm_start::plan_with_warm_start(sources, job, reference, pinned.warm_start_model, now_ns).await
        }
        (None, None) => plan_training(sources, job, now_ns).await,
    }?;
    outputs::check(sources, submitted_job, &plan, now_ns).await?;
    if expanded.is_some() {
        plan.columns.iter_mut().for_each(ColumnUse::attribute_to_auto);
    }
    Ok(plan)
}

/// Plans and validates a job that uses neither an existing model nor a warm start.
async fn plan_training(sources: &ValidationSources<'_>, job: &Job, now_ns: i64) -> Result<ValidatedJobPlan, ExecutionError> {
    let execution = sources.execution;
    let mut errors = static_errors(job);
    errors.extend(output_sections::check_output_directories(&execution.stores, job).await);
    let dataset_plan = match plan(job, execution, now_ns).await {
        Ok(dataset_plan) => dataset_plan,
        Err(DataError::Job(error)) => {
            errors.insert(0, error);
            return Err(ExecutionError::job(errors));
        }
        Err(other) => return Err(other.into()),
    };
    errors.extend(validate_data_checks(execution, job, &dataset_plan, now_ns).await?);
    let fitter = match PipelineFitter::new(job, &dataset_plan.schema) {
        Ok(fitter) if errors.is_empty() => fitter,
        Ok(_) => return Err(ExecutionError::job(errors)),
        Err(feature_errors) => return Err(ExecutionError::job([errors, feature_errors].concat())),
    };
    if let Some(error) = check_features(job, &fitter) {
        return Err(ExecutionError::job(vec![error]));
    }
    search::check(job, &dataset_plan)?;
    if let Some(train) = &job.train {
        evaluation::check(sources, job, task_of(train), &dataset_plan).await?;
        monitor::check(job, task_of(train), &dataset_plan)?;
    }
    let columns = fitter.column_uses();
    monitor::check_drift_columns(job, &columns)?;
    let scoring_plan = match &job.predict {
        Some(section) => {
            Some(output_sections::plan_scoring_after_training(execution, job, section, &dataset_plan, &columns, now_ns).await?)
        }
        None => None,
    };
    let plan = describe_plan(job, &dataset_plan, columns, scoring_plan);
    let module_schema = job.train.as_ref().is_some_and(TrainSpec::uses_python).then(|| fitter.unfitted_schema());
    Ok(ValidatedJobPlan { dataset_plan: Some(dataset_plan), module_schema, ..plan })
}

/// Returns the errors in the job's `checks` section (its data quality checks), including checks on other tables.
async fn validate_data_checks(
    execution: &ExecutionContext,
    job: &Job,
    dataset_plan: &DatasetPlan,
    now_ns: i64,
) -> Result<Vec<JobError>, ExecutionError> {
    let series = match job.series_job().filter(|_| !job.checks.is_empty()) {
        Some(series_job) => {
            let series_plan = plan(&series_job, execution, now_ns).await?;
            Some(Box::new((series_job, series_plan)))
        }
        None => None,
    };
    let (job, dataset_plan) = series.as_deref().map_or((job, dataset_plan), |(job, series_plan)| (job, series_plan));
    let mut errors = Vec::new();
    // Any dates are sufficient to test whether the check can be planned.
    let check_context = checks::CheckContext { prepared_schema: &dataset_plan.schema, cutoff_dates: &[now_ns, 0] };
    for group in checks::group_checks(job) {
        let path = group.job_path();
        // A check on rows other than the prepared rows is planned as a generated job, to obtain its schema.
        let schema = match &group.source {
            checks::CheckSource::Prepared => dataset_plan.schema.clone(),
            source => match source.to_job(job, &path, check_context) {
                Ok(check_job) => match plan(&check_job, execution, now_ns).await {
                    Ok(dataset_plan) => dataset_plan.schema,
                    // The error's path refers to a generated job, so replace it with the path of the check.
                    Err(DataError::Job(error)) => {
                        errors.push(JobError { path, ..error });
                        continue;
                    }
                    Err(other) => return Err(other.into()),
                },
                Err(error) => {
                    errors.push(error);
                    continue;
                }
            },
        };
        errors.extend(checks::PlannedChecks::new(job, &group, &schema).err().into_iter().flatten());
    }
    Ok(errors)
}

/// Returns an error that can be detected only once the features are known.
fn check_features(job: &Job, fitter: &PipelineFitter) -> Option<JobError> {
    let details = job.predict.as_ref().map(|section| &section.details);
    let learner_error =
        fitter.learner_error(job).or_else(|| details?.column_count_error(fitter.unfitted_schema().features.len()));
    learner_error.or_else(|| check_export(job, fitter)).or_else(|| reject_sparse_contributions(job, fitter))
}

/// Returns an error if the job requests feature contributions (SHAP values) from trees over sparse features.
fn reject_sparse_contributions(job: &Job, fitter: &PipelineFitter) -> Option<JobError> {
    job.predict.as_ref()?.details.explain?;
    let learner = job.train.as_ref()?.algorithm.as_str();
    let is_tree_learner = registry::learner(learner).is_ok_and(|entry| entry.is_tree_learner);
    (is_tree_learner && fitter.unfitted_schema().is_sparse()).then(|| {
        JobError::at("predict.explain", "contributions are not available for trees over sparse features")
            .hint("remove `explain`, and use the model's importances instead")
    })
}

/// Returns an error if the model cannot be exported in the requested format.
fn check_export(job: &Job, fitter: &PipelineFitter) -> Option<JobError> {
    job.publish.as_ref().filter(|publish| !publish.export.is_empty())?;
    if let Some(error) = task_of(job.train.as_ref()?).find_unsupported(TaskOption::Export) {
        return Some(JobError::at("publish.export", error.message).hint(error.hint));
    }
    // One-vs-rest can be exported only if the classifier inside it can.
    let train = job.train.as_ref()?;
    let inner_algorithm = train.params.get("classifier").and_then(|classifier| classifier["algorithm"].as_str());
    let algorithms = std::iter::once(train.algorithm.as_str()).chain(inner_algorithm);
    if let Some(learner) = algorithms.filter_map(|name| registry::learner(name).ok()).find(|learner| !learner.exports_to_onnx) {
        let error = JobError::at("publish.export", format!("`{}` models cannot be exported to ONNX", learner.name));
        return Some(error.hint("remove `export`, and use `sheaf predict` or `sheaf serve`"));
    }
    let features = fitter.unfitted_schema().features;
    let sparse_feature = features.iter().find(|feature| feature.kind.is_sparse())?;
    let message = format!("feature `{}` is sparse, and ONNX export does not support sparse features", sparse_feature.name);
    Some(JobError::at("publish.export", message).hint("encode its columns with one_hot, or remove `export`"))
}

/// Builds the plan that is shown to users, with the phases in the order in which the driver runs them.
fn describe_plan(
    job: &Job,
    dataset_plan: &DatasetPlan,
    columns: Vec<ColumnUse>,
    scoring_plan: Option<DatasetPlan>,
) -> ValidatedJobPlan {
    let used_columns = columns.iter().filter(|c| c.used).count() as u64;
    let rows = dataset_plan.rows;
    let mut phases = vec!["plan"];
    phases.extend((job.model.is_none() && job.uses_python()).then_some("environment"));
    match dataset_plan.required_pass {
        RequiredPass::NotNeeded => phases.push("prepare (shards point into the files)"),
        RequiredPass::Count => phases.push("prepare (counts what the filter keeps)"),
        RequiredPass::Query => phases.push("prepare (runs the query on the workers and writes canonical shards)"),
    }
    phases.extend(vec!["prepare for checks"; checks::extra_dataset_count(job)]);
    phases.extend((!job.checks.is_empty()).then_some("check"));
    if job.forecast.is_some() {
        phases.extend(job.model.is_none().then_some("infer frequency"));
        phases.extend((job.model.is_none() && job.holidays_job().is_some()).then_some("read holidays"));
        phases.extend(job.split.as_ref().map(|_| "split"));
        phases.extend(job.calendar_settings().map(|_| "check series"));
        phases.push("prepare examples");
    }
    phases.extend(job.write.prepared.as_ref().map(|_| "write prepared"));
    let split_needs_pass = matches!(job.split, Some(SplitSpec::Time(_) | SplitSpec::Random { strata: Some(_), .. }));
    let split_needs_pass = split_needs_pass || (job.folds().is_some() && job.fold_group().is_some());
    phases.extend((split_needs_pass && job.forecast.is_none()).then_some("split"));
    // A job that uses an existing model or a script fits no features.
    phases.extend((job.model.is_none() && job.script.is_none()).then_some(["profile", "fit features"]).into_iter().flatten());
    phases.extend(job.tune.as_ref().map(|_| "tune"));
    phases.extend(job.write.features.as_ref().map(|_| "write features"));
    phases.extend(job.folds().filter(|_| job.tune.is_none()).map(|_| "cross-validate"));
    phases.extend(job.train.as_ref().map(|_| "train"));
    // The `decide` phase fits the calibration and selects the decision threshold.
    phases.extend((job.evaluate.calibrate.is_some() || job.evaluate.threshold.is_some()).then_some("decide"));
    phases.extend(job.refits_forecast().then_some("backtest"));
    phases.extend(job.evaluate.prediction_intervals.map(|_| "fit intervals"));
    phases.extend(job.refits_forecast().then_some(["fit features again", "train"]).into_iter().flatten());
    let is_evaluated = |train: &&TrainSpec| {
        (job.columns.target.is_some() && task_of(train).has_metrics()) || task_of(train).is_evaluated_without_target()
    };
    phases.extend(job.train.as_ref().filter(is_evaluated).map(|_| "evaluate"));
    // The `assess` phase runs the detailed model analysis.
    phases.extend(job.evaluate.needs_detailed_analysis().then_some("assess"));
    phases.extend(job.evaluate.explain.as_ref().map(|_| "explain"));
    phases.extend((job.forecast.is_some() && job.split.is_some()).then_some("sample series"));
    phases.extend(job.train.as_ref().map(|_| "publish"));
    phases.extend(scoring_plan.as_ref().map(|_| "predict"));
    let mut warnings = dataset_plan.warnings.clone();
    warnings.extend(scoring_plan.iter().flat_map(|scoring_plan| scoring_plan.warnings.clone()).map(|w| format!("predict: {w}")));
    let mut defaults = (0..job.learners().len()).map(|learner| job.choose_adaptive_defaults(learner, rows));
    ValidatedJobPlan {
        phases: phases.into_iter().map(str::to_owned).collect(),
        preparation: Some(preparation::summarize(dataset_plan)),
        sql: dataset_plan.explain.clone(),
        columns,
        rows,
        load_units: dataset_plan.dataset.unit_count(),
        shards: dataset_plan.shard_count(),
        // A rough estimate: 8 bytes per value, for the used columns plus two more values per row.
        memory_bytes: rows * (used_columns + 2) * 8,
        data_fingerprint: dataset_plan.dataset.fingerprint(),
        adaptive_defaults: defaults.find(|defaults| rows > 0 && !defaults.is_empty()).unwrap_or_default(),
        module_schema: None,
        warnings,
        existing_model: None,
        warm_start_model: None,
        prepared_schema: dataset_plan.schema.clone(),
        scored_schema: scoring_plan.as_ref().map(|scoring_plan| scoring_plan.schema.clone()),
        scoring_fingerprint: scoring_plan.map(|scoring_plan| scoring_plan.dataset.fingerprint()),
        dataset_plan: None,
        planned_job: None,
    }
}

/// Returns the errors that can be found without data: in parameters, metrics and thresholds.
fn static_errors(job: &Job) -> Vec<JobError> {
    let mut errors = Vec::new();
    let Some(train) = &job.train else {
        if job.predict.is_some() {
            let error = JobError::at("predict", "`predict` requires a model");
            errors.push(error.hint("add `train`, or name an existing model: `model: NAME@latest`"));
        }
        if job.publish.is_some() {
            errors.push(JobError::at("publish", "publishing fitted features without `train` is not supported yet"));
        }
        if job.folds().is_some() {
            errors.push(JobError::at("split.folds", "`folds` requires a `train` section to cross-validate"));
        }
        return errors;
    };
    if let Err(error) = registry::check_params(&train.algorithm, &train.params) {
        errors.push(JobError::from_learn_error(error));
        return errors;
    }
    if job.columns.target.is_none()
        && registry::learner(&train.algorithm).is_ok_and(|learner| learner.needs_target_with(&train.params))
    {
        let hint = "set the target column: `columns: {target: NAME}`";
        errors.push(JobError::at("columns.target", format!("`{}` needs a target", train.algorithm)).hint(hint));
    }
    errors.extend(job.predict.as_ref().and_then(|section| section.details.error_for_training(train)));
    let task = task_of(train);
    if !task.has_metrics() && (job.evaluate != EvaluateSpec::default() || job.folds().is_some()) {
        let error = JobError::at(
            if job.folds().is_some() { "split.folds" } else { "evaluate" },
            format!("`{}` has no metrics", train.algorithm),
        );
        return vec![error.hint("remove `evaluate` and `folds`; `sheaf models table` prints the results")];
    }
    errors.extend(metric_errors(job, task));
    errors.extend(check_early_stopping(job, train));
    errors.extend(check_folds(job, train));
    errors.extend(check_anomaly_target(job, train));
    for threshold in job.evaluate.metric_thresholds.iter().filter(|threshold| job.split.is_none() && threshold.split != "train") {
        let message = format!("there is no {} split, because the job has no `split`", threshold.split);
        let error = JobError::at(threshold_path(threshold), message);
        errors.push(error.hint("add `split: {by: random, test: 0.2}`"));
    }
    errors
}

/// The name of the parameter that enables early stopping on the validation split.
pub const EARLY_STOPPING: &str = "early_stopping";

/// Returns whether early stopping is enabled.
pub fn stops_early(train: &TrainSpec) -> bool {
    train.params.get(EARLY_STOPPING).is_some_and(|v| !v.is_null() && *v != serde_json::Value::Bool(false))
}

/// Returns an error if cross-validation is not possible: there is no target, or a warm-start model has already seen the
/// rows.
fn check_folds(job: &Job, train: &TrainSpec) -> Option<JobError> {
    job.folds()?;
    let task = task_of(train);
    if job.columns.target.is_none() && !task.is_evaluated_without_target() {
        let error = JobError::at("split.folds", "cross-validation requires a target to evaluate the folds");
        return Some(error.hint("set `columns.target` to a binary column, or remove `folds`"));
    }
    let error = || {
        JobError::at(
            "train.warm_start",
            "`warm_start` cannot be combined with `folds`, because the earlier model may have been trained on the held-out rows",
        )
    };
    job.warm_start().map(|_| error().hint("use a test split instead: `split: {test: 0.2}`"))
}

/// Returns an error if early stopping is enabled without a validation split or folds.
fn check_early_stopping(job: &Job, train: &TrainSpec) -> Option<JobError> {
    let is_enabled = stops_early(train);
    let has_validation_rows = job.folds().is_some() || job.split.as_ref().is_some_and(SplitSpec::has_validation);
    let error = || JobError::at("train.early_stopping", "early stopping requires a validation split");
    (is_enabled && !has_validation_rows).then(|| error().hint("add one: `split: {by: random, validation: 0.1, test: 0.2}`"))
}

/// Returns an error if an anomaly detector is to be evaluated or tuned without a target.
fn check_anomaly_target(job: &Job, train: &TrainSpec) -> Option<JobError> {
    let is_anomaly = task_of(train) == PredictionTask::Anomaly;
    // Any setting in `evaluate` other than the list of data splits (job-file key `splits`) requests an evaluation.
    let evaluate_settings = EvaluateSpec { splits: Vec::new(), ..job.evaluate.clone() };
    let needs_target = is_anomaly && (evaluate_settings != EvaluateSpec::default() || job.tune.is_some());
    let error = || JobError::at("evaluate", "evaluating anomaly scores requires a target");
    let hint = "set `columns.target` to a binary column, which is used only for evaluation, or remove `evaluate`";
    (needs_target && job.columns.target.is_none()).then(|| error().hint(hint))
}

/// Returns errors for metrics that the task does not support, and for invalid split names.
fn metric_errors(job: &Job, task: PredictionTask) -> Vec<JobError> {
    let mut errors = Vec::new();
    for (i, name) in job.evaluate.metrics.iter().enumerate() {
        let is_secondary = job.columns.user.is_some() && metrics::find_secondary_task(task, name).is_some();
        if !is_secondary && !metrics::metric_names(task).contains(&metrics::canonical_name(name)) {
            errors.push(unknown_metric(format!("evaluate.metrics[{i}]"), name, task));
        }
    }
    for threshold in job.evaluate.metric_thresholds.iter().filter(|threshold| job.evaluate.is_built_in(&threshold.metric)) {
        if !metrics::metric_names(task).contains(&metrics::canonical_name(&threshold.metric)) {
            errors.push(unknown_metric(threshold_path(threshold), &threshold.metric, task));
        }
    }
    for (i, name) in job.evaluate.splits.iter().enumerate().filter(|(_, name)| DataSplit::from_name(name).is_none()) {
        let error = JobError::at(format!("evaluate.segments[{i}]"), format!("`{name}` is not a data split"));
        errors.push(error.hint("use train, validation or test"));
    }
    for threshold in job.evaluate.metric_thresholds.iter().filter(|threshold| !job.evaluate.evaluates_split(&threshold.split)) {
        let error = JobError::at(threshold_path(threshold), format!("`evaluate.splits` does not include `{}`", threshold.split));
        errors.push(error.hint("add it to `evaluate.splits`"));
    }
    errors
}

fn threshold_path(threshold: &MetricThreshold) -> String {
    format!("evaluate.limits.{}", threshold.name())
}

fn unknown_metric(path: String, name: &str, task: PredictionTask) -> JobError {
    JobError::at(path, format!("`{name}` is not a metric of {} models", task.name()))
        .hint(format!("use one of: {}", metrics::suggest_metrics(task, name).join(", ")))
}

/// Returns the task of a `train` section, such as regression or binary classification.
pub fn task_of(train: &TrainSpec) -> PredictionTask {
    registry::task(&train.algorithm, &train.params).unwrap_or(PredictionTask::Regression)
}

/// Validates a request to score rows with an existing model.
async fn validate_prediction(
    context: &CoordinatorContext,
    request: &PredictRequest,
    now_ns: i64,
) -> Result<ValidatedRequest, ExecutionError> {
    let artifact = load_artifact(context, request).await?;
    let dataset_plan = plan(&request.job, &context.execution, now_ns).await?;
    let session = context.execution.create_session(now_ns);
    let drift_monitor = DriftMonitor::for_request(&context.registry, request, &artifact).await?;
    let output_rows = sheaf_model_score::scored_output(artifact, request, drift_monitor.as_ref(), &dataset_plan.schema);
    let output_schema = output_rows.compile(dataset_plan.schema.clone(), &session).map_err(ExecutionError::from)?.schema();
    // Check that the output can be written before anything runs.
    let target = request.output_target(String::new());
    target.check(&context.execution.stores).await?;
    target.check_columns(&context.execution.stores, output_schema, /* is_complete */ true).await?;
    let dataset = &dataset_plan.dataset;
    let (units, shards) = (u64::from(dataset.unit_count()), u64::from(dataset_plan.shard_count()));
    // Scoring caches no encoded data, so its memory estimate is zero.
    let estimate = JobSizeEstimate { rows: dataset_plan.rows, row_groups: units, shards, ..JobSizeEstimate::default() };
    let data_fingerprint = dataset.fingerprint();
    context.plans.insert(Job::clone(&request.job), dataset_plan);
    Ok(ValidatedRequest { data_fingerprint, estimate, existing_model: None, warm_start_model: None, scoring_fingerprint: None })
}

/// Loads the artifact of the model that a prediction request refers to.
pub async fn load_artifact(context: &CoordinatorContext, request: &PredictRequest) -> Result<ModelArtifact, ExecutionError> {
    ModelArtifact::load(&context.documents, &request.artifact, &request.model).await
}
