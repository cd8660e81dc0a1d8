//! Carried tables: the tables and views that a published model stores, so that a request gives only the rows of one table.
//!
//! These are the ones that do not depend on that *request table*, but that its path through the SQL reads. A view is stored as
//! its result. Events are always stored, also those of the request table itself, which get a copy under another name.

use std::collections::{BTreeMap, BTreeSet};

use sheaf_errors::JobError;
use sheaf_errors::suggest::suggest_name;
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::history::HistorySpec;
use sheaf_sql_syntax::references::find_references;
use sheaf_table_spec::{TableFormat, TableSpec};

use crate::Job;

/// The key of the setting in a job file.
pub const REQUEST_TABLE_PATH: &str = "publish.request_table";

fn find_history(table: &TableSpec) -> Result<Option<HistorySpec>, JobError> {
    table.sql.as_ref().map_or(Ok(None), |sql| Ok(SqlQuery::decode(sql).point_in_time()?.cloned()))
}

/// Returns the name under which the events of a table that depends on the request are stored.
fn name_copy(table: &str) -> String {
    format!("{table}__events")
}

/// The tables of a job, by their part in a request.
#[derive(Default)]
struct TableRoles {
    /// The request table, and the views that each request evaluates.
    evaluated: BTreeSet<String>,
    /// The name of each stored table, with that of its origin.
    carried: BTreeMap<String, String>,
}

impl Job {
    /// Returns the table whose rows a request gives, if the model carries the others.
    pub fn request_table(&self) -> Option<&str> {
        self.publish.as_ref()?.request_table.as_deref()
    }

    /// Returns the tables that a stored query reads.
    fn list_inputs(&self, sql: &str) -> Vec<&TableSpec> {
        let references = find_references(&SqlQuery::decode(sql));
        self.tables.iter().filter(|table| references.iter().any(|found| found.name.eq_ignore_ascii_case(&table.name))).collect()
    }

    fn assign_roles(&self, request_table: &str) -> Result<TableRoles, JobError> {
        let refuse = |message: String, hint: &str| Err(JobError::at(REQUEST_TABLE_PATH, message).hint(hint));
        let file_tables = || self.tables.iter().filter(|table| table.sql.is_none()).map(|table| table.name.as_str());
        if self.forecast.is_some() {
            return refuse("a forecast reads whole series, and has no requests".to_owned(), "remove `request_table`");
        } else if !file_tables().any(|name| name == request_table) {
            let hint = suggest_name(request_table, file_tables(), "the tables are");
            return refuse(format!("`{request_table}` is not a table of the job that has rows of its own"), &hint);
        }

        // A view reads only earlier tables.
        let mut dependent = BTreeSet::from([request_table]);
        for table in &self.tables {
            if table.sql.iter().flat_map(|sql| self.list_inputs(sql)).any(|input| dependent.contains(input.name.as_str())) {
                dependent.insert(&table.name);
            }
        }
        let mut roles = TableRoles::default();
        let mut pending = self.prepare.as_ref().map_or_else(|| Vec::from_iter(self.tables.last()), |sql| self.list_inputs(sql));
        while let Some(table) = pending.pop() {
            if !dependent.contains(table.name.as_str()) {
                roles.carried.insert(table.name.clone(), table.name.clone());
            } else if !roles.evaluated.insert(table.name.clone()) {
                continue;
            } else if let Some(history) = find_history(table)? {
                // A filter of the events may read further tables.
                let is_source = |input: &&TableSpec| history.sources.iter().any(|source| source.table.name == input.name);
                let inputs = table.sql.iter().flat_map(|sql| self.list_inputs(sql));
                pending.extend(inputs.filter(|input| !is_source(input)));
                pending.extend(self.tables.iter().filter(|rows| rows.name == history.rows.name));
                for name in history.sources.into_iter().map(|source| source.table.name) {
                    roles.carried.insert(if dependent.contains(name.as_str()) { name_copy(&name) } else { name.clone() }, name);
                }
            } else {
                pending.extend(table.sql.iter().flat_map(|sql| self.list_inputs(sql)));
            }
        }
        match roles.evaluated.contains(request_table) {
            true => Ok(roles),
            false => refuse(
                format!("the job's rows do not come from `{request_table}`"),
                "name the table that has a row for each prediction",
            ),
        }
    }

    /// Returns the name of each table that the model carries, with that of the job's table or view whose rows it has.
    pub fn list_carried_tables(&self, request_table: &str) -> Result<BTreeMap<String, String>, JobError> {
        Ok(self.assign_roles(request_table)?.carried)
    }

    /// Returns the job that reads its request table, and the carried tables at their locations.
    pub fn with_carried_tables(&self, request_table: &str, locations: &BTreeMap<String, String>) -> Result<Self, JobError> {
        let TableRoles { evaluated, carried } = self.assign_roles(request_table)?;
        let mut tables = Vec::new();
        for name in carried.keys() {
            let location =
                locations.get(name).ok_or_else(|| JobError::at(REQUEST_TABLE_PATH, format!("`{name}` is not stored")))?;
            tables.push(TableSpec { format: Some(TableFormat::Parquet), ..TableSpec::from_path(name, location) });
        }
        for table in self.tables.iter().filter(|table| evaluated.contains(&table.name)) {
            let mut table = table.clone();
            if let Some(mut history) = find_history(&table)? {
                for source in history.sources.iter_mut().filter(|source| !carried.contains_key(&source.table.name)) {
                    source.alias = Some(source.table.name.clone());
                    source.table.name = name_copy(&source.table.name);
                }
                table.sql = history.to_view()?.sql;
            }
            tables.push(table);
        }
        Ok(Self { tables, ..self.clone() })
    }
}
