//! Sharing between namespaces: lets a scoped context read the tables that others have granted, for as long as they have.

use std::collections::BTreeMap;
use std::time::Duration;

use sheaf_data_formats::table::check_path_allowed;
use sheaf_errors::{ExecutionError, ExecutionErrorKind};
use sheaf_job_spec::Job;
use sheaf_job_spec::catalog::CatalogSettings;
use sheaf_table_spec::TableSpec;

use super::scope::enter_namespace;
use crate::access::{self, table_grants};
use crate::catalog::resolve_with_grants;
use crate::catalog::shared::{ForeignChange, SharedCatalog, SharedRead};
use crate::catalog::warehouse::{Warehouse, overlaps};
use crate::context::CoordinatorContext;

/// The interval at which a running job or query checks that it still has its grants.
const REVOCATION_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Returns the catalogs of the namespaces that have granted something to that of a scoped context. Nothing is read from a store.
pub async fn open_shared_catalogs(context: &CoordinatorContext) -> Result<Vec<SharedCatalog>, ExecutionError> {
    let Some(namespace) = context.namespace() else { return Ok(Vec::new()) };
    let mut by_owner = BTreeMap::<(String, bool), Vec<String>>::new();
    for grant in table_grants::list_grants(context, Some(namespace)).await? {
        by_owner.entry((grant.owner, grant.is_owner_created)).or_default().push(grant.object);
    }

    let mut catalogs = Vec::new();
    for ((owner, is_created), granted) in by_owner {
        let scope = Box::pin(enter_namespace(context, &owner)).await?;
        if scope.namespace().is_some() == is_created {
            let stores = scope.execution.stores.with_reads_of(&context.execution.stores);
            let warehouse = Warehouse::open(&stores, &scope.store_root, &CatalogSettings::default())?;
            catalogs.push(SharedCatalog { owner, warehouse, granted });
        }
    }
    Ok(catalogs)
}

/// Resolves the names that a job or a query reads, and returns its uses of grants.
pub async fn resolve_inputs(context: &CoordinatorContext, job: &mut Job) -> Result<Vec<SharedRead>, ExecutionError> {
    let shared = Box::pin(open_shared_catalogs(context)).await?;
    resolve_with_grants(&context.execution.stores, &context.registry, &shared, job).await
}

/// Returns a context in which a resolved job can read its shared tables. Fails if a grant has been revoked.
pub async fn admit_shared_reads(
    context: &CoordinatorContext,
    job: &Job,
    reads: &[SharedRead],
) -> Result<Box<CoordinatorContext>, ExecutionError> {
    if reads.is_empty() {
        return Ok(Box::new(context.clone()));
    }
    if let Some(message) = find_revocation(context, reads).await? {
        return Err(ExecutionError::new(ExecutionErrorKind::Job, message));
    }
    let granted: Vec<_> = reads.iter().flat_map(|read| read.tables.clone()).collect();

    // Some statements read a table's log without opening the table, so the other tables are checked here.
    let is_granted = |table: &TableSpec| granted.iter().any(|other| other.name == table.name && other.path == table.path);
    let own: Vec<_> = job.all_tables().filter(|table| !table.path.is_empty() && !is_granted(table)).collect();
    for table in own {
        Box::pin(check_path_allowed(&context.execution.stores, table)).await?;
    }
    let stores = context.execution.stores.with_grants(&context.unscoped().execution.stores, granted);
    Ok(Box::new(context.with_stores(stores)))
}

async fn find_revocation(context: &CoordinatorContext, reads: &[SharedRead]) -> Result<Option<String>, ExecutionError> {
    let grants = table_grants::list_grants(context, context.namespace()).await?;
    let revoked = reads.iter().find(|read| !grants.iter().any(|grant| grant.covers(&read.owner, &read.object)));
    Ok(revoked.map(|SharedRead { owner, object, .. }| {
        format!("the grant on `{owner}.{object}` was revoked; ask an administrator of namespace {owner} to grant it again")
    }))
}

/// Waits until one of the grants behind `reads` is revoked, and returns the error message.
pub async fn wait_for_revocation(context: &CoordinatorContext, reads: &[SharedRead]) -> String {
    if reads.is_empty() {
        return std::future::pending().await;
    }
    loop {
        tokio::time::sleep(REVOCATION_CHECK_INTERVAL).await;
        // The grants cannot be read while the term is ending, which the caller reports itself.
        if let Ok(Some(message)) = find_revocation(context, reads).await {
            return message;
        }
    }
}

/// Returns the tables of other created namespaces that a write to `locations` changes.
pub async fn find_foreign_changes(
    context: &CoordinatorContext,
    locations: &[String],
) -> Result<Vec<ForeignChange>, ExecutionError> {
    // Validation reports a location that is not allowed.
    let written: Vec<String> =
        locations.iter().filter_map(|location| context.execution.stores.canonical(location).ok()).collect();
    let is_written = |location: &String| written.iter().any(|other| overlaps(location, other));
    let mut changes = Vec::new();
    if written.is_empty() {
        return Ok(changes);
    }

    for owner in access::list_namespaces(context.unscoped()).await?.into_keys() {
        let scope = Box::pin(enter_namespace(context, &owner)).await?;
        let stores = &scope.execution.stores;
        if scope.namespace() == context.namespace() || !stores.list_allowed_locations().iter().any(is_written) {
            continue;
        }
        let warehouse = Warehouse::open(stores, &scope.store_root, &CatalogSettings::default())?;
        for (table, object) in warehouse.load().await?.objects {
            if object.as_table().is_some_and(|table| is_written(&warehouse.locate(table))) {
                changes.push(ForeignChange { owner: owner.clone(), table });
            }
        }
    }
    Ok(changes)
}
