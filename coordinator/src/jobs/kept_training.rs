//! The files of a module's training that outlive a failed or cancelled job, so that its retry can continue.
//!
//! ```text
//! jobs/ID/training/checkpoints/HASH-STAGE-EPOCH-KEY
//! jobs/ID/training/stage-STAGE/BLOB
//! ```
//!
//! `KEY` is the hash of everything that the training depends on. A checkpoint is always removed before the blobs that it
//! refers to, so they exist for as long as it does. A retry copies the blobs, and therefore shares no file with another job.

use futures::{StreamExt as _, TryStreamExt as _};
use sheaf_cluster_scheduler::id::JobId;
use sheaf_cluster_scheduler::replicated_state::{JobOutcome, JobRecord, JobState};
use sheaf_data_storage::json_store::JsonStore;
use sheaf_errors::{DiagnosticCode, ExecutionError};
use tracing::warn;

use crate::context::CoordinatorContext;
use crate::tenancy;

/// The subdirectory of a job that has these files.
pub(crate) const TRAINING_DIR: &str = "training";

/// The name of the phase that trains the final model.
pub(crate) const TRAIN_PHASE: &str = "train";

/// The number of blobs that are copied at once. Each has up to about 50 MB.
const CONCURRENT_COPIES: usize = 4;

/// Returns the directory of a job's training, relative to the store.
pub(crate) fn training_directory(job: &str) -> String {
    format!("jobs/{job}/{TRAINING_DIR}")
}

/// Returns the directory of its checkpoints.
pub(crate) fn checkpoint_directory(job: &str) -> String {
    format!("{}/checkpoints", training_directory(job))
}

/// A checkpoint that a job has left.
pub(crate) struct KeptCheckpoint {
    pub(crate) name: String,
    pub(crate) stage: u32,
    pub(crate) key: String,
}

/// Returns the checkpoints of a job, newest first. There are several only if it was interrupted while it replaced one.
pub(crate) async fn list_checkpoints(store: &JsonStore, job: &str) -> Result<Vec<KeptCheckpoint>, ExecutionError> {
    let mut checkpoints = Vec::new();
    for file in store.list(&checkpoint_directory(job)).await? {
        if let [_, stage, epoch, key] = file.name.split('-').collect::<Vec<_>>()[..]
            && let (Ok(stage), Ok(epoch)) = (stage.parse(), epoch.parse::<u64>())
        {
            checkpoints.push(((epoch, file.modified_ms), KeptCheckpoint { name: file.name.clone(), stage, key: key.to_owned() }));
        }
    }
    checkpoints.sort_by_key(|(age, _)| std::cmp::Reverse(*age));
    Ok(checkpoints.into_iter().map(|(_, checkpoint)| checkpoint).collect())
}

/// Copies the blobs of one job's stage to that of another. They are complete if the checkpoint still exists afterward.
pub(crate) async fn copy_blobs(store: &JsonStore, from: (&str, u32), to: (&str, u32)) -> Result<(), ExecutionError> {
    let [from, to] = [from, to].map(|(job, stage)| format!("{}/stage-{stage}", training_directory(job)));
    let copy = |source: String, target: String| async move {
        // A late deletion of the failed job can only remove an expired blob.
        let Some(bytes) = store.read_bytes(&source).await? else { return Ok(()) };
        store.write_bytes(&target, bytes).await
    };
    let files = store.list(&from).await?;
    let copies: Vec<_> = files.iter().map(|file| copy(format!("{from}/{}", file.name), format!("{to}/{}", file.name))).collect();
    futures::stream::iter(copies).buffer_unordered(CONCURRENT_COPIES).boxed().try_collect().await
}

/// Removes the training of a job, if it has one.
pub(crate) async fn remove_training(store: &JsonStore, job: &str) -> Result<(), ExecutionError> {
    store.stores.delete_directory(&store.location(&checkpoint_directory(job))).await?;
    store.stores.delete_directory(&store.location(&training_directory(job))).await?;
    store.remove_empty_directories(&training_directory(job)).await
}

/// Removes the trainings of an embedded cluster that is stopping, whose jobs can never be retried.
pub(crate) async fn remove_all_trainings(context: &CoordinatorContext) {
    let may_have_training = |record: &JobRecord| {
        !matches!(record.state, JobState::Ended(JobOutcome::Succeeded { .. }))
            && record.phases.values().any(|phase| phase.name == TRAIN_PHASE)
    };
    let removal = async {
        let jobs = context.log.read_under_lease(|jobs| {
            jobs.0.jobs.iter().filter(|(_, record)| may_have_training(record)).map(|(job, _)| job.clone()).collect::<Vec<JobId>>()
        });
        for job in jobs.await.map_err(ExecutionError::internal)? {
            remove_training(tenancy::find_job_store(context, &job).await?.registry.json_store(), &job.0).await?;
        }
        Ok::<_, ExecutionError>(())
    };
    if let Err(error) = removal.await {
        warn!(code = %DiagnosticCode::CleanupFailed, %error, "the checkpoints of failed jobs remain until the store is cleaned");
    }
}
