//! The SQL of a job: the parts of its specification that query planning reads.

use std::collections::BTreeMap;

use sheaf_table_spec::python::PythonCall;
use sheaf_table_spec::{ColumnRoles, JobParam, ScoringInput, TableSpec};

use crate::sql_models::SqlModels;

/// A job's query, with everything that it may refer to.
#[derive(Debug, Clone, Copy)]
pub struct JobSql<'a> {
    /// The tables and views, in the order of the job file.
    pub tables: &'a [TableSpec],
    /// The query that produces the prepared rows. The default selects the last table.
    pub prepare: Option<&'a str>,
    /// The values of the `$name` placeholders.
    pub params: &'a BTreeMap<String, JobParam>,
    /// The SQL functions that are written in Python.
    pub functions: &'a BTreeMap<String, PythonCall>,
    /// The models that the SQL calls.
    pub sql_models: &'a SqlModels,
    /// The roles of the prepared columns.
    pub columns: &'a ColumnRoles,
    /// The inputs of the model, if the rows are prepared for a trained one.
    pub scoring: Option<&'a ScoringInput>,
}

/// The table name under which check queries see the prepared rows.
pub const PREPARED: &str = "prepared";
