//! Validation of a hyperparameter search against the data.
//!
//! Every learner must be compatible with the columns, as must every listed value and range endpoint of a feature step.

use sheaf_dataflow::pipeline::Fitting;
use sheaf_dataflow::plan::Planned;
use sheaf_job::{Job, JobError, MOST_TRIALS};
use sheaf_learn::search::Candidate;
use sheaf_records::fault::Fault;

use super::{static_errors, unfit};

/// Checks the search of a job, if it has one.
pub fn check(job: &Job, planned: &Planned) -> Result<(), Fault> {
    let Some(tune) = &job.tune else { return Ok(()) };
    if job.train.is_none() || tune.learners.is_empty() || !(1..=MOST_TRIALS).contains(&tune.trials) {
        return Err(JobError::at("tune", format!("a search requires a learner and between 1 and {MOST_TRIALS} trials")).into());
    }
    let refusal = |candidate: &Candidate, place: String| {
        // An invalid combination of values is not an error here. It becomes a failed trial.
        let own = job.of_candidate(candidate).ok()?;
        let of_features = || {
            Fitting::new(&own, &planned.schema).map_or_else(|errors| errors.into_iter().next(), |fitting| unfit(&own, &fitting))
        };
        let error = static_errors(&own).into_iter().next().or_else(of_features)?;
        Some(JobError { path: place, ..error })
    };
    let alone = |learner: usize| Candidate { learner, ..Candidate::default() };
    let mut errors: Vec<JobError> =
        (0..tune.learners.len()).filter_map(|at| refusal(&alone(at), format!("train[{at}]"))).collect();
    for (at, axis) in tune.space.iter().enumerate().filter(|(_, axis)| axis.path.starts_with("features.")) {
        let mut values = axis.domain.corners().into_iter();
        errors.extend(values.find_map(|value| refusal(&alone(0).with(axis, value), format!("tune.space[{at}]"))));
    }
    if errors.is_empty() { Ok(()) } else { Err(Fault::job(errors)) }
}
