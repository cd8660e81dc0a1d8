//! SQL statements other than queries: data definition, writes, `SHOW` and `DESCRIBE`.
//!
//! A statement that writes files becomes a job, which the client follows. The others need no worker. The request's idempotency key
//! is that of the job, or of the change to the catalog, so a client repeats a request whose reply it has lost.

mod definition;
mod inserted_rows;
mod insertion;
mod listing;
mod maintenance;
mod runner;

use sheaf_errors::{ExecutionError, JobError};
use sheaf_job_spec::Job;
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_syntax::statement::statements::{CatalogStatement, ObjectKind};
use sheaf_sql_syntax::statement::{ScriptStatement, parse_script};
use sheaf_sql_syntax::table_change::changed_table;

use self::runner::StatementRunner;
pub use self::runner::{StatementOutcome, StatementRequest};
use crate::catalog::is_declared;
use crate::catalog::state::statement_error;
use crate::context::CoordinatorContext;
use crate::jobs::submit::SubmitLocks;

/// Returns the statement of a request. The planner rejects anything else that is no query.
pub fn parse_statement(sql: &str, may_change: bool) -> Option<CatalogStatement> {
    match parse_script(&SqlQuery::decode(sql)).ok()?.as_slice() {
        [ScriptStatement::Catalog(_, statement)] if may_change || matches!(**statement, CatalogStatement::Show(_)) => {
            Some(CatalogStatement::clone(statement))
        }
        _ => None,
    }
}

/// Rejects a target that differs only in case from a table of the session. The catalog ignores case, so the statement would
/// change the table that the session hides.
fn check_target_case(job: &Job, statement: &CatalogStatement) -> Result<(), JobError> {
    let sql = SqlQuery::decode(job.prepare.as_deref().unwrap_or_default());
    let target = match statement {
        CatalogStatement::CreateTable(creation, _) | CatalogStatement::CreateView(creation, _) => Some(creation.name.clone()),
        CatalogStatement::Drop(removal) => (removal.kind != ObjectKind::Database).then(|| removal.name.clone()),
        CatalogStatement::Insert(insertion) => Some(insertion.table.clone()),
        CatalogStatement::Maintain(name, _) => Some(name.clone()),
        CatalogStatement::Change => changed_table(&sql),
        CatalogStatement::CreateDatabase(..) | CatalogStatement::Show(_) => None,
    };
    if let Some(name) = target.filter(|name| !is_declared(&job.tables, name, sql.dialect()))
        && let Some(table) = job.tables.iter().find(|table| table.name.to_lowercase() == name.to_lowercase())
    {
        let message = format!("`{name}` differs only in case from `{}`, a table of --table or a temporary view", table.name);
        return Err(statement_error(message, "use that spelling, or add the database to name a table of the catalog"));
    }
    Ok(())
}

/// Runs a statement for a caller who has the editor role in the namespace of `context`.
pub async fn run_statement(
    context: &CoordinatorContext,
    locks: &SubmitLocks,
    request: &StatementRequest,
    statement: &CatalogStatement,
) -> Result<StatementOutcome, ExecutionError> {
    let is_change = !matches!(statement, CatalogStatement::Show(_));
    let _guard = if is_change { Some(locks.lock_key(&request.key).await) } else { None };
    if is_change && let Some(job) = request.options.find_existing_job(context).await? {
        return Ok(StatementOutcome::Job(job.0));
    }

    check_target_case(&request.job, statement)?;
    let runner = &StatementRunner::open(context, request).await?;
    match statement {
        CatalogStatement::CreateDatabase(creation, comment) => {
            Box::pin(definition::create_database(runner, creation, comment.as_deref())).await
        }
        CatalogStatement::CreateTable(creation, table) => Box::pin(definition::create_table(runner, creation, table)).await,
        CatalogStatement::CreateView(creation, query) => Box::pin(definition::create_view(runner, creation, query)).await,
        CatalogStatement::Drop(removal) => Box::pin(definition::drop_object(runner, removal)).await,
        CatalogStatement::Insert(insertion) => Box::pin(insertion::insert(runner, insertion)).await,
        CatalogStatement::Change => runner.submit(Job::clone(&request.job), None).await,
        CatalogStatement::Maintain(name, change) => Box::pin(maintenance::maintain(runner, name, change)).await,
        CatalogStatement::Show(listing) => Box::pin(listing::show(runner, listing)).await,
    }
}
