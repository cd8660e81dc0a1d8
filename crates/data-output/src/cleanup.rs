//! Cleanup after dead jobs: removes the files that they staged, under any commit protocol.

use std::path::{Path, PathBuf};

use sheaf_data_storage::json_store::join;
use sheaf_data_storage::stores::{StoreRegistry, is_remote};
use sheaf_errors::ExecutionError;

use crate::lease::{self, LEASES};
use crate::staged_names::list_visible_files;
use crate::staging::{TEMPORARY, remove_earlier_attempts, remove_empty_directories, remove_flag_file};
use crate::target::OutputTarget;
use crate::{delta, directory};

/// Staged files have their own names for less than this many seconds, unless their job was interrupted.
const MAX_COMMIT_SECONDS: u64 = 60;

impl OutputTarget {
    /// Removes what the job `token` has staged for this location. The caller must know that it will never run again.
    ///
    /// A commit that has begun to put single files in place is left to the next commit, which undoes it under the lock.
    pub async fn remove_staged_files(&self, stores: &StoreRegistry) -> Result<(), ExecutionError> {
        let location = self.canonical_location(stores)?;
        if !is_remote(&location) {
            directory::remove_dead_job(stores, self).await?;
            // Nothing is staged inside a text file.
            if stores.resolve_local_path(&location)?.is_file() {
                return Ok(());
            }
        }

        // A link among the staged files must not lead the removal out of the output.
        let stores = &stores.narrow_to(std::slice::from_ref(&location), "remove the link from the output".to_owned());
        let temporary = join(&location, TEMPORARY);
        futures::try_join!(
            Box::pin(remove_earlier_attempts(stores, self, (&temporary, ""), u64::MAX)),
            Box::pin(delta::remove_dead_job(stores, self))
        )?;
        self.release_lease(stores).await
    }

    /// Returns the location of the job's lease inside the output.
    pub(crate) fn lease_file(&self, stores: &StoreRegistry) -> Result<String, ExecutionError> {
        Ok(format!("{}/{LEASES}/{}", self.canonical_location(stores)?, self.token))
    }

    pub(crate) async fn release_lease(&self, stores: &StoreRegistry) -> Result<(), ExecutionError> {
        let file = self.lease_file(stores)?;
        if stores.size(&file).await?.is_some() {
            remove_flag_file(stores, &file).await?;
            remove_empty_directories(stores, &join(&self.canonical_location(stores)?, LEASES)).await;
        }
        Ok(())
    }
}

/// Removes the staged files of the jobs whose leases show that they are dead, in an output and beside it. Returns
/// warnings about the files that remain, on which the caller's job, `own_job`, does not depend.
pub(crate) async fn remove_dead_jobs(stores: &StoreRegistry, location: &str, own_job: &str) -> Vec<String> {
    let mut warnings = Vec::new();
    let leases = join(location, LEASES);
    match stores.list_entries(&leases).await {
        Ok(entries) => {
            for entry in entries.into_iter().filter(|entry| entry.bytes > 0) {
                warnings.extend(remove_if_dead(stores, &join(&leases, &entry.name), location, &entry.name).await);
            }
        }
        Err(error) => tracing::info!(leases, %error, "the staging leases are left to the next job"),
    }

    let Ok(output) = stores.resolve_local_path(location) else { return warnings };
    // The siblings count too, because a daily job never returns to the partition at which it was killed.
    for staging in output.parent().map(list_directories).unwrap_or_default() {
        let Some((sibling, job)) = directory::parse_staging_path(&staging) else { continue };
        if job != own_job && stores.resolve_local_path(&staging.to_string_lossy()).is_ok() {
            let file = staging.join(directory::LEASE_FILE);
            warnings.extend(remove_if_dead(stores, &file.to_string_lossy(), &sibling.to_string_lossy(), job).await);
            warnings.extend(describe_visible_files(&staging));
        }
    }
    for staging in list_directories(&output.join(TEMPORARY)) {
        if !staging.file_name().is_some_and(|name| name.to_string_lossy().starts_with(own_job)) {
            warnings.extend(describe_visible_files(&staging));
        }
    }
    warnings
}

/// Returns the subdirectories that can be listed, without links.
fn list_directories(parent: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(parent).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())).map(|entry| entry.path()).collect()
}

/// Removes what `job` has staged for `location`, if the lease in `file` is that job's and shows that it is dead.
/// Returns a warning if that fails.
async fn remove_if_dead(stores: &StoreRegistry, file: &str, location: &str, job: &str) -> Option<String> {
    let removal = async {
        let Some(lease) = lease::read_if_dead(stores, file).await?.filter(|lease| lease.job == job) else { return Ok(()) };
        tracing::info!(location, job, "removing the staged files of a dead job");
        let target = OutputTarget {
            location: location.to_owned(),
            token: lease.job,
            first_job: lease.first_job,
            ..OutputTarget::default()
        };
        target.remove_staged_files(stores).await
    };
    removal.await.err().map(|error| format!("the files that job {job} staged for {location} remain: {error}"))
}

/// Reports files that look like data but whose job is not known to be dead, such as those that an older release staged.
fn describe_visible_files(staging: &Path) -> Option<String> {
    let is_stale = |name: &String| {
        // Renaming a file changes the time of its directory.
        let changed = staging.join(name).with_file_name("").metadata().and_then(|metadata| metadata.modified());
        changed.is_ok_and(|time| time.elapsed().is_ok_and(|age| age.as_secs() > MAX_COMMIT_SECONDS))
    };
    list_visible_files(staging).ok()?.iter().any(is_stale).then(|| {
        format!(
            "{} has uncommitted files of another job, which other tools may read as rows; delete it unless that job is running \
             or will resume",
            staging.display()
        )
    })
}
