//! AutoML: expands `train: {algorithm: auto}` into an ordinary hyperparameter search with stacking.
//!
//! The expansion is a pure function of the job, the columns and their profile. The model's record stores the expanded job,
//! so that later changes to the portfolio do not affect its reproduction.

mod boosting_defaults;
mod category_pairs;
mod portfolio;
mod preprocessing;

use std::collections::BTreeMap;

use serde_json::Value;
use sheaf_errors::JobError;
use sheaf_learn::algorithms::auto;
use sheaf_learn::metrics::{self, MetricDefinition};
use sheaf_learn::search::SearchMethod;
use sheaf_learn_statistics::profile::{ColumnProfile, ProfileValue};
use sheaf_model_spec::parameter_reader::ParameterReader;
use sheaf_model_spec::task::PredictionTask;
use sheaf_model_spec::task::PredictionTask::{Binary, Multiclass, Regression};
use sheaf_table_spec::duration::JobDuration;
use sheaf_table_spec::feature_type::FeatureType;

use self::preprocessing::ColumnGroups;
use crate::column_analysis::MAX_INTEGER_CLASSES;
use crate::features::schema::{FeatureColumn, FeatureSchema};
use crate::{Job, SplitSpec, TrainSpec, TuneSpec};

/// With fewer held-out rows in the minority class, the AUC is mostly noise, and undefined in a fold without any.
const MIN_ROWS_FOR_AUC: f64 = 100.0;
/// The assumed number of validation rows per training row, if a column or a date selects them.
const USUAL_VALIDATION_RATIO: f64 = 0.125;

impl TrainSpec {
    /// Returns whether this is `algorithm: auto`.
    pub fn is_auto(&self) -> bool {
        self.algorithm == auto::ENTRY.name
    }
}

/// The search that an `auto` job stands for.
pub struct ExpandedJob {
    /// The job with the search.
    pub job: Job,
    /// The choices that the user should review.
    pub warnings: Vec<String>,
}

/// Returns the most plausible task that suits the job's metrics and settings.
fn infer_task(job: &Job, metric: Option<&str>, ty: Option<FeatureType>, target: Option<&ColumnProfile>) -> PredictionTask {
    let is_indicator = |target: &ColumnProfile| {
        target.distinct == 2 && target.top.iter().all(|top| matches!(top.value, ProfileValue::Number(0.0 | 1.0)))
    };
    let has_few_values = target.is_some_and(|target| target.distinct <= MAX_INTEGER_CLASSES);
    let candidates = match ty {
        _ if job.forecast.is_some() => return Regression,
        _ if job.columns.positive.is_some() => return Binary,
        _ if ty == Some(FeatureType::Bool) || target.is_some_and(is_indicator) => [Binary, Multiclass, Regression],
        Some(ty) if !ty.is_number() || (ty.is_integer() && has_few_values) => [Multiclass, Binary, Regression],
        _ => [Regression, Multiclass, Binary],
    };
    let evaluate = &job.evaluate;
    let is_suitable = |task: &PredictionTask| {
        let thresholds = evaluate.metric_thresholds.iter().map(|threshold| &threshold.metric);
        let mut names = evaluate.metrics.iter().chain(thresholds).map(String::as_str).chain(metric);
        names.all(|name| !evaluate.is_built_in(name) || MetricDefinition::parse(*task, name).is_ok())
            && (*task == Binary || (evaluate.calibrate.is_none() && evaluate.threshold.is_none() && evaluate.fairness.is_none()))
            && (*task == Regression || (job.columns.target_transform.is_none() && evaluate.prediction_intervals.is_none()))
    };
    candidates.into_iter().find(is_suitable).unwrap_or(candidates[0])
}

/// Rejects the metrics that exist only for binary classification. `target` has more than two values.
fn reject_binary_metrics(job: &Job, metric: Option<&str>, target: &str) -> Result<(), JobError> {
    let listed = job.evaluate.metrics.iter().map(|name| ("evaluate.metrics", name.as_str()));
    for (path, name) in metric.map(|name| ("train.metric", name)).into_iter().chain(listed) {
        let supports = |task: PredictionTask| MetricDefinition::parse(task, name).is_ok();
        if supports(Binary) && !supports(Multiclass) && !supports(Regression) {
            let message = format!("`{name}` needs a binary target, but `{target}` has more than two values");
            let hint =
                "use a metric such as `rmse` for a quantity or `log_loss` for classes, or make the target binary in `prepare`";
            return Err(JobError::at(path, message).hint(hint));
        }
    }
    Ok(())
}

/// Estimates the number of rows on which trials are compared, per training row.
fn estimate_held_out_ratio(job: &Job) -> f64 {
    match (&job.split, job.folds()) {
        (Some(SplitSpec::Time(_)), Some(folds)) => (f64::from(folds) * USUAL_VALIDATION_RATIO).min(1.0),
        (_, Some(_)) => 1.0,
        (Some(SplitSpec::Random { test, validation, .. }), None) => validation / (1.0 - test - validation),
        _ => USUAL_VALIDATION_RATIO,
    }
}

/// Expands a job. `schema` has the columns after the job's own feature steps. Before the data is read, `profile` is empty,
/// and the result serves only for validation.
///
/// # Errors
/// Fails if a parameter is invalid, or if no learner suits the columns.
pub fn expand(job: &Job, train: &TrainSpec, schema: &FeatureSchema, profile: &[ColumnProfile]) -> Result<ExpandedJob, JobError> {
    let params = ParameterReader::new(&train.params, auto::ENTRY.params).map_err(JobError::from_learn_error)?;
    let profiles: BTreeMap<&str, &ColumnProfile> = profile.iter().map(|column| (column.name.as_str(), column)).collect();
    let (target, metric) = (job.columns.target.as_deref().unwrap_or_default(), params.get("metric").and_then(Value::as_str));
    let (target_type, target_profile) = (schema.get(target).and_then(FeatureColumn::ty), profiles.get(target).copied());
    let given_task = (auto::ENTRY.task)(&train.params);
    let task = given_task.unwrap_or_else(|| infer_task(job, metric, target_type, target_profile));
    if task == Binary && given_task.is_none() && target_profile.is_some_and(|target| target.distinct > 2) {
        reject_binary_metrics(job, metric, target)?;
    }
    let default_metric = job.evaluate.metric_names(task).into_iter().next().unwrap_or_default();
    let is_rare = |target: &ColumnProfile| {
        target
            .top
            .first()
            .is_some_and(|top| target.rows.saturating_sub(top.rows) as f64 * estimate_held_out_ratio(job) < MIN_ROWS_FOR_AUC)
    };
    let needs_log_loss = task == Binary && job.evaluate.metrics.is_empty() && target_profile.is_some_and(is_rare);
    let metric = metric.or(job.forecast.as_ref().map(|_| crate::forecast::DEFAULT_METRIC));
    let metric = metric.unwrap_or(if needs_log_loss { metrics::LOG_LOSS } else { &default_metric });
    let objective = MetricDefinition::parse(task, metric).ok().map(|metric| (metric.name.to_owned(), metric.higher_is_better));
    let objective = objective.or_else(|| job.evaluate.is_forecast_metric(metric).then(|| (metric.to_owned(), false)));
    let (metric, maximize) = objective.ok_or_else(|| {
        JobError::at("train.metric", format!("`{metric}` is not a built-in metric of {} models", task.name()))
            .hint(format!("set `task`, or use one of: {}", metrics::suggest_metrics(task, metric).join(", ")))
    })?;
    let parse_budget = |value: &Value| {
        let error = || JobError::at("train.budget", format!("{value} is not a duration")).hint("write `90s`, `30min` or `2h`");
        value.as_str().and_then(JobDuration::parse).map(|duration| duration.seconds).ok_or_else(error)
    };
    let mut tune = TuneSpec {
        search: SearchMethod::Tpe,
        trials: params.integer("trials").map_err(JobError::from_learn_error)? as usize,
        metric,
        maximize,
        learners: Vec::new(),
        space: Vec::new(),
        steps: BTreeMap::new(),
        // Without folds, pruning would stop the portfolio's models, which the ensemble needs.
        prune: job.folds().is_some(),
        refit: true,
        budget_s: params.get("budget").map(parse_budget).transpose()?,
        seed: None,
        fixed_candidate: None,
        portfolio: Vec::new(),
        has_baseline: false,
        stack: params.flag("stack").map_err(JobError::from_learn_error)?,
    };
    let columns = ColumnGroups::new(schema, &profiles);
    let (rows, classes) = target_profile.map_or((1, 1), |target| (target.rows, target.distinct));
    let is_listed = |family: &str| match params.get("algorithms") {
        Some(Value::Array(names)) => names.iter().any(|name| name == family),
        name => name.is_none_or(|name| name == family),
    };
    portfolio::fill(&mut tune, job, &columns, (task, rows, if task == Multiclass { classes } else { 1 }), is_listed)?;
    let mut warnings = Vec::from_iter(columns.describe_unused());
    if given_task.is_none() && task == Multiclass && classes > 2 && target_type.is_some_and(FeatureType::is_number) {
        warnings.push(format!("the {classes} values of `{target}` are treated as classes; set `task` in `train` to choose"));
    }
    Ok(ExpandedJob { job: Job { train: tune.learners.first().cloned(), tune: Some(Box::new(tune)), ..job.clone() }, warnings })
}
