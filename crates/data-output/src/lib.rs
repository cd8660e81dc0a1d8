//! Output commit protocols, which make the files that a job writes visible to readers.
//!
//! Workers stage the [`files`], and the driver then commits them together. A *commit marker* ([`OutputMarker`]) records the
//! files and their owner. Existing output is replaced only if the same job wrote it. In append mode it is retained.
//!
//! A *run* is a job together with its retries, and commits at most once. Each leader that works on a job makes its own
//! *attempt*, numbered by its epoch, with its own staging directory. A leader records a [`StagedCommit`] in the Raft log
//! before it commits, and a later leader completes that commit instead of making another attempt. Whatever a deposed
//! leader still does therefore either concerns files that nobody needs, or is a step of the commit that its successor
//! makes too.
//!
//! The commits of different runs to one location are serialized: by the log of a Delta table, by a catalog or a database, and
//! otherwise by `lock`.
//! `cleanup` removes the staged files of dead jobs.

mod cleanup;
mod conflicts;
mod contents;
mod database;
mod delta;
mod directory;
pub mod files;
mod iceberg;
mod lease;
mod lock;
mod marker;
mod objects;
mod receipts;
mod staged_names;
mod staging;
mod target;
mod text_file;
pub mod text_rows;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use sheaf_data_formats::hive_paths::check_partition_columns;
use sheaf_data_formats::lake::delta::write::{is_table, plan_layout};
use sheaf_data_formats::lake::table_layout::TableLayout;
use sheaf_data_formats::lake::write_scope::select_partition_columns;
use sheaf_data_storage::stores::{StoreRegistry, is_remote};
use sheaf_errors::{ExecutionError, JobError};
use sheaf_table_spec::{TableFormat, WriteMode};

use self::database::DatabaseCommitter;
use self::delta::DeltaCommitter;
use self::directory::DirectoryCommitter;
use self::iceberg::IcebergCommitter;
use self::lease::LeaseRenewal;
pub use self::marker::{MARKER, OutputMarker};
use self::objects::ObjectCommitter;
pub use self::receipts::FILES_MARKER;
pub use self::staged_names::staged_name;
pub use self::staging::{StagedCommit, StagedFile, stage_upload};
pub use self::target::OutputTarget;
use self::target::{SOLE_ATTEMPT, denied_to_job_error};
use self::text_file::{NamedFormat, TextFileCommitter};
use self::text_rows::TextFormat;

/// An output that is being written and has not been committed yet.
#[derive(Debug)]
pub struct OutputCommitter {
    protocol: ProtocolCommitter,
    /// The lease of a job that cannot be resumed.
    lease: Option<StagingLease>,
    /// Warnings for the user about files that other jobs have left at the location, or about its name.
    pub warnings: Vec<String>,
}

/// A lease that this process holds.
#[derive(Debug)]
struct StagingLease {
    stores: StoreRegistry,
    target: OutputTarget,
    renewal: LeaseRenewal,
    /// Whether the output is a local directory that was created for the lease.
    is_new_directory: bool,
}

impl StagingLease {
    /// Removes a lease inside the output. One in a staging directory is removed with that.
    async fn release(self) {
        drop(self.renewal);
        if let Err(error) = self.target.release_lease(&self.stores).await {
            tracing::info!(%error, "a staging lease is left to the next job");
        } else if self.is_new_directory {
            // This fails, as intended, if anything was committed.
            let _ = self.stores.resolve_local_path(&self.target.location).map(std::fs::remove_dir);
        }
    }
}

/// The committer of each protocol.
#[derive(Debug)]
enum ProtocolCommitter {
    /// A local directory that is replaced by a rename.
    Directory(DirectoryCommitter),
    /// Files that are put in place one by one, in an object store or for an append.
    Objects(ObjectCommitter),
    /// A new version of a Delta table.
    Delta(DeltaCommitter),
    /// A single text file that is replaced.
    TextFile(TextFileCommitter),
    /// A new snapshot of a table in an Iceberg catalog.
    Iceberg(IcebergCommitter),
    /// A transaction of a database.
    Database(DatabaseCommitter),
}

/// The protocol by which files are committed.
enum CommitProtocol {
    Directory,
    Objects,
    Delta,
    TextFile(TextFormat),
    Iceberg,
    Database,
}

impl OutputTarget {
    /// Chooses the commit protocol. A directory rename is possible neither in an object store nor if any rows stay.
    async fn commit_protocol(&self, stores: &StoreRegistry) -> Result<CommitProtocol, ExecutionError> {
        if let Some((connection, _)) = self.find_connection_table() {
            return self.choose_connection_protocol(stores, connection);
        }
        stores.check_writable(&self.location).map_err(denied_to_job_error)?;
        if let NamedFormat::TextFile(format) = text_file::infer_format(stores, self).await? {
            return Ok(CommitProtocol::TextFile(format));
        }
        Ok(match (self.replaces_all(), is_remote(&self.location)) {
            _ if self.format == Some(TableFormat::Delta) => CommitProtocol::Delta,
            _ if is_table(stores, &self.canonical_location(stores)?).await? => CommitProtocol::Delta,
            (false, _) | (_, true) => CommitProtocol::Objects,
            (_, false) => CommitProtocol::Directory,
        })
    }

    /// Chooses the protocol for a table of a connection, after checking that it may be written.
    fn choose_connection_protocol(&self, stores: &StoreRegistry, name: &str) -> Result<CommitProtocol, ExecutionError> {
        let connection = stores.connection(name).map_err(denied_to_job_error)?;
        let own_format = connection.is_catalog().then_some(TableFormat::Iceberg);
        let (message, hint) = if !connection.has_flag("writable") {
            (format!("the connection `{name}` can only be read"), "give it the setting `\"writable\": true`")
        } else if self.mode == WriteMode::ReplaceOwn {
            (format!("writing to {} needs a mode", self.location), "set `mode: append` or `mode: overwrite` (`--mode`)")
        } else if (self.format.is_some() && self.format != own_format) || self.options.schema_mode.is_some() {
            (format!("{} keeps its own format and columns", self.location), "remove `format` and `schema_mode`")
        } else {
            return Ok(if connection.is_catalog() { CommitProtocol::Iceberg } else { CommitProtocol::Database });
        };
        Err(JobError::at("", message).hint(hint).into())
    }

    /// Returns the error that [`OutputTarget::open`] would return, without creating anything.
    pub async fn check(&self, stores: &StoreRegistry) -> Result<(), ExecutionError> {
        self.options.check(self.mode)?;
        let protocol = self.commit_protocol(stores).await?;
        if let Some(option) = self.options.find_delta_option().filter(|_| !matches!(protocol, CommitProtocol::Delta)) {
            let error = JobError::at("", format!("`{option}` needs a Delta table"));
            return Err(error.hint("set `format: delta`, or remove it").into());
        }
        match protocol {
            CommitProtocol::Directory => directory::check(stores, self).await,
            CommitProtocol::Objects => objects::check(stores, self).await.map(drop),
            CommitProtocol::Delta if self.options.spark.is_some() => {
                Err(JobError::at("", format!("{} is a Delta table", self.location))
                    .hint("write to it with the format delta")
                    .into())
            }
            CommitProtocol::Delta => delta::check(stores, self).await,
            CommitProtocol::TextFile(_) => text_file::check(stores, self).await,
            CommitProtocol::Iceberg => iceberg::plan_layout(stores, self).await.map(drop),
            CommitProtocol::Database => Ok(database::check(self)?),
        }
    }

    /// Returns whether the results go into a Delta table, existing or new.
    pub async fn is_delta_table(&self, stores: &StoreRegistry) -> Result<bool, ExecutionError> {
        Ok(matches!(self.commit_protocol(stores).await?, CommitProtocol::Delta))
    }

    /// Checks during planning that these columns can be partitioned, and that a Delta table can store them.
    ///
    /// `is_complete` means that the rows have no other columns. A column of the null type is a placeholder for one
    /// whose type is not known yet.
    pub async fn check_columns(
        &self,
        stores: &StoreRegistry,
        columns: SchemaRef,
        is_complete: bool,
    ) -> Result<(), ExecutionError> {
        let partition_columns = match self.commit_protocol(stores).await? {
            CommitProtocol::Iceberg => return iceberg::check_columns(stores, self, columns, is_complete).await,
            CommitProtocol::Database => return database::check_columns(stores, self, &columns).await,
            CommitProtocol::Delta => {
                check_partition_columns(&columns, &self.partition_by, /* has_directories */ false)?;
                delta::check_columns(stores, self, columns, is_complete).await?.partition_schema()?
            }
            CommitProtocol::Directory | CommitProtocol::Objects | CommitProtocol::TextFile(_) => {
                check_partition_columns(&columns, &self.partition_by, /* has_directories */ true)?;
                select_partition_columns(&columns, &self.partition_by)?
            }
        };
        if let Some(filter) = &self.scope.replace_where {
            filter.select(RecordBatch::new_empty(partition_columns)).await?;
        }
        Ok(())
    }

    /// Like [`OutputCommitter::plan_layout`], without creating anything.
    pub async fn plan_layout(&self, stores: &StoreRegistry, schema: SchemaRef) -> Result<Option<TableLayout>, ExecutionError> {
        let stores = &stores.with_read_cache();
        match self.commit_protocol(stores).await? {
            CommitProtocol::Delta => {
                let layout = plan_layout(stores, &self.canonical_location(stores)?, schema, self.write_options()).await?;
                Ok(Some(TableLayout::Delta(Box::new(layout))))
            }
            CommitProtocol::Iceberg => {
                Ok(iceberg::plan_layout(stores, self).await?.map(|layout| TableLayout::Iceberg(Box::new(layout))))
            }
            _ => Ok(None),
        }
    }

    /// Creates a missing Iceberg table for rows of this schema. Its catalog assigns the location and the field IDs of the files.
    pub async fn create_table(&self, stores: &StoreRegistry, schema: &SchemaRef) -> Result<(), ExecutionError> {
        if self.find_connection_table().is_some() && matches!(self.commit_protocol(stores).await?, CommitProtocol::Iceberg) {
            iceberg::create_table(stores, self, schema).await?;
        }
        Ok(())
    }

    /// Starts writing. Fails if the location is not allowed, or if it would replace another owner's output.
    pub async fn open(&self, stores: &StoreRegistry) -> Result<OutputCommitter, ExecutionError> {
        self.open_attempt(stores, SOLE_ATTEMPT).await
    }

    /// Like [`Self::open`], for a job that can be resumed. Attempts are numbered from 1 in ascending order.
    ///
    /// The files of earlier attempts are removed, so none of them may have a commit that can still be completed.
    pub async fn open_attempt(&self, stores: &StoreRegistry, attempt: u64) -> Result<OutputCommitter, ExecutionError> {
        Box::pin(self.open_after(stores, Some(attempt), std::future::ready(Ok(())))).await
    }

    /// Like [`Self::open_attempt`], or [`Self::open`] without an attempt. Nothing is staged before `record` has succeeded, which
    /// runs while the output is inspected.
    pub async fn open_after(
        &self,
        stores: &StoreRegistry,
        attempt: Option<u64>,
        record: impl Future<Output = Result<(), ExecutionError>>,
    ) -> Result<OutputCommitter, ExecutionError> {
        let attempt = attempt.unwrap_or(SOLE_ATTEMPT);
        if self.find_connection_table().is_some() {
            let protocol = self.open_protocol(self.commit_protocol(stores).await?, stores, stores, attempt).await?;
            return Ok(OutputCommitter { protocol, lease: None, warnings: Vec::new() });
        }
        stores.check_writable(&self.location).map_err(denied_to_job_error)?;
        let location = self.canonical_location(stores)?;
        let table_stores = &stores.with_read_cache();
        let clean = async {
            let format = text_file::infer_format(stores, self).await?;
            if matches!(format, NamedFormat::TextFile(_)) {
                return Ok(Vec::new());
            }
            let mut warnings = Box::pin(cleanup::remove_dead_jobs(stores, &location, &self.token)).await;
            if let NamedFormat::UnexpectedDirectory(warning) = format {
                warnings.push(warning);
            }
            Ok::<_, ExecutionError>(warnings)
        };
        let inspect = async {
            let protocol = self.commit_protocol(table_stores).await?;
            if matches!(protocol, CommitProtocol::Delta) {
                // This leaves the listing of the log in the read cache.
                is_table(table_stores, &location).await?;
            }
            Ok::<_, ExecutionError>(protocol)
        };
        let (recorded, warnings, protocol) = futures::join!(record, Box::pin(clean), Box::pin(inspect));
        let ((), warnings, protocol) = (recorded?, warnings?, protocol?);

        let is_new_directory = stores.resolve_local_path(&location).is_ok_and(|directory| !directory.exists());
        let protocol = self.open_protocol(protocol, stores, table_stores, attempt).await?;

        let file = match &protocol {
            _ if attempt != SOLE_ATTEMPT => None,
            ProtocolCommitter::TextFile(_) | ProtocolCommitter::Iceberg(_) | ProtocolCommitter::Database(_) => None,
            ProtocolCommitter::Directory(directory) => Some(directory.lease_file()),
            ProtocolCommitter::Objects(_) | ProtocolCommitter::Delta(_) => Some(self.lease_file(stores)?),
        };
        let Some(file) = file else { return Ok(OutputCommitter { protocol, lease: None, warnings }) };
        let renewal = lease::acquire(stores, self, file).await?;
        let lease = StagingLease { stores: stores.clone(), target: self.clone(), renewal, is_new_directory };
        Ok(OutputCommitter { protocol, lease: Some(lease), warnings })
    }

    /// Opens a committer. `table_stores` may have the listing of a Delta table's log.
    async fn open_protocol(
        &self,
        protocol: CommitProtocol,
        stores: &StoreRegistry,
        table_stores: &StoreRegistry,
        attempt: u64,
    ) -> Result<ProtocolCommitter, ExecutionError> {
        Ok(match protocol {
            CommitProtocol::Directory => ProtocolCommitter::Directory(DirectoryCommitter::open(stores, self, attempt).await?),
            CommitProtocol::Objects => ProtocolCommitter::Objects(ObjectCommitter::open(stores, self, attempt).await?),
            CommitProtocol::Delta => ProtocolCommitter::Delta(DeltaCommitter::open(table_stores, self, attempt).await?),
            CommitProtocol::TextFile(format) => {
                ProtocolCommitter::TextFile(TextFileCommitter::open(stores, self, format, attempt).await?)
            }
            CommitProtocol::Iceberg => ProtocolCommitter::Iceberg(Box::pin(IcebergCommitter::open(stores, self, attempt)).await?),
            CommitProtocol::Database => ProtocolCommitter::Database(DatabaseCommitter::new(stores, self, attempt)),
        })
    }

    /// Completes the commit of an earlier attempt, however far it got, and returns the location of the output.
    ///
    /// `attempt` is the caller's own number. Returns `None` if the output is not committed and the staged files are
    /// gone, as in a store that was restored from a backup, or if it is a text file. The caller must then write them again.
    pub async fn resume_commit(
        &self,
        stores: &StoreRegistry,
        commit: StagedCommit,
        attempt: u64,
    ) -> Result<Option<String>, ExecutionError> {
        match self.commit_protocol(stores).await? {
            CommitProtocol::Directory => directory::resume_commit(stores, self, commit, attempt).await,
            CommitProtocol::Objects => objects::resume_commit(stores, self, commit, attempt).await,
            CommitProtocol::Delta => delta::resume_commit(stores, self, commit).await,
            CommitProtocol::Iceberg => Box::pin(iceberg::resume_commit(stores, self, commit)).await,
            CommitProtocol::Database => Box::pin(database::resume_commit(stores, self, commit)).await,
            CommitProtocol::TextFile(_) => Ok(None),
        }
    }

    /// Returns the location of the output if this run has committed it, even if a later run has replaced it since.
    pub async fn find_committed(&self, stores: &StoreRegistry) -> Result<Option<String>, ExecutionError> {
        match self.commit_protocol(stores).await? {
            CommitProtocol::Directory => directory::find_committed(stores, self),
            CommitProtocol::Objects => objects::find_committed(stores, self).await,
            CommitProtocol::Delta => delta::find_committed(stores, self).await,
            CommitProtocol::Iceberg => iceberg::find_committed(stores, self).await,
            // Repeating these commits changes nothing.
            CommitProtocol::TextFile(_) | CommitProtocol::Database => Ok(None),
        }
    }
}

impl OutputCommitter {
    /// Returns the layout that the files must have if the output is a Delta or Iceberg table. Fails if the schema does not fit
    /// the table.
    pub async fn plan_layout(&mut self, schema: SchemaRef) -> Result<Option<TableLayout>, ExecutionError> {
        match &mut self.protocol {
            ProtocolCommitter::Delta(committer) => Ok(Some(TableLayout::Delta(Box::new(committer.plan_layout(schema).await?)))),
            ProtocolCommitter::Iceberg(committer) => {
                committer.layout.check_columns(schema, /* is_complete */ true)?;
                Ok(Some(TableLayout::Iceberg(committer.layout.clone())))
            }
            _ => Ok(None),
        }
    }

    /// Returns the staging directory, to which workers write the files. On a local disk, they use [`staged_name`].
    pub fn staging_directory(&self) -> String {
        match &self.protocol {
            ProtocolCommitter::Directory(directory) => directory.staging_directory().to_string_lossy().into_owned(),
            ProtocolCommitter::Objects(objects) => objects.staging_directory(),
            ProtocolCommitter::Delta(committer) => committer.staging_directory(),
            ProtocolCommitter::TextFile(committer) => committer.staging.clone(),
            ProtocolCommitter::Iceberg(committer) => committer.staging.clone(),
            ProtocolCommitter::Database(committer) => committer.staging.clone(),
        }
    }

    /// Returns the start of the files' final locations, if workers must stage them with [`stage_upload`].
    pub fn upload_prefix(&self) -> Option<String> {
        match &self.protocol {
            ProtocolCommitter::Objects(objects) => objects.upload_prefix(),
            _ => None,
        }
    }

    /// Commits the files and returns their location. An error says what has been published.
    pub async fn commit(self, files: Vec<StagedFile>) -> Result<String, ExecutionError> {
        let result = match self.protocol {
            ProtocolCommitter::Directory(directory) => directory.commit(&files).await,
            ProtocolCommitter::Objects(objects) => objects.commit(&files).await,
            ProtocolCommitter::Delta(committer) => committer.commit(files).await,
            ProtocolCommitter::TextFile(committer) => committer.commit(&files).await,
            ProtocolCommitter::Iceberg(committer) => Box::pin(committer.commit(files)).await,
            ProtocolCommitter::Database(committer) => Box::pin(committer.commit(&files)).await,
        };
        if let Some(lease) = self.lease {
            lease.release().await;
        }
        result
    }

    /// Removes the staged files after a failure.
    pub async fn discard(self) {
        match self.protocol {
            ProtocolCommitter::Directory(directory) => directory.discard().await,
            ProtocolCommitter::Objects(objects) => objects.discard().await,
            ProtocolCommitter::Delta(committer) => committer.discard().await,
            ProtocolCommitter::Iceberg(committer) => Box::pin(committer.discard()).await,
            ProtocolCommitter::TextFile(_) | ProtocolCommitter::Database(_) => {}
        }
        if let Some(lease) = self.lease {
            lease.release().await;
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests;
