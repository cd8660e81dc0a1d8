//! The outcome of a job as the store records it. After a restore, the store knows more than the Raft log does.

use sheaf_cluster_scheduler::id::JobId;
use sheaf_cluster_scheduler::replicated_state::{FailKind, JobOutcome};
use sheaf_data_storage::gc_roots::{JobGcRoots, ROOTS_FILE};
use sheaf_data_storage::json_store::JsonStore;
use sheaf_errors::ExecutionError;

use crate::jobs::job_log;

/// Returns the outcome of a job if the store shows that it has ended. `store` is that of the job's namespace.
pub async fn find_stored_outcome(store: &JsonStore, job: &JobId) -> Result<Option<JobOutcome>, ExecutionError> {
    let roots: Option<JobGcRoots> = store.read(&format!("jobs/{job}/{ROOTS_FILE}")).await?;
    let Some(JobGcRoots { documents, finished: true, .. }) = roots else { return Ok(None) };
    // The first document is the request.
    let result = documents.into_iter().nth(1);
    let last_line = job_log::load_log(store, job).await?.pop().map(|line| line.text).unwrap_or_default();
    Ok(match (last_line.as_str(), last_line.strip_prefix("job failed: "), result) {
        ("job succeeded", _, Some(result)) => Some(JobOutcome::Succeeded { result }),
        ("job cancelled", ..) => Some(JobOutcome::Cancelled),
        (_, Some(message), result) => {
            // The log does not have the kind, but only a job that violated a limit has a result.
            let kind = if result.is_some() { FailKind::Limit } else { FailKind::Internal };
            Some(JobOutcome::Failed { kind, message: message.to_owned(), result })
        }
        // The leader stopped before it stored the last line. The job runs again, and finds what it has committed.
        _ => None,
    })
}
