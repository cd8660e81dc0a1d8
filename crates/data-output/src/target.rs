//! The destination of an output, and the checks and errors that all commit protocols share.

use std::sync::Arc;

use sheaf_data_formats::inference::schema_workers::SchemaWorkers;
use sheaf_data_formats::lake::delta::commit::DeltaWriteOptions;
use sheaf_data_formats::lake::table_logs::{self, TableLogKind};
use sheaf_data_formats::lake::write_scope::WriteScope;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::{ExecutionError, ExecutionErrorKind, JobError};
use sheaf_table_spec::{CONNECTION_SCHEME, TableFormat, WriteMode, WriteOptions};

/// The number of the attempt of a job that is never resumed, and of the attempts of older releases.
pub(crate) const SOLE_ATTEMPT: u64 = 0;

/// The end of the message of every failed commit that has left the output as it was.
pub(crate) const NOTHING_PUBLISHED: &str = "nothing was published";

/// The destination of an output, and its owner.
#[derive(Debug, Clone, Default)]
pub struct OutputTarget {
    /// The output directory, which is local or in an object store, or the table of a connection.
    pub location: String,
    /// The write mode, which determines what happens to existing rows.
    pub mode: WriteMode,
    /// The format of an output that does not exist yet. The default is a directory of Parquet files.
    pub format: Option<TableFormat>,
    /// Whether an extension such as `.csv` makes the output a single text file, unless `format` is set.
    pub infers_format: bool,
    /// A directory of the job that is removed at its end. The rows of a text file are staged there.
    pub temporary_directory: String,
    /// The columns by which the files are partitioned.
    pub partition_by: Vec<String>,
    /// The options that the job sets.
    pub options: WriteOptions,
    /// The rows that the write has read, and those that it replaces.
    pub scope: WriteScope,
    /// The owner of the output, such as `predict of job NAME`.
    pub writer: String,
    /// The ID of the job that writes.
    pub token: String,
    /// The ID of the first job of the run, if this one is a retry.
    pub first_job: Option<String>,
    /// The workers that run the driver of a database. Without them, this process does.
    pub workers: Option<Arc<dyn SchemaWorkers>>,
}

impl OutputTarget {
    /// Returns the ID of the run, which is the idempotency token of its commit.
    pub fn run(&self) -> &str {
        self.first_job.as_ref().unwrap_or(&self.token)
    }

    /// Returns the connection and the name of the table, if the output is that of a database or a catalog.
    pub fn find_connection_table(&self) -> Option<(&str, &str)> {
        self.location.strip_prefix(CONNECTION_SCHEME).map(|rest| rest.split_once('/').unwrap_or((rest, "")))
    }

    /// Returns the options of a write to a table with a log.
    pub(crate) fn write_options(&self) -> DeltaWriteOptions {
        DeltaWriteOptions {
            run: self.run().to_owned(),
            writer: self.writer.clone(),
            mode: self.mode,
            partition_by: self.partition_by.clone(),
            options: self.options.clone(),
            scope: self.scope.clone(),
        }
    }

    /// Returns whether the write replaces all existing rows. Any other adds its files to those that it keeps.
    pub fn replaces_all(&self) -> bool {
        self.options.replaces_all(self.mode)
    }

    /// Returns whether the write may replace the files that a commit marker attributes to `writer`.
    pub(crate) fn may_replace_writer(&self, writer: &str) -> bool {
        self.options.replaces_any_files || self.writer == writer
    }

    /// Returns whether the write may replace a file that no commit marker lists.
    pub(crate) fn may_replace_file(&self, path: &str) -> bool {
        let name = path.rsplit('/').next().unwrap_or(path);
        self.options.replaces_any_files
            && !is_hidden(path)
            && (name.starts_with("part-") || TableFormat::from_file_name(name).is_some())
    }

    pub(crate) fn canonical_location(&self, stores: &StoreRegistry) -> Result<String, ExecutionError> {
        stores.canonical(&self.location).map_err(denied_to_job_error)
    }

    /// Returns the name of an attempt's staging directory.
    pub(crate) fn attempt_name(&self, attempt: u64) -> String {
        if attempt == SOLE_ATTEMPT { self.token.clone() } else { format!("{}-{attempt}", self.token) }
    }

    /// Returns the number of the attempt of this job whose staging directory is called `name`.
    pub(crate) fn parse_attempt(&self, name: &str) -> Option<u64> {
        match name.strip_prefix(&self.token)? {
            "" => Some(SOLE_ATTEMPT),
            suffix => suffix.strip_prefix('-')?.parse().ok(),
        }
    }
}

/// Returns whether readers ignore the file at a relative path. A directory `_name=value` is a partition.
pub(crate) fn is_hidden(path: &str) -> bool {
    path.split('/').any(|part| part.starts_with('.') || (part.starts_with('_') && !part.contains('=')))
}

/// Rejects a location that is inside a table with a log, or whose `files` show one.
pub(crate) async fn check_no_table_log(stores: &StoreRegistry, location: &str, files: &[String]) -> Result<(), ExecutionError> {
    let listed = table_logs::find_listed_tables(files)
        .into_iter()
        .find(|table| table.location.starts_with(location.trim_end_matches('/')));
    let Some(table) = listed.or(table_logs::find_enclosing_table(stores, location).await?) else { return Ok(()) };
    let remedy = match table.kind {
        TableLogKind::Delta => format!("write to {} to add rows to the table, or choose another directory", table.location),
        _ => "choose another output directory".to_owned(),
    };
    let message = format!("cannot write to {location}: it overlaps {table}, whose log would not list the new files; {remedy}");
    Err(ExecutionError::new(ExecutionErrorKind::Job, message))
}

/// Converts a denied location to an error in the job file. Other errors keep their kind.
pub(crate) fn denied_to_job_error(error: DataError) -> ExecutionError {
    match error {
        DataError::Denied { location, reason, remedy } => {
            let error = JobError::at("", format!("{location}: {reason}"));
            ExecutionError::job(vec![JobError { hint: remedy, ..error }])
        }
        other => other.into(),
    }
}

/// Returns the error for an existing output that must not be replaced.
pub(crate) fn cannot_overwrite(target: &str, reason: &str) -> ExecutionError {
    ExecutionError::new(ExecutionErrorKind::Job, format!("cannot overwrite {target}: {reason}; choose another output directory"))
}

/// Adds to the error of a commit what the commit has published.
pub(crate) fn with_outcome(error: ExecutionError, outcome: &str) -> ExecutionError {
    ExecutionError {
        retry: error.retry,
        code: error.code,
        is_conflict: error.is_conflict,
        ..ExecutionError::new(error.kind, format!("{}; {outcome}", error.message))
    }
}
