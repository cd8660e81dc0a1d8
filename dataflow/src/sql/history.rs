//! Plans the view of a `history` section for the actual types of its tables; see [`sheaf_job::history`].

use std::borrow::Cow;

use sheaf_job::history::HistorySpec;
use sheaf_job::{Job, JobError};

use super::catalog::Scope;
use crate::scan::Facts;
use crate::table::OpenTable;
use crate::types;

/// Returns the SQL to plan for a view, and warnings. Any view but a history keeps its SQL.
pub(super) fn specialize_view<'a>(sql: &'a str, scope: &Scope) -> Result<(Cow<'a, str>, Vec<String>), JobError> {
    let Some(spec) = HistorySpec::from_view(sql)? else { return Ok((Cow::Borrowed(sql), Vec::new())) };
    let typed = spec.to_sql(&|table, column| {
        let (_, schema) = scope.columns.iter().find(|(name, _)| name == table)?;
        Some(schema.field_with_name(column).ok()?.data_type().clone())
    })?;
    Ok((Cow::Owned(typed.sql), typed.warnings))
}

/// Returns the warnings of a job's history about the time zones that Parquet footers name.
pub(crate) fn zone_warnings(job: &Job, tables: &[(String, OpenTable)]) -> Result<Vec<String>, JobError> {
    let stored_type = |table: &str, column: &str| {
        let (_, open) = tables.iter().find(|(name, _)| name == table)?;
        let in_footer = match &open.facts {
            Facts::Parquet(files) => files.first().and_then(|file| file.schema().field_with_name(column).ok()),
            _ => None,
        };
        let declared = || types::parse(&open.columns.iter().find(|spec| spec.name == column)?.kind);
        in_footer.map(|field| field.data_type().clone()).or_else(declared)
    };
    let mut warnings = Vec::new();
    for sql in job.tables.iter().filter(|table| !table.again).filter_map(|table| table.sql.as_deref()) {
        warnings.extend(HistorySpec::from_view(sql)?.iter().flat_map(|spec| spec.zone_warnings(&stored_type)));
    }
    Ok(warnings)
}
