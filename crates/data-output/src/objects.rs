//! Commits output file by file, for object stores, which cannot rename a directory, and for appends and partial overwrites.
//!
//! Under the location's lock, a commit writes its plan, puts each file in place, deletes the replaced files, and writes
//! the marker. Putting a file in place completes its upload, or renames it on a local disk, so no byte is copied.
//!
//! A plan that another job finds under the lock belongs to a commit that was interrupted. Only its own job ever completes
//! it. Another job rolls it back, or replaces all of its files if it is an overwrite that has already changed some.
//!
//! A partial overwrite commits like an append, and deletes the replaced files only after it has written its marker. It can
//! therefore be rolled back until then, and any job completes it afterward.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::join_all;
use sheaf_data_formats::hive_paths::parse_partition_segments;
use sheaf_data_formats::lake::write_scope::{PartitionText, select_partition_columns};
use sheaf_data_formats::types;
use sheaf_data_storage::durable;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::json_store::join;
use sheaf_data_storage::stores::{ObjectVersion, StagedUpload, StoreRegistry, is_remote};
use sheaf_errors::{DiagnosticCode, ExecutionError, ExecutionErrorKind};
use sheaf_table_spec::WriteMode;

use crate::contents::{CommitPlan, OutputContents};
use crate::lock::with_lock;
use crate::marker::{MARKER, OutputMarker, is_marker, marker_name, run_marker_name};
use crate::receipts::SUCCESS_FILE;
use crate::staged_names::{locate_staged, staged_name};
use crate::staging::{self, CONCURRENT_REQUESTS, PLAN_FILE, StagedCommit, StagedFile, TEMPORARY, write_json};
use crate::target::{NOTHING_PUBLISHED, OutputTarget, check_no_table_log, is_hidden, with_outcome};

/// An output that is committed file by file.
#[derive(Debug)]
pub struct ObjectCommitter {
    stores: StoreRegistry,
    location: String,
    target: OutputTarget,
    /// The attempt that staged the files.
    attempt: u64,
    /// The files that existed before any was staged, if changing them discards the staged uploads.
    initial_files: Option<BTreeMap<String, ObjectVersion>>,
    /// Whether the plan may have been written, and with it some files.
    has_begun: AtomicBool,
}

/// The state of the output after a failed commit.
enum Remainder {
    Nothing,
    /// An overwrite that cannot be undone has put this many files in place.
    Files(usize),
    /// The store does not answer.
    Unknown,
}

/// Checks that rows may be written to the destination, and returns its contents.
pub(super) async fn check(stores: &StoreRegistry, target: &OutputTarget) -> Result<OutputContents, ExecutionError> {
    let location = target.canonical_location(stores)?;
    let contents = OutputContents::read(stores, &location).await?;
    check_no_table_log(stores, &location, &contents.list_locations()).await?;
    if target.mode != WriteMode::Append {
        contents.find_replaceable(stores, target).await?;
    }
    if !target.replaces_all() && (target.mode != WriteMode::Append || !target.partition_by.is_empty()) {
        check_same_partitioning(&contents, target)?;
    }
    Ok(contents)
}

/// Rejects a write beside files with other partition columns, after which no reader would find all values.
fn check_same_partitioning(contents: &OutputContents, target: &OutputTarget) -> Result<(), ExecutionError> {
    for file in contents.files.keys().filter(|file| !is_hidden(file)) {
        let columns: Vec<&str> = parse_partition_segments(file).into_iter().map(|(name, _)| name).collect();
        if columns != target.partition_by {
            let message = format!(
                "cannot {} {}: its file {file} is partitioned by [{}]; set `partition_by` to that",
                if target.mode == WriteMode::Append { "append to" } else { "replace partitions of" },
                target.location,
                columns.join(", ")
            );
            return Err(ExecutionError::new(ExecutionErrorKind::Job, message));
        }
    }
    Ok(())
}

/// Returns the location of the output if this run has committed it.
pub(super) async fn find_committed(stores: &StoreRegistry, target: &OutputTarget) -> Result<Option<String>, ExecutionError> {
    let location = target.canonical_location(stores)?;
    let contents = OutputContents::read(stores, &location).await?;
    // A partial overwrite that still has files to delete must go through another commit, which completes it.
    let is_unfinished = contents.plans.values().any(|plan| plan.is_append() && !plan.replaced.is_empty());
    Ok((!is_unfinished && contents.has_run(stores, target).await?).then_some(location))
}

/// Completes the commit of an earlier attempt. Returns `None` if its files must be written again.
pub(super) async fn resume_commit(
    stores: &StoreRegistry,
    target: &OutputTarget,
    commit: StagedCommit,
    attempt: u64,
) -> Result<Option<String>, ExecutionError> {
    let committer = ObjectCommitter { has_begun: true.into(), ..ObjectCommitter::new(stores, target, commit.attempt)? };
    match committer.try_commit(&commit.files, attempt).await {
        Ok(()) => Ok(Some(committer.location)),
        Err((error, Remainder::Unknown)) => Err(committer.describe_failure(error, &Remainder::Unknown, commit.files.len())),
        Err((error, Remainder::Nothing | Remainder::Files(_))) => {
            tracing::info!(%error, "an interrupted commit cannot be completed; writing its files again");
            Ok(None)
        }
    }
}

impl ObjectCommitter {
    fn new(stores: &StoreRegistry, target: &OutputTarget, attempt: u64) -> Result<Self, ExecutionError> {
        let location = target.canonical_location(stores)?;
        Ok(Self {
            stores: stores.clone(),
            location,
            target: target.clone(),
            attempt,
            initial_files: None,
            has_begun: false.into(),
        })
    }

    pub(super) async fn open(stores: &StoreRegistry, target: &OutputTarget, attempt: u64) -> Result<Self, ExecutionError> {
        let contents = check(stores, target).await?;
        let mut committer = Self::new(stores, target, attempt)?;
        if target.replaces_all() && StoreRegistry::writes_discard_uploads(&committer.location) {
            committer.initial_files = Some(contents.files);
        }
        staging::remove_earlier_attempts(stores, target, (&join(&committer.location, TEMPORARY), ""), attempt).await?;
        Ok(committer)
    }

    pub(super) fn staging_directory(&self) -> String {
        join(&self.location, &self.staging_path())
    }

    fn staging_path(&self) -> String {
        format!("{TEMPORARY}/{}", self.target.attempt_name(self.attempt))
    }

    /// Returns the start of the files' final names. Those of an append have the job's ID, to keep them unique.
    fn name_prefix(&self) -> String {
        if self.target.replaces_all() { "part-".to_owned() } else { format!("part-{}-", self.target.token) }
    }

    pub(super) fn upload_prefix(&self) -> Option<String> {
        is_remote(&self.location).then(|| join(&self.location, &self.name_prefix()))
    }

    /// Commits the files, and returns the location of the output.
    pub(super) async fn commit(self, files: &[StagedFile]) -> Result<String, ExecutionError> {
        match self.try_commit(files, self.attempt).await {
            Ok(()) => Ok(self.location),
            Err((error, remainder)) => Err(self.describe_failure(error, &remainder, files.len())),
        }
    }

    fn describe_failure(&self, error: ExecutionError, remainder: &Remainder, file_count: usize) -> ExecutionError {
        let (location, prefix) = (&self.location, self.name_prefix());
        let outcome = match (remainder, self.target.mode) {
            (Remainder::Nothing, _) => NOTHING_PUBLISHED.to_owned(),
            (Remainder::Files(count), _) => format!(
                "{count} of the {file_count} new files are in {location}, which may also have files of an earlier run; run the \
                 job again to replace them all"
            ),
            (Remainder::Unknown, WriteMode::Append) => format!(
                "the rows may have been committed: they were if {location} has {}, and otherwise the next commit removes the \
                 files {prefix}*; `sheaf jobs retry` never appends them twice",
                marker_name(&self.target)
            ),
            (Remainder::Unknown, _) => {
                format!("some or all of the files may have been committed to {location}; run the job again to replace them all")
            }
        };
        with_outcome(error, &outcome)
    }

    /// Publishes the files under the lock, for which `attempt` is the caller's own number. Undoes a failure if it can.
    async fn try_commit(&self, files: &[StagedFile], attempt: u64) -> Result<(), (ExecutionError, Remainder)> {
        let commit = || async {
            let error = match self.publish(files).await {
                Ok(completed) => {
                    self.clean_up(&self.staging_directory(), completed).await;
                    return Ok(());
                }
                Err(error) => error,
            };
            match self.undo().await {
                Ok(None) => Ok(()),
                Ok(Some(remainder)) => Err((error, remainder)),
                Err(cause) => {
                    tracing::info!(error = %cause, "a failed commit could not be rolled back");
                    Err((error, self.describe_unknown_state()))
                }
            }
        };
        match with_lock(&self.stores, &self.location, (&self.target, attempt), commit).await {
            Ok(result) => result,
            Err(error) => {
                self.discard().await;
                Err((error, self.describe_unknown_state()))
            }
        }
    }

    fn describe_unknown_state(&self) -> Remainder {
        if self.has_begun.load(Ordering::Relaxed) { Remainder::Unknown } else { Remainder::Nothing }
    }

    /// Takes the steps of the commit that remain, and returns the files that it has put in place.
    async fn publish<'a>(&self, files: &'a [StagedFile]) -> Result<&'a [StagedFile], ExecutionError> {
        let names: Vec<String> = files.iter().map(|file| staging::replace_prefix(&self.name_prefix(), &file.name)).collect();
        let (stores, staging) = (&self.stores, self.staging_directory());
        let contents = self.recover(&names).await?;
        if contents.has_run(stores, &self.target).await? {
            return Ok(&[]);
        }
        let plan = match contents.plans.get(&staging).filter(|plan| plan.written.files == names) {
            Some(plan) => plan.clone(),
            None => self.plan(&contents, files, names).await?,
        };
        self.has_begun.store(true, Ordering::Relaxed);
        write_json(stores, &join(&staging, PLAN_FILE), &plan).await?;
        // The new plan covers the files of the interrupted overwrites, whose jobs must no longer complete them.
        for (other, _) in contents.plans.iter().filter(|(other, plan)| **other != staging && !contents.is_complete(plan)) {
            staging::remove_staging(stores, other, &[]).await?;
        }
        if self.target.options.spark.is_some() && !plan.is_append() && contents.files.contains_key(SUCCESS_FILE) {
            self.delete_files(&[SUCCESS_FILE.to_owned()]).await?;
        }
        // The first file goes alone, so that a missing permission fails the commit before it has changed anything.
        let moves: Vec<_> = files.iter().zip(&plan.written.files).collect();
        let (first, rest) = moves.split_at(moves.len().min(1));
        for batch in [first].into_iter().chain(rest.chunks(CONCURRENT_REQUESTS)).collect::<Vec<_>>() {
            let requests: Vec<_> = batch.iter().map(|(file, name)| self.publish_file(file, name, &plan)).collect();
            // Wait for all of them even if one fails, so that none is in flight during a rollback.
            join_all(requests).await.into_iter().collect::<Result<(), _>>()?;
        }
        if let Ok(directory) = stores.resolve_local_path(&self.location) {
            let partitions: BTreeSet<&Path> = plan.written.files.iter().filter_map(|name| Path::new(name).parent()).collect();
            partitions
                .into_iter()
                .try_for_each(|partition| durable::sync_directory(&directory.join(partition)))
                .map_err(|e| ExecutionError::internal(format!("failed to sync {}: {e}", self.location)))?;
        }
        if !plan.is_append() {
            self.delete_files(&plan.replaced).await?;
        }
        write_json(stores, &join(&self.location, &plan.marker), &plan.written).await?;
        self.delete_replaced_partitions(&staging, &plan).await?;
        Ok(files)
    }

    /// Completes a partial overwrite that has written its marker. Does nothing for any other commit.
    async fn delete_replaced_partitions(&self, staging: &str, plan: &CommitPlan) -> Result<(), ExecutionError> {
        if !plan.is_append() || plan.replaced.is_empty() {
            return Ok(());
        }
        self.delete_files(&plan.replaced).await?;
        for marker in &plan.emptied {
            write_json(&self.stores, &join(&self.location, &run_marker_name(&marker.token)), marker).await?;
        }
        // A later overwrite may use the deleted names again, so the plan must not outlast the lock.
        Ok(self.stores.delete(&join(staging, PLAN_FILE)).await?)
    }

    /// Cleans up or rolls back the interrupted commits, except this one's own, and returns the contents after that.
    async fn recover(&self, own_names: &[String]) -> Result<OutputContents, ExecutionError> {
        let contents = OutputContents::read(&self.stores, &self.location).await?;
        for (staging, plan) in &contents.plans {
            let is_own = *staging == self.staging_directory() && plan.written.files == own_names;
            if contents.is_complete(plan) {
                self.delete_replaced_partitions(staging, plan).await?;
                self.clean_up(staging, &[]).await;
            } else if !is_own && contents.can_roll_back(plan) {
                tracing::info!(location = self.location, run = plan.written.token, "rolling back an interrupted commit");
                self.roll_back(staging, plan).await?;
            }
        }
        if contents.plans.is_empty() { Ok(contents) } else { OutputContents::read(&self.stores, &self.location).await }
    }

    /// Checks that the commit can succeed, and returns its plan.
    async fn plan(
        &self,
        contents: &OutputContents,
        files: &[StagedFile],
        names: Vec<String>,
    ) -> Result<CommitPlan, ExecutionError> {
        let location = &self.location;
        let conflict =
            |reason: &str| Err(ExecutionError::new(ExecutionErrorKind::Data, format!("cannot commit to {location}: {reason}")));
        let is_staged = |file: &StagedFile| {
            let names = [file.entry_name(), staged_name(&file.name)];
            names.iter().any(|name| contents.files.contains_key(&join(&self.staging_path(), name)))
                && file.upload.is_some() == is_remote(location)
        };
        if !files.iter().all(is_staged) {
            return conflict(
                "the staged files are gone; either another run has replaced the directory, or it is not on storage that the \
                 coordinator and all workers share",
            );
        }
        let has_changed = |initial: &BTreeMap<String, ObjectVersion>| {
            names.iter().map(String::as_str).chain([MARKER]).any(|name| initial.get(name) != contents.files.get(name))
        };
        if self.initial_files.as_ref().is_some_and(has_changed) {
            return conflict("another run has replaced it meanwhile, which discards this one's uploads; run the job again");
        }
        let interrupted = contents.plans.values().find(|plan| !contents.is_complete(plan));
        let (mut replaced, mut markers) = match (self.target.mode, interrupted) {
            (WriteMode::Append, None) => Default::default(),
            (_, Some(CommitPlan { written: OutputMarker { writer, token, .. }, .. })) if !self.target.replaces_all() => {
                return conflict(&format!("an overwrite by `{writer}` (job {token}) was interrupted; run that job again first"));
            }
            _ => contents.find_replaceable(&self.stores, &self.target).await?,
        };
        let mut changed = self.target.find_changed_files(&self.stores).await?;
        let mut emptied = Vec::new();
        if self.target.mode != WriteMode::Append && !self.target.replaces_all() {
            // Without some of its files, a finished append would be taken for an interrupted one.
            if let Some(staging) = contents.plans.keys().next() {
                return conflict(&format!("{staging} could not be removed; run the job again"));
            }
            check_same_partitioning(contents, &self.target)?;
            replaced = self.select_partitions(replaced, &names).await?;
            if !changed.is_empty() {
                changed = self.select_partitions(changed, &names).await?;
            }
            for mut marker in std::mem::take(&mut markers) {
                marker.files.retain(|name| contents.files.contains_key(name));
                let loses_all_files = !marker.files.is_empty() && marker.files.iter().all(|name| replaced.contains(name));
                if loses_all_files && contents.files.contains_key(&run_marker_name(&marker.token)) {
                    emptied.push(OutputMarker { files: Vec::new(), ..marker });
                }
            }
        }
        self.target.reject_changed_files(&changed)?;
        // A file that is overwritten under the same name must not be deleted afterward.
        let overwritten =
            names.iter().filter_map(|name| Some((replaced.take(name)?, contents.files.get(name)?.clone()))).collect();
        Ok(CommitPlan {
            marker: marker_name(&self.target),
            written: OutputMarker::new(&self.target, (files, names), markers),
            replaced: replaced.into_iter().collect(),
            overwritten,
            began_intact: interrupted.is_none(),
            emptied,
        })
    }

    /// Returns those of the `existing` files that a partial overwrite with the files `new` replaces.
    async fn select_partitions(&self, existing: BTreeSet<String>, new: &[String]) -> Result<BTreeSet<String>, ExecutionError> {
        let scope = &self.target.scope;
        let columns = select_partition_columns(&types::schema(&scope.columns), &self.target.partition_by)?;
        let parse =
            |name: &String| -> PartitionText { parse_partition_segments(name).into_iter().map(|(_, value)| value).collect() };
        let new: Vec<_> = new.iter().map(parse).collect();
        let existing: Vec<_> = existing.iter().filter(|name| !is_marker(name)).map(|name| (name.clone(), parse(name))).collect();
        Ok(scope.select_replaced(&columns, &new, existing).await?.into_iter().collect())
    }

    /// Gives a staged file its final name, unless it has that already.
    async fn publish_file(&self, file: &StagedFile, name: &str, plan: &CommitPlan) -> Result<(), ExecutionError> {
        let location = join(&self.location, name);
        let Some(upload) = &file.upload else {
            let staged = locate_staged(Path::new(&self.staging_directory()), &file.name);
            let staged = self.stores.resolve_local_path(&staged.to_string_lossy())?;
            let target = self.stores.resolve_local_path(&location)?;
            self.stores.check_write_fence(&location).await?;
            let created = target.parent().map_or(Ok(()), durable::create_directories);
            return match created.and_then(|()| std::fs::rename(&staged, &target)) {
                Err(error) if error.kind() == std::io::ErrorKind::NotFound && target.is_file() => Ok(()),
                result => {
                    result.map_err(|e| ExecutionError::internal(format!("failed to move {} into place: {e}", staged.display())))
                }
            };
        };
        let Err(error) = self.stores.complete_upload(&location, upload).await else { return Ok(()) };
        // An upload can be completed only once, so a request that is repeated after a lost reply fails.
        if self.is_completed(&location, upload, plan.overwritten.get(name)).await? { Ok(()) } else { Err(error.into()) }
    }

    /// Returns whether an upload has become the object at `location`, which had the version `previous` before the commit.
    async fn is_completed(
        &self,
        location: &str,
        upload: &StagedUpload,
        previous: Option<&ObjectVersion>,
    ) -> Result<bool, DataError> {
        let Some(current) = self.stores.find_version(location).await?.filter(|current| current.bytes == upload.bytes) else {
            return Ok(false);
        };
        // Only this commit changes files under the lock, so the object is read only if its metadata leaves any doubt.
        let is_new = |old: &ObjectVersion| {
            old.bytes != current.bytes || (old.etag != current.etag && old.modified_s != current.modified_s)
        };
        Ok(previous.is_none_or(is_new) || self.stores.has_content(location, upload).await?)
    }

    /// Reads the store after a failure, and rolls the commit back if possible. Returns `None` if it has succeeded after all.
    async fn undo(&self) -> Result<Option<Remainder>, ExecutionError> {
        let staging = self.staging_directory();
        // Abort first, so that no delayed request can put a file in place after the listing.
        staging::abort_uploads(&self.stores, &staging, &[]).await?;
        let contents = OutputContents::read(&self.stores, &self.location).await?;
        let is_committed = contents.has_run(&self.stores, &self.target).await?;
        if let Some(plan) = contents.plans.get(&staging).filter(|_| is_committed) {
            self.delete_replaced_partitions(&staging, plan).await?;
        }
        match contents.plans.get(&staging).filter(|_| !is_committed) {
            Some(plan) if contents.can_roll_back(plan) => self.roll_back(&staging, plan).await?,
            Some(plan) => return Ok(Some(Remainder::Files(contents.count_published(plan)))),
            None => self.clean_up(&staging, &[]).await,
        }
        Ok((!is_committed).then_some(Remainder::Nothing))
    }

    /// Removes the files that an append has put in place, and then the staging directory with the plan.
    async fn roll_back(&self, staging: &str, plan: &CommitPlan) -> Result<(), ExecutionError> {
        if plan.is_append() {
            staging::abort_uploads(&self.stores, staging, &[]).await?;
            self.delete_files(std::slice::from_ref(&plan.marker)).await?;
            self.delete_files(&plan.written.files).await?;
        }
        staging::remove_staging(&self.stores, staging, &[]).await
    }

    async fn delete_files(&self, names: &[String]) -> Result<(), DataError> {
        self.stores.delete_all(names.iter().map(|name| join(&self.location, name)).collect()).await
    }

    /// Removes a staging directory that has no effect on the output. A failure is therefore only logged.
    async fn clean_up(&self, staging: &str, completed: &[StagedFile]) {
        if let Err(error) = staging::remove_staging(&self.stores, staging, completed).await
            && self.stores.check_write_fence(staging).await.is_ok()
        {
            tracing::warn!(code = %DiagnosticCode::CleanupFailed, directory = staging, %error, "failed to remove the staging directory");
        }
    }

    /// Removes the staged files, unless their commit has begun and must be undone under the lock.
    pub(super) async fn discard(&self) {
        let staging = self.staging_directory();
        match staging::has_plan(&self.stores, &staging).await {
            Ok(false) => self.clean_up(&staging, &[]).await,
            Ok(true) => {}
            Err(error) => {
                tracing::warn!(code = %DiagnosticCode::CleanupFailed, directory = staging, %error, "failed to remove the staging directory")
            }
        }
    }
}
