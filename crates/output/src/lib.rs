//! Output commit protocols, which make the files that a job writes visible to readers.
//!
//! Workers write result files to a staging directory, and the driver then commits them together. A *commit marker*
//! ([`OutputMarker`]) records the files and their owner. Existing output is replaced only if the same job wrote it. In
//! append mode it is retained.
//!
//! A *run* is one execution of a job, and is identified by its `token`. Each leader that works on a run makes its own
//! *attempt*, numbered by its epoch, with its own staging directory. A leader records a [`StagedCommit`] in the Raft log
//! before it commits, and a later leader completes that commit instead of making another attempt. Whatever a deposed
//! leader still does therefore either concerns files that nobody needs, or is a step of the commit that its successor
//! makes too.

mod delta;
mod directory;
mod objects;

use arrow::datatypes::SchemaRef;
use serde::{Deserialize, Serialize};
use sheaf_errors::{ExecutionError, ExecutionErrorKind, JobError};
use sheaf_formats::delta::write::is_table;
use sheaf_formats::delta::{DeltaLayout, FileDescription};
use sheaf_storage::error::DataError;
use sheaf_storage::stores::{StoreRegistry, is_remote};
use sheaf_table_spec::{TableFormat, WriteMode};

use self::delta::DeltaCommitter;
use self::directory::DirectoryCommitter;
use self::objects::ObjectCommitter;

/// The name of the commit marker, which lists the files of an output.
pub const MARKER: &str = "_sheaf.json";

/// The number of the attempt of a run that is never resumed, and of the attempts of older releases.
const SOLE_ATTEMPT: u64 = 0;

/// Returns whether a file is a commit marker: `_sheaf.json` from an overwrite, or `_sheaf-TOKEN.json` from an append.
fn is_marker(name: &str) -> bool {
    name.starts_with("_sheaf") && name.ends_with(".json") && !name.contains('/')
}

/// The content of a commit marker.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct OutputMarker {
    /// The owner of the output. Only the same owner may replace it.
    pub writer: String,
    /// The ID of the run that wrote the output.
    #[serde(default)]
    pub token: String,
    /// The number of rows written.
    pub rows: u64,
    /// The names of the files, in order.
    pub files: Vec<String>,
}

/// A file that was written to the staging directory of an [`OutputCommitter`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StagedFile {
    /// The file's name in the staging directory.
    pub name: String,
    /// The number of rows.
    pub rows: u64,
    /// The file's entry in the Delta log, if the output is a Delta table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delta: Option<FileDescription>,
}

/// Everything that another process needs to commit the files of an attempt.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StagedCommit {
    /// The number of the attempt that staged the files.
    pub attempt: u64,
    /// The staged files, in order.
    pub files: Vec<StagedFile>,
    /// The layout of the files, if the output is a Delta table.
    pub layout: Option<DeltaLayout>,
}

/// The destination of an output, and its owner.
#[derive(Debug, Clone)]
pub struct OutputTarget {
    /// The output directory, which is local or in an object store.
    pub location: String,
    /// The write mode, which determines what happens to existing rows.
    pub mode: WriteMode,
    /// The format of an output that does not exist yet. The default is a directory of Parquet files.
    pub format: Option<TableFormat>,
    /// The owner of the output, such as `predict of job NAME`.
    pub writer: String,
    /// The ID of this run.
    pub token: String,
}

/// An output that is being written and has not been committed yet.
#[derive(Debug)]
pub enum OutputCommitter {
    /// A local directory that is replaced by a rename.
    Directory(DirectoryCommitter),
    /// Files that are copied one by one into a directory or an object store.
    Objects(ObjectCommitter),
    /// A new version of a Delta table.
    Delta(DeltaCommitter),
}

/// The protocol by which files are committed.
enum CommitProtocol {
    Directory,
    Objects,
    Delta,
}

impl OutputTarget {
    /// Chooses the commit protocol. A directory rename is possible neither in an object store nor when appending.
    async fn commit_protocol(&self, stores: &StoreRegistry) -> Result<CommitProtocol, ExecutionError> {
        stores.check_writable(&self.location).map_err(denied_to_job_error)?;
        Ok(match (self.mode, is_remote(&self.location)) {
            _ if self.format == Some(TableFormat::Delta) => CommitProtocol::Delta,
            _ if is_table(stores, &stores.canonical(&self.location).map_err(denied_to_job_error)?).await? => {
                CommitProtocol::Delta
            }
            (WriteMode::Append, _) | (_, true) => CommitProtocol::Objects,
            (_, false) => CommitProtocol::Directory,
        })
    }

    /// Returns the error that [`OutputTarget::open`] would return, without creating anything.
    pub async fn check(&self, stores: &StoreRegistry) -> Result<(), ExecutionError> {
        match self.commit_protocol(stores).await? {
            CommitProtocol::Directory => directory::check(stores, self),
            CommitProtocol::Objects => objects::check(stores, self).await,
            CommitProtocol::Delta => delta::check(stores, self).await,
        }
    }

    /// Returns whether the results go into a Delta table, existing or new.
    pub async fn is_delta_table(&self, stores: &StoreRegistry) -> Result<bool, ExecutionError> {
        Ok(matches!(self.commit_protocol(stores).await?, CommitProtocol::Delta))
    }

    /// Checks during planning that a Delta table can store these columns.
    ///
    /// `is_complete` means that the rows have no other columns. A column of the null type is a placeholder for one
    /// whose type is not known yet.
    pub async fn check_columns(
        &self,
        stores: &StoreRegistry,
        columns: SchemaRef,
        is_complete: bool,
    ) -> Result<(), ExecutionError> {
        match self.commit_protocol(stores).await? {
            CommitProtocol::Delta => delta::check_columns(stores, self, columns, is_complete).await,
            CommitProtocol::Directory | CommitProtocol::Objects => Ok(()),
        }
    }

    /// Starts writing. Fails if the location is not allowed, or if it would replace another owner's output.
    pub async fn open(&self, stores: &StoreRegistry) -> Result<OutputCommitter, ExecutionError> {
        self.open_attempt(stores, SOLE_ATTEMPT).await
    }

    /// Like [`Self::open`], for a run that can be resumed. Attempts are numbered from 1 in ascending order.
    ///
    /// The files of earlier attempts are removed, so none of them may have a commit that can still be completed.
    pub async fn open_attempt(&self, stores: &StoreRegistry, attempt: u64) -> Result<OutputCommitter, ExecutionError> {
        Ok(match self.commit_protocol(stores).await? {
            CommitProtocol::Directory => OutputCommitter::Directory(DirectoryCommitter::open(stores, self, attempt).await?),
            CommitProtocol::Objects => OutputCommitter::Objects(ObjectCommitter::open(stores, self, attempt).await?),
            CommitProtocol::Delta => OutputCommitter::Delta(DeltaCommitter::open(stores, self, attempt).await?),
        })
    }

    /// Completes the commit of an earlier attempt, however far it got, and returns the location of the output.
    ///
    /// `attempt` is the caller's own number. Returns `None` if the output is not committed and the staged files are
    /// gone, as in a store that was restored from a backup. The caller must then write them again.
    pub async fn resume_commit(
        &self,
        stores: &StoreRegistry,
        commit: StagedCommit,
        attempt: u64,
    ) -> Result<Option<String>, ExecutionError> {
        match self.commit_protocol(stores).await? {
            CommitProtocol::Directory => directory::resume_commit(stores, self, commit, attempt).await,
            CommitProtocol::Objects => objects::resume_commit(stores, self, commit).await,
            CommitProtocol::Delta => delta::resume_commit(stores, self, commit).await,
        }
    }

    /// Returns the name of an attempt's staging directory.
    fn attempt_name(&self, attempt: u64) -> String {
        if attempt == SOLE_ATTEMPT { self.token.clone() } else { format!("{}-{attempt}", self.token) }
    }

    /// Returns the number of the attempt of this run whose staging directory is called `name`.
    fn parse_attempt(&self, name: &str) -> Option<u64> {
        match name.strip_prefix(&self.token)? {
            "" => Some(SOLE_ATTEMPT),
            suffix => suffix.strip_prefix('-')?.parse().ok(),
        }
    }

    /// Returns the location and row count of the output if this run committed it before it was interrupted.
    pub async fn find_committed(&self, stores: &StoreRegistry) -> Result<Option<(String, u64)>, ExecutionError> {
        match self.commit_protocol(stores).await? {
            CommitProtocol::Directory => directory::find_committed(stores, self),
            CommitProtocol::Objects => objects::find_committed(stores, self).await,
            CommitProtocol::Delta => delta::find_committed(stores, self).await,
        }
    }
}

impl OutputCommitter {
    /// Returns the layout that the files must have if the output is a Delta table. Fails if the schema does not fit the
    /// table.
    pub async fn plan_layout(&mut self, schema: SchemaRef) -> Result<Option<DeltaLayout>, ExecutionError> {
        match self {
            Self::Delta(committer) => committer.plan_layout(schema).await.map(Some),
            Self::Directory(_) | Self::Objects(_) => Ok(None),
        }
    }

    /// Returns the staging directory, to which workers write the files.
    pub fn staging_directory(&self) -> String {
        match self {
            Self::Directory(directory) => directory.staging_directory().to_string_lossy().into_owned(),
            Self::Objects(objects) => objects.staging_directory(),
            Self::Delta(committer) => committer.staging_directory(),
        }
    }

    /// Commits the files and returns their location.
    pub async fn commit(self, files: Vec<StagedFile>) -> Result<String, ExecutionError> {
        match self {
            Self::Directory(directory) => directory.commit(&files).await,
            Self::Objects(objects) => objects.commit(&files).await,
            Self::Delta(committer) => committer.commit(files).await,
        }
    }

    /// Removes the staged files after a failure.
    pub async fn discard(self) {
        match self {
            Self::Directory(directory) => directory.discard().await,
            Self::Objects(objects) => objects.discard().await,
            Self::Delta(committer) => committer.discard().await,
        }
    }
}

/// Converts a denied location to an error in the job file. Other errors keep their kind.
fn denied_to_job_error(error: DataError) -> ExecutionError {
    match error {
        DataError::Denied { location, reason, remedy } => {
            let error = JobError::at("", format!("{location}: {reason}"));
            ExecutionError::job(vec![JobError { hint: remedy, ..error }])
        }
        other => other.into(),
    }
}

/// Returns the error for an existing output that must not be replaced.
fn cannot_overwrite(target: &str, reason: &str) -> ExecutionError {
    ExecutionError::new(ExecutionErrorKind::Job, format!("cannot overwrite {target}: {reason}; choose another output directory"))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests;
