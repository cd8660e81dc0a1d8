//! SQL statements other than queries: data definition, writes, `SHOW` and `DESCRIBE`.
//!
//! A statement that writes files becomes a job, which the client follows. The others need no worker. The request's idempotency key
//! is that of the job, or of the change to the catalog, so a client repeats a request whose reply it has lost.

mod alteration;
mod definition;
mod grants;
mod inserted_rows;
mod insertion;
mod listing;
mod maintenance;
mod removal;
mod runner;

use sheaf_errors::{ExecutionError, JobError};
use sheaf_sql_syntax::statement::catalog::CatalogStatement;

use self::runner::StatementRunner;
pub use self::runner::{StatementOutcome, StatementRequest};
use crate::catalog::is_declared;
use crate::catalog::shared::find_shared;
use crate::catalog::state::statement_error;
use crate::context::CoordinatorContext;
use crate::jobs::submit::SubmitLocks;

/// Rejects a target that differs only in case from a table of the session. The catalog ignores case, so the statement would
/// change the table that the session hides.
fn check_target_case(request: &StatementRequest, statement: &CatalogStatement) -> Result<(), JobError> {
    let job = &request.job;
    if let Some(name) = statement.target().filter(|name| !is_declared(&job.tables, name, request.dialect))
        && let Some(table) = job.tables.iter().find(|table| table.name.to_lowercase() == name.to_lowercase())
    {
        let message = format!("`{name}` differs only in case from `{}`, a table of --table or a temporary view", table.name);
        return Err(statement_error(message, "use that spelling, or add the database to name a table of the catalog"));
    }
    Ok(())
}

/// Runs a statement for a caller who has the role for it in the namespace of `context`.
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

    check_target_case(request, statement)?;
    // These statements change nothing before their job runs, so they read the catalog and each log once.
    let reads_once = matches!(statement, CatalogStatement::Insert(_) | CatalogStatement::Change(_));
    let planning = reads_once.then(|| Box::new(context.with_stores(context.execution.stores.with_read_cache())));
    let runner = &StatementRunner::open(planning.as_deref().unwrap_or(context), request).await?;
    if let Some((catalog, name)) = statement.target().and_then(|name| find_shared(&runner.shared, name)) {
        let message = format!("`{name}` belongs to namespace {}, and a grant allows only reading it", catalog.owner);
        return Err(statement_error(message, "copy it with CREATE TABLE … AS").into());
    }
    match statement {
        CatalogStatement::CreateDatabase(creation, comment) => {
            Box::pin(definition::create_database(runner, creation, comment.as_deref())).await
        }
        CatalogStatement::CreateTable(creation, table) => Box::pin(definition::create_table(runner, creation, table)).await,
        CatalogStatement::CreateView(creation, query) => Box::pin(definition::create_view(runner, creation, query)).await,
        CatalogStatement::Drop(statement) => Box::pin(removal::drop_object(runner, statement)).await,
        CatalogStatement::Undrop(name, new_name) => Box::pin(removal::undrop_table(runner, name, new_name.as_deref())).await,
        CatalogStatement::RetainDropped(days) => Box::pin(removal::set_retention(runner, *days)).await,
        CatalogStatement::Grant(grant) => Box::pin(grants::change_grant(runner, grant)).await,
        CatalogStatement::Insert(insertion) => Box::pin(insertion::insert(runner, insertion)).await,
        CatalogStatement::Change(_) => runner.submit(request.job.clone(), None).await,
        CatalogStatement::Maintain(name, change) => Box::pin(maintenance::maintain(runner, name, change)).await,
        CatalogStatement::RenameTable(name, new_name) => Box::pin(alteration::rename_table(runner, name, new_name)).await,
        CatalogStatement::Show(listing) => Box::pin(listing::show(runner, listing)).await,
    }
}
