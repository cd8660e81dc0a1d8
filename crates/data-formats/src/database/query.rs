//! Database queries: a table's name or SQL, with the values of its parameters kept apart from the text.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::JobError;
use sheaf_sql_spec::scanner::{list_foreign_parameters, split_statements};
use sheaf_table_spec::{JobParam, SqlDialect, TableSpec};

/// The rows to select from a database.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DatabaseQuery {
    /// All rows of the table with this dotted name.
    Table(String),
    /// One statement, split at its placeholders.
    Sql {
        /// The value of each placeholder, with the text that precedes it.
        parts: Vec<(String, JobParam)>,
        /// The text after the last placeholder.
        rest: String,
    },
}

/// Returns whether a table's rows come from a database, and not from files or a catalog.
pub fn is_database_table(stores: &StoreRegistry, table: &TableSpec) -> bool {
    table.connection.as_ref().is_some_and(|name| !stores.connection(name).is_ok_and(|connection| connection.is_catalog()))
}

impl DatabaseQuery {
    /// Returns the query of a database table.
    pub(super) fn new(table: &TableSpec, params: &BTreeMap<String, JobParam>, now_ns: i64) -> Result<Self, JobError> {
        let job_path = format!("tables.{}", table.name);
        if !table.is_latest() {
            let error = JobError::at(job_path, "a database table has no versions");
            return Err(error.hint("filter by time in `query`, or retain the rows of a model with `keep: true`"));
        }
        let text = match (&table.table, &table.query) {
            (Some(name), None) => return Ok(Self::Table(name.clone())),
            (None, Some(text)) => text,
            _ => return Err(JobError::at(job_path, "`connection` requires exactly one of `table` and `query`")),
        };

        let invalid = |message: String| JobError::at(format!("{job_path}.query"), message);
        let end = match split_statements(text, SqlDialect::Sheaf).as_slice() {
            [] => 0,
            [statement] => statement.end,
            _ => return Err(invalid("the query has more than one statement".to_owned()).hint("write one SELECT")),
        };

        let now = JobParam::Timestamp(chrono::DateTime::from_timestamp_nanos(now_ns).to_rfc3339());
        let mut parts = Vec::new();
        let mut start = 0;
        for parameter in list_foreign_parameters(text) {
            let name = &parameter.text[1..];
            let value = params.get(name).or((name == "now").then_some(&now));
            let value = value.ok_or_else(|| invalid(format!("`${name}` is not a declared parameter")))?;
            parts.push((text[start..parameter.span.start].to_owned(), value.clone()));
            start = parameter.span.end;
        }
        Ok(Self::Sql { parts, rest: text[start..end].to_owned() })
    }
}
