//! Validation of a hyperparameter search (the `tune` section) against the data.
//!
//! Every candidate learner must be compatible with the columns. So must every listed value and range endpoint of a
//! feature preprocessing parameter that the search varies.

use sheaf_dataflow::pipeline::PipelineFitter;
use sheaf_dataflow::plan::DatasetPlan;
use sheaf_job::{Job, JobError, MAX_TRIALS};
use sheaf_learn::search::SearchCandidate;
use sheaf_records::error::ExecutionError;

use super::{check_features, static_errors};

/// Checks the search of a job, if it has one.
pub fn check(job: &Job, dataset_plan: &DatasetPlan) -> Result<(), ExecutionError> {
    let Some(tune) = &job.tune else { return Ok(()) };
    if job.train.is_none() || tune.learners.is_empty() || !(1..=MAX_TRIALS).contains(&tune.trials) {
        return Err(JobError::at("tune", format!("a search requires a learner and between 1 and {MAX_TRIALS} trials")).into());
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
