//! Table changes: the kinds of statements that change a Delta table, their target and their result.

use serde::{Deserialize, Serialize};
use sheaf_errors::JobError;
use sheaf_table_spec::TableSpec;

/// The kind of a statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeOperation {
    /// `MERGE INTO`.
    Merge,
    /// `UPDATE`.
    Update,
    /// `DELETE FROM`.
    Delete,
    /// `OPTIMIZE`, which compacts files and changes no row.
    Optimize,
    /// An overwrite whose `replace_where` selects rows within files. It runs as a generated `MERGE`.
    Replace,
    /// `ALTER TABLE … ADD CONSTRAINT`, which searches for the rows that violate it, and changes none.
    AddConstraint,
}

impl ChangeOperation {
    /// Returns the keyword, which is also the operation's name in the Delta log.
    pub fn name(self) -> &'static str {
        match self {
            Self::Merge => "MERGE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
            Self::Optimize => "OPTIMIZE",
            Self::Replace => "WRITE",
            Self::AddConstraint => "ADD CONSTRAINT",
        }
    }
}

/// The effect of a statement. The names are those of Spark's result.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeCounts {
    /// The sum of the next three counts.
    pub num_affected_rows: u64,
    /// The number of updated rows.
    pub num_updated_rows: u64,
    /// The number of deleted rows.
    pub num_deleted_rows: u64,
    /// The number of inserted rows.
    pub num_inserted_rows: u64,
    /// The number of data files that were rewritten or dropped.
    pub num_removed_files: u64,
}

/// Returns the table of files that a statement names. `path` is the statement's path in errors.
pub fn find_table<'t>(tables: &'t [TableSpec], name: &str, path: &str) -> Result<&'t TableSpec, JobError> {
    let exact = tables.iter().rfind(|table| table.name == name);
    match exact.or_else(|| tables.iter().rfind(|table| table.name.eq_ignore_ascii_case(name))) {
        Some(table) if table.sql.is_none() => Ok(table),
        Some(_) => Err(not_delta_error(name, path)),
        None => Err(JobError::at(path, format!("table `{name}` not found")).hint("create it, or pass --table NAME=PATH")),
    }
}

/// Returns the error for a statement that names a view, or a table of another format.
pub fn not_delta_error(name: &str, path: &str) -> JobError {
    JobError::at(path, format!("`{name}` is not a Delta table, which this statement needs"))
        .hint("copy its rows with CREATE TABLE … USING delta AS SELECT …, or in a job with `format: delta`")
}
