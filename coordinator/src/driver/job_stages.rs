//! Job stages: the versions of a job's specification, in the order in which the driver derives them from the submitted one.
//!
//! Each has its own type, so that a phase cannot be given the wrong one.

use sheaf_job_spec::{Job, SplitSpec};

/// A job with the settings that depend on its rows, such as time boundaries and the frequency of a forecast.
pub(super) struct ResolvedJob(pub Box<Job>);

/// A job in which `auto` is replaced by feature steps and learners. Parameters that the user left out are still unset.
pub(super) struct ExpandedJob(pub Box<Job>);

/// A job with the defaults that adapt to the table. It still has all candidates of its search, and its validation rows.
pub(super) struct SearchJob(pub Box<Job>);

/// The job that trains the final model: the best candidate of a search, or the only one.
pub(super) struct SelectedJob(pub Box<Job>);

/// The job in a model's record: the selected one, with the split as it was submitted.
pub(super) struct RecordedJob {
    pub job: Box<Job>,
    /// The split that the final model was trained with.
    pub resolved_split: Option<SplitSpec>,
}

impl ExpandedJob {
    /// Returns whether the job has features or a model to fit. Columns that are only written need not be valid features.
    pub fn fits_anything(&self) -> bool {
        self.0.train.is_some() || self.0.write.features.is_some() || self.0.all_steps().next().is_some()
    }

    pub fn with_adaptive_defaults(&self, rows: u64) -> SearchJob {
        SearchJob(Box::new(self.0.with_adaptive_defaults(rows)))
    }
}

impl SelectedJob {
    pub fn for_record(&self, submitted: &Job) -> RecordedJob {
        let job = Box::new(Job { split: submitted.split.clone(), ..Job::clone(&self.0) });
        RecordedJob { job, resolved_split: self.0.split.clone() }
    }
}
