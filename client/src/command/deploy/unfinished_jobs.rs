//! Job termination for `sheaf cluster down`, without which unfinished jobs would block the cleaning of the store.
//!
//! The coordinators cancel the jobs if they answer. The rest is ended in the store, if this machine can reach that.

use std::path::Path;
use std::time::Duration;

use sheaf_cluster_providers::ManagedCluster;
use sheaf_cluster_runtime::connect::FailoverOptions;
use sheaf_coordinator::jobs::dead_jobs::end_jobs_of_cluster;
use sheaf_data_storage::stores::is_remote;
use sheaf_proto::v1;
use tokio::time::timeout;

use crate::cli::{ConnectArgs, StoreArgs};
use crate::command::clean::open_output_stores;
use crate::command::{print, print_warning, setup};
use crate::connect::{connect_with_options, resolve_connection};
use crate::embedded::JobClient;
use crate::error::CommandError;
use crate::render::ProgressReporter;
use crate::watch::follow;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const CANCEL_TIMEOUT: Duration = Duration::from_secs(60);

/// The unfinished jobs of a cluster whose coordinators answer.
pub(super) struct UnfinishedJobs(JobClient);

impl UnfinishedJobs {
    /// Prints the unfinished jobs of a context's cluster. Returns `None` if it does not answer.
    pub(super) async fn connect(context: &str) -> Result<Option<Self>, CommandError> {
        let ask = async {
            let connection = resolve_connection(&ConnectArgs { context: Some(context.to_owned()), ..ConnectArgs::default() })?;
            let mut jobs =
                Self(connect_with_options(&connection, FailoverOptions { timeout: CONNECT_TIMEOUT, on_wait: None }).await?);
            let summaries = jobs.list().await?;
            Ok::<_, CommandError>((jobs, summaries))
        };
        let Ok(Ok((jobs, summaries))) = timeout(CONNECT_TIMEOUT * 3, ask).await else {
            print("its coordinators do not answer; any unfinished jobs will be ended in the store")?;
            return Ok(None);
        };
        for job in summaries {
            print(&format!("  the {} job {} ({}), which will be cancelled", job.state, job.job, job.name))?;
        }
        Ok(Some(jobs))
    }

    /// Lists the queued jobs first, so that none is missed as it starts, and none starts when another is cancelled.
    async fn list(&mut self) -> Result<Vec<v1::JobSummary>, CommandError> {
        let mut jobs = Vec::new();
        for state in ["queued", "running"] {
            let request = v1::ListJobsRequest { state: state.to_owned(), ..Default::default() };
            jobs.extend(self.0.list_jobs(request).await?.into_inner().jobs);
        }
        Ok(jobs)
    }

    /// Cancels the jobs and waits for their end, so that a commit that has begun completes. Returns whether there were none.
    pub(super) async fn cancel(mut self) -> bool {
        let cancel = async {
            let jobs = self.list().await?;
            for job in &jobs {
                self.0.cancel_job(v1::CancelJobRequest { job: job.job.clone() }).await?;
            }
            for job in &jobs {
                follow(self.0.clone(), &job.job, &ProgressReporter::quiet()).await?;
            }
            Ok::<_, CommandError>(jobs.is_empty())
        };
        let reason = match timeout(CANCEL_TIMEOUT, cancel).await {
            Ok(Ok(was_idle)) => return was_idle,
            Ok(Err(error)) => error.message,
            Err(elapsed) => elapsed.to_string(),
        };
        print_warning(&format!("not all jobs could be cancelled ({reason}); they will be ended in the store"));
        false
    }
}

/// Ends the jobs that a destroyed cluster has left in its store. `was_idle` means that it has reported none.
pub(super) async fn end_stored_jobs(cluster: &ManagedCluster, was_idle: bool) -> Result<(), CommandError> {
    let store = cluster.store();
    let is_here = Path::new(store).is_dir();
    // The operator may have no access to the bucket or volume.
    if was_idle && !is_here {
        return Ok(());
    }
    let end = async {
        if !is_here && !is_remote(store) {
            return Err(CommandError::usage("it is not on this machine"));
        }
        if cluster.has_own_endpoint() {
            return Err(CommandError::usage("it is behind `aws.endpoint`"));
        }
        let registry = setup::open_registry(&StoreArgs { store: Some(store.to_owned()) })?;
        Ok(end_jobs_of_cluster(registry.json_store(), cluster.id(), &open_output_stores).await?)
    };
    match end.await {
        Ok(jobs) => jobs.iter().try_for_each(|job| print(&format!("ended job {job}")).map(drop))?,
        Err(error) => print_warning(&format!(
            "could not check the store {store} for unfinished jobs: {}; if `sheaf store clean` names a job of this cluster, pass \
             it to --abandoned",
            error.message
        )),
    }
    Ok(())
}
