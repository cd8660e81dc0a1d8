//! Commits output file by file, for object stores, which cannot rename a directory, and for appends.
//!
//! Workers write to `_temporary/TOKEN-ATTEMPT/` under the destination, which readers ignore. The token identifies the
//! run, which is one execution of a job. When every file is staged, the run writes a commit plan. From then on the
//! commit will complete: if the run is killed, the next run finishes it. A run always uses the same file names, so
//! replaying a plan is idempotent.

use std::collections::BTreeSet;

use futures::future::try_join_all;
use serde::{Deserialize, Serialize};
use sheaf_errors::ExecutionError;
use sheaf_storage::error::DataError;
use sheaf_storage::json_store::join;
use sheaf_storage::retry;
use sheaf_storage::stores::StoreRegistry;
use sheaf_table_spec::WriteMode;

use super::{
    MARKER, OutputMarker, OutputTarget, SOLE_ATTEMPT, StagedCommit, StagedFile, cannot_overwrite, denied_to_job_error, is_marker,
};

/// The name of the staging directory, as in Spark and Hadoop.
const TEMPORARY: &str = "_temporary";

/// The file name of the commit plan.
const PLAN_FILE: &str = "commit.json";

/// Maximum number of files that are copied concurrently.
const CONCURRENT_COPIES: usize = 8;

/// The steps of a commit, recorded before any of them is taken.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct CommitPlan {
    /// The file name of the commit marker.
    marker: String,
    /// The content of the commit marker.
    #[serde(rename = "written")]
    marker_content: OutputMarker,
    /// Pairs of a staged file name and its final name.
    moves: Vec<(String, String)>,
    /// The existing files that the commit deletes.
    replaced: Vec<String>,
}

/// An output that is committed file by file.
#[derive(Debug)]
pub struct ObjectCommitter {
    stores: StoreRegistry,
    location: String,
    target: OutputTarget,
    attempt: u64,
}

/// Checks that the destination is allowed and, unless rows are appended, may be replaced.
pub(super) async fn check(stores: &StoreRegistry, target: &OutputTarget) -> Result<(), ExecutionError> {
    let location = stores.canonical(&target.location).map_err(denied_to_job_error)?;
    if target.mode == WriteMode::Append {
        return Ok(());
    }
    replaceable_files(stores, &location, &target.writer).await.map(drop)
}

/// Completes interrupted commits, and returns the location and row count of the output if this run committed it.
pub(super) async fn find_committed(
    stores: &StoreRegistry,
    target: &OutputTarget,
) -> Result<Option<(String, u64)>, ExecutionError> {
    let location = stores.canonical(&target.location).map_err(denied_to_job_error)?;
    recover_commits(stores, &location).await?;
    let marker: Option<OutputMarker> = read_json(stores, &join(&location, &marker_name(target))).await?;
    let marker = marker.filter(|marker| marker.writer == target.writer && marker.token == target.token);
    Ok(marker.map(|marker| (location, marker.rows)))
}

/// Completes the commit of an earlier attempt. Returns `None` if its files are gone.
pub(super) async fn resume_commit(
    stores: &StoreRegistry,
    target: &OutputTarget,
    commit: StagedCommit,
) -> Result<Option<String>, ExecutionError> {
    if let Some((location, _)) = find_committed(stores, target).await? {
        return Ok(Some(location));
    }
    let committer = ObjectCommitter::new(stores, target, commit.attempt)?;
    match has_staged_files(stores, &committer.staging_directory(), &commit.files).await? {
        true => committer.commit(&commit.files).await.map(Some),
        false => Ok(None),
    }
}

/// Returns whether all `files` exist in a staging directory.
pub(super) async fn has_staged_files(
    stores: &StoreRegistry,
    staging: &str,
    files: &[StagedFile],
) -> Result<bool, ExecutionError> {
    let existing = retry::with_store_retries(|| stores.list(staging)).await?;
    let names: BTreeSet<&str> = existing.iter().filter_map(|location| location.rsplit('/').next()).collect();
    Ok(files.iter().all(|file| names.contains(file.name.as_str())))
}

/// Removes the staging directories of the attempts before `attempt`. They are in `parent`, and their names start with
/// `prefix`.
pub(super) async fn remove_earlier_attempts(
    stores: &StoreRegistry,
    target: &OutputTarget,
    (parent, prefix): (&str, &str),
    attempt: u64,
) -> Result<(), ExecutionError> {
    if attempt == SOLE_ATTEMPT {
        return Ok(());
    }
    for name in retry::with_store_retries(|| stores.list_subdirectories(parent)).await? {
        if name.strip_prefix(prefix).and_then(|name| target.parse_attempt(name)).is_some_and(|earlier| earlier < attempt) {
            let staging = join(parent, &name);
            retry::with_store_retries(|| stores.delete_directory(&staging)).await?;
            remove_empty_directories(stores, &staging).await;
        }
    }
    Ok(())
}

impl ObjectCommitter {
    fn new(stores: &StoreRegistry, target: &OutputTarget, attempt: u64) -> Result<Self, ExecutionError> {
        let location = stores.canonical(&target.location).map_err(denied_to_job_error)?;
        Ok(Self { stores: stores.clone(), location, target: target.clone(), attempt })
    }

    pub(super) async fn open(stores: &StoreRegistry, target: &OutputTarget, attempt: u64) -> Result<Self, ExecutionError> {
        check(stores, target).await?;
        let committer = Self::new(stores, target, attempt)?;
        remove_earlier_attempts(stores, target, (&join(&committer.location, TEMPORARY), ""), attempt).await?;
        Ok(committer)
    }

    pub(super) fn staging_directory(&self) -> String {
        format!("{}/{TEMPORARY}/{}", self.location, self.target.attempt_name(self.attempt))
    }

    /// Writes the commit plan, applies it, and returns the location of the output.
    pub(super) async fn commit(self, files: &[StagedFile]) -> Result<String, ExecutionError> {
        let rows = files.iter().map(|file| file.rows).sum();
        recover_commits(&self.stores, &self.location).await?;
        let final_name = |file: &String| match self.target.mode {
            // Add the run's token, so that names do not collide with those of other runs.
            WriteMode::Append => file.replacen("part-", &format!("part-{}-", self.target.token), 1),
            _ => file.clone(),
        };
        let moves: Vec<_> = files.iter().map(|file| (file.name.clone(), final_name(&file.name))).collect();
        let files: Vec<String> = moves.iter().map(|(_, name)| name.clone()).collect();
        let replaced = match self.target.mode {
            WriteMode::Append => Vec::new(),
            _ => replaceable_files(&self.stores, &self.location, &self.target.writer).await?,
        };
        // A file that is overwritten under the same name must not be deleted afterward.
        let replaced = replaced.into_iter().filter(|old| !files.contains(old)).collect();
        let marker_content = OutputMarker { writer: self.target.writer.clone(), token: self.target.token.clone(), rows, files };
        let plan = CommitPlan { marker: marker_name(&self.target), marker_content, moves, replaced };
        write_json(&self.stores, &format!("{}/{PLAN_FILE}", self.staging_directory()), &plan).await?;
        apply_plan(&self.stores, &self.location, &self.staging_directory(), &plan).await?;
        Ok(self.location)
    }

    pub(super) async fn discard(self) {
        let staging = self.staging_directory();
        if let Err(error) = self.stores.delete_directory(&staging).await {
            tracing::warn!(directory = staging, %error, "failed to remove the staging directory");
        }
        remove_empty_directories(&self.stores, &staging).await;
    }
}

fn marker_name(target: &OutputTarget) -> String {
    match target.mode {
        WriteMode::Append => format!("_sheaf-{}.json", target.token),
        _ => MARKER.to_owned(),
    }
}

/// Returns the existing files that `writer` owns and may replace. Fails if the location holds any other data.
async fn replaceable_files(stores: &StoreRegistry, location: &str, writer: &str) -> Result<Vec<String>, ExecutionError> {
    let existing = retry::with_store_retries(|| stores.list(location)).await?;
    let names =
        existing.iter().filter_map(|file| file.strip_prefix(location)).map(|name| name.trim_start_matches('/').to_owned());
    let (staged, names): (Vec<_>, Vec<_>) = names.partition(|name| name.starts_with(&format!("{TEMPORARY}/")));
    let (markers, data_files): (Vec<_>, Vec<_>) = names.into_iter().partition(|name| is_marker(name));
    let (mut owned_files, mut marker_contents) = (BTreeSet::new(), Vec::new());
    for name in markers {
        marker_contents.extend(read_json::<OutputMarker>(stores, &join(location, &name)).await?);
        // The markers of appends are deleted with their files. The main marker is overwritten instead.
        owned_files.extend((name != MARKER).then_some(name));
    }
    // A run that was killed during its commit has a plan but no marker yet.
    for name in staged.iter().filter(|name| name.ends_with(&format!("/{PLAN_FILE}"))) {
        let Some(plan) = read_json::<CommitPlan>(stores, &join(location, name)).await? else { continue };
        owned_files.extend(plan.replaced);
        marker_contents.push(plan.marker_content);
    }
    for marker in marker_contents {
        if marker.writer != writer {
            return Err(cannot_overwrite(location, &format!("it was written by `{}`", marker.writer)));
        }
        owned_files.extend(marker.files);
    }
    // Hidden files of other tools, such as `_SUCCESS`, hold no rows and are ignored.
    let is_unowned = |name: &&String| !owned_files.contains(*name) && !name.starts_with(['_', '.']);
    match data_files.iter().find(is_unowned) {
        Some(_) => Err(cannot_overwrite(location, "it contains files that this job did not write")),
        None => Ok(owned_files.into_iter().collect()),
    }
}

/// Completes the commits of runs that were killed after writing their plan.
async fn recover_commits(stores: &StoreRegistry, location: &str) -> Result<(), ExecutionError> {
    let temporary = format!("{location}/{TEMPORARY}");
    let files = retry::with_store_retries(|| stores.list(&temporary)).await?;
    for file in &files {
        let Some(staging) = file.strip_suffix(&format!("/{PLAN_FILE}")) else { continue };
        let Some(plan) = read_json::<CommitPlan>(stores, file).await? else { continue };
        // Staged files are deleted only after the marker is written. A plan without any of them is therefore complete,
        // even if a deposed leader has written it again, and applying it could undo a later commit.
        if plan.moves.is_empty() || plan.moves.iter().any(|(name, _)| files.binary_search(&join(staging, name)).is_ok()) {
            apply_plan(stores, location, staging, &plan).await?;
        } else {
            retry::with_store_retries(|| stores.delete(file)).await?;
            remove_empty_directories(stores, staging).await;
        }
    }
    Ok(())
}

/// Copies the staged files, deletes the replaced ones, writes the marker and removes the staging directory.
async fn apply_plan(stores: &StoreRegistry, location: &str, staging: &str, plan: &CommitPlan) -> Result<(), ExecutionError> {
    for batch in plan.moves.chunks(CONCURRENT_COPIES) {
        try_join_all(batch.iter().map(|(from, to)| copy_staged_file(stores, join(staging, from), join(location, to)))).await?;
    }
    for old in &plan.replaced {
        let old = join(location, old);
        retry::with_store_retries(|| stores.delete(&old)).await?;
    }
    write_json(stores, &join(location, &plan.marker), &plan.marker_content).await?;
    // Delete the plan last, so that an interrupted cleanup is resumed by the next run.
    let mut remaining = retry::with_store_retries(|| stores.list(staging)).await?;
    remaining.sort_by_key(|file| file.ends_with(&format!("/{PLAN_FILE}")));
    for file in &remaining {
        retry::with_store_retries(|| stores.delete(file)).await?;
    }
    remove_empty_directories(stores, staging).await;
    Ok(())
}

async fn copy_staged_file(stores: &StoreRegistry, from: String, to: String) -> Result<(), DataError> {
    match retry::with_store_retries(|| stores.copy(&from, &to)).await {
        // Another process is applying the same plan and has already moved this file.
        Err(DataError::NotFound { .. }) if stores.size(&to).await?.is_some() => Ok(()),
        result => result,
    }
}

/// Removes a local staging directory and its parent if they are empty. Object stores have no directories.
pub(super) async fn remove_empty_directories(stores: &StoreRegistry, staging: &str) {
    let Ok(directory) = stores.resolve_local_path(staging) else { return };
    if let Err(error) = stores.check_write_fence(staging).await {
        return tracing::debug!(%error, "an empty staging directory is left to the next leader");
    }
    for directory in directory.ancestors().take(2) {
        // Ignore errors, because another run may be using the directory or may have removed it.
        let _ = std::fs::remove_dir(directory);
    }
}

/// Reads a JSON file. Returns `None` if it does not exist.
async fn read_json<T: serde::de::DeserializeOwned>(stores: &StoreRegistry, location: &str) -> Result<Option<T>, ExecutionError> {
    match retry::with_store_retries(|| stores.get(location)).await {
        Ok(bytes) => serde_json::from_slice(&bytes)
            .map(Some)
            .map_err(|e| ExecutionError::internal(format!("failed to parse {location}: {e}"))),
        Err(DataError::NotFound { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

async fn write_json<T: Serialize>(stores: &StoreRegistry, location: &str, value: &T) -> Result<(), ExecutionError> {
    let bytes = bytes::Bytes::from(serde_json::to_vec_pretty(value).map_err(ExecutionError::internal)?);
    Ok(retry::with_store_retries(|| stores.put_atomic(location, bytes.clone())).await?)
}
