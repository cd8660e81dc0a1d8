//! The context that a data inspection runs in, and the report or error that it returns.

use std::path::Path;

use serde::{Deserialize, Serialize};
use sheaf_data_shards::query::QueryRows;
use sheaf_data_shards::query::local::{LocalOptions, LocalQueryRunner};
use sheaf_data_storage::error::DataError;
use sheaf_errors::{ExecutionError, ExitReason, JobError};
use sheaf_sql_planner::execution_context::ExecutionContext;

use crate::cli::OutputFormat;
use crate::command::{print, print_json, print_warning, setup};
use crate::error::{CommandError, exit_code_for_kind};
use crate::render::OutputStyle;
use crate::render::escape::escape_message;

/// The files, memory and output style that an inspection may use.
pub struct InspectionContext<'a> {
    pub execution: ExecutionContext,
    /// The store that holds the models, and a temporary directory. Only comparisons and database tables need them.
    pub store_and_scratch: Option<(&'a str, &'a Path)>,
    /// The memory above which queries spill to disk, or `None` if it is unlimited.
    pub query_memory_bytes: Option<usize>,
    /// The style of the user's terminal.
    pub style: OutputStyle,
}

impl InspectionContext<'_> {
    /// Returns a query runner with one partition. It reads rows in file order, which makes results reproducible.
    pub fn create_query_runner(&self) -> LocalQueryRunner {
        let options = LocalOptions { partitions: std::num::NonZeroUsize::MIN, memory_bytes: self.query_memory_bytes };
        LocalQueryRunner::new(self.execution.clone(), options)
    }
}

/// The output of an inspection, ready to be printed.
#[derive(Default, Serialize, Deserialize)]
pub struct InspectionReport {
    /// The output for `-o json`, which includes the notes and warnings.
    pub json: serde_json::Value,
    /// The output for `-o table`.
    pub text: String,
    pub notes: Vec<String>,
    pub warnings: Vec<String>,
    /// The rows of `sheaf data head`.
    #[serde(skip)]
    pub rows: Option<QueryRows>,
}

impl InspectionReport {
    /// Prints a report that has no rows.
    pub fn print(&self, output: OutputFormat) -> Result<ExitReason, CommandError> {
        if output == OutputFormat::Json {
            return print_json(&self.json);
        }
        self.print_messages();
        print(&self.text)
    }

    /// Prints the notes and warnings to standard error.
    pub fn print_messages(&self) {
        self.notes.iter().for_each(|note| eprintln!("{}", escape_message(note)));
        self.warnings.iter().for_each(|warning| print_warning(warning));
    }
}

/// The error of an inspection.
#[derive(Debug, Serialize, Deserialize)]
pub struct InspectionError {
    pub(super) exit: ExitReason,
    pub(super) message: String,
    /// The errors that have a position in the job file.
    job_errors: Vec<JobError>,
}

impl InspectionError {
    /// Converts the error. If the data comes from a job file, job errors are printed with their locations in it.
    pub fn report(self, job_file: Option<&setup::LoadedJobFile>) -> CommandError {
        match job_file.filter(|_| !self.job_errors.is_empty()) {
            Some(job_file) => job_file.report_job_errors(&self.job_errors, self.exit),
            None => CommandError::new(self.exit, self.message),
        }
    }
}

impl From<CommandError> for InspectionError {
    fn from(CommandError { exit, message, .. }: CommandError) -> Self {
        Self { exit, message, job_errors: Vec::new() }
    }
}

impl From<ExecutionError> for InspectionError {
    fn from(error: ExecutionError) -> Self {
        Self { exit: exit_code_for_kind(error.kind), message: error.message, job_errors: error.errors }
    }
}

impl From<DataError> for InspectionError {
    fn from(error: DataError) -> Self {
        ExecutionError::from(error).into()
    }
}
