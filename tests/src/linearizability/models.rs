//! Sequential models of the objects that clients change: the job of an idempotency key, and a model alias.

use super::SequentialModel;

/// The status of a job that ends only if it is canceled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum JobStatus {
    /// The job is queued or running.
    Active,
    /// Cancellation has been requested, and the job has not ended yet.
    Cancelling,
    /// The job has ended.
    Cancelled,
}

/// A request that concerns the job of one idempotency key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JobOperation {
    /// A submission that was acknowledged.
    Submit {
        /// The job ID in the response.
        job: String,
        /// Whether the response says that this request created the job.
        is_new: bool,
    },
    /// A submission without a response.
    UnknownSubmit,
    /// A cancellation that was acknowledged.
    Cancel {
        /// Whether the response says that the job had already ended. Such a response is also a [`Self::Read`].
        had_ended: bool,
    },
    /// A cancellation without a response.
    UnknownCancel,
    /// A read that returned the job's ID and status, or found no job.
    Read(Option<(String, JobStatus)>),
}

/// The state of an idempotency key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct JobState {
    /// The job ID, once a response has revealed it.
    job: Option<String>,
    /// The status, or `None` if no job has this key.
    status: Option<JobStatus>,
}

impl JobState {
    /// Returns the state after a response that names `job`, or `None` if the key belongs to another job.
    fn with_job(&self, job: &str, status: JobStatus) -> Option<Self> {
        self.job.as_deref().is_none_or(|known| known == job).then(|| Self { job: Some(job.to_owned()), status: Some(status) })
    }

    fn with_status(&self, status: JobStatus) -> Self {
        Self { job: self.job.clone(), status: Some(status) }
    }
}

impl SequentialModel for JobState {
    type Operation = JobOperation;

    fn apply(&self, operation: &JobOperation) -> Option<Self> {
        use JobStatus::{Active, Cancelled, Cancelling};
        match (operation, self.status) {
            // A client that retries may find the job that its own first attempt created, so `is_new` may be false.
            (JobOperation::Submit { job, .. }, None) => self.with_job(job, Active),
            (JobOperation::Submit { job, is_new: false }, Some(status)) => self.with_job(job, status),
            (JobOperation::UnknownSubmit, None) => Some(self.with_status(Active)),
            // Likewise, a job that had ended may have been canceled by the client's own first attempt.
            (JobOperation::Cancel { .. } | JobOperation::UnknownCancel, Some(Active | Cancelling)) => {
                Some(self.with_status(Cancelling))
            }
            (JobOperation::Cancel { had_ended: true }, Some(Cancelled)) => Some(self.clone()),
            (JobOperation::Read(None), None) => Some(self.clone()),
            // A job ends by itself at some time after its cancellation was requested.
            (JobOperation::Read(Some((job, Cancelled))), Some(Cancelling)) => self.with_job(job, Cancelled),
            (JobOperation::Read(Some((job, seen))), Some(status)) if *seen == status => self.with_job(job, status),
            _ => None,
        }
    }
}

/// A request that concerns one alias of a model.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AliasOperation {
    /// An unconditional promotion, as by a job's `publish.alias`. It also represents a promotion without a response.
    Set(u64),
    /// A successful `sheaf models promote`, which is a compare-and-swap.
    Swap {
        /// The version that the response reports as replaced.
        before: Option<u64>,
        /// The promoted version.
        version: u64,
    },
    /// A read that returned a version, or found no alias.
    Read(Option<u64>),
}

/// The version that an alias points to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct AliasState(Option<u64>);

impl SequentialModel for AliasState {
    type Operation = AliasOperation;

    fn apply(&self, operation: &AliasOperation) -> Option<Self> {
        match *operation {
            AliasOperation::Set(version) => Some(Self(Some(version))),
            // A promotion also succeeds if a concurrent one has already promoted the same version.
            AliasOperation::Swap { before, version } => {
                (self.0 == before || self.0 == Some(version)).then_some(Self(Some(version)))
            }
            AliasOperation::Read(version) => (self.0 == version).then_some(*self),
        }
    }
}
