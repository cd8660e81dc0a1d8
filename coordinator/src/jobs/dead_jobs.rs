//! Cleanup after dead jobs, whose process was killed or whose cluster was removed, using nothing but the store.
//!
//! A job records each output in its directory before it stages files there. Whoever ends the job removes those files.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sheaf_cluster_scheduler::id::JobId;
use sheaf_data_output::OutputTarget;
use sheaf_data_storage::gc_roots::{JobGcRoots, ROOTS_FILE, RUNNING_FILE, RunningMarker};
use sheaf_data_storage::json_store::{JsonStore, join};
use sheaf_data_storage::stores::{StoreRegistry, is_remote};
use sheaf_errors::{DiagnosticCode, ExecutionError};
use sheaf_proto::v1;

use crate::clock::now;
use crate::context::CoordinatorContext;
use crate::job_events::describe_end;
use crate::jobs::job_log;
use crate::tenancy;

/// The subdirectory of a job that has its [`OutputRecord`]s.
pub(crate) const OUTPUTS_DIR: &str = "outputs";

/// The subdirectories of a job that are deleted at its end. `exchange` holds the shuffle data of its queries.
pub(crate) const INTERMEDIATE_DIRS: [&str; 3] = ["checkpoints", "prepared", "exchange"];

/// The longest time for which one job's outputs delay the cleaning of the store. The next cleaning continues their removal.
const OUTPUT_CLEANUP_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the stores through which an output location and its staging directories can be reached.
pub type OutputAccess<'a> = &'a (dyn Fn(&str) -> Result<StoreRegistry, ExecutionError> + Sync);

/// An output for which a job may have staged files.
#[derive(Serialize, Deserialize)]
struct OutputRecord {
    location: String,
    first_job: Option<String>,
}

/// Records that a phase of a job is about to stage files.
pub(crate) async fn record_output(context: &CoordinatorContext, phase: u32, target: &OutputTarget) -> Result<(), ExecutionError> {
    let location = context.execution.stores.canonical(&target.location)?;
    let record = OutputRecord { location, first_job: target.first_job.clone() };
    context.registry.json_store().write(&format!("jobs/{}/{OUTPUTS_DIR}/{phase}.json", target.token), &record).await
}

/// Removes the staged files of a job that will never run again. After a failure, the records remain for another try.
pub(crate) async fn remove_staged_outputs(store: &JsonStore, job: &str, access: OutputAccess<'_>) -> Result<(), ExecutionError> {
    let directory = format!("jobs/{job}/{OUTPUTS_DIR}");
    for entry in store.list(&directory).await? {
        let file = format!("{directory}/{}", entry.name);
        let Some(OutputRecord { location, first_job }) = store.read(&file).await? else { continue };
        let stores = access(&location)?;
        let target = OutputTarget { location, token: job.to_owned(), first_job, ..OutputTarget::default() };
        Box::pin(target.remove_staged_files(&stores)).await?;
        store.remove(&file).await?;
    }
    store.remove_empty_directories(&directory).await
}

/// Like [`remove_staged_outputs`], but only warns, because an output that is out of reach must not stop the cleaning of
/// the store. Returns whether it succeeded.
pub(crate) async fn try_remove_staged_outputs(store: &JsonStore, job: &str, access: OutputAccess<'_>) -> bool {
    let removal = tokio::time::timeout(OUTPUT_CLEANUP_TIMEOUT, remove_staged_outputs(store, job, access)).await;
    let Err(error) = removal.map_err(ExecutionError::internal).flatten() else { return true };
    tracing::warn!(code = %DiagnosticCode::CleanupFailed, job, %error, "could not remove the job's staged output files");
    false
}

/// Deletes the [`INTERMEDIATE_DIRS`] of a job, in an object store with one listing.
pub(crate) async fn delete_intermediate_data(store: &JsonStore, job: &str) -> Result<(), ExecutionError> {
    let directory = store.location(&format!("jobs/{job}"));
    if is_remote(&directory) {
        let mut files = store.stores.list_entries(&directory).await?;
        files.retain(|file| file.name.split_once('/').is_some_and(|(name, _)| INTERMEDIATE_DIRS.contains(&name)));
        return Ok(store.stores.delete_all(files.iter().map(|file| join(&directory, &file.name)).collect()).await?);
    }
    // A directory that cannot be deleted must not keep the others.
    let delete = async |name: &str| store.stores.delete_directory(&join(&directory, name)).await.map(drop);
    Ok(futures::future::join_all(INTERMEDIATE_DIRS.map(|name| Box::pin(delete(name))))
        .await
        .into_iter()
        .collect::<Result<(), _>>()?)
}

/// Marks a dead job as failed unless it has ended, and deletes its intermediate data. It can be repeated.
pub(crate) async fn end_job(store: &JsonStore, job: &str, reason: &str) -> Result<(), ExecutionError> {
    let roots_file = format!("jobs/{job}/{ROOTS_FILE}");
    if let Some(roots) = store.read::<JobGcRoots>(&roots_file).await?.filter(|roots| !roots.finished) {
        let end = v1::JobEnded { state: "failed".to_owned(), message: reason.to_owned(), ..Default::default() };
        job_log::finalize_stored_log(store, &JobId(job.to_owned()), describe_end(&end, now().0)).await?;
        store.write(&roots_file, &JobGcRoots { finished: true, ..roots }).await?;
    }
    delete_intermediate_data(store, job).await?;
    store.remove(&format!("jobs/{job}/{RUNNING_FILE}")).await
}

/// Ends the unfinished jobs of a removed cluster in all namespaces, and returns their IDs. The jobs of other clusters and
/// of `sheaf run` are left alone.
pub async fn end_jobs_of_cluster(
    shared: &JsonStore,
    cluster: &str,
    access: OutputAccess<'_>,
) -> Result<Vec<String>, ExecutionError> {
    let namespaces = shared.location(&tenancy::namespace_directory(""));
    let mut bases = vec![shared.base.clone()];
    for name in shared.stores.list_subdirectories(&namespaces).await? {
        bases.push(shared.location(&tenancy::namespace_directory(&name)));
    }

    let mut ended = Vec::new();
    for base in bases {
        let store = JsonStore { stores: shared.stores.clone(), base };
        for job in list_unfinished_jobs(&store).await? {
            let owner = match store.read::<RunningMarker>(&format!("jobs/{job}/{RUNNING_FILE}")).await? {
                Some(marker) => marker.cluster,
                None => store.read::<JobGcRoots>(&format!("jobs/{job}/{ROOTS_FILE}")).await?.and_then(|roots| roots.cluster),
            };
            if owner.as_deref() == Some(cluster) {
                end_job(&store, &job, "its cluster was removed").await?;
                try_remove_staged_outputs(&store, &job, access).await;
                ended.push(job);
            }
        }
    }
    Ok(ended)
}

/// Returns the jobs that have a running marker or no final log.
async fn list_unfinished_jobs(store: &JsonStore) -> Result<Vec<String>, ExecutionError> {
    let files: BTreeSet<String> = store.list("jobs").await?.into_iter().map(|file| file.name).collect();
    let jobs = files.iter().filter_map(|file| file.strip_suffix(ROOTS_FILE)?.strip_suffix('/'));
    let is_unfinished =
        |job: &&str| files.contains(&format!("{job}/{RUNNING_FILE}")) || !files.contains(&format!("{job}/log.jsonl"));
    Ok(jobs.filter(is_unfinished).map(str::to_owned).collect())
}
