//! Validation of a hyperparameter search (the `tune` section) against the data.
//!
//! Every candidate learner must be compatible with the columns. So must every listed value and range endpoint of a
//! feature preprocessing parameter that the search varies.

use sheaf_data_features::pipeline::{PipelineFitter, expand_auto};
use sheaf_data_shards::plan::DatasetPlan;
use sheaf_errors::{ExecutionError, JobError};
use sheaf_job_spec::{Job, MAX_TRIALS, PredictionDetails};
use sheaf_learn::search::SearchCandidate;
use sheaf_sql_planner::execution_context::ExecutionContext;

use super::{check_features, static_errors};

/// Returns a provisional expansion of `algorithm: auto`, from the column types alone.
pub(super) async fn expand_before_profiling(
    execution: &ExecutionContext,
    job: &Job,
    now_ns: i64,
) -> Result<Option<Job>, ExecutionError> {
    if !job.train.as_ref().is_some_and(|train| train.is_auto()) {
        return Ok(None);
    }
    let schema = sheaf_data_features::plan::plan(job, execution, now_ns).await?.schema;
    Ok(expand_auto(job, &schema, &[]).map_err(ExecutionError::job)?.map(|expanded| expanded.job))
}

/// Returns an error if the job needs something that an ensemble cannot provide.
fn check_stacking(job: &Job) -> Option<JobError> {
    let task = super::task_of(job.train.as_ref().filter(|_| job.stacks())?);
    if !task.info().is_stackable || job.columns.learner_keys().next().is_some() {
        return Some(
            JobError::at("tune.stack", "stacking needs regression or classification over features").hint("remove `stack`"),
        );
    }
    let is_supported =
        |details: &PredictionDetails| *details == PredictionDetails { explain: details.explain, ..PredictionDetails::default() };
    let conflicts = [
        ("publish.export", job.publish.as_ref().is_some_and(|publish| !publish.export.is_empty())),
        ("write.features", job.write.features.is_some()),
        ("predict", job.predict.as_ref().is_some_and(|section| !is_supported(&section.details))),
    ];
    let (path, _) = conflicts.into_iter().find(|(_, is_set)| *is_set)?;
    let subject = if path == "predict" { "the optional outputs, other than `explain`, of " } else { "" };
    Some(
        JobError::at(path, format!("a stacked ensemble does not support {subject}`{path}`"))
            .hint("set `stack: false` to get a single model"),
    )
}

/// Checks the search of a job, if it has one.
pub fn check(job: &Job, dataset_plan: &DatasetPlan) -> Result<(), ExecutionError> {
    let Some(tune) = &job.tune else { return Ok(()) };
    if job.train.is_none() || tune.learners.is_empty() || !(1..=MAX_TRIALS).contains(&tune.trials) {
        return Err(JobError::at("tune", format!("a search requires a learner and between 1 and {MAX_TRIALS} trials")).into());
    }
    if let Some(error) = check_stacking(job) {
        return Err(error.into());
    }
    let check_candidate = |candidate: &SearchCandidate, path: String| {
        // An invalid combination of values is not an error here. It becomes a failed trial.
        let trial_job = job.with_candidate(candidate).ok()?;
        let feature_error = || {
            PipelineFitter::new(&trial_job, &dataset_plan.schema)
                .map_or_else(|errors| errors.into_iter().next(), |fitter| check_features(&trial_job, &fitter))
        };
        let error = static_errors(&trial_job).into_iter().next().or_else(feature_error)?;
        Some(JobError { path, ..error })
    };
    let default_candidate = |learner: usize| SearchCandidate { learner, ..SearchCandidate::default() };
    let mut errors: Vec<JobError> = (0..tune.learners.len())
        .filter_map(|index| check_candidate(&default_candidate(index), format!("train[{index}]")))
        .collect();
    // An axis is one searched parameter. Report at most one error for each axis that varies a feature step.
    for (index, axis) in tune.space.iter().enumerate().filter(|(_, axis)| axis.path.starts_with("features.")) {
        let mut values = axis.domain.boundary_values().into_iter();
        errors
            .extend(values.find_map(|value| {
                check_candidate(&default_candidate(0).with_value(axis, value), format!("tune.space[{index}]"))
            }));
    }
    if errors.is_empty() { Ok(()) } else { Err(ExecutionError::job(errors)) }
}
