//! Pools and Python user code in ad-hoc queries, under the same permission and placement rules as in jobs.

use std::sync::Arc;
use std::time::SystemTime;

use sheaf_cluster_requests::transfer::QUERY_BATCHES_DIR;
use sheaf_cluster_scheduler::id::JobId;
use sheaf_cluster_scheduler::{WorkerCapabilities, WorkerRequirement};
use sheaf_data_storage::json_store::join;
use sheaf_errors::{ExecutionError, JobError};
use sheaf_job_spec::Job;
use sheaf_model_spec::user_code::UserCodeScope;
use sheaf_numeric::canonical_json::hash_bytes;
use sheaf_sql_distributed::DistributedQueryRunner;
use sheaf_table_spec::python::PythonCall;

use crate::context::CoordinatorContext;
use crate::event_loop::{LoopHandle, LoopInput};
use crate::jobs::placement::choose_workers;
use crate::jobs::submit::list_workers;
use crate::jobs::validate::user_code::check_job_code;

/// Stops the Python calls of a query when it is dropped. Cancelling the query's tasks does not interrupt a call.
pub(super) struct PythonCallGuard {
    events: LoopHandle,
    query: JobId,
    /// The directory of the stored batches within the store, if a function has any.
    batches: Option<String>,
}

impl PythonCallGuard {
    /// Removes the stored batches. Those of a cancelled query are left to garbage collection.
    pub(super) async fn finish(mut self, context: &CoordinatorContext) {
        let Some(directory) = self.batches.take() else { return };
        drop(self);
        let store = context.registry.json_store();
        let removal = async {
            store.stores.delete_directory(&store.location(&directory)).await?;
            store.remove_empty_directories(&directory).await
        };
        if let Err(error) = removal.await {
            tracing::debug!(%error, directory, "the stored batches of a query remain until the store is cleaned");
        }
    }
}

impl Drop for PythonCallGuard {
    fn drop(&mut self) {
        self.events.send(LoopInput::PythonQueryEnded(self.query.clone()));
    }
}

fn find_requirement(context: &CoordinatorContext, namespace: &str, code: &Job) -> Result<WorkerRequirement, ExecutionError> {
    choose_workers(context, namespace, code, code.uses_python().then(|| code.python_device()))
}

/// Returns the pool that is scaled for a query. A query with an invalid pool has none, and fails before it runs.
pub(super) fn find_query_pool(context: &CoordinatorContext, namespace: &str, code: &Job) -> Option<String> {
    find_requirement(context, namespace, code).ok().map(|requirement| requirement.pool.unwrap_or_default())
}

/// Restricts `runner` to the pool of `code`.
///
/// Also lets it call the functions and Python tables of `code`, if it has any and the namespace may run them.
pub(super) async fn enable_python(
    context: &CoordinatorContext,
    runner: &mut DistributedQueryRunner,
    namespace: &str,
    query_id: &str,
    code: &Job,
) -> Result<Option<PythonCallGuard>, ExecutionError> {
    let requirement = find_requirement(context, namespace, code)?;
    if requirement.python.is_none() {
        if !requirement.pool_or_default().is_empty() {
            check_workers(context, &requirement).await?;
            *runner = runner.with_requirement(requirement);
        }
        return Ok(None);
    }
    check_job_code(context, code).await?;
    check_workers(context, &requirement).await?;
    // Coordinators that share a store may give their queries the same ID.
    let unique_id = hash_bytes(format!("{query_id} {:?}", SystemTime::now()).as_bytes());
    let stores_batches = code.functions.values().any(PythonCall::stores_results)
        || code.all_tables().flat_map(|table| &table.python).any(|table| table.stores_batches());
    let batches = stores_batches.then(|| format!("{QUERY_BATCHES_DIR}/{unique_id}"));
    let mut execution = context.execution.clone();
    execution.user_code.scope = Arc::new(UserCodeScope {
        namespace: namespace.to_owned(),
        store: context.store_root.clone(),
        job: Some(query_id.to_owned()),
        job_directory: batches.as_ref().map(|directory| join(&context.store_root, directory)),
        timeout_seconds: code.python_timeout_seconds(),
    });
    *runner = runner.with_execution_context(execution).with_requirement(requirement);
    Ok(Some(PythonCallGuard { events: context.events.clone(), query: JobId(query_id.to_owned()), batches }))
}

/// Fails if the cluster has workers, but none that may run the query. A job would wait, but a query is interactive.
async fn check_workers(context: &CoordinatorContext, requirement: &WorkerRequirement) -> Result<(), ExecutionError> {
    let mut workers = list_workers(context).await.map_err(|status| ExecutionError::internal(status.message()))?;
    let pool = requirement.pool_or_default();
    // A pool of the cluster file grows from zero, whatever the others have.
    if context.fleet.pools.contains_key(pool) {
        workers.retain(|worker| worker.pool == pool);
    }
    if workers.is_empty() || workers.iter().any(|worker| WorkerCapabilities::from(worker).satisfies(requirement)) {
        return Ok(());
    }

    let Some(python) = &requirement.python else {
        let hint = format!("start one with `--pool {pool}`");
        return Err(JobError::at("pool", format!("the pool `{pool}` has no worker")).hint(hint).into());
    };
    let pool_flag = if pool.is_empty() { String::new() } else { format!("--pool {pool} ") };
    let gpu_flag = if python.needs_gpu { " and `--gpus`" } else { "" };
    let hint = format!("start a worker with `{pool_flag}--allow-python={}`{gpu_flag}", python.namespace);
    Err(JobError::at("python", "no worker may run the query's Python code").hint(hint).into())
}
