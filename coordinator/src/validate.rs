//! Job validation: checks the whole job against the data before anything runs, so that mistakes fail fast.
//!
//! As many errors as possible are reported together.

pub mod baseline;
mod evaluation;
mod existing;
pub mod monitor;
mod outputs;
mod search;
pub mod sections;
mod warm;

use arrow_schema::SchemaRef;
use serde::Serialize;
use sheaf_dataflow::checks;
use sheaf_dataflow::error::DataError;
use sheaf_dataflow::pipeline::{ColumnUse, Fitting};
use sheaf_dataflow::plan::{Needs, Planned, plan};
use sheaf_dataflow::session::create_session;
use sheaf_dataflow::stores::Stores;
use sheaf_job::{Evaluate, Job, JobError, Limit, Split, Train};
use sheaf_learn::model::Task;
use sheaf_learn::shard::Segment;
use sheaf_learn::{metrics, registry};
use sheaf_records::artifact::Artifact;
use sheaf_records::documents::Documents;
use sheaf_records::fault::Fault;
use sheaf_records::order::{Existing, ModelId, Order, Predict};
use sheaf_records::registry::Registry;
use sheaf_score::watcher::Watcher;

use crate::context::{Context, Estimate};

/// The stores that validation may read.
#[derive(Clone, Copy)]
pub struct Sources<'a> {
    /// Object stores that jobs may read.
    pub stores: &'a Stores,
    /// The model registry.
    pub registry: &'a Registry,
    /// The content-addressed documents in the store.
    pub documents: &'a Documents,
}

/// The result of validating a job request.
#[derive(Debug)]
pub struct Checked {
    /// The fingerprint of the data.
    pub data: String,
    /// The estimated size of the job. The fields about the cluster are not filled in.
    pub estimate: Estimate,
    /// The existing model that the job refers to.
    pub existing: Option<Existing>,
    /// The model that training continues from.
    pub earlier: Option<ModelId>,
    /// The fingerprint of the rows that the `predict` section scores.
    pub scored: Option<String>,
}

/// Models that were resolved for an earlier attempt of the job. A retry uses the same versions.
#[derive(Debug, Default)]
pub struct Known {
    /// The existing model.
    pub existing: Option<Existing>,
    /// The model that training continues from.
    pub earlier: Option<ModelId>,
}

/// The plan of a job, as shown by `sheaf plan`.
#[derive(Debug, Serialize)]
pub struct Plan {
    /// Phases in order.
    pub phases: Vec<String>,
    /// Logical plan of the prepare SQL.
    pub sql: String,
    /// Every prepared column, with its role and the reason why it is or is not used.
    pub columns: Vec<ColumnUse>,
    /// Rows before filters.
    pub rows: u64,
    /// Load units (row groups).
    pub units: u32,
    /// The number of canonical shards, as far as it is known before filters are applied.
    pub shards: u32,
    /// Estimate of the encoded training data in all workers, bytes.
    pub memory_bytes: u64,
    /// Fingerprint of the pinned data.
    pub data: String,
    /// Warnings from planning.
    pub warnings: Vec<String>,
    /// The existing model that the job refers to.
    #[serde(skip)]
    pub existing: Option<Existing>,
    /// The model that training continues from.
    #[serde(skip)]
    pub earlier: Option<ModelId>,
    /// Fingerprint of the rows that the `predict` section scores.
    #[serde(skip)]
    pub scored: Option<String>,
    /// The plan of the job's data, which the job reuses when it starts.
    #[serde(skip)]
    pub planned: Option<Planned>,
    /// The schema of the prepared rows.
    #[serde(skip)]
    pub prepared_schema: SchemaRef,
    /// The schema of the rows that the `predict` section scores.
    #[serde(skip)]
    pub scored_schema: Option<SchemaRef>,
}

/// Validates a job request. Errors carry their paths in the job file. Models in `pinned` are not resolved again.
pub async fn validate(context: &Context, order: &Order, known: Known, now_ns: i64) -> Result<Checked, Fault> {
    match order {
        Order::Run { job } => {
            let sources = Sources { stores: &context.stores, registry: &context.registry, documents: &context.documents };
            let plan = plan_known(&sources, job, known, now_ns).await?;
            if let Some(planned) = plan.planned {
                let job: &Job = plan.existing.as_ref().map_or(job, |existing| &existing.job);
                context.plans.keep(job.clone(), planned);
            }
            let (units, shards) = (u64::from(plan.units), u64::from(plan.shards));
            let estimate = Estimate { rows: plan.rows, units, shards, encoded_bytes: plan.memory_bytes, ..Estimate::default() };
            Ok(Checked { data: plan.data, estimate, existing: plan.existing, earlier: plan.earlier, scored: plan.scored })
        }
        Order::Predict(order) => predict(context, order, now_ns).await,
    }
}

/// Plans and validates a job.
pub async fn plan_job(sources: &Sources<'_>, job: &Job, now_ns: i64) -> Result<Plan, Fault> {
    plan_known(sources, job, Known::default(), now_ns).await
}

async fn plan_known(sources: &Sources<'_>, job: &Job, known: Known, now_ns: i64) -> Result<Plan, Fault> {
    let plan = match (&job.model, job.warm_start()) {
        (Some(reference), _) => existing::plan_with(sources, job, reference, known.existing, now_ns).await,
        (None, Some(reference)) => warm::plan_with(sources, job, reference, known.earlier, now_ns).await,
        (None, None) => plan_training(sources, job, now_ns).await,
    }?;
    outputs::check(sources, job, &plan, now_ns).await?;
    Ok(plan)
}

async fn plan_training(sources: &Sources<'_>, job: &Job, now_ns: i64) -> Result<Plan, Fault> {
    let stores = sources.stores;
    let mut errors = static_errors(job);
    errors.extend(sections::folders(stores, job).await);
    let planned = match plan(job, stores, now_ns).await {
        Ok(planned) => planned,
        Err(DataError::Job(error)) => {
            errors.insert(0, error);
            return Err(Fault::job(errors));
        }
        Err(other) => return Err(other.into()),
    };
    errors.extend(check_errors(stores, job, &planned, now_ns).await?);
    let fitting = match Fitting::new(job, &planned.schema) {
        Ok(fitting) if errors.is_empty() => fitting,
        Ok(_) => return Err(Fault::job(errors)),
        Err(more) => return Err(Fault::job([errors, more].concat())),
    };
    if let Some(error) = unfit(job, &fitting) {
        return Err(Fault::job(vec![error]));
    }
    search::check(job, &planned)?;
    if let Some(train) = &job.train {
        evaluation::check(sources, job, task_of(train), &planned).await?;
        monitor::check(job, task_of(train), &planned)?;
    }
    let columns = fitting.roles();
    monitor::check_read(job, &columns)?;
    let scored = match &job.predict {
        Some(section) => Some(sections::plan_scored(stores, job, section, &planned, &columns, now_ns).await?),
        None => None,
    };
    let plan = describe(job, &planned, columns, scored);
    Ok(Plan { planned: Some(planned), ..plan })
}

/// Returns the errors in the job's checks, including checks on other tables.
async fn check_errors(stores: &Stores, job: &Job, planned: &Planned, now_ns: i64) -> Result<Vec<JobError>, Fault> {
    let mut errors = Vec::new();
    // Any dates are sufficient to test whether the check can be planned.
    let known = checks::Known { prepared: &planned.schema, dates: &[now_ns, 0] };
    for group in checks::groups(job) {
        let place = group.place();
        let schema = match &group.rows {
            checks::Rows::Prepared => planned.schema.clone(),
            rows => match rows.job(job, &place, known) {
                Ok(own) => match plan(&own, stores, now_ns).await {
                    Ok(planned) => planned.schema,
                    // The error's path refers to a generated job, so replace it with the path of the check.
                    Err(DataError::Job(error)) => {
                        errors.push(JobError { path: place, ..error });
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
        errors.extend(checks::Planned::new(job, &group, &schema).err().into_iter().flatten());
    }
    Ok(errors)
}

/// Returns an error that can be detected only once the features are known.
fn unfit(job: &Job, fitting: &Fitting) -> Option<JobError> {
    let details = job.predict.as_ref().map(|section| &section.details);
    let refused = fitting.refused_by_learner(job).or_else(|| details?.too_wide(fitting.outline().features.len()));
    refused.or_else(|| not_exported(job, fitting)).or_else(|| reject_sparse_contributions(job, fitting))
}

/// Returns an error if the job asks for the contributions of trees over sparse features.
fn reject_sparse_contributions(job: &Job, fitting: &Fitting) -> Option<JobError> {
    job.predict.as_ref()?.details.explain?;
    let learner = job.train.as_ref()?.algorithm.as_str();
    let has_leaves = registry::ALGORITHMS.iter().any(|entry| entry.name == learner && entry.details.contains(&"leaves"));
    (has_leaves && fitting.outline().is_sparse()).then(|| {
        JobError::at("predict.explain", "contributions are not available for trees over sparse features")
            .hint("remove `explain`, and use the model's importances instead")
    })
}

/// Returns an error if the model cannot be exported in the requested format.
fn not_exported(job: &Job, fitting: &Fitting) -> Option<JobError> {
    job.publish.as_ref().filter(|publish| !publish.export.is_empty())?;
    if job.train.as_ref().is_some_and(|train| task_of(train) == Task::Cluster) {
        let error = JobError::at("publish.export", "clustering models cannot be exported to ONNX");
        return Some(error.hint("remove `export`, and use `sheaf predict` to assign rows to clusters"));
    }
    let features = fitting.outline().features;
    let hashed = features.iter().find(|feature| feature.kind.is_sparse())?;
    let message = format!("feature `{}` is sparse, and ONNX export does not support sparse features", hashed.name);
    Some(JobError::at("publish.export", message).hint("encode its columns with one_hot, or remove `export`"))
}

fn describe(job: &Job, planned: &Planned, columns: Vec<ColumnUse>, scored: Option<Planned>) -> Plan {
    let used = columns.iter().filter(|c| c.used).count() as u64;
    let rows = planned.rows;
    let mut phases = vec!["plan"];
    match planned.needs {
        Needs::Nothing => phases.push("prepare (shards point into the files)"),
        Needs::Count => phases.push("prepare (counts what the filter keeps)"),
        Needs::Materialise => phases.push("prepare (writes canonical shards)"),
        Needs::Query => phases.push("prepare (runs the query on the workers and writes canonical shards)"),
    }
    phases.extend(vec!["prepare for checks"; checks::others(job)]);
    phases.extend((!job.checks.is_empty()).then_some("check"));
    phases.extend(job.write.prepared.as_ref().map(|_| "write prepared"));
    let reads_rows = matches!(job.split, Some(Split::Time(_) | Split::Random { strata: Some(_), .. }));
    phases.extend((reads_rows || (job.folds().is_some() && job.fold_group().is_some())).then_some("split"));
    phases.extend(job.model.is_none().then_some(["profile", "fit features"]).into_iter().flatten());
    phases.extend(job.tune.as_ref().map(|_| "tune"));
    phases.extend(job.write.features.as_ref().map(|_| "write features"));
    phases.extend(job.folds().filter(|_| job.tune.is_none()).map(|_| "cross-validate"));
    phases.extend(job.train.as_ref().map(|_| "train"));
    phases.extend((job.evaluate.calibrate.is_some() || job.evaluate.threshold.is_some()).then_some("decide"));
    let measured = |train: &&Train| job.columns.target.is_some() || task_of(train) == Task::Cluster;
    phases.extend(job.train.as_ref().filter(measured).map(|_| "evaluate"));
    phases.extend(job.evaluate.looks_closer().then_some("assess"));
    phases.extend(job.evaluate.explain.as_ref().map(|_| "explain"));
    phases.extend(job.train.as_ref().map(|_| "publish"));
    phases.extend(scored.as_ref().map(|_| "predict"));
    let mut warnings = planned.warnings.clone();
    warnings.extend(scored.iter().flat_map(|scored| scored.warnings.clone()).map(|w| format!("predict: {w}")));
    Plan {
        phases: phases.into_iter().map(str::to_owned).collect(),
        sql: planned.explain.clone(),
        columns,
        rows,
        units: planned.dataset.units(),
        shards: planned.shards(),
        memory_bytes: rows * (used + 2) * 8,
        data: planned.dataset.fingerprint(),
        warnings,
        existing: None,
        earlier: None,
        prepared_schema: planned.schema.clone(),
        scored_schema: scored.as_ref().map(|scored| scored.schema.clone()),
        scored: scored.map(|scored| scored.dataset.fingerprint()),
        planned: None,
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
        errors.push(JobError::of_learner(error));
        return errors;
    }
    if job.columns.target.is_none() && registry::learner(&train.algorithm).is_ok_and(|learner| learner.needs_target()) {
        let hint = "set the target column: `columns: {target: NAME}`";
        errors.push(JobError::at("columns.target", format!("`{}` needs a target", train.algorithm)).hint(hint));
    }
    errors.extend(job.predict.as_ref().and_then(|section| section.details.refused_after(train)));
    let task = task_of(train);
    errors.extend(metric_errors(job, task));
    errors.extend(no_validation(job, train));
    errors.extend(folds_without_use(job, train));
    errors.extend(nothing_to_measure_by(job, train));
    for limit in job.evaluate.limits.iter().filter(|limit| job.split.is_none() && limit.segment != "train") {
        let message = format!("there is no {} split, because the job has no `split`", limit.segment);
        let error = JobError::at(place_of(limit), message);
        errors.push(error.hint("add `split: {by: random, test: 0.2}`"));
    }
    errors
}

/// The name of the parameter that enables early stopping on the validation split.
pub const EARLY_STOPPING: &str = "early_stopping";

/// Returns whether early stopping is enabled.
pub fn stops_early(train: &Train) -> bool {
    train.params.get(EARLY_STOPPING).is_some_and(|v| !v.is_null() && *v != serde_json::Value::Bool(false))
}

/// Returns an error if cross-validation is not possible: there is no target, or a warm-start model has already seen the
/// rows.
fn folds_without_use(job: &Job, train: &Train) -> Option<JobError> {
    job.folds()?;
    let task = task_of(train);
    if job.columns.target.is_none() && task != Task::Cluster {
        let error = JobError::at("split.folds", "cross-validation requires a target to evaluate the folds");
        return Some(error.hint("set `columns.target` to a binary column, or remove `folds`"));
    }
    let error = || JobError::at("train.warm_start", "`warm_start` cannot be combined with `folds`, because the earlier model may have been trained on the held-out rows");
    job.warm_start().map(|_| error().hint("use a test split instead: `split: {test: 0.2}`"))
}

/// Returns an error if early stopping is enabled without a validation split or folds.
fn no_validation(job: &Job, train: &Train) -> Option<JobError> {
    let asked = stops_early(train);
    let there = job.folds().is_some() || job.split.as_ref().is_some_and(Split::has_validation);
    let error = || JobError::at("train.early_stopping", "early stopping requires a validation split");
    (asked && !there).then(|| error().hint("add one: `split: {by: random, validation: 0.1, test: 0.2}`"))
}

/// Returns an error if an anomaly detector is to be evaluated or tuned without a target.
fn nothing_to_measure_by(job: &Job, train: &Train) -> Option<JobError> {
    let free = task_of(train) == Task::Anomaly;
    let wanted = Evaluate { segments: Vec::new(), ..job.evaluate.clone() };
    let asked = free && (wanted != Evaluate::default() || job.tune.is_some());
    let error = || JobError::at("evaluate", "evaluating anomaly scores requires a target");
    let hint = "set `columns.target` to a binary column, which is used only for evaluation, or remove `evaluate`";
    (asked && job.columns.target.is_none()).then(|| error().hint(hint))
}

/// Returns errors for metrics that the task does not support, and for invalid split names.
fn metric_errors(job: &Job, task: Task) -> Vec<JobError> {
    let mut errors = Vec::new();
    for (i, name) in job.evaluate.metrics.iter().enumerate() {
        if !metrics::known(task).contains(&metrics::canonical_name(name)) {
            errors.push(unknown_metric(format!("evaluate.metrics[{i}]"), name, task));
        }
    }
    for limit in job.evaluate.limits.iter().filter(|limit| job.evaluate.is_built_in(&limit.metric)) {
        if !metrics::known(task).contains(&metrics::canonical_name(&limit.metric)) {
            errors.push(unknown_metric(place_of(limit), &limit.metric, task));
        }
    }
    for (i, name) in job.evaluate.segments.iter().enumerate().filter(|(_, name)| Segment::of_name(name).is_none()) {
        let error = JobError::at(format!("evaluate.segments[{i}]"), format!("`{name}` is not a data split"));
        errors.push(error.hint("use train, validation or test"));
    }
    for limit in job.evaluate.limits.iter().filter(|limit| !job.evaluate.measures(&limit.segment)) {
        let error = JobError::at(place_of(limit), format!("`evaluate.segments` does not include `{}`", limit.segment));
        errors.push(error.hint("add it to `evaluate.segments`"));
    }
    errors
}

fn place_of(limit: &Limit) -> String {
    format!("evaluate.limits.{}", limit.name())
}

fn unknown_metric(place: String, name: &str, task: Task) -> JobError {
    JobError::at(place, format!("`{name}` is not a metric of {} models", task.name()))
        .hint(format!("use one of: {}", metrics::instead(task, name).join(", ")))
}

/// Returns the task of a `train` section, such as regression or binary classification.
pub fn task_of(train: &Train) -> Task {
    registry::task(&train.algorithm, &train.params).unwrap_or(Task::Regression)
}

async fn predict(context: &Context, order: &Predict, now_ns: i64) -> Result<Checked, Fault> {
    let artifact = load_artifact(context, order).await?;
    let planned = plan(&order.job, &context.stores, now_ns).await?;
    let session = create_session(&context.stores, now_ns);
    let watcher = Watcher::of_order(&context.registry, order, &artifact).await?;
    let rows = sheaf_score::rows(artifact, order, watcher.as_ref(), &planned.schema);
    let columns = rows.compile(planned.schema.clone(), &session).map_err(Fault::from)?.schema();
    // Check that the output can be written before anything runs.
    let target = order.target(String::new());
    target.check(&context.stores).await?;
    target.check_columns(&context.stores, columns, true).await?;
    let dataset = &planned.dataset;
    let (units, shards) = (u64::from(dataset.units()), u64::from(planned.shards()));
    // Scoring caches no encoded data, so its memory estimate is zero.
    let estimate = Estimate { rows: planned.rows, units, shards, ..Estimate::default() };
    let data = dataset.fingerprint();
    context.plans.keep(Job::clone(&order.job), planned);
    Ok(Checked { data, estimate, existing: None, earlier: None, scored: None })
}

/// Loads the artifact of the model that a prediction request refers to.
pub async fn load_artifact(context: &Context, order: &Predict) -> Result<Artifact, Fault> {
    Artifact::load(&context.documents, &order.artifact, &order.model).await
}
