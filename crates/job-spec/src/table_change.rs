//! Jobs that only write rows, including those whose `prepare` is a `MERGE`, `UPDATE`, `DELETE` or `OPTIMIZE`.

use sheaf_errors::JobError;
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::table_change::find_table;
use sheaf_sql_syntax::SqlStatement;
use sheaf_sql_syntax::statement::table_change::TableChange;
use sheaf_table_spec::{SchemaMode, WriteMode, WriteOptions};

use crate::{Job, WriteSpec};

impl Job {
    /// Returns whether the job does nothing with its prepared rows, except possibly to write them.
    pub fn only_writes(&self) -> bool {
        self.train.is_none()
            && self.script.is_none()
            && self.model.is_none()
            && self.write.features.is_none()
            && self.all_steps().next().is_none()
            && self.checks.is_empty()
            && self.forecast.is_none()
            && self.columns.query.is_none()
    }

    /// Returns whether `prepare` may return no rows or read no table. Without a `mode`, either is taken for a mistake.
    pub fn may_write_nothing(&self) -> bool {
        self.only_writes() && !self.write.mode.is_default()
    }

    /// Returns whether `prepare` is a statement that changes a table.
    pub fn changes_table(&self) -> bool {
        self.prepare
            .as_deref()
            .is_some_and(|sql| SqlStatement::parse(&SqlQuery::decode(sql)).is_ok_and(|parsed| parsed.as_change().is_some()))
    }

    /// Makes the table that `prepare` changes the job's output, so that all checks of outputs apply to it. Returns the
    /// statement if it is such a change.
    pub fn bind_changed_table(&mut self) -> Result<Option<TableChange>, JobError> {
        let Some(sql) = self.prepare.as_deref().map(SqlQuery::decode) else { return Ok(None) };
        let statement = match SqlStatement::parse(&sql) {
            Ok(statement) => statement,
            // Any other job needs a query, whose errors the planner reports together with those of the other sections.
            Err(error) if self.only_writes() => return Err(sql.locate_error(error, "prepare")),
            Err(_) => return Ok(None),
        };
        let Some(change) = statement.as_change() else { return Ok(None) };

        let evolves_schema = change.evolves_schema || (change.source.is_some() && self.catalog_settings().schema_evolution);
        let mut options = WriteOptions {
            schema_mode: evolves_schema.then_some(SchemaMode::Merge),
            user_metadata: self.write.options.user_metadata.clone(),
            transaction: self.write.options.transaction.clone(),
            files: self.write.options.files.clone(),
            ..WriteOptions::default()
        };
        self.catalog_settings().label_commit(&mut options);
        let target = find_table(&self.tables, &change.table, "prepare")?;
        if target.connection.is_some() {
            let message =
                format!("{} changes only Delta tables, and `{}` belongs to a connection", change.operation.name(), change.table);
            return Err(JobError::at("prepare", message).hint("write its rows with INSERT INTO or INSERT OVERWRITE"));
        }
        let write = WriteSpec { prepared: Some(target.path.clone()), mode: WriteMode::Append, options, ..WriteSpec::default() };
        if !self.only_writes() || (self.write != WriteSpec::default() && self.write != write) {
            let message = format!("a job that runs {} cannot also check, train on or write rows", change.operation.name());
            return Err(JobError::at("prepare", message).hint("move the other sections to a job of their own"));
        }
        self.write = write;
        Ok(Some(change.clone()))
    }
}
