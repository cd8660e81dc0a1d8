//! `GRANT`, `REVOKE` and `SHOW GRANTS`.

use sheaf_errors::ExecutionError;
use sheaf_sql_syntax::statement::catalog::{GrantStatement, ObjectKind};

use super::runner::{StatementOutcome, StatementRunner};
use crate::access::find_namespace;
use crate::access::table_grants::{TableGrant, list_grants, set_grant};
use crate::catalog::state::{CatalogState, statement_error};

pub(super) fn qualify_object(runner: &StatementRunner<'_>, kind: ObjectKind, name: &str) -> String {
    if kind == ObjectKind::Database { name.to_lowercase() } else { runner.qualify(name) }
}

/// Returns whether a grant is on an object of the statement's catalog.
fn is_own(runner: &StatementRunner<'_>, grant: &TableGrant) -> bool {
    match runner.context.namespace() {
        Some(namespace) => grant.is_owner_created && grant.owner == namespace,
        None => !grant.is_owner_created && runner.settings.warehouse.is_none(),
    }
}

/// Returns the grants that the statement's namespace has given or received.
pub(super) async fn list_visible_grants(runner: &StatementRunner<'_>) -> Result<Vec<TableGrant>, ExecutionError> {
    let mut grants = list_grants(runner.context, None).await?;
    grants.retain(|grant| is_own(runner, grant) || Some(grant.grantee.as_str()) == runner.context.namespace());
    Ok(grants)
}

pub(super) async fn change_grant(
    runner: &StatementRunner<'_>,
    statement: &GrantStatement,
) -> Result<StatementOutcome, ExecutionError> {
    let context = runner.context;
    let grant = TableGrant {
        grantee: statement.grantee.to_lowercase(),
        owner: runner.request.namespace.clone(),
        is_owner_created: context.namespace().is_some(),
        object: qualify_object(runner, statement.kind, &statement.name),
        granted_by: runner.request.user.clone(),
    };
    let TableGrant { grantee, owner, object, .. } = &grant;
    if !is_own(runner, &grant) {
        return Err(
            statement_error("only the catalog of the cluster's store can be shared", "remove the warehouse setting").into()
        );
    }
    if grantee == owner || find_namespace(context, grantee).await?.is_none() {
        let message = format!("`{grantee:.100}` is not another created namespace");
        return Err(statement_error(message, "name the namespace of the readers, and not a user").into());
    }
    // A grant whose object is gone can still be revoked.
    let grants = list_grants(context, Some(grantee)).await?;
    if statement.is_granted || !grants.iter().any(|other| other.owner == *owner && other.object == *object) {
        match statement.kind {
            ObjectKind::Database => runner.state.check_database(object)?,
            ObjectKind::Table | ObjectKind::View => runner.state.find(object).map(drop)?,
        }
    }

    if let Err(status) = set_grant(context, &runner.request.user, &grant, statement.is_granted).await {
        return Ok(StatementOutcome::Refused(Box::new(status)));
    }
    let remaining = grants.iter().filter(|other| !statement.is_granted && other.object != *object && other.covers(owner, object));
    let warnings = remaining.map(|other| format!("{grantee} can still read `{object}` through the database `{}`", other.object));
    Ok(StatementOutcome::Done(warnings.collect()))
}

/// Revokes the grants on dropped objects, so that a later object of the same name is not shared.
pub(super) async fn revoke_on_missing_objects(runner: &StatementRunner<'_>, state: &CatalogState) -> Result<(), ExecutionError> {
    for grant in list_grants(runner.context, None).await? {
        if is_own(runner, &grant) && !state.objects.contains_key(&grant.object) && state.check_database(&grant.object).is_err() {
            let revocation = set_grant(runner.context, &runner.request.user, &grant, /* is_granted */ false).await;
            revocation.map_err(|status| ExecutionError::internal(status.message()))?;
        }
    }
    Ok(())
}
